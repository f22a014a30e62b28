//! Counts equal decisions in bounded memory.
//!
//! Each service has one table for its denials and one for its allowed traffic, so a flood fills only its own table. As
//! a table fills, new edges are stored with less detail. Their counts stay exact, unless the tables of their
//! namespace together are full.

use std::collections::{BTreeMap, HashMap};

use types::limits::{AGENT_TRAFFIC_BYTES_MAX, TRAFFIC_METHOD_BYTES_MAX, TRAFFIC_TEXT_BYTES_MAX};
use types::{NamespaceName, SpiffeId};

use super::{TrafficOutcome, TrafficRecord};

/// A level of detail: the size that a table may reach at this level, and the step down to the next one.
type Level = (usize, fn(&mut TrafficRecord));

const LEVELS: [Level; 3] = [(16, drop_path), (48, drop_address), (112, drop_peer)];
/// The memory that a record is charged in addition to its texts, including its share of a table.
const RECORD_BYTES: usize = 512;

/// The decisions that have not been reported yet.
#[derive(Default, Debug)]
pub(super) struct TrafficCounts {
    namespaces: BTreeMap<NamespaceName, Tables>,
    /// The number of decisions for which their namespace had no room.
    pub(super) dropped: u64,
    /// A copy of the decisions that are being reported.
    pub(super) in_flight: Vec<(TrafficRecord, u64)>,
}

/// The decisions about the services of one namespace.
#[derive(Default, Debug)]
struct Tables {
    /// Keyed by whether the traffic was allowed by policy, and by destination.
    tables: BTreeMap<(bool, SpiffeId), HashMap<TrafficRecord, u64>>,
    bytes: usize,
}

impl TrafficCounts {
    pub(super) fn add(&mut self, mut record: TrafficRecord, count: u64) {
        truncate(&mut record.reason, TRAFFIC_TEXT_BYTES_MAX);
        if let Some(http) = &mut record.http {
            truncate(&mut http.method, TRAFFIC_METHOD_BYTES_MAX);
            truncate(&mut http.path, TRAFFIC_TEXT_BYTES_MAX);
        }
        let Tables { tables, bytes } = self.namespaces.entry(record.namespace.clone()).or_default();
        let key = (record.outcome == TrafficOutcome::Allow, record.destination.clone());
        let (table, is_full) = (tables.get(&key), *bytes >= AGENT_TRAFFIC_BYTES_MAX);
        let is_known = |record: &TrafficRecord| table.is_some_and(|table| table.contains_key(record));
        for (level, (size, reduce)) in LEVELS.into_iter().enumerate() {
            let size = if *bytes < AGENT_TRAFFIC_BYTES_MAX / 2 { size } else { level + 1 };
            if (!is_full && table.map_or(0, HashMap::len) < size) || is_known(&record) {
                break;
            }
            reduce(&mut record);
        }
        if !is_known(&record) {
            if is_full {
                self.dropped = self.dropped.saturating_add(count);
                return;
            }
            *bytes += size_of_record(&record);
        }
        let total = tables.entry(key).or_default().entry(record).or_insert(0);
        *total = total.saturating_add(count);
    }

    /// Returns a copy of all decisions that the cluster may not have.
    pub(super) fn unreported(&self) -> Vec<(TrafficRecord, u64)> {
        let records = self.namespaces.values().flat_map(|own| own.tables.values()).flatten();
        records.map(|(record, count)| (record.clone(), *count)).chain(self.in_flight.iter().cloned()).collect()
    }

    /// Removes and returns the denials, and also the allowed traffic if `with_allowed`. The namespaces take turns, and
    /// so do the tables of each, so the first report has something of each.
    pub(super) fn take(&mut self, with_allowed: bool) -> Vec<(TrafficRecord, u64)> {
        let mut taken = Vec::new();
        self.namespaces.retain(|_, Tables { tables, bytes }| {
            let mut own = Vec::new();
            tables.retain(|(is_allowed, _), table| {
                let is_kept = *is_allowed && !with_allowed;
                if !is_kept {
                    own.extend(table.drain().enumerate());
                }
                is_kept
            });
            *bytes = bytes.saturating_sub(own.iter().map(|(_, (record, _))| size_of_record(record)).sum());
            own.sort_by_key(|(turn, _)| *turn);
            taken.extend(own.into_iter().map(|(_, edge)| edge).enumerate());
            !tables.is_empty()
        });
        taken.sort_by_key(|(turn, _)| *turn);
        taken.into_iter().map(|(_, edge)| edge).collect()
    }
}

fn size_of_record(record: &TrafficRecord) -> usize {
    let peer = record.peer.as_ref().map_or(0, |peer| peer.path().len());
    let user = record.user.as_ref().map_or(0, |user| user.name().len());
    let path = record.http.as_ref().map_or(0, |http| http.path.len());
    RECORD_BYTES + 2 * record.destination.path().len() + peer + user + path + record.reason.len()
}

fn drop_path(record: &mut TrafficRecord) {
    if let Some(http) = &mut record.http {
        http.path = String::new();
    }
}

/// Keeps only the peer's identity, the outcome and the reason.
fn drop_address(record: &mut TrafficRecord) {
    (record.peer_address, record.certificate_sha256, record.user, record.port) = (None, None, None, None);
    if let Some(http) = &mut record.http {
        http.method = String::new();
    }
}

fn drop_peer(record: &mut TrafficRecord) {
    (record.peer, record.reason) = (None, "overflow".to_owned());
}

/// Shortens `text` to at most `max` bytes, and frees the rest.
fn truncate(text: &mut String, max: usize) {
    if text.len() > max {
        *text = (0..=max).rev().find_map(|end| text.get(..end)).unwrap_or_default().to_owned();
    }
}
