//! Chooses the backups and segments to delete (docs/spec/continuous-backup.md §7). `sweeper` deletes the segments.

mod sweeper;
#[cfg(test)]
mod tests;

use std::ops::Range;

use types::{Millis, Time};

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
    /// The time against which ages are measured.
    pub(crate) now: Time,
    /// Whether writing to the destination fails, which explains a long time without a backup.
    pub(crate) is_write_failing: bool,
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
        let expiries = self.expiries(&scheduled);
        // The next backup expires at most one longest step later. Deleting takes less than another interval.
        let deadlines = scheduled
            .iter()
            .zip(&expiries)
            .map(|(backup, expiry)| (backup.position, expiry.after(self.longest_step()).after(self.interval)));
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
            .zip(&expiries)
            .rposition(|(backup, expiry)| *expiry <= self.now && backup.position <= verified.position)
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

    /// Returns when each backup is as old as the period, both by its date and by the steps from each backup to the
    /// next. A step counts only up to a limit, so a date that a wrong clock has set cannot make the others old.
    fn expiries(&self, scheduled: &[&Backup]) -> Vec<Time> {
        let mut expiries = Vec::new();
        let mut age = Millis::ZERO;
        let mut later: Option<&Backup> = None;
        for &backup in scheduled.iter().rev() {
            let step = match later {
                None if self.is_write_failing => self.now.since(backup.created),
                None => self.now.since(backup.created).min(self.longest_step()),
                // A restore sets cluster time to one machine's clock.
                Some(later) if later.position.0 != backup.position.0 => Millis::ZERO,
                Some(later) => later.created.since(backup.created).min(self.longest_step()),
            };
            age = Millis(age.0.saturating_add(step.0));
            expiries.push(backup.created.after(self.period).max(self.now.after(self.period).before(age)));
            later = Some(backup);
        }
        expiries.reverse();
        expiries
    }

    /// Whether a backup is one of too many in an interval, and was soon followed by another.
    fn is_surplus(&self, backup: &Backup, kept: &[&Backup], next: Option<&Backup>) -> bool {
        let is_close = |other: &Backup| other.created.0.abs_diff(backup.created.0) < self.interval.0;
        kept.iter().rev().copied().nth(BACKUPS_PER_INTERVAL_MAX - 1).is_some_and(is_close) && next.is_some_and(is_close)
    }

    /// Returns the longest time between two kept backups of a cluster that is running.
    const fn longest_step(&self) -> Millis {
        Millis(self.interval.0.saturating_mul(2))
    }
}
