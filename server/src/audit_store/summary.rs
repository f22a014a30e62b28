//! Block summaries for the search index: a block's time range, and its record positions by principal, resource and
//! outcome.

use std::collections::BTreeMap;

use audit::{Event, LogName, Record, leaf_hash};
use serde::{Deserialize, Serialize};
use types::limits::AUDIT_INDEX_BLOCK;

use super::search::{Query, is_under};

/// Positions of records within a block, ascending.
type Positions = Vec<u16>;

/// The summary of [`AUDIT_INDEX_BLOCK`] consecutive records.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Summary {
    earliest_ms: u64,
    latest_ms: u64,
    principals: BTreeMap<String, Positions>,
    resources: BTreeMap<String, Positions>,
    outcomes: BTreeMap<String, Positions>,
    /// Hash of the block's last leaf. It distinguishes this log from another log with the same name.
    last_leaf_hash: [u8; 32],
}

impl Summary {
    /// Summarizes the records of a block.
    pub(super) fn from_records(records: &[Record]) -> Self {
        let mut summary = Self::empty();
        (0u16..).zip(records).for_each(|(position, record)| summary.add(position, &record.event));
        if let Some(last) = records.last() {
            summary.set_last(last);
        }
        summary
    }

    fn empty() -> Self {
        Self { earliest_ms: u64::MAX, ..Self::default() }
    }

    fn add(&mut self, position: u16, event: &Event) {
        self.earliest_ms = self.earliest_ms.min(event.at.0);
        self.latest_ms = self.latest_ms.max(event.at.0);
        add_position(&mut self.principals, &event.principal.to_string(), position);
        add_position(&mut self.resources, event.resource.as_str(), position);
        add_position(&mut self.outcomes, event.outcome.as_str(), position);
    }

    fn set_last(&mut self, last: &Record) {
        self.last_leaf_hash = leaf_hash(&last.to_leaf()).0;
    }

    /// Returns true if the summarized block ends with the record `last`.
    pub(super) fn ends_with(&self, last: &Record) -> bool {
        self.last_leaf_hash == leaf_hash(&last.to_leaf()).0
    }

    /// Returns the positions of the records that may match `query`. The result includes every actual match.
    pub(super) fn candidates(&self, query: &Query) -> Vec<u16> {
        let Query { log: _, principal, resource_prefix, from, until, outcome, context: _ } = query;
        if from.is_some_and(|from| self.latest_ms < from.0) || until.is_some_and(|until| self.earliest_ms >= until.0) {
            return Vec::new();
        }
        let mut candidates: Vec<u16> =
            (0u16..).take(usize::try_from(AUDIT_INDEX_BLOCK).unwrap_or(usize::MAX)).collect();
        let mut retain = |allowed: &[u16]| candidates.retain(|position| allowed.binary_search(position).is_ok());
        if let Some(principal) = principal {
            retain(self.principals.get(&principal.to_string()).map_or(&[], Vec::as_slice));
        }
        if let Some(outcome) = outcome {
            retain(self.outcomes.get(outcome.as_str()).map_or(&[], Vec::as_slice));
        }
        if let Some(prefix) = resource_prefix {
            let matching =
                self.resources.range(prefix.clone()..).take_while(|(resource, _)| resource.starts_with(prefix));
            let matching = matching.filter(|(resource, _)| is_under(resource, prefix));
            let mut allowed: Vec<u16> = matching.flat_map(|(_, positions)| positions.iter().copied()).collect();
            allowed.sort_unstable();
            retain(&allowed);
        }
        candidates
    }

    /// Encodes the summary for storage, prefixed with a digest of `key` and the body.
    pub(super) fn to_bytes(&self, key: &[u8]) -> Vec<u8> {
        // Serializing maps of strings and numbers into a Vec cannot fail.
        let body = postcard::to_stdvec(self).unwrap_or_default();
        [&digest(key, &body)[..], &body].concat()
    }

    /// Decodes a stored summary. Returns `None` if it is corrupt or was written under another key.
    pub(super) fn from_bytes(key: &[u8], bytes: &[u8]) -> Option<Self> {
        let (stored, body) = bytes.split_first_chunk::<32>()?;
        if digest(key, body) != *stored {
            return None;
        }
        postcard::from_bytes(body).ok()
    }
}

fn add_position(by_name: &mut BTreeMap<String, Positions>, name: &str, position: u16) {
    match by_name.get_mut(name) {
        Some(positions) => positions.push(position),
        None => drop(by_name.insert(name.to_owned(), vec![position])),
    }
}

/// Fuzzing entry point: prefixes `body` with a valid digest.
pub(super) fn with_digest(key: &[u8], body: &[u8]) -> Vec<u8> {
    [&digest(key, body)[..], body].concat()
}

/// Builds the summary of a log's current block as events arrive, so that the indexer need not read them back.
pub(super) struct SummaryBuilder {
    log: LogName,
    /// Index of the next expected event.
    next: u64,
    /// `None` until the first event of a block arrives.
    summary: Option<Summary>,
}

impl SummaryBuilder {
    pub(super) const fn new(log: LogName) -> Self {
        Self { log, next: 0, summary: None }
    }

    /// Adds durable events, starting at index `first`. Returns the number and summary of each block that they complete.
    pub(super) fn add(&mut self, first: u64, events: &[Event]) -> Vec<(u64, Summary)> {
        if first != self.next {
            self.summary = None;
        }
        let mut completed = Vec::new();
        for (number, event) in (first..).zip(events) {
            self.next = number.saturating_add(1);
            let position = number % AUDIT_INDEX_BLOCK;
            if position == 0 {
                self.summary = Some(Summary::empty());
            }
            let Some(summary) = &mut self.summary else { continue };
            // A block has fewer than 65,536 records, so the position fits.
            summary.add(u16::try_from(position).unwrap_or(u16::MAX), event);
            if position + 1 == AUDIT_INDEX_BLOCK {
                summary.set_last(&event.clone().into_record(self.log, number));
                completed.extend(self.summary.take().map(|summary| (number / AUDIT_INDEX_BLOCK, summary)));
            }
        }
        completed
    }
}

/// Returns the index key of a block's summary.
pub(super) fn summary_key(log: LogName, block: u64) -> Vec<u8> {
    [log.to_string().as_bytes(), b"\0", &block.to_be_bytes()].concat()
}

fn digest(key: &[u8], body: &[u8]) -> [u8; 32] {
    let mut hash = crypto::hash::Sha256::new();
    hash.update(b"chancery audit index v1");
    hash.update(key);
    hash.update(body);
    hash.finish()
}
