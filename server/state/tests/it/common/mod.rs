//! Shared fixtures for the state machine tests.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;
use std::io::Write as _;

use state::rows::QuarantineReason;
use state::{
    ClusterCommand, Command, Entry, EntryBody, IdempotencyKey, JoinKind, JoinTokenCommand, NamespaceCommand,
    NamespaceSettings, NewCluster, NewGeneration, NodeCommand, NodeInfo, NodeReport, Outcome, Proposal, Reply,
    RoleCommand, State, Uptime, write_snapshot,
};
use types::{
    AgentName, Binding, ClusterId, Generation, KeyId, KeyName, Millis, NamespaceName, NodeId, OperatorName, Principal,
    Reason, Refusal, RequestId, Role, RunningTime, Scope, SpkiHash, Time, TokenId, TrustDomain,
};

/// Time at which the test cluster is initialized.
pub(crate) const INIT_TIME: Time = Time(1_795_305_600_000);

/// A state machine and the index of its last applied entry.
pub(crate) struct Cluster {
    pub(crate) state: State,
    pub(crate) index: u64,
}

impl Cluster {
    pub(crate) fn initialized() -> Self {
        let mut cluster = Self { state: State::new(), index: 0 };
        let reply = cluster.propose(proposal(Principal::LocalAdmin, init())).reply;
        assert_eq!(reply, Ok(Reply::Node(NodeId(1))));
        cluster
    }

    pub(crate) fn propose(&mut self, proposal: Proposal) -> Outcome {
        self.index += 1;
        self.state.apply(&Entry { index: self.index, proposal })
    }

    /// Applies `command` as the first operator, with current preconditions.
    pub(crate) fn execute(&mut self, command: impl Into<Command>) -> Result<Reply, Refusal> {
        self.execute_as(root(), command).reply
    }

    /// Applies `command` as `actor`, with current preconditions.
    pub(crate) fn execute_as(&mut self, actor: Principal, command: impl Into<Command>) -> Outcome {
        let command = command.into();
        let preconditions = Some(self.state.preconditions(&command, Time::NEVER));
        self.propose(Proposal { preconditions, ..proposal(actor, command) })
    }

    /// Sets the default namespace's minimum waiting period to zero, so that keys without a waiting period are destroyed
    /// immediately.
    pub(crate) fn allow_immediate_destruction(&mut self) {
        let name = NamespaceName::default_namespace();
        let settings = self.state.namespace(&name).expect("default namespace exists").settings.clone();
        let settings = NamespaceSettings { min_waiting_period: Millis::ZERO, ..settings };
        self.execute(NamespaceCommand::Update { name, settings }).expect("changed");
    }

    /// Grants the named agent the deliverer role, so that it can be the parent of entries in `namespace`.
    pub(crate) fn grant_deliverer(&mut self, name: &str, namespace: &NamespaceName) {
        let principal = Principal::Agent(agent(name));
        let scope = Scope::Namespace(namespace.clone());
        self.execute(RoleCommand::Grant(Binding { principal, role: Role::Deliverer, scope })).expect("granted");
    }

    /// Lets the cluster run until wall time is `clock`. Every node then reports that clock.
    pub(crate) fn advance_to(&mut self, clock: Time) {
        self.run_for(clock.since(self.state.time()));
    }

    /// Lets the cluster run for `duration`. Every node then reports the new time.
    pub(crate) fn run_for(&mut self, duration: Millis) {
        let start = self.state.now();
        let nodes: Vec<NodeId> = self.state.nodes().map(|(node, _)| node).collect();
        for node in nodes {
            let report = NodeCommand::Report(node_report(node, start.wall.after(duration)));
            let uptime = Some(uptime_at(start.running.after(duration)));
            let proposal = Proposal { uptime, ..proposal(Principal::Node(node), report.into()) };
            self.propose(proposal).reply.expect("report is accepted");
        }
    }

    /// Makes every node report `clock`, without any running time. This is a wrong clock, or downtime.
    pub(crate) fn set_clocks(&mut self, clock: Time) {
        let nodes: Vec<NodeId> = self.state.nodes().map(|(node, _)| node).collect();
        for node in nodes {
            self.report(node, clock);
        }
    }

    /// Makes one node report `clock`.
    pub(crate) fn report(&mut self, node: NodeId, clock: Time) {
        self.send_report(node_report(node, clock)).reply.expect("report is accepted");
    }

    /// Applies `report` as the node that it names.
    pub(crate) fn send_report(&mut self, report: NodeReport) -> Outcome {
        self.propose(proposal(Principal::Node(report.node), Command::Node(NodeCommand::Report(report))))
    }

    /// Like `execute`, with a request ID and a body hash derived from `body`.
    pub(crate) fn execute_with_id(&mut self, id: RequestId, body: u8, command: Command) -> Result<Reply, Refusal> {
        let preconditions = Some(self.state.preconditions(&command, Time::NEVER));
        let request = Some(IdempotencyKey { id, body_hash: [body; 32] });
        self.propose(Proposal { preconditions, request, ..proposal(root(), command) }).reply
    }
}

/// Returns the size of a test that repeats steps: `long` if `LONG_TESTS` is set, as in `make nightly`.
pub(crate) fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { short }
}

pub(crate) fn root() -> Principal {
    Principal::Operator(OperatorName::parse("root").expect("valid name"))
}

pub(crate) fn proposal(actor: Principal, command: Command) -> Proposal {
    Proposal {
        actor,
        at: INIT_TIME,
        // Only `run_for` lets time pass.
        uptime: Some(uptime_at(RunningTime(INIT_TIME.0))),
        request: None,
        preconditions: None,
        command,
        origin: state::RequestOrigin::default(),
    }
}

/// Returns the uptime of a leader that has run since `INIT_TIME`.
fn uptime_at(running: RunningTime) -> Uptime {
    Uptime { process: 1, elapsed: running.since(RunningTime(INIT_TIME.0)) }
}

pub(crate) fn request_id(at: Time, number: u16) -> RequestId {
    let mut id = [0; 16];
    id[..6].copy_from_slice(&at.0.to_be_bytes()[2..]);
    id[6] = 0x70;
    id[8] = 0x80;
    id[14..].copy_from_slice(&number.to_be_bytes());
    RequestId(id)
}

pub(crate) fn init() -> Command {
    Command::Cluster(ClusterCommand::Init(NewCluster {
        cluster: ClusterId([1; 16]),
        trust_domain: TrustDomain::parse("example.org").expect("valid name"),
        cluster_spki: vec![2; 91],
        cluster_key_wrapped: vec![3; 64],
        node: NodeId(1),
        info: NodeInfo {
            spki: SpkiHash([4; 32]),
            peer_address: "127.0.0.1:7444".to_owned(),
            api_address: "127.0.0.1:7443".to_owned(),
            seals: [state::SealKind::File].into(),
        },
        operator: OperatorName::parse("root").expect("valid name"),
        operator_spki: SpkiHash([5; 32]),
        operator_expires: INIT_TIME.after(types::limits::ENROLLMENT_TTL_MAX),
        namespace_kek_wrapped: vec![6; 64],
        namespace_id: KeyId([7; 16]),
        version: state::VERSION_NEWEST,
    }))
}

pub(crate) fn refusal_reason<T>(result: Result<T, Refusal>) -> Option<Reason> {
    result.err().map(|refusal| refusal.reason)
}

pub(crate) fn ns(name: &str) -> NamespaceName {
    NamespaceName::parse(name).expect("valid name")
}

pub(crate) fn default_ns() -> NamespaceName {
    NamespaceName::default_namespace()
}

pub(crate) fn key(name: &str) -> KeyName {
    KeyName::parse(name).expect("valid name")
}

pub(crate) fn orders() -> KeyName {
    key("orders")
}

pub(crate) fn agent(name: &str) -> AgentName {
    AgentName::parse(name).expect("valid name")
}

pub(crate) fn edge() -> AgentName {
    agent("edge")
}

/// Returns a command that creates a join token whose ID and secret hash are filled with `number`.
pub(crate) fn join_token(number: u8, kind: JoinKind, expires: Time) -> Command {
    let id = TokenId([number; 16]);
    let secret_hash = [number; 32];
    Command::JoinToken(JoinTokenCommand::Create { id, secret_hash, kind, expires, allowed_namespaces: Vec::new() })
}

/// Describes a node with the file seal.
pub(crate) fn node_info(spki: SpkiHash) -> NodeInfo {
    let peer_address = "a:1".to_owned();
    let api_address = "a:2".to_owned();
    NodeInfo { spki, peer_address, api_address, seals: [state::SealKind::File].into() }
}

/// Returns a report with an empty audit log and the first node's API address.
pub(crate) fn node_report(node: NodeId, clock: Time) -> NodeReport {
    NodeReport {
        is_clock_unset: false,
        node,
        clock,
        audit_size: 0,
        audit_root: [0; 32],
        api_address: "127.0.0.1:7443".to_owned(),
        max_version: state::VERSION_NEWEST,
        serves_bundle: false,
        state_hash: None,
    }
}

/// Returns a command that removes a node without waiting for its audit log.
pub(crate) fn forced_removal(node: NodeId) -> NodeCommand {
    NodeCommand::Remove { node, final_audit_size: None, copied_head: None, forced: true, compromised: false }
}

/// Describes a restore from a backup onto a node with the key `spki`.
pub(crate) fn new_generation(
    generation: Generation,
    spki: SpkiHash,
    quarantine: Option<QuarantineReason>,
) -> NewGeneration {
    NewGeneration {
        generation,
        backup_hash: Some([0xbb; 32]),
        info: node_info(spki),
        compromised: false,
        quarantine,
        replayed_count: 0,
        audit_copies: Vec::new(),
        marker: None,
    }
}

/// Returns an entry for the processes of UID 1000, with no optional settings.
pub(crate) fn entry_body(path: &str, parent: ca::Parent) -> EntryBody {
    EntryBody {
        path: path.to_owned(),
        parent,
        selectors: vec!["unix:uid:1000".to_owned()],
        svid_ttl: Millis::from_hours(1),
        dns_names: Vec::new(),
        hint: String::new(),
        expires: None,
        labels: types::Labels::default(),
        federates_with: BTreeSet::new(),
        mesh: None,
        jwt_svid_ttl: None,
    }
}

pub(crate) fn snapshot_bytes(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(state, &mut |chunk| bytes.write_all(chunk)).expect("writes");
    bytes
}
