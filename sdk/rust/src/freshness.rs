//! Read consistency: the request headers that control staleness, and the response headers that report it
//! (docs/spec/lease.md §5).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tonic::metadata::{MetadataMap, MetadataValue};
use transport::headers::{
    AGE_MS_HEADER, BACKOFF_MS_HEADER, BACKOFF_MS_MAX, CONSISTENCY_HEADER, CONSISTENCY_STALE, CREDENTIAL_EXPIRY_HEADER,
    INDEX_HEADER, TRUST_SEQUENCE_HEADER,
};

/// A position in the cluster's history: generation · 2^40 + Raft log index, where the generation increases with each
/// restore from backup. Pass it to [`crate::Client::with_min_index`] to read state that is at least this new from any
/// node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct IndexToken(pub u64);

impl std::fmt::Display for IndexToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl std::str::FromStr for IndexToken {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// Consistency options that a client sends with each request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadOptions {
    pub(crate) stale: bool,
    pub(crate) min_index: Option<IndexToken>,
}

impl ReadOptions {
    pub(crate) fn write_headers(self, metadata: &mut MetadataMap) {
        if self.stale {
            metadata.insert(CONSISTENCY_HEADER, MetadataValue::from_static(CONSISTENCY_STALE));
        }
        if let Some(IndexToken(index)) = self.min_index {
            metadata.insert(INDEX_HEADER, MetadataValue::from(index));
        }
    }
}

/// Values collected from response headers. Shared by the clones of a client.
#[derive(Debug, Default)]
pub(crate) struct ObservedHeaders {
    /// Highest index seen, or zero if none.
    index: AtomicU64,
    /// Age of the last stale read in milliseconds, plus one so that zero can mean that there was no stale read.
    age_ms: AtomicU64,
    /// Highest trust document sequence seen, or zero if none.
    trust_sequence: AtomicU64,
    /// [`CREDENTIAL_EXPIRY_HEADER`] of the last response, or zero if it had none.
    credential_expiry: AtomicU64,
    /// The last value of [`BACKOFF_MS_HEADER`], or zero. Relayed responses do not have it.
    backoff_ms: AtomicU64,
}

impl ObservedHeaders {
    pub(crate) fn record(&self, metadata: &MetadataMap) {
        let parse_header = |name| metadata.get(name)?.to_str().ok()?.parse::<u64>().ok();
        if let Some(index) = parse_header(INDEX_HEADER) {
            self.index.fetch_max(index, Ordering::Relaxed);
        }
        if let Some(sequence) = parse_header(TRUST_SEQUENCE_HEADER) {
            self.trust_sequence.fetch_max(sequence, Ordering::Relaxed);
        }
        self.credential_expiry.store(parse_header(CREDENTIAL_EXPIRY_HEADER).unwrap_or(0), Ordering::Relaxed);
        if let Some(millis) = parse_header(BACKOFF_MS_HEADER) {
            self.backoff_ms.store(millis, Ordering::Relaxed);
        }
        if let Some(age) = parse_header(AGE_MS_HEADER) {
            self.age_ms.store(age.saturating_add(1), Ordering::Relaxed);
        }
    }

    pub(crate) fn index(&self) -> Option<IndexToken> {
        Some(self.index.load(Ordering::Relaxed)).filter(|index| *index > 0).map(IndexToken)
    }

    pub(crate) fn trust_sequence(&self) -> u64 {
        self.trust_sequence.load(Ordering::Relaxed)
    }

    pub(crate) fn credential_expiry(&self) -> Option<types::Time> {
        Some(self.credential_expiry.load(Ordering::Relaxed)).filter(|expiry| *expiry > 0).map(types::Time)
    }

    pub(crate) fn backoff(&self) -> Option<Duration> {
        let millis = self.backoff_ms.load(Ordering::Relaxed).min(BACKOFF_MS_MAX);
        (millis > 0).then(|| Duration::from_millis(millis))
    }

    pub(crate) fn age(&self) -> Option<Duration> {
        self.age_ms.load(Ordering::Relaxed).checked_sub(1).map(Duration::from_millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_options_and_headers_round_trip() {
        let mut metadata = MetadataMap::new();
        ReadOptions { stale: true, min_index: Some(IndexToken(1_099_511_627_783)) }.write_headers(&mut metadata);
        assert_eq!(metadata.get(CONSISTENCY_HEADER).and_then(|value| value.to_str().ok()), Some("stale"));
        assert_eq!(metadata.get(INDEX_HEADER).and_then(|value| value.to_str().ok()), Some("1099511627783"));
        let observed = ObservedHeaders::default();
        assert_eq!((observed.index(), observed.age()), (None, None));
        observed.record(&metadata);
        metadata.insert(INDEX_HEADER, MetadataValue::from(5_u64));
        metadata.insert(AGE_MS_HEADER, MetadataValue::from(0_u64));
        metadata.insert(TRUST_SEQUENCE_HEADER, MetadataValue::from(9_u64));
        observed.record(&metadata);
        // The highest index is kept, so the token covers everything seen so far.
        assert_eq!(observed.index(), Some(IndexToken(1_099_511_627_783)));
        assert_eq!(observed.age(), Some(Duration::ZERO));
        assert_eq!(observed.trust_sequence(), 9);
    }
}
