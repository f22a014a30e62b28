//! Tests of posture reports, and of the data that agents receive to authorize traffic.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use ca::RevocationTarget;
use ca::mesh::{MeshChange, MeshGroup};
use state::{
    AgentCommand, Command, GroupCommand, JoinKind, JoinTokenCommand, MeshFeed, Outcome, PolicyCommand, PostureCommand,
    RevocationAction, RevocationCommand,
};
use types::{
    AgentName, GroupName, Member, Millis, NamespaceName, PolicyName, Posture, Principal, Reason, SpkiHash, Time,
    TokenId,
};

use crate::common::{Cluster, INIT_TIME, proposal};

fn edge() -> AgentName {
    AgentName::parse("edge").expect("valid name")
}

/// Enrolls `edge` with a key derived from `number`.
fn enroll(cluster: &mut Cluster, number: u8) {
    let (id, secret_hash, expires) = (TokenId([number; 16]), [number; 32], INIT_TIME.after(Millis::from_hours(1)));
    let (kind, allowed_namespaces) = (JoinKind::Agent(edge()), [NamespaceName::default_namespace()].into());
    let create = JoinTokenCommand::Create { id, secret_hash, kind, expires, allowed_namespaces };
    cluster.execute(Command::JoinToken(create)).expect("token is created");
    let redeem = AgentCommand::RedeemToken { token: id, secret_hash, spki: SpkiHash([number; 32]), expires };
    cluster.propose(proposal(Principal::JoinToken, Command::Agent(redeem))).reply.expect("enrolls");
}

fn report(cluster: &mut Cluster, os: &str) -> Outcome {
    let posture = Posture { os: os.to_owned(), ..Posture::default() };
    let command = Command::Posture(PostureCommand::Change { agent: edge(), posture });
    cluster.propose(proposal(Principal::Agent(edge()), command))
}

fn apply_policy(cluster: &mut Cluster, namespace: Option<NamespaceName>, text: &str) {
    let set = [(PolicyName::parse("mesh").expect("valid name"), text.to_owned())].into();
    cluster
        .execute(Command::Policy(PolicyCommand::Apply { namespace, set, delete: BTreeSet::new() }))
        .expect("applied");
}

#[test]
fn only_a_changed_posture_is_audited() {
    let mut cluster = Cluster::initialized();
    enroll(&mut cluster, 0x51);
    report(&mut cluster, "debian").reply.expect("stored");
    let before = cluster.state.global_revision();
    let (refresh, later) = (Command::Posture(PostureCommand::Refresh { agent: edge() }), Time(INIT_TIME.0 + 5_000));
    let refreshed = cluster.propose(state::Proposal { at: later, ..proposal(Principal::Agent(edge()), refresh) });
    assert!(refreshed.reply.is_ok() && refreshed.record.is_none());
    assert_eq!(cluster.state.posture(&edge()).map(|report| report.reported_at), Some(later));

    let leaf = String::from_utf8(report(&mut cluster, "ubuntu").record.expect("audited").bytes).expect("JSON");
    assert!(["old_os", "debian", "new_os", "ubuntu"].into_iter().all(|text| leaf.contains(text)), "{leaf}");
    assert_eq!(cluster.state.global_revision(), before, "an agent cannot make other changes conflict");
    assert_eq!(
        report(&mut cluster, &"x".repeat(65)).reply.map_err(|refusal| refusal.reason),
        Err(Reason::InvalidArgument)
    );
}

#[test]
fn posture_belongs_to_one_enrollment() {
    let mut cluster = Cluster::initialized();
    enroll(&mut cluster, 0x51);
    let other = Principal::parse("agents/other").expect("valid principal");
    let forged = Command::Posture(PostureCommand::Change { agent: edge(), posture: Posture::default() });
    assert!(cluster.propose(proposal(other, forged)).reply.is_err());
    report(&mut cluster, "debian").reply.expect("stored");
    enroll(&mut cluster, 0x52);
    assert_eq!(cluster.state.posture(&edge()), None);
    report(&mut cluster, "debian").reply.expect("stored");
    cluster.execute(Command::Agent(AgentCommand::Revoke { name: edge(), ban: false })).expect("evicted");
    assert!(report(&mut cluster, "debian").reply.is_err());
    assert_eq!(cluster.state.posture(&edge()), None);
}

#[test]
fn feed_has_only_what_an_agent_needs_and_what_changed() {
    let (mut cluster, mut feed) = (Cluster::initialized(), MeshFeed::default());
    let (default, pay) = (NamespaceName::default_namespace(), NamespaceName::parse("pay").expect("valid name"));
    enroll(&mut cluster, 0x51);
    report(&mut cluster, "debian").reply.expect("stored");
    apply_policy(&mut cluster, None, "// first");
    assert!(feed.advance(&cluster.state, &BTreeSet::new()).is_empty(), "the agent has no mesh entries");

    let namespaces = BTreeSet::from([pay]);
    let mut next = |cluster: &Cluster| feed.advance(&cluster.state, &namespaces);
    assert!(matches!(
        next(&cluster)[..],
        [MeshChange::Policies(None, Some(_)), MeshChange::Policies(Some(_), Some(_))]
    ));
    apply_policy(&mut cluster, Some(default.clone()), "// posture");
    assert!(next(&cluster).is_empty(), "another namespace's policies are not sent");

    apply_policy(&mut cluster, None, "// posture");
    assert!(matches!(next(&cluster)[..], [MeshChange::Policies(None, _), MeshChange::Posture(_, Some(_))]));
    report(&mut cluster, "ubuntu").reply.expect("stored");
    assert!(matches!(next(&cluster)[..], [MeshChange::Posture(_, Some(_))]));
    apply_policy(&mut cluster, None, "// second");
    assert!(matches!(next(&cluster)[..], [MeshChange::Policies(None, _), MeshChange::Posture(_, None)]));

    let (name, workload) = (GroupName::parse("web").expect("valid name"), "spiffe://example.org/ns/default/a");
    let members = ["operators/root", workload].into_iter().filter_map(Member::parse).collect();
    let create = GroupCommand::Create { name: name.clone(), members, description: String::new() };
    cluster.execute(Command::Group(create)).expect("created");
    let group = MeshGroup { members: Member::parse(workload).into_iter().collect(), ..MeshGroup::default() };
    assert_eq!(next(&cluster), [MeshChange::Group(name, group)]);

    let (target, action) = (RevocationTarget::parse(workload).expect("valid target"), RevocationAction::Quarantine);
    let command = RevocationCommand {
        namespace: default.clone(),
        target: target.clone(),
        action,
        reason: String::new(),
        by_admin: true,
    };
    cluster.execute(Command::Revocation(command)).expect("quarantined");
    assert_eq!(next(&cluster), [MeshChange::Revocations(default, vec![(target, None)])]);

    cluster.execute(Command::Agent(AgentCommand::Revoke { name: edge(), ban: true })).expect("banned");
    let banned_at = cluster.state.sequence_at(types::Revision(cluster.index));
    assert_eq!(next(&cluster), [MeshChange::BannedAgents(vec![([0x51; 4], banned_at)])]);
}
