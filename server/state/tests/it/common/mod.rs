//! Shared fixtures for the state machine tests.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use state::{
    ClusterCommand, Command, Entry, IdempotencyKey, NamespaceCommand, NamespaceSettings, NewCluster, NodeCommand,
    NodeInfo, NodeReport, Outcome, Proposal, Reply, RoleCommand, State,
};
use types::{
    AgentName, Binding, ClusterId, KeyId, Millis, NamespaceName, NodeId, OperatorName, Principal, Refusal, RequestId,
    Role, Scope, SpkiHash, Time, TrustDomain,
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
        Self::at_version(state::VERSION_NEWEST)
    }

    pub(crate) fn at_version(version: u32) -> Self {
        let mut cluster = Self { state: State::new(), index: 0 };
        let Command::Cluster(ClusterCommand::Init(new)) = init() else { unreachable!() };
        let command = Command::Cluster(ClusterCommand::Init(NewCluster { version, ..new }));
        let reply = cluster.propose(proposal(Principal::LocalAdmin, command)).reply;
        assert_eq!(reply, Ok(Reply::Node(NodeId(1))));
        cluster
    }

    pub(crate) fn propose(&mut self, proposal: Proposal) -> Outcome {
        self.index += 1;
        self.state.apply(&Entry { index: self.index, proposal })
    }

    /// Applies `command` as the first operator, with current preconditions.
    pub(crate) fn execute(&mut self, command: impl Into<Command>) -> Result<Reply, Refusal> {
        let command = command.into();
        let preconditions = Some(self.state.preconditions(&command, Time::NEVER));
        self.propose(Proposal { preconditions, ..proposal(root(), command) }).reply
    }

    /// Sets the default namespace's minimum waiting period to zero, so that keys without a waiting period are destroyed
    /// immediately.
    pub(crate) fn allow_immediate_destruction(&mut self) {
        let name = NamespaceName::default_namespace();
        let settings = self.state.namespace(&name).expect("default namespace exists").settings.clone();
        let settings = NamespaceSettings { min_waiting_period: Millis::ZERO, ..settings };
        self.execute(NamespaceCommand::Update { name, settings }).expect("changed");
    }

    /// Grants `agent` the deliverer role, so that it can be the parent of entries in `namespace`.
    pub(crate) fn grant_deliverer(&mut self, agent: &str, namespace: &NamespaceName) {
        let principal = Principal::Agent(AgentName::parse(agent).expect("valid name"));
        let scope = Scope::Namespace(namespace.clone());
        self.execute(RoleCommand::Grant(Binding { principal, role: Role::Deliverer, scope })).expect("granted");
    }

    /// Makes every node report `clock`, which advances cluster time to it.
    pub(crate) fn advance_to(&mut self, clock: Time) {
        let nodes: Vec<NodeId> = self.state.nodes().map(|(node, _)| node).collect();
        nodes.into_iter().for_each(|node| self.report(node, clock));
    }

    /// Makes one node report `clock`.
    pub(crate) fn report(&mut self, node: NodeId, clock: Time) {
        let (audit_size, audit_root, api_address) = (0, [0; 32], "127.0.0.1:7443".to_owned());
        let report = NodeReport {
            node,
            clock,
            audit_size,
            audit_root,
            api_address,
            max_version: 1,
            serves_bundle: false,
            state_hash: None,
        };
        let outcome = self.propose(proposal(Principal::Node(node), Command::Node(NodeCommand::Report(report))));
        outcome.reply.expect("report is accepted");
    }

    /// Like `execute`, with a request ID and a body hash derived from `body`.
    pub(crate) fn execute_with_id(&mut self, id: RequestId, body: u8, command: Command) -> Result<Reply, Refusal> {
        let preconditions = Some(self.state.preconditions(&command, Time::NEVER));
        let request = Some(IdempotencyKey { id, body_hash: [body; 32] });
        self.propose(Proposal { preconditions, request, ..proposal(root(), command) }).reply
    }
}

pub(crate) fn root() -> Principal {
    Principal::Operator(OperatorName::parse("root").expect("valid name"))
}

pub(crate) fn proposal(actor: Principal, command: Command) -> Proposal {
    Proposal {
        actor,
        at: INIT_TIME,
        request: None,
        preconditions: None,
        command,
        origin: state::RequestOrigin::default(),
    }
}

pub(crate) fn request_id(at: Time, number: u16) -> RequestId {
    let mut id = [0; 16];
    id[..6].copy_from_slice(&at.0.to_be_bytes()[2..]);
    (id[6], id[8]) = (0x70, 0x80);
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
