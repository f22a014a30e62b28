//! The [`ItemTotals`]: the exact number of items that each credential has received, for the totals in findings.
//!
//! An alert comes only after the first items are gone, so the recent minutes of every *counter* are kept. Each
//! credential has a counter, and each identity has one for all its credentials together.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use types::detection::{Alert, EvidenceSource, ItemTotal, Severity};
use types::limits::{
    FINDING_QUIET_PERIOD, FINDINGS_MAX, FINDINGS_PER_OWNER_MAX, INCIDENT_QUIET_PERIOD, TAKEN_KEYS_MAX,
};
use types::{Millis, Time};

use super::call::Call;
use super::keys::Keys;
use super::table::{Limits, Table};
use super::{HOUR, MINUTE, slow_exfiltration};
use crate::hash::hash;
use crate::{Config, tenant};

const RECENT_LIMITS: Limits = Limits { per_owner: 40_000, total: 100_000 };
const OPEN_LIMITS: Limits = Limits { per_owner: FINDINGS_PER_OWNER_MAX, total: FINDINGS_MAX };
/// The recent entries of one counter. Beyond a quarter of them, the keys of a minute share one entry.
const ENTRIES_MAX: usize = 64;
/// The shortest time between two updates of a total. The time grows with the age of the last alert.
const UPDATE_INTERVAL_MIN: Millis = Millis::from_secs(5);

/// The recent items and the open totals of the counters, by their hashes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ItemTotals {
    pub(super) recent: Table<u64, VecDeque<Entry>>,
    open: Table<u64, Box<OpenTotal>>,
}

/// The items from one key in one clock minute.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    minute: u64,
    /// The hash of the key's name, or 0 for the keys that did not fit.
    key: u64,
    items: u64,
}

/// The total of a counter that an alert is about.
#[derive(Debug, Serialize, Deserialize)]
struct OpenTotal {
    /// Its latest alert, with the total that was last sent.
    #[serde(with = "crate::stored_alert")]
    alert: Alert,
    total: ItemTotal,
    update_at: Time,
    /// Later calls are not counted.
    end: Time,
}

impl ItemTotals {
    /// Counts the call for its credential and its identity.
    pub(super) fn add(&mut self, call: &Call<'_>, now: Millis) {
        let Some(key) = call.key.as_ref().filter(|_| call.kind.is_some() || !call.is_use) else { return };
        let Call { event, items, .. } = *call;
        let credential = (!event.credential.is_empty()).then(|| counter(call.caller, &event.credential));
        for id in [call.caller].into_iter().chain(credential) {
            if let Some(entries) = self.recent.get_or_add(id, || call.tenant(), RECENT_LIMITS, now, VecDeque::new) {
                add_entry(entries, Entry { minute: event.at.0 / MINUTE.0, key: key.id, items });
            }
            if let Some(open) = self.open.get_mut(&id).filter(|open| event.at <= open.end) {
                add_items(&mut open.total, Some(&key.name), items);
                open.total.until = open.total.until.max(event.at);
            }
        }
    }

    /// Returns the call's credential if it has taken more than a third of its identity's items since the minute of
    /// `since`, and otherwise an empty string. A fleet's other instances are then not reported for one thief.
    pub(super) fn main_credential<'a>(&self, call: &Call<'a>, since: Time) -> &'a str {
        let entries = |id| self.recent.get(&id).into_iter().flatten();
        let first = entries(call.caller).next().map_or(0, |oldest| oldest.minute).max(since.0 / MINUTE.0);
        let sum = |id| {
            entries(id).filter(|entry| entry.minute >= first).fold(0_u64, |sum, entry| sum.saturating_add(entry.items))
        };
        let credential = call.event.credential.as_str();
        if sum(counter(call.caller, credential)) > sum(call.caller) / 3 { credential } else { "" }
    }

    /// Returns the total for an alert, and keeps counting. Alerts of low severity have none.
    pub(super) fn open(&mut self, alert: &Alert, keys: &Keys, config: &Config, now: Millis) -> Option<ItemTotal> {
        if alert.source != EvidenceSource::Node || alert.severity == Severity::Low {
            return None;
        }
        let id = counter(hash(&[&alert.subject]), &alert.credential);
        // Many alerts of medium severity are about harmless work, whose routine calls must not update them for a day.
        let is_lasting = alert.severity > Severity::Medium || alert.rule.as_str() == slow_exfiltration::RULE.name;
        let end = alert.last_event.after(if is_lasting { INCIDENT_QUIET_PERIOD } else { FINDING_QUIET_PERIOD });
        let (total, end) = match self.open.get(&id) {
            Some(open) if alert.last_event <= open.end => (open.total.clone(), end.max(open.end)),
            ended => (self.start_total(id, alert, ended.map(|open| open.total.until), keys), end),
        };
        let create = || {
            let update_at = alert.last_event.after(UPDATE_INTERVAL_MIN);
            let alert = Alert { taken: Some(total.clone()), ..alert.clone() };
            Box::new(OpenTotal { alert, total: total.clone(), update_at, end })
        };
        let owner = || hash(&tenant::of_subject(&alert.subject, &config.path_prefixes));
        if let Some(open) = self.open.get_or_add(id, owner, OPEN_LIMITS, now, create) {
            *open = create();
        }
        Some(total)
    }

    /// Repeats the latest alert of each total that has grown since.
    pub(crate) fn send_updates(&mut self, now: Time, alerts: &mut Vec<Alert>) {
        for open in self.open.values_mut() {
            if open.update_at <= now && open.alert.taken.as_ref() != Some(&open.total) {
                open.update_at = now.after(now.since(open.alert.last_event).clamp(UPDATE_INTERVAL_MIN, HOUR));
                open.alert.taken = Some(open.total.clone());
                alerts.push(open.alert.clone());
            }
        }
    }

    /// Stops counting, so that a later theft is not added to a harmless job.
    pub(super) fn close(&mut self, subject: &str, credential: &str) {
        if let Some(open) = self.open.get_mut(&counter(hash(&[subject]), credential)) {
            open.end = open.total.until;
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.recent.retain(RECENT_LIMITS, now, |_, idle, is_full| idle < if is_full { MINUTE } else { HOUR });
        self.open
            .retain(OPEN_LIMITS, now, |_, idle, is_full| idle < if is_full { HOUR } else { INCIDENT_QUIET_PERIOD });
    }

    /// Returns the items since the minute before the alert's first event, because a threshold is reached only some time
    /// after a theft has begun. It leaves out the minutes of an earlier total, which ended at `counted_until`.
    fn start_total(&self, id: u64, alert: &Alert, counted_until: Option<Time>, keys: &Keys) -> ItemTotal {
        let first = (alert.first_event.0 / MINUTE.0).saturating_sub(1);
        let first = counted_until.map_or(first, |until| first.max(until.0 / MINUTE.0 + 1));
        let mut entries = self.recent.get(&id).into_iter().flatten().filter(|entry| entry.minute >= first).peekable();
        let since = entries.peek().map_or(alert.last_event, |entry| Time(entry.minute.saturating_mul(MINUTE.0)));
        let mut total = ItemTotal { since, until: alert.last_event.max(since), ..ItemTotal::default() };
        entries.for_each(|entry| add_items(&mut total, keys.name(entry.key), entry.items));
        total
    }
}

/// Returns the counter of a subject's credential. Without a credential, it is that of the subject.
fn counter(subject: u64, credential: &str) -> u64 {
    if credential.is_empty() { subject } else { subject ^ hash(&[credential]) }
}

fn add_entry(entries: &mut VecDeque<Entry>, mut new: Entry) {
    // Logs are a few seconds out of order.
    new.minute = entries.back().filter(|last| last.minute == new.minute + 1).map_or(new.minute, |last| last.minute);
    let current = || entries.iter().rev().take_while(|entry| entry.minute == new.minute);
    if current().all(|entry| entry.key != new.key) && current().count() >= ENTRIES_MAX / 4 {
        new.key = 0;
    }
    let mut current = entries.iter_mut().rev().take_while(|entry| entry.minute == new.minute);
    if let Some(entry) = current.find(|entry| entry.key == new.key) {
        entry.items = entry.items.saturating_add(new.items);
        return;
    }
    if let Some(oldest) = entries.front().filter(|_| entries.len() >= ENTRIES_MAX).map(|entry| entry.minute) {
        entries.retain(|entry| entry.minute != oldest);
    }
    entries.push_back(new);
}

fn add_items(total: &mut ItemTotal, key: Option<&str>, items: u64) {
    total.items = total.items.saturating_add(items);
    let Some(key) = key else { return };
    if let Some(count) = total.keys.get_mut(key) {
        *count = count.saturating_add(items);
    } else if total.keys.len() < TAKEN_KEYS_MAX {
        total.keys.insert(key.to_owned(), items);
    }
}
