//! Read consistency: the options that a caller sends, and the response headers that identify the state that was read
//! (docs/spec/lease.md §5).

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use state::State;
use transport::headers::{
    AGE_MS_HEADER, BACKOFF_MS_HEADER, BACKOFF_MS_MAX, CONSISTENCY_HEADER, CONSISTENCY_STALE, CREDENTIAL_EXPIRY_HEADER,
    INDEX_HEADER, TRUST_SEQUENCE_HEADER,
};
use types::{Principal, Reason, Refusal, Revision};

use crate::common::clock::ClockReading;
use crate::limits::CREDENTIAL_EXPIRY_WARNING;
use crate::node::unsealed::UnsealedNode;

/// Maximum time to wait for this node to apply the index that a caller requires.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Extracts the log index from an index token, which is `generation * 2^40 + index`.
const INDEX_MASK: u64 = (1 << 40) - 1;
/// With fewer agents than this, the other nodes can take those of a failed node all at once.
const LARGE_FLEET_AGENTS_PER_NODE: usize = 1_000;
/// The rate at which a failed node's agents first try the others.
const RECONNECTS_PER_MILLISECOND: u64 = 2;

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

/// Warns an operator that its credential expires soon, and tells an agent how to back off.
pub(crate) fn set_caller_headers(headers: &mut HeaderMap, state: &State, caller: &Principal) {
    if let Principal::Operator(name) = caller
        && let Some(row) = state.operator(name)
        && row.expires.remaining(state.now()) <= CREDENTIAL_EXPIRY_WARNING
    {
        let expires = row.expires.time(state.now());
        headers.insert(const { HeaderName::from_static(CREDENTIAL_EXPIRY_HEADER) }, expires.0.into());
    }
    // Count the enrolled agents, because the number of connected ones is lowest when they are all about to connect.
    if let Principal::Agent(_) = caller
        && let Some(agents) = state.agent_count().checked_div(state.nodes().count())
    {
        let millis = if agents < LARGE_FLEET_AGENTS_PER_NODE { 0 } else { agents as u64 / RECONNECTS_PER_MILLISECOND };
        headers.insert(const { HeaderName::from_static(BACKOFF_MS_HEADER) }, millis.min(BACKOFF_MS_MAX).into());
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use state::{
        AgentCommand, ClusterCommand, Command, Entry, JoinKind, JoinTokenCommand, NewCluster, NodeInfo, Proposal,
        RequestOrigin, SealKind,
    };
    use types::{AgentName, ClusterId, KeyId, Millis, NodeId, OperatorName, SpkiHash, Time, TokenId, TrustDomain};

    use super::*;

    const START: Time = Time(1_800_000_000_000);

    fn root() -> OperatorName {
        OperatorName::parse("root").expect("valid name")
    }

    fn apply(state: &mut State, actor: Principal, command: Command) {
        let preconditions = matches!(actor, Principal::Operator(_)).then(|| state.preconditions(&command, Time::NEVER));
        let origin = RequestOrigin::default();
        let proposal = Proposal { actor, at: START, uptime: None, request: None, preconditions, command, origin };
        let index = state.index() + 1;
        state.apply(&Entry { index, proposal }).reply.expect("command applies");
    }

    fn state_with_one_node() -> State {
        let peer_address = "127.0.0.1:1".into();
        let api_address = "127.0.0.1:2".into();
        let init = ClusterCommand::Init(NewCluster {
            cluster: ClusterId([4; 16]),
            trust_domain: TrustDomain::parse("example.org").expect("valid name"),
            cluster_spki: vec![1],
            cluster_key_wrapped: vec![1],
            node: NodeId(1),
            info: NodeInfo { spki: SpkiHash([1; 32]), peer_address, api_address, seals: [SealKind::File].into() },
            operator: root(),
            operator_spki: SpkiHash([2; 32]),
            operator_expires: START.after(crate::limits::ENROLLMENT_TTL_MAX),
            namespace_kek_wrapped: vec![1],
            namespace_id: KeyId([0; 16]),
            version: state::VERSION_NEWEST,
        });
        let mut state = State::new();
        apply(&mut state, Principal::LocalAdmin, init.into());
        state
    }

    fn enroll_agent(state: &mut State, number: u128) -> Principal {
        let name = AgentName::parse(&format!("agent-{number}")).expect("valid name");
        let id = TokenId(number.to_be_bytes());
        let secret_hash = [3; 32];
        let expires = START.after(Millis::from_hours(1));
        let kind = JoinKind::Agent(name.clone());
        let spki = SpkiHash(crypto::hash::sha256(&id.0));
        let create = JoinTokenCommand::Create { id, secret_hash, kind, expires, allowed_namespaces: Vec::new() };
        apply(state, Principal::Operator(root()), Command::JoinToken(create));
        let redeem = AgentCommand::RedeemToken { token: id, secret_hash, spki, expires };
        apply(state, Principal::JoinToken, Command::Agent(redeem));
        Principal::Agent(name)
    }

    fn backoff_ms(state: &State, caller: &Principal) -> Option<u64> {
        let mut headers = HeaderMap::new();
        set_caller_headers(&mut headers, state, caller);
        headers.get(BACKOFF_MS_HEADER).map(|value| value.to_str().expect("ASCII").parse().expect("a number"))
    }

    fn parse(pairs: &[(&'static str, &'static str)]) -> Result<ReadOptions, Reason> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        ReadOptions::from_headers(&headers).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn only_agents_of_a_large_fleet_are_told_to_back_off() {
        let mut state = state_with_one_node();
        for number in 1..1_000 {
            let agent = enroll_agent(&mut state, number);
            assert_eq!(backoff_ms(&state, &agent), Some(0), "{number} agents");
        }
        let agent = enroll_agent(&mut state, 1_000);
        assert_eq!(backoff_ms(&state, &agent), Some(500));
        assert_eq!(backoff_ms(&state, &Principal::Operator(root())), None);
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
