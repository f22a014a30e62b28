//! Counts equal decisions in bounded memory, until they are reported.
//!
//! Each service has one table for its denials and one for its allowed traffic, so a flood fills only its own table. As
//! a table fills, new edges are stored with less detail. Their counts stay exact, unless the tables of their
//! namespace together are full. At each tick, the allowed traffic moves to its namespace's [`Summarizer`], which
//! decides when it is due.

use std::collections::{BTreeMap, HashMap};

use access::traffic::{Decision, Summarizer, Tally};
use types::{NamespaceName, SpiffeId, Time};

use super::{TrafficOutcome, TrafficRecord};
use crate::limits::{AGENT_TRAFFIC_BYTES_MAX, TRAFFIC_METHOD_BYTES_MAX, TRAFFIC_TEXT_BYTES_MAX};

/// A level of detail: the size that a table may reach at this level, and the step down to the next one.
type Level = (usize, fn(&mut TrafficRecord));

const LEVELS: [Level; 3] = [(16, TrafficRecord::drop_path), (48, drop_address), (112, drop_peer)];
/// A summary covers many ticks, so a table of due traffic may be this many times as large.
const DUE_SCALE: usize = 16;
/// The memory that a record is charged in addition to its texts, including its share of a table.
const RECORD_BYTES: usize = 512;

/// The decisions that have not been reported yet.
#[derive(Default, Debug)]
pub(super) struct TrafficCounts {
    denied: Namespaces,
    /// The allowed traffic since the last tick.
    recent: Namespaces,
    summarizers: BTreeMap<NamespaceName, Summarizer<TrafficRecord>>,
    /// The allowed traffic to report.
    due: Namespaces,
    /// The number of decisions for which their namespace had no room.
    pub(super) dropped: u64,
    /// A copy of the decisions that are being reported.
    pub(super) in_flight: Vec<(TrafficRecord, Tally)>,
}

type Namespaces = BTreeMap<NamespaceName, Tables>;

/// The decisions about the services of one namespace.
#[derive(Default, Debug)]
struct Tables {
    /// Keyed by destination.
    tables: BTreeMap<SpiffeId, HashMap<TrafficRecord, Tally>>,
    bytes: usize,
}

impl TrafficCounts {
    /// Counts a new decision.
    pub(super) fn add(&mut self, mut record: TrafficRecord) {
        truncate(&mut record.reason, TRAFFIC_TEXT_BYTES_MAX);
        if let Some(http) = &mut record.http {
            truncate(&mut http.method, TRAFFIC_METHOD_BYTES_MAX);
            truncate(&mut http.path, TRAFFIC_TEXT_BYTES_MAX);
        }
        let namespaces = if record.outcome == TrafficOutcome::Allow { &mut self.recent } else { &mut self.denied };
        let dropped = namespaces.entry(record.namespace.clone()).or_default().add(record, 1.into(), 1);
        self.dropped = self.dropped.saturating_add(dropped);
    }

    /// Adds decisions that are due, such as those that the cluster did not take.
    pub(super) fn add_due(&mut self, records: impl IntoIterator<Item = (TrafficRecord, Tally)>) {
        for (record, tally) in records {
            let is_denied = record.outcome != TrafficOutcome::Allow;
            let (namespaces, scale) = if is_denied { (&mut self.denied, 1) } else { (&mut self.due, DUE_SCALE) };
            let dropped = namespaces.entry(record.namespace.clone()).or_default().add(record, tally, scale);
            self.dropped = self.dropped.saturating_add(dropped);
        }
    }

    /// Ends a [`access::traffic::TICK`]. Unless `may_hold` is set, all allowed traffic becomes due.
    pub(super) fn tick(&mut self, now: Time, may_hold: bool) {
        let mut recent = std::mem::take(&mut self.recent);
        let mut due = Vec::new();
        for namespace in recent.keys() {
            let create = || Summarizer::new(u64::from_be_bytes(crypto::entropy::array()));
            self.summarizers.entry(namespace.clone()).or_insert_with(create);
        }
        self.summarizers.retain(|namespace, summarizer| {
            let records = recent.remove(namespace).unwrap_or_default().tables.into_values().flatten();
            let decisions = records.map(|(record, tally)| (record, tally.count)).collect();
            due.extend(summarizer.tick(now, decisions, may_hold));
            !summarizer.is_empty()
        });
        self.add_due(due);
    }

    /// Returns a copy of the steady traffic that is held back.
    pub(super) fn held(&self) -> Vec<(TrafficRecord, Tally)> {
        self.summarizers.values().flat_map(Summarizer::held).map(|(record, tally)| (record.clone(), tally)).collect()
    }

    /// Returns a copy of all decisions that the cluster may not have.
    pub(super) fn unreported(&self) -> Vec<(TrafficRecord, Tally)> {
        let namespaces = [&self.denied, &self.recent, &self.due].into_iter().flat_map(BTreeMap::values);
        let records = namespaces.flat_map(|own| own.tables.values()).flatten();
        let records = records.map(|(record, tally)| (record.clone(), *tally));
        records.chain(self.held()).chain(self.in_flight.iter().cloned()).collect()
    }

    /// Removes and returns the denials, and then the allowed traffic that is due if `with_allowed`. The namespaces take
    /// turns, and so do the tables of each, so the first report has something of each.
    pub(super) fn take(&mut self, with_allowed: bool) -> Vec<(TrafficRecord, Tally)> {
        let allowed = if with_allowed { std::mem::take(&mut self.due) } else { Namespaces::new() };
        let of_namespace = |own: Tables| take_turns(own.tables.into_values());
        let of_all = |namespaces: Namespaces| take_turns(namespaces.into_values().map(of_namespace));
        [std::mem::take(&mut self.denied), allowed].into_iter().flat_map(of_all).collect()
    }
}

impl Tables {
    /// Adds decisions, and returns how many had no room. The sizes of [`LEVELS`] are multiplied by `scale`.
    fn add(&mut self, mut record: TrafficRecord, tally: Tally, scale: usize) -> u64 {
        let table = self.tables.get(&record.destination);
        let is_full = self.bytes >= AGENT_TRAFFIC_BYTES_MAX;
        let is_known = |record: &TrafficRecord| table.is_some_and(|table| table.contains_key(record));
        for (level, (size, reduce)) in LEVELS.into_iter().enumerate() {
            let size = if self.bytes < AGENT_TRAFFIC_BYTES_MAX / 2 { size * scale } else { level + 1 };
            if (!is_full && table.map_or(0, HashMap::len) < size) || is_known(&record) {
                break;
            }
            reduce(&mut record);
        }
        if !is_known(&record) {
            if is_full {
                return tally.count;
            }
            self.bytes += record.bytes();
        }
        self.tables.entry(record.destination.clone()).or_default().entry(record).or_default().add(tally);
        0
    }
}

impl Decision for TrafficRecord {
    type Pair = (Option<SpiffeId>, SpiffeId);

    fn pair(&self) -> Self::Pair {
        (self.peer.clone(), self.destination.clone())
    }

    fn drop_path(&mut self) {
        if let Some(http) = &mut self.http {
            http.path = String::new();
        }
    }

    fn bytes(&self) -> usize {
        let peer = self.peer.as_ref().map_or(0, |peer| peer.path().len());
        let user = self.user.as_ref().map_or(0, |user| user.name().len());
        let path = self.http.as_ref().map_or(0, |http| http.path.len());
        RECORD_BYTES + 2 * self.destination.path().len() + peer + user + path + self.reason.len()
    }
}

/// Returns the first item of each list, then the second of each, and so on.
fn take_turns<T>(lists: impl Iterator<Item: IntoIterator<Item = T>>) -> Vec<T> {
    let mut items: Vec<_> = lists.flat_map(|list| list.into_iter().enumerate()).collect();
    items.sort_by_key(|(turn, _)| *turn);
    items.into_iter().map(|(_, item)| item).collect()
}

/// Keeps only the peer's identity, the outcome and the reason.
fn drop_address(record: &mut TrafficRecord) {
    record.peer_address = None;
    record.certificate_sha256 = None;
    record.user = None;
    record.port = None;
    if let Some(http) = &mut record.http {
        http.method = String::new();
    }
}

fn drop_peer(record: &mut TrafficRecord) {
    record.peer = None;
    record.reason = "overflow".to_owned();
}

/// Shortens `text` to at most `max` bytes, and frees the rest.
fn truncate(text: &mut String, max: usize) {
    if text.len() > max {
        *text = (0..=max).rev().find_map(|end| text.get(..end)).unwrap_or_default().to_owned();
    }
}
