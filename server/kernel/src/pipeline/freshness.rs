//! Read consistency: the options that a caller sends, and the response headers that identify the state that was read
//! (docs/spec/lease.md §5).

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use state::State;
use transport::headers::{
    AGE_MS_HEADER, CONSISTENCY_HEADER, CONSISTENCY_STALE, CREDENTIAL_EXPIRY_HEADER, INDEX_HEADER, TRUST_SEQUENCE_HEADER,
};
use types::limits::CREDENTIAL_EXPIRY_WARNING;
use types::{Principal, Reason, Refusal, Revision};

use crate::common::clock::ClockReading;
use crate::node::unsealed::UnsealedNode;

/// Maximum time to wait for this node to apply the index that a caller requires.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Extracts the log index from an index token, which is `generation * 2^40 + index`.
const INDEX_MASK: u64 = (1 << 40) - 1;

/// A caller's consistency requirements for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReadOptions {
    /// If true, this node's applied state is acceptable as long as the node holds a lease.
    pub stale: bool,
    /// The log position that this node must have applied before the read, as an index token from an earlier response.
    pub min_index: Option<u64>,
}

impl ReadOptions {
    /// Parses the options from the request headers.
    ///
    /// # Errors
    /// Returns [`Reason::InvalidArgument`] for an unrecognized value, so that a typo cannot silently weaken
    /// consistency.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, Refusal> {
        let header = |name: HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let invalid = |name: &str, value: &str, expected: &str| {
            Refusal::new(Reason::InvalidArgument, format!("`{value}` in `{name}` is not {expected}"))
        };
        let stale = match header(const { HeaderName::from_static(CONSISTENCY_HEADER) }) {
            None => false,
            Some(CONSISTENCY_STALE) => true,
            Some(other) => {
                return Err(invalid(CONSISTENCY_HEADER, other, "a valid consistency level: use `stale`, or omit it"));
            }
        };
        let min_index = header(const { HeaderName::from_static(INDEX_HEADER) })
            .map(|value| value.parse().map_err(|_| invalid(INDEX_HEADER, value, "an index token")));
        Ok(Self { stale, min_index: min_index.transpose()? })
    }

    /// Waits until this node has applied the entry that the index token refers to, if there is a token.
    ///
    /// # Errors
    /// Fails if the token is from another cluster generation, or the entry is not applied in time.
    pub(crate) async fn await_min_index(self, unsealed: &UnsealedNode) -> Result<(), Refusal> {
        let Some(token) = self.min_index else { return Ok(()) };
        let generation_base = unsealed.state().sequence_at(Revision(0));
        if token & !INDEX_MASK != generation_base {
            let text = "the index token is from another generation because the cluster was restored: read again without the token";
            return Err(Refusal::new(Reason::PreconditionFailed, text));
        }
        Box::pin(unsealed.raft.await_applied(token & INDEX_MASK, CATCH_UP_TIMEOUT)).await.map_err(|_| {
            Refusal::new(Reason::NoQuorum, "this node has not caught up with the index token yet: try another node")
        })
    }
}

/// Adds the index token and the current trust document sequence number to a response.
pub(crate) fn set_index_header(headers: &mut HeaderMap, state: &State, index: u64) {
    headers.insert(const { HeaderName::from_static(INDEX_HEADER) }, state.sequence_at(Revision(index)).into());
    headers.insert(const { HeaderName::from_static(TRUST_SEQUENCE_HEADER) }, state.trust_sequence().into());
}

/// Sets the header that tells the caller of a stale read how old the state can be. The value is the age of this node's
/// lease, because a node catches up with the leader before each lease starts.
pub(crate) fn set_age_header(headers: &mut HeaderMap, unsealed: &UnsealedNode) {
    if let Some(age) = unsealed.lease.age(ClockReading::now()) {
        headers.insert(
            const { HeaderName::from_static(AGE_MS_HEADER) },
            u64::try_from(age.as_millis()).unwrap_or(u64::MAX).saturating_add(1).into(),
        );
    }
}

/// Warns an operator in the response that its credential expires soon.
pub(crate) fn set_credential_expiry_header(headers: &mut HeaderMap, state: &State, caller: &Principal) {
    if let Principal::Operator(name) = caller
        && let Some(row) = state.operator(name)
        && row.expires <= state.time().after(CREDENTIAL_EXPIRY_WARNING)
    {
        headers.insert(const { HeaderName::from_static(CREDENTIAL_EXPIRY_HEADER) }, row.expires.0.into());
    }
}

#[cfg(test)]
mod tests {

    use http::HeaderValue;

    use super::*;

    fn parse(pairs: &[(&'static str, &'static str)]) -> Result<ReadOptions, Reason> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        ReadOptions::from_headers(&headers).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn read_options_are_parsed_strictly() {
        assert_eq!(parse(&[]), Ok(ReadOptions::default()));
        assert_eq!(parse(&[(CONSISTENCY_HEADER, "stale")]), Ok(ReadOptions { stale: true, min_index: None }));
        assert_eq!(
            parse(&[(INDEX_HEADER, "1099511627783")]),
            Ok(ReadOptions { stale: false, min_index: Some(1_099_511_627_783) })
        );
        for (name, value) in [
            (CONSISTENCY_HEADER, "Stale"),
            (CONSISTENCY_HEADER, ""),
            (INDEX_HEADER, "-1"),
            (INDEX_HEADER, ""),
            (INDEX_HEADER, "1.5"),
        ] {
            assert_eq!(parse(&[(name, value)]), Err(Reason::InvalidArgument), "{name}: {value}");
        }
    }
}
