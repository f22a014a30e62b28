//! The search index entry of one compressed segment: which blocks contain each principal, action, resource and outcome,
//! and the time range of each block.

use audit::Chunk;
use serde::{Deserialize, Serialize};
use types::Time;

use crate::query::{LeafFields, Query};

/// Number of leading path components of a resource that are indexed, as in `namespaces/pay/keys/cards`.
const RESOURCE_DEPTH: usize = 4;

/// The summary of a segment. Blocks are numbered from 0 within the segment.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Summary {
    /// The earliest and latest record time of each block.
    times: Vec<(Time, Time)>,
    /// For each block, the sorted hashes of its search terms.
    terms: Vec<Vec<u32>>,
}

impl Summary {
    /// Adds the segment's next block.
    pub(super) fn push(&mut self, block: &Chunk) {
        let mut earliest = Time::NEVER;
        let mut latest = Time::EPOCH;
        let mut values = Vec::new();
        let mut previous = [""; 4];
        let leaves: Vec<_> = block.leaves.iter().filter_map(|leaf| LeafFields::scan(leaf)).collect();
        for fields in &leaves {
            earliest = earliest.min(fields.at);
            latest = latest.max(fields.at);
            let current = [&*fields.principal, fields.action, fields.outcome, fields.resource];
            if current != previous {
                values.extend([&*fields.principal, fields.action, fields.outcome]);
                values.extend(resource_prefixes(fields.resource));
                previous = current;
            }
        }
        let mut terms: Vec<u32> = values.into_iter().map(term).collect();
        terms.sort_unstable();
        terms.dedup();
        self.times.push((earliest, latest));
        self.terms.push(terms);
    }

    /// Returns, for each block, whether it may contain a record that matches `query`.
    pub(super) fn candidates(&self, query: &Query) -> Vec<bool> {
        let principal = query.leaf_principal();
        let resource =
            query.resource_prefix.as_deref().and_then(|prefix| resource_prefixes(prefix.trim_end_matches('/')).last());
        let action = query.action.map(|action| action.as_str());
        let outcome = query.outcome.map(|kind| kind.as_str());
        let required: Vec<u32> =
            [principal.as_deref(), resource, action, outcome].into_iter().flatten().map(term).collect();
        let is_candidate = |((earliest, latest), terms): (&(Time, Time), &Vec<u32>)| {
            query.from.is_none_or(|from| *latest >= from)
                && query.until.is_none_or(|until| *earliest < until)
                && required.iter().all(|term| terms.binary_search(term).is_ok())
        };
        self.times.iter().zip(&self.terms).map(is_candidate).collect()
    }

    /// Encodes the summary for storage, prefixed with a checksum of `key` and the body.
    pub(super) fn to_bytes(&self, key: &[u8]) -> Vec<u8> {
        // Serializing numbers into a Vec cannot fail.
        with_checksum(key, &postcard::to_stdvec(self).unwrap_or_default())
    }

    /// Decodes a stored summary. Returns `None` if it is corrupt or was written under another key.
    pub(super) fn from_bytes(key: &[u8], bytes: &[u8]) -> Option<Self> {
        let (stored, body) = bytes.split_first_chunk()?;
        (checksum(key, body) == *stored).then(|| postcard::from_bytes(body).ok())?
    }
}

/// Prefixes `body` with a valid checksum.
pub(super) fn with_checksum(key: &[u8], body: &[u8]) -> Vec<u8> {
    [checksum(key, body).as_slice(), body].concat()
}

fn checksum(key: &[u8], body: &[u8]) -> [u8; 32] {
    let mut hash = crypto::hash::Sha256::new();
    hash.update(b"chancery audit index v3");
    hash.update(key);
    hash.update(body);
    hash.finish()
}

/// Hashes a search term. A collision only makes a search read a block needlessly.
fn term(value: &str) -> u32 {
    crc32fast::hash(value.as_bytes())
}

/// Returns the indexed prefixes of a resource name, shortest first.
fn resource_prefixes(resource: &str) -> impl Iterator<Item = &str> {
    let ends = resource.match_indices('/').map(|(at, _)| at).chain([resource.len()]);
    ends.take(RESOURCE_DEPTH).filter_map(|end| resource.get(..end)).filter(|prefix| !prefix.is_empty())
}
