//! Tests of raising the cluster version, with a next version that exists only here.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use state::{
    ClusterCommand, ClusterLimits, Command, Entry, NodeReport, Proposal, Reply, SupportedVersions, UnsupportedVersion,
    VERSION_NEWEST, VERSION_OLDEST,
};
use types::{Action, Millis, NodeId, Reason, Refusal, Time};

use crate::common::{Cluster, INIT_TIME, node_report, proposal, refusal_reason, root};
use crate::membership::join;

const NEXT: u32 = VERSION_NEWEST + 1;

/// A build whose version adds the action `SetLease`, and a limit of exactly 100 agents.
const NEXT_BUILD: SupportedVersions = SupportedVersions {
    newest: NEXT,
    new_actions: &[(Action::SetLease, NEXT)],
    command_version: |command| {
        matches!(command, Command::Cluster(ClusterCommand::SetLimits(limits)) if limits.agents == 100).then_some(NEXT)
    },
    ..SupportedVersions::CURRENT
};

fn report_support(cluster: &mut Cluster, node: NodeId, max_version: u32) {
    cluster.send_report(NodeReport { max_version, ..node_report(node, INIT_TIME) }).reply.expect("is accepted");
}

fn raise(version: u32) -> ClusterCommand {
    ClusterCommand::RaiseVersion { version }
}

fn limit_agents(agents: u32) -> Command {
    ClusterCommand::SetLimits(ClusterLimits { agents, ..ClusterLimits::default() }).into()
}

fn execute_on_next_build(cluster: &mut Cluster, command: Command) -> Result<Reply, Refusal> {
    let preconditions = Some(cluster.state.preconditions(&command, Time::NEVER));
    let proposal = Proposal { preconditions, ..proposal(root(), command) };
    cluster.index += 1;
    cluster.state.apply_with(&Entry { index: cluster.index, proposal }, &NEXT_BUILD).reply
}

#[test]
fn raising_version_needs_support_from_all_nodes() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    assert_eq!((cluster.state.version(), cluster.state.max_supported_version()), (VERSION_NEWEST, None));
    report_support(&mut cluster, NodeId(1), NEXT + 1);
    let refusal = cluster.execute(raise(NEXT)).expect_err("node-2 has not reported");
    assert!(refusal.message.contains("node-2") && !refusal.message.contains("node-1"), "{}", refusal.message);
    report_support(&mut cluster, two, NEXT);
    assert_eq!(cluster.state.max_supported_version(), Some(NEXT));
    assert_eq!(refusal_reason(cluster.execute(raise(NEXT + 1))), Some(Reason::PreconditionFailed));
    assert_eq!(cluster.execute(raise(NEXT)), Ok(Reply::Done));
    assert_eq!(cluster.state.version(), NEXT);
    assert_eq!(refusal_reason(cluster.execute(raise(NEXT))), Some(Reason::PreconditionFailed), "must increase");
    cluster.state.check().expect("consistent");
}

#[test]
fn commands_of_the_next_version_wait_for_the_upgrade() {
    let mut cluster = Cluster::initialized();
    let set_lease = Command::from(ClusterCommand::SetLease { duration: Millis::from_secs(8) });
    let request = crate::approvals::request(Action::SetLease, b"");
    let settings = cluster.state.settings();
    for command in [set_lease.clone(), limit_agents(100), request.clone()] {
        let refusal = execute_on_next_build(&mut cluster, command).expect_err("needs the next version");
        assert_eq!(refusal.reason, Reason::PreconditionFailed);
        assert!(refusal.message.contains("chancery cluster upgrade"), "{}", refusal.message);
    }
    assert_eq!(cluster.state.settings(), settings);
    execute_on_next_build(&mut cluster, limit_agents(99)).expect("every version has this");

    report_support(&mut cluster, NodeId(1), NEXT);
    execute_on_next_build(&mut cluster, raise(NEXT).into()).expect("upgrades");
    for command in [set_lease, limit_agents(100)] {
        execute_on_next_build(&mut cluster, command).expect("is accepted after the upgrade");
    }
    assert_eq!(NEXT_BUILD.check_command(&cluster.state, &request), Ok(()));
}

#[test]
fn build_opens_only_data_of_its_versions() {
    let current = SupportedVersions::CURRENT;
    assert_eq!([VERSION_OLDEST, VERSION_NEWEST].map(|version| current.check_data(version)), [Ok(()); 2]);
    assert_eq!(current.check_data(7), Err(UnsupportedVersion::TooOld { found: 7, oldest: VERSION_OLDEST }));
    assert_eq!(current.check_data(NEXT), Err(UnsupportedVersion::TooNew { found: NEXT, newest: VERSION_NEWEST }));
    assert_eq!(NEXT_BUILD.check_data(NEXT), Ok(()));
}
