//! Counts equal decisions in bounded memory.
//!
//! Each service has one table for its denials and one for its allowed traffic, so a flood fills only its own table. As
//! a table fills, new edges are stored with less detail. Their counts stay exact.

use std::collections::{BTreeMap, HashMap};

use types::SpiffeId;
use types::limits::{TRAFFIC_METHOD_BYTES_MAX, TRAFFIC_TEXT_BYTES_MAX};

use super::{TrafficOutcome, TrafficRecord};

/// A level of detail: the size that a table may reach at this level, and the step down to the next one.
type Level = (usize, fn(&mut TrafficRecord));

const LEVELS: [Level; 3] = [(16, drop_path), (48, drop_address), (112, drop_peer)];
/// The number of edges in all tables beyond which each table gets only one edge per level.
const EDGES_MAX: usize = 8_192;
/// Maximum number of tables. Only attested proxies choose the destinations.
const TABLES_MAX: usize = 4_096;

/// The decisions that have not been reported yet.
#[derive(Default, Debug)]
pub(super) struct TrafficCounts {
    /// Keyed by whether the traffic was allowed by policy, and by destination.
    tables: BTreeMap<(bool, SpiffeId), HashMap<TrafficRecord, u64>>,
    edges: usize,
    /// The number of decisions for which there was no table.
    pub(super) dropped: u64,
}

impl TrafficCounts {
    pub(super) fn add(&mut self, mut record: TrafficRecord, count: u64) {
        let key = (record.outcome == TrafficOutcome::Allow, record.destination.clone());
        if self.tables.len() >= TABLES_MAX && !self.tables.contains_key(&key) {
            self.dropped = self.dropped.saturating_add(count);
            return;
        }
        truncate(&mut record.reason, TRAFFIC_TEXT_BYTES_MAX);
        if let Some(http) = &mut record.http {
            truncate(&mut http.method, TRAFFIC_METHOD_BYTES_MAX);
            truncate(&mut http.path, TRAFFIC_TEXT_BYTES_MAX);
        }
        let table = self.tables.entry(key).or_default();
        for (level, (size, reduce)) in LEVELS.into_iter().enumerate() {
            let size = if self.edges < EDGES_MAX { size } else { level + 1 };
            if table.len() < size || table.contains_key(&record) {
                break;
            }
            reduce(&mut record);
        }
        let total = table.entry(record).or_insert(0);
        self.edges += usize::from(*total == 0);
        *total = total.saturating_add(count);
    }

    /// Removes and returns the denials, and also the allowed traffic if `with_allowed`. The tables take turns, so the
    /// first report has something of each.
    pub(super) fn take(&mut self, with_allowed: bool) -> Vec<(TrafficRecord, u64)> {
        let mut taken = Vec::new();
        self.tables.retain(|(is_allowed, _), table| {
            let is_kept = *is_allowed && !with_allowed;
            if !is_kept {
                taken.extend(table.drain().enumerate());
            }
            is_kept
        });
        self.edges = self.edges.saturating_sub(taken.len());
        taken.sort_by_key(|(turn, _)| *turn);
        taken.into_iter().map(|(_, edge)| edge).collect()
    }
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
