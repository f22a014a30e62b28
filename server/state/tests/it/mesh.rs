//! Tests of posture reports, and of the data that agents receive to authorize traffic.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;
use std::sync::Arc;

use access::mesh::{MeshChange, MeshGroup};
use access::provider::ProviderConfig;
use ca::RevocationTarget;
use state::rows::QuarantineReason;
use state::{
    AgentCommand, Command, GroupCommand, IdentityProviderCommand, JoinKind, JoinTokenCommand, MeshFeed, MeshSnapshot,
    Outcome, PolicyCommand, PostureCommand, RevocationAction, RevocationCommand, ScimCommand, ScimGroupChange,
    SignalCommand, State,
};
use types::{
    AgentName, GroupName, Member, Millis, NamespaceName, PolicyName, Posture, Principal, Reason, RiskLevel, SpkiHash,
    Time, TokenId, UserId,
};

use crate::common::{Cluster, INIT_TIME, edge, proposal};
use crate::restore::restore;
use crate::signals::{cluster_with_provider, corp, send};
use crate::{roles, scim};

/// An agent's feed on a node that has no other agents.
#[derive(Default)]
pub(crate) struct Feed(MeshFeed, Arc<MeshSnapshot>);

impl Feed {
    pub(crate) fn for_agent(agent: AgentName) -> Self {
        Self(MeshFeed::for_agent(agent), Arc::default())
    }

    pub(crate) const fn has_new_response(&self) -> bool {
        self.0.has_new_response()
    }

    pub(crate) fn advance(&mut self, state: &State, namespaces: &BTreeSet<NamespaceName>) -> Vec<MeshChange> {
        self.1 = Arc::new(self.1.next(state));
        decode(&self.0.advance(&self.1, namespaces).expect("encodes"))
    }
}

pub(crate) fn decode(json: &[u8]) -> Vec<MeshChange> {
    if json.is_empty() { Vec::new() } else { serde_json::from_slice(json).expect("valid JSON") }
}

/// Enrolls `edge` with a key derived from `number`.
fn enroll(cluster: &mut Cluster, number: u8) {
    let id = TokenId([number; 16]);
    let secret_hash = [number; 32];
    let expires = INIT_TIME.after(Millis::from_hours(1));
    let kind = JoinKind::Agent(edge());
    let allowed_namespaces = [NamespaceName::default_namespace()].into();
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
    let refresh = Command::Posture(PostureCommand::Refresh { agent: edge() });
    let later = Time(INIT_TIME.0 + 5_000);
    cluster.advance_to(later);
    let refreshed = cluster.propose(proposal(Principal::Agent(edge()), refresh));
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
fn posture_from_clocks_that_were_ahead_has_its_real_age() {
    let mut cluster = Cluster::initialized();
    enroll(&mut cluster, 0x51);
    cluster.set_clocks(Time(INIT_TIME.0 + 600_000));
    report(&mut cluster, "debian").reply.expect("stored");
    cluster.set_clocks(INIT_TIME);
    cluster.advance_to(Time(INIT_TIME.0 + 60_000));
    assert_eq!(cluster.state.posture(&edge()).map(|report| report.reported_at), Some(INIT_TIME));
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
    let mut cluster = Cluster::initialized();
    let mut feed = Feed::default();
    let default = NamespaceName::default_namespace();
    let pay = NamespaceName::parse("pay").expect("valid name");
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

    let name = GroupName::parse("web").expect("valid name");
    let workload = "spiffe://example.org/ns/default/a";
    let members = ["operators/root", workload].into_iter().filter_map(Member::parse).collect();
    let create = GroupCommand::Create { name: name.clone(), members, description: String::new() };
    cluster.execute(Command::Group(create)).expect("created");
    let group = MeshGroup { members: Member::parse(workload).into_iter().collect(), ..MeshGroup::default() };
    assert_eq!(next(&cluster), [MeshChange::Group(name, group)]);

    let target = RevocationTarget::parse(workload).expect("valid target");
    let action = RevocationAction::Quarantine;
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

#[test]
fn restore_without_log_drops_posture() {
    let mut cluster = Cluster::initialized();
    enroll(&mut cluster, 0x51);
    report(&mut cluster, "debian").reply.expect("stored");
    let backup = &cluster.state;
    assert!(restore(backup, None).state.posture(&edge()).is_some());
    let restored = restore(backup, Some(QuarantineReason::NoLog));
    assert!(restored.state.agent(&edge()).is_some_and(|row| row.revoked.is_none()));
    assert_eq!(restored.state.posture(&edge()), None);
}

#[test]
fn feed_follows_the_members_of_provisioned_groups() {
    let mut cluster = cluster_with_provider();
    let mut feed = Feed::default();
    let namespaces = BTreeSet::from([NamespaceName::default_namespace()]);
    let mut next_members = |cluster: &Cluster| {
        feed.advance(&cluster.state, &namespaces).iter().find_map(|change| {
            let MeshChange::Group(_, group) = change else { return None };
            Some(group.provisioned.iter().map(UserId::name).collect::<Vec<_>>().join(" "))
        })
    };
    for (id, name) in [("1", "Alice"), ("2", "bob"), ("3", "carol"), ("4", "dave")] {
        scim::create(&mut cluster, id, name, "").expect("created");
    }
    send(&mut cluster, 0, scim::create_group(["1", "2", "3"].map(str::to_owned).into())).expect("created");
    assert_eq!(next_members(&cluster), None, "no group maps the provisioned group");
    cluster.execute(roles::create_group("sre", &["identityProviders/corp/groups/Engineering"])).expect("created");
    assert_eq!(next_members(&cluster).as_deref(), Some("alice bob carol"));

    let rename_group = |name: &str| {
        let change = ScimGroupChange { display_name: Some(name.to_owned()), ..ScimGroupChange::default() };
        ScimCommand::UpdateGroup { provider: corp(), id: "g".into(), change }
    };
    for (command, expected) in [
        (scim::update("4", None, Some(false)), None),
        (scim::update("1", None, Some(false)), Some("bob carol")),
        (scim::update("1", None, Some(true)), Some("alice bob carol")),
        (scim::update("1", Some("alicia"), None), Some("alicia bob carol")),
        (scim::remove_member("2"), Some("alicia carol")),
        (scim::delete("3"), Some("alicia")),
        // The mapping follows the group.
        (rename_group("Sales"), Some("alicia")),
        (ScimCommand::DeleteGroup { provider: corp(), id: "g".into() }, Some("")),
    ] {
        send(&mut cluster, 0, command.clone()).expect("accepted");
        assert_eq!(next_members(&cluster).as_deref(), expected, "{command:?}");
    }
}

#[test]
fn feed_adds_and_removes_providers_and_signals() {
    let mut cluster = cluster_with_provider();
    let mut feed = Feed::default();
    let namespaces = BTreeSet::from([NamespaceName::default_namespace()]);
    let mut next = |cluster: &Cluster| feed.advance(&cluster.state, &namespaces);
    assert!(
        !next(&cluster).iter().any(|change| matches!(change, MeshChange::IdentityProvider(..))),
        "it has no mesh audience"
    );

    let plain = cluster.state.identity_provider(&corp()).expect("exists").config.clone();
    let for_mesh = ProviderConfig { mesh_audiences: vec!["shop".to_owned()], ..plain.clone() };
    for (provider, is_sent) in [(&for_mesh, true), (&plain, false), (&for_mesh, true)] {
        let provider = Box::new(provider.clone());
        cluster.execute(IdentityProviderCommand::Set { name: corp(), provider: provider.clone() }).expect("set");
        assert_eq!(next(&cluster), [MeshChange::IdentityProvider(corp(), is_sent.then_some(provider))]);
    }

    let alice = Principal::parse("users/corp/alice").expect("valid principal");
    cluster.execute(SignalCommand::SetRisk { principal: alice.clone(), risk: RiskLevel::High }).expect("set");
    assert!(matches!(
        next(&cluster).as_slice(),
        [MeshChange::Signals(key, Some(row))] if *key == alice && row.risk == RiskLevel::High
    ));
    cluster.execute(IdentityProviderCommand::Delete { name: corp() }).expect("deleted");
    assert_eq!(next(&cluster), [MeshChange::IdentityProvider(corp(), None), MeshChange::Signals(alice, None)]);
}
