//! A simplified version of the server's request path.
//!
//! A write is prepared against the applied state, proposed with the revisions it read as preconditions, and prepared
//! again on a conflict. A read waits for the read index.

use std::time::Duration;

use kms::{Algorithm, RotationCause, WrappedMaterial};
use raft::simulation::rng;
use raft::{ChangeError, ProposeError, RaftHandle};
use state::{
    ClusterCommand, Command, IdempotencyKey, JoinKind, JoinTokenCommand, KeyCommand, NewCluster, NodeCommand, NodeInfo,
    OperatorCommand, Proposal, State, Uptime,
};
use types::{
    ClusterId, KeyId, KeyName, Millis, NamespaceName, NodeId, OperatorName, Principal, Reason, Refusal, RequestId,
    SpkiHash, Time, TrustDomain, limits,
};

use crate::bugs::InjectedBug;
use crate::fences::LeaseManager;
use crate::machine::{SimMachine, decode_reply};
use crate::recorder::digest;
use crate::wire::{Change, MemberChange, ReadResult, SimRequest, SimResponse};

/// Timeout for a proposal or a read.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(4);

/// Handles client requests on one node.
#[derive(Clone)]
pub(crate) struct RequestHandler {
    pub(crate) node: NodeId,
    pub(crate) member: raft::Member,
    pub(crate) raft: RaftHandle<SimMachine>,
    pub(crate) clock: crate::clocks::Clock,
    /// Identifies this start of the node.
    pub(crate) process: u64,
    pub(crate) fences: LeaseManager,
    pub(crate) bug: Option<InjectedBug>,
}

pub(crate) fn root_operator() -> OperatorName {
    parse_name("root", OperatorName::parse)
}

/// Parses a name that is known to be valid.
pub(crate) fn parse_name<T, E: std::fmt::Display>(text: &str, parse: impl Fn(&str) -> Result<T, E>) -> T {
    parse(text).unwrap_or_else(|error| unreachable!("invalid name `{text}`: {error}"))
}

impl RequestHandler {
    pub(crate) async fn handle(&self, message: SimRequest) -> SimResponse {
        match message {
            SimRequest::Bootstrap => self.bootstrap().await,
            SimRequest::Change { request, change } => self.change(request, &change).await,
            SimRequest::Propose { actor, command } => self.propose(self.internal_proposal(actor, *command)).await.0,
            SimRequest::LeaseRead { operator } => self.serve(&operator).await,
            SimRequest::Renew(renewal) => self.fences.grant(&renewal).await,
            SimRequest::AwaitApplied(index) => {
                let _ = self.raft.await_applied(index, Duration::from_millis(400)).await;
                SimResponse::AppliedIndex(self.raft.state().applied)
            }
            SimRequest::Read { key, operator } => self.read(&key, &operator).await,
            SimRequest::Members(change) => self.change_membership(change).await,
        }
    }

    async fn bootstrap(&self) -> SimResponse {
        if self.raft.initialize(self.member.clone(), CALL_TIMEOUT).await.is_err() {
            return SimResponse::Unknown;
        }
        let at = self.clock.now();
        let command = Command::Cluster(ClusterCommand::Init(NewCluster {
            cluster: ClusterId([0xc1; 16]),
            trust_domain: parse_name("sim.test", TrustDomain::parse),
            cluster_spki: vec![1; 91],
            cluster_key_wrapped: sim::wrapped_under(1, [2; 44]),
            node: self.node,
            info: info(self.node),
            operator: root_operator(),
            operator_spki: SpkiHash([0x22; 32]),
            operator_expires: at.after(limits::ENROLLMENT_TTL_MAX),
            namespace_kek_wrapped: sim::wrapped_under(1, [3; 44]),
            namespace_id: KeyId([4; 16]),
            version: state::VERSION_NEWEST,
        }));
        self.propose(Proposal::new(Principal::LocalAdmin, at, command)).await.0
    }

    /// Serves from the applied state under the node's lease, which is checked again before responding.
    async fn serve(&self, operator: &OperatorName) -> SimResponse {
        if !self.fences.may_serve() {
            return SimResponse::Unknown;
        }
        let revoked = self.raft.state().state.operator(operator).is_some_and(|row| row.revoked.is_some());
        tokio::time::sleep(rng::duration_below(Duration::from_millis(3))).await;
        if self.fences.may_serve() { SimResponse::LeaseRead { revoked } } else { SimResponse::Unknown }
    }

    /// Only reports advance time, as the reference model expects.
    fn internal_proposal(&self, actor: Principal, command: Command) -> Proposal {
        let elapsed = Millis::from_std(self.clock.boot_time());
        let is_report = matches!(command, Command::Node(NodeCommand::Report(_)));
        let uptime = is_report.then_some(Uptime { process: self.process, elapsed });
        Proposal { uptime, ..Proposal::new(actor, self.clock.now(), command) }
    }

    async fn change(&self, id: RequestId, change: &Change) -> SimResponse {
        let actor = Principal::Operator(root_operator());
        let body_hash = crypto::hash::sha256(&postcard::to_stdvec(change).unwrap_or_default());
        let record = self
            .raft
            .state()
            .state
            .idempotency_record(&actor, id)
            .filter(|record| record.body_hash == body_hash)
            .cloned();
        if let Some(record) = record.filter(|_| self.bug != Some(InjectedBug::DedupeOff)) {
            if record.fenced && !self.fences.fence(record.index, None).await {
                return SimResponse::Unknown;
            }
            return SimResponse::Applied(record.outcome);
        }
        for _ in 0..limits::MUTATION_ATTEMPTS_MAX {
            let view = self.raft.state();
            let command = command(&view.state, id, change, self.clock.now());
            let preconditions = view.state.preconditions(&command, view.state.time().after(limits::DECISION_TTL));
            if rng::per_mille(300) {
                // Simulate the time spent on authorization and key wrapping, during which the state can change.
                tokio::time::sleep(rng::duration_below(Duration::from_millis(40))).await;
            }
            let request = Some(IdempotencyKey { id, body_hash });
            let proposal = Proposal::new(actor.clone(), self.clock.now(), command);
            let proposal = Proposal { request, preconditions: Some(preconditions), ..proposal };
            let requires_fence = proposal.command.requires_fence();
            match self.propose(proposal).await {
                (SimResponse::Applied(Err(refusal)), _) if refusal.reason == Reason::Conflict => {}
                (SimResponse::Applied(Ok(reply)), Some((index, term))) if requires_fence => {
                    let fenced = self.fences.fence(index, Some(term)).await;
                    return if fenced { SimResponse::Applied(Ok(reply)) } else { SimResponse::Unknown };
                }
                (response, _) => return response,
            }
        }
        SimResponse::Applied(Err(Refusal::new(Reason::Conflict, "preconditions kept changing")))
    }

    /// Proposes an entry. Returns the response and, if the entry was applied, its index and term.
    async fn propose(&self, proposal: Proposal) -> (SimResponse, Option<(u64, u64)>) {
        let payload = state::codec::encode_proposal(&proposal);
        let proposing = self.raft.propose(payload, CALL_TIMEOUT);
        if self.bug == Some(InjectedBug::CommitWithoutQuorum) {
            return (self.respond_before_commit(proposing, &proposal).await, None);
        }
        to_response(proposing.await)
    }

    /// Implements the `CommitWithoutQuorum` bug: if the entry is not committed within 30 ms, responds as if it were.
    async fn respond_before_commit(
        &self,
        proposing: impl Future<Output = Result<raft::CommittedEntry, ProposeError>>,
        proposal: &Proposal,
    ) -> SimResponse {
        let mut speculative_state = self.raft.state().state.clone();
        let index = self.raft.status().last_log.unwrap_or(0) + 1;
        match tokio::time::timeout(Duration::from_millis(30), proposing).await {
            Ok(result) => to_response(result).0,
            Err(_) => {
                let outcome = speculative_state.apply(&state::Entry { index, proposal: proposal.clone() });
                SimResponse::Applied(outcome.reply)
            }
        }
    }

    async fn read(&self, key: &KeyName, operator: &OperatorName) -> SimResponse {
        if self.bug != Some(InjectedBug::StaleReads) && self.raft.read_index(CALL_TIMEOUT).await.is_err() {
            return SimResponse::Unknown;
        }
        let view = self.raft.state();
        let namespace = NamespaceName::default_namespace();
        let Some(key_row) = view.state.key(&namespace, key) else {
            return SimResponse::Read(ReadResult { version: 0, created_by: None, revoked: false });
        };
        let newest = view.state.key_version(&key_row.id, key_row.last_version);
        let created_by = newest.and_then(|row| creating_request(&row.wrapped));
        let revoked = view.state.operator(operator).is_some_and(|row| row.revoked.is_some());
        SimResponse::Read(ReadResult { version: key_row.last_version, created_by, revoked })
    }

    async fn change_membership(&self, change: MemberChange) -> SimResponse {
        let result = match change {
            MemberChange::AddLearner(node, member) => self.raft.add_learner(node, member, MEMBERSHIP_TIMEOUT).await,
            MemberChange::Promote(node) => self.raft.promote(node, MEMBERSHIP_TIMEOUT).await,
            MemberChange::Remove(node) => self.raft.remove(node, MEMBERSHIP_TIMEOUT).await,
            MemberChange::Transfer(node) => self.raft.transfer_leader(node, MEMBERSHIP_TIMEOUT).await,
        };
        match result {
            Ok(()) => SimResponse::Done,
            Err(ChangeError::NotLeader { leader }) => SimResponse::NotLeader(leader),
            Err(_) => SimResponse::Unknown,
        }
    }
}

fn to_response(result: Result<raft::CommittedEntry, ProposeError>) -> (SimResponse, Option<(u64, u64)>) {
    match result {
        Ok(proposed) => (SimResponse::Applied(decode_reply(&proposed.reply)), Some((proposed.index, proposed.term))),
        Err(ProposeError::NotLeader { leader }) => (SimResponse::NotLeader(leader), None),
        Err(_) => (SimResponse::Unknown, None),
    }
}

/// Builds the command for a change against `state`. The wrapped material starts with the request ID, so that each
/// version can be traced to its request.
fn command(state: &State, id: RequestId, change: &Change, now: Time) -> Command {
    let namespace = NamespaceName::default_namespace();
    let mut wrapped = id.0.to_vec();
    wrapped.extend_from_slice(&rng::next_u64().to_be_bytes());
    let material = WrappedMaterial::symmetric(wrapped);
    match change {
        Change::CreateKey { key } => {
            let mut key_id = [0; 16];
            key_id[..8].copy_from_slice(&digest(key.to_string().as_bytes()).to_be_bytes());
            Command::Key(KeyCommand::Create {
                namespace,
                name: key.clone(),
                id: KeyId(key_id),
                algorithm: Algorithm::Aes256Gcm,
                settings: kms::KeySettings::with_rotation_period(None),
                material,
            })
        }
        Change::Rotate { key } => {
            let expected_last_version = state.key(&namespace, key).map_or(0, |key_row| key_row.last_version);
            Command::Key(KeyCommand::AddVersion {
                namespace,
                name: key.clone(),
                expected_last_version,
                cause: RotationCause::Operator,
                material,
            })
        }
        Change::Enroll { operator } => Command::Operator(OperatorCommand::Enroll {
            name: operator.clone(),
            spki: spki(&operator.to_string()),
            expires: state.time().max(now).after(Millis::from_hours(24)),
        }),
        Change::Revoke { operator } => Command::Operator(OperatorCommand::Revoke { name: operator.clone() }),
        Change::CreateJoinToken { token } => Command::JoinToken(JoinTokenCommand::Create {
            id: *token,
            secret_hash: [7; 32],
            kind: JoinKind::Node,
            expires: state.time().after(Millis::from_hours(1)),
            allowed_namespaces: Vec::new(),
        }),
    }
}

/// Returns the ID of the request that created a key version.
pub(crate) fn creating_request(wrapped: &[u8]) -> Option<RequestId> {
    wrapped.first_chunk::<16>().map(|id| RequestId(*id))
}

/// Returns a node's record in the replicated state. Its key is deterministic, unlike the peer port's TLS key, which is
/// generated for each run.
pub(crate) fn info(node: NodeId) -> NodeInfo {
    NodeInfo {
        spki: spki(&format!("node {}", node.0)),
        peer_address: format!("node-{}:7444", node.0),
        api_address: format!("node-{}:7443", node.0),
        seals: [state::SealKind::File].into(),
    }
}

fn spki(label: &str) -> SpkiHash {
    SpkiHash(crypto::hash::sha256(label.as_bytes()))
}
