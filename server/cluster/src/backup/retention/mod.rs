//! Chooses the backups and segments to delete (docs/spec/continuous-backup.md §7). `sweeper` deletes the segments.

mod sweeper;
#[cfg(test)]
mod tests;

use std::ops::Range;

use types::{Millis, Moment, Time};

pub(crate) use self::sweeper::{Sweep, Sweeper};
use super::inventory::Backup;

/// The most backups from within one interval that are kept. Only forced backups are that close together.
const BACKUPS_PER_INTERVAL_MAX: usize = 4;

/// What retention depends on, apart from the backups.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    /// How far back a restore must be able to go.
    pub(crate) period: Millis,
    /// The interval between scheduled backups.
    pub(crate) interval: Millis,
    /// The moment against which ages are measured.
    pub(crate) now: Moment,
    /// The sequence number of the state's head.
    pub(crate) head: u64,
    /// The first segment of the cluster's own history. A restore abandoned the backups before it.
    pub(crate) first_own_sequence: u64,
}

/// What to delete, and what has to stay.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The names of the backups to delete, earliest in the log first.
    pub(crate) delete: Vec<String>,
    /// The segments before this one are deleted after those backups, except for markers and `abandoned_segments`.
    pub(crate) segments_end: u64,
    /// The names of the backups of abandoned histories.
    pub(crate) abandoned: Vec<String>,
    /// The segments that those backups need.
    pub(crate) abandoned_segments: Range<u64>,
    /// The position of each scheduled backup of the cluster's own history, earliest first, and the time by which it and
    /// the segments up to the next backup are due to be deleted.
    pub(crate) deadlines: Vec<((u64, u64), Time)>,
}

impl Retention {
    /// Chooses what to delete. `backups` are earliest in the log first. `verified` names the latest of them that
    /// verifies. It and all later ones stay, and without it nothing is deleted.
    pub(crate) fn plan(&self, backups: &[Backup], verified: Option<&str>) -> Plan {
        let (abandoned, own): (Vec<&Backup>, Vec<&Backup>) =
            backups.iter().partition(|backup| backup.is_abandoned(self.first_own_sequence));
        let scheduled: Vec<&Backup> = own.iter().copied().filter(|backup| backup.is_scheduled).collect();
        let expiry = |backup: &Backup| backup.created.at_least(self.period);
        // The next kept backup expires at most two intervals later. Deleting takes less than a third one.
        let delay = Millis(self.interval.0.saturating_mul(3));
        let deadlines = scheduled.iter().map(|backup| (backup.position, expiry(backup).time(self.now).after(delay)));
        let first_abandoned = abandoned.iter().map(|backup| backup.log_sequence).min();
        let mut plan = Plan {
            abandoned: abandoned.iter().map(|backup| backup.name.clone()).collect(),
            abandoned_segments: first_abandoned.map_or(0..0, |first| first..self.first_own_sequence),
            deadlines: deadlines.collect(),
            ..Plan::default()
        };
        let Some(verified) = own.iter().find(|backup| Some(backup.name.as_str()) == verified) else { return plan };

        // A restore to the start of the period needs the latest backup that has expired.
        let first_needed = scheduled
            .iter()
            .rposition(|backup| expiry(backup).has_passed(self.now) && backup.position <= verified.position)
            .unwrap_or(0);
        let mut kept: Vec<&Backup> = Vec::new();
        for (number, &backup) in scheduled.iter().enumerate() {
            let next = scheduled.get(number + 1).copied();
            let is_needed = number >= first_needed && !self.is_surplus(backup, &kept, next);
            if is_needed || backup.position >= verified.position {
                kept.push(backup);
            } else {
                plan.delete.push(backup.name.clone());
            }
        }
        let log_start = kept.iter().map(|backup| backup.log_sequence).fold(verified.log_sequence, u64::min);
        // The head stays, because it shows that the log is complete.
        plan.segments_end = log_start.saturating_add(1).min(self.head);
        plan
    }

    /// Whether a backup is one of too many in an interval, and was soon followed by another.
    fn is_surplus(&self, backup: &Backup, kept: &[&Backup], next: Option<&Backup>) -> bool {
        let is_close = |other: &Backup| other.created.running.0.abs_diff(backup.created.running.0) < self.interval.0;
        kept.iter().rev().copied().nth(BACKUPS_PER_INTERVAL_MAX - 1).is_some_and(is_close) && next.is_some_and(is_close)
    }
}
