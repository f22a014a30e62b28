//! Tests of the cluster's limits, and of which agents a change concerns.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use ca::Parent;
use state::{
    AffectedAgents, AgentCommand, ClusterCommand, ClusterLimits, Command, EntryCommand, JoinKind, JoinTokenCommand,
    PolicyCommand, PostureCommand, RoleCommand,
};
use types::{AgentName, EntryName, Millis, NamespaceName, PolicyName, Posture, Principal, Reason, SpkiHash, TokenId};

use crate::common::{Cluster, INIT_TIME, entry_body, proposal};
use crate::roles::binding;

fn agent(number: u8) -> AgentName {
    AgentName::parse(&format!("agent-{number}")).expect("valid name")
}

fn enroll(cluster: &mut Cluster, number: u8) -> Result<(), Reason> {
    let id = TokenId([number; 16]);
    let secret_hash = [number; 32];
    let expires = INIT_TIME.after(Millis::from_hours(1));
    let kind = JoinKind::Agent(agent(number));
    let create = JoinTokenCommand::Create { id, secret_hash, kind, expires, allowed_namespaces: Vec::new() };
    execute(cluster, Command::JoinToken(create))?;
    let redeem = AgentCommand::RedeemToken { token: id, secret_hash, spki: SpkiHash([number; 32]), expires };
    let outcome = cluster.propose(proposal(Principal::JoinToken, Command::Agent(redeem)));
    outcome.reply.map(drop).map_err(|refusal| refusal.reason)
}

fn execute(cluster: &mut Cluster, command: Command) -> Result<(), Reason> {
    cluster.execute(command).map(drop).map_err(|refusal| refusal.reason)
}

fn entry(name: &str, parent: Parent) -> Command {
    let body = entry_body(&format!("/ns/default/{name}"), parent);
    let namespace = NamespaceName::default_namespace();
    let name = EntryName::parse(name).expect("valid name");
    Command::Entry(EntryCommand::Create { namespace, name, body })
}

fn grant(name: &str) -> Command {
    Command::Role(RoleCommand::Grant(binding(&format!("operators/root {name} namespaces/default"))))
}

fn set_limits(limits: ClusterLimits) -> Command {
    Command::Cluster(ClusterCommand::SetLimits(limits))
}

/// Returns the agents that `change` concerns.
fn affected(cluster: &mut Cluster, change: &dyn Fn(&mut Cluster) -> Result<(), Reason>) -> AffectedAgents {
    let before = cluster.state.clone();
    change(cluster).expect("the change is accepted");
    cluster.state.affected_agents(&before)
}

#[test]
fn limits_refuse_growth_until_they_are_raised() {
    let mut cluster = Cluster::initialized();
    enroll(&mut cluster, 0x51).expect("enrolls");
    execute(&mut cluster, entry("a", Parent::AnyAgent)).expect("created");
    execute(&mut cluster, grant("key-user")).expect("granted");
    let used = cluster.state.limit_usage();
    assert_eq!((used.agents, used.entries, used.namespace_bindings), (1, 1, 1));

    let roomy = ClusterLimits::default();
    execute(&mut cluster, set_limits(ClusterLimits { bindings: roomy.bindings, ..used })).expect("set");
    assert_eq!(enroll(&mut cluster, 0x52), Err(Reason::LimitExceeded));
    assert_eq!(execute(&mut cluster, entry("b", Parent::AnyAgent)), Err(Reason::LimitExceeded));
    assert_eq!(execute(&mut cluster, grant("key-admin")), Err(Reason::LimitExceeded));

    let bindings = cluster.state.limit_usage().bindings;
    execute(&mut cluster, set_limits(ClusterLimits { bindings, ..roomy })).expect("set");
    assert_eq!(execute(&mut cluster, grant("key-admin")), Err(Reason::LimitExceeded));
    execute(&mut cluster, Command::Cluster(ClusterCommand::SetLease { duration: Millis::from_secs(10) })).expect("set");
    for (bindings, reason) in
        [(bindings - 1, Reason::PreconditionFailed), (0, Reason::InvalidArgument), (u32::MAX, Reason::InvalidArgument)]
    {
        assert_eq!(execute(&mut cluster, set_limits(ClusterLimits { bindings, ..roomy })), Err(reason));
    }
    assert_eq!(cluster.state.limits().bindings, bindings);

    execute(&mut cluster, set_limits(roomy)).expect("set");
    enroll(&mut cluster, 0x53).expect("enrolls");
    execute(&mut cluster, entry("b", Parent::AnyAgent)).expect("created");
    execute(&mut cluster, grant("key-admin")).expect("granted");
}

#[test]
fn new_agent_does_not_make_other_changes_conflict() {
    let mut cluster = Cluster::initialized();
    let before = cluster.state.global_revision();
    enroll(&mut cluster, 0x51).expect("enrolls");
    assert_eq!(cluster.state.global_revision(), before);
}

#[test]
fn change_concerns_only_its_agents() {
    let cluster = &mut Cluster::initialized();
    let only = |numbers: &[u8]| AffectedAgents::Only(numbers.iter().copied().map(agent).collect());
    assert_eq!(affected(cluster, &|cluster| enroll(cluster, 0x51)), only(&[0x51]));
    assert_eq!(affected(cluster, &|cluster| execute(cluster, grant("key-user"))), only(&[]));
    assert_eq!(affected(cluster, &|cluster| execute(cluster, entry("a", Parent::Agent(agent(0x51))))), only(&[0x51]));
    assert_eq!(affected(cluster, &|cluster| execute(cluster, entry("b", Parent::AnyAgent))), AffectedAgents::All);

    let report = |cluster: &mut Cluster, os: &str| {
        let posture = Posture { os: os.to_owned(), ..Posture::default() };
        let command = Command::Posture(PostureCommand::Change { agent: agent(0x51), posture });
        cluster.propose(proposal(Principal::Agent(agent(0x51)), command)).reply.map(drop).map_err(|error| error.reason)
    };
    let is_for_mesh = |cluster: &mut Cluster, change: &dyn Fn(&mut Cluster) -> Result<(), Reason>| {
        let before = cluster.state.clone();
        assert_eq!(affected(cluster, change), only(&[]));
        cluster.state.has_mesh_data_changed(&before)
    };
    assert!(!is_for_mesh(cluster, &|cluster| report(cluster, "debian")), "no policy reads postures");
    let set = [(PolicyName::parse("mesh").expect("valid name"), "// posture".to_owned())].into();
    let policy = Command::Policy(PolicyCommand::Apply { namespace: None, set, delete: BTreeSet::new() });
    assert!(is_for_mesh(cluster, &|cluster| execute(cluster, policy.clone())));
    assert!(is_for_mesh(cluster, &|cluster| report(cluster, "ubuntu")));

    let ban = Command::Agent(AgentCommand::Revoke { name: agent(0x51), ban: true });
    assert_eq!(affected(cluster, &|cluster| execute(cluster, ban.clone())), AffectedAgents::All);
}
