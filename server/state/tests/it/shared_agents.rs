//! Tests of the rules for namespaces that share an agent. Version 2 has none, and shows what they prevent.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::Parent;
use state::limits::SHARED_AGENT_ENTRY_BYTES_MAX;
use state::{
    AttestorCommand, Command, DeliveryDiff, EntryBody, EntryCommand, GroupCommand, JoinKind, JoinTokenCommand,
    NamespaceCommand, NamespaceSettings, RoleCommand,
};
use types::{
    AttestorName, Binding, EntryName, GroupName, KeyId, Member, Millis, Principal, Reason, Role, Scope, TokenId,
};

use crate::common::{Cluster, INIT_TIME, edge, entry_body, ns, refusal_reason};

const REFUSED: Option<Reason> = Some(Reason::PreconditionFailed);

fn settings(selectors: &str) -> NamespaceSettings {
    NamespaceSettings { selectors: selectors.split_whitespace().map(str::to_owned).collect(), ..Default::default() }
}

/// Returns a cluster with the namespaces `pay` and `evil`, in which the agent `edge` serves `pay`.
fn cluster(pay: &str, evil: &str) -> Cluster {
    let mut cluster = Cluster::initialized();
    for (number, name, selectors) in [(1, "pay", pay), (2, "evil", evil)] {
        let id = KeyId([number; 16]);
        let kek_wrapped = vec![number; 64];
        let settings = settings(selectors);
        cluster.execute(NamespaceCommand::Create { name: ns(name), id, settings, kek_wrapped }).expect("created");
    }
    cluster.grant_deliverer("edge", &ns("pay"));
    cluster
}

fn grant(principal: &str, scope: &str) -> Command {
    let principal = Principal::parse(principal).expect("valid");
    let scope = Scope::parse(scope).expect("valid");
    RoleCommand::Grant(Binding { principal, role: Role::Deliverer, scope }).into()
}

fn update(name: &str, settings: NamespaceSettings) -> Command {
    NamespaceCommand::Update { name: ns(name), settings }.into()
}

fn fleet() -> GroupName {
    GroupName::parse("fleet").expect("valid name")
}

fn create_group(members: &[&str]) -> Command {
    let members = members.iter().map(|member| Member::parse(member).expect("valid member")).collect();
    GroupCommand::Create { name: fleet(), members, description: String::new() }.into()
}

fn join_group(member: &str) -> Command {
    let add = [Member::parse(member).expect("valid member")].into();
    GroupCommand::Update { name: fleet(), add, remove: [].into(), description: None }.into()
}

fn attestor(namespaces: &[&str]) -> Command {
    let root = ca::self_signed(&crypto::sign::P256Signer::generate(), "root", INIT_TIME, INIT_TIME.after(Millis(1)));
    let attestor = ca::Attestor {
        trust_source: ca::TrustSource::Roots(ca::attest::MachineRoots { roots: vec![root.expect("generated")] }),
        conditions: vec!["cn={host}".to_owned()],
        agent: ca::Template::parse("{host}").expect("valid template"),
        allowed_namespaces: namespaces.iter().map(|name| ns(name)).collect(),
    };
    AttestorCommand::Set { name: AttestorName::parse("hosts").expect("valid name"), attestor: attestor.into() }.into()
}

fn entry(namespace: &str, name: &str, body: EntryBody) -> Command {
    EntryCommand::Create { namespace: ns(namespace), name: EntryName::parse(name).expect("valid name"), body }.into()
}

fn body(namespace: &str) -> EntryBody {
    entry_body(&format!("/ns/{namespace}/api"), Parent::Agent(edge()))
}

#[test]
fn no_route_shares_an_agent_between_namespaces_that_overlap() {
    let id = TokenId([1; 16]);
    let kind = JoinKind::Agent(edge());
    let expires = INIT_TIME.after(Millis::from_hours(1));
    let token =
        JoinTokenCommand::Create { id, secret_hash: [1; 32], kind, expires, allowed_namespaces: vec![ns("evil")] };
    let own = || grant("agents/edge", "namespaces/evil");
    let other = || grant("groups/fleet", "namespaces/evil");
    let separate = || vec![update("pay", settings("unix:uid:1")), update("evil", settings("unix:uid:2")), own()];
    let routes = [
        (vec![], own()),
        (vec![], grant("agents/edge", "cluster")),
        (vec![], token.into()),
        (vec![], attestor(&["pay", "evil"])),
        (vec![create_group(&["agents/edge"])], other()),
        (vec![create_group(&[]), other()], join_group("agents/edge")),
        (vec![attestor(&["pay"]), create_group(&[]), other()], join_group("attestors/hosts")),
        (separate(), update("evil", settings(""))),
        (separate(), update("evil", settings("unix:uid:1"))),
    ];
    for (before, last) in routes {
        let mut cluster = cluster("", "");
        before.iter().for_each(|command| drop(cluster.execute(command.clone()).expect("is harmless")));
        assert_eq!(refusal_reason(cluster.execute(last.clone())), REFUSED, "{last:?}");
        assert!(cluster.state.shared_agent_warnings().is_empty(), "{last:?}");
        assert_eq!(cluster.state.check(), Ok(()));
    }
}

#[test]
fn selectors_of_one_kind_with_different_values_separate_namespaces() {
    for (pay, evil, expected) in [
        ("unix:gid:1", "unix:gid:2", None),
        ("k8s:ns:pay unix:uid:1", "k8s:ns:evil unix:uid:1", None),
        ("k8s:label:team:a", "k8s:label:team:b", None),
        ("k8s:label:team:a", "k8s:label:tier:b", REFUSED),
        ("k8s:ns:pay", "unix:uid:1", REFUSED),
        ("unix:gid:1 unix:gid:2", "unix:gid:1", REFUSED),
        ("unix:uid:1", "", REFUSED),
        ("", "unix:uid:2", REFUSED),
    ] {
        let granted = cluster(pay, evil).execute(grant("agents/edge", "namespaces/evil"));
        assert_eq!(refusal_reason(granted), expected, "{pay} and {evil}");
    }
}

#[test]
fn trust_exempts_only_the_trusted_namespace() {
    let trusted = NamespaceSettings { trusted_on_shared_agents: true, ..settings("") };
    for (evil, expected) in [("", REFUSED), ("node:zone:a", REFUSED), ("unix:uid:2", None)] {
        let mut cluster = cluster("", evil);
        cluster.execute(update("pay", trusted.clone())).expect("trusted");
        assert_eq!(refusal_reason(cluster.execute(grant("agents/edge", "namespaces/evil"))), expected, "{evil}");
        assert_eq!(cluster.execute(update("pay", settings(""))).is_ok(), expected.is_some());
    }
}

#[test]
fn trusted_namespace_cannot_have_its_own_admin_on_a_shared_agent() {
    for role in [Role::EntryAdmin, Role::PolicyAdmin] {
        let mut cluster = cluster("", "");
        for name in ["pay", "evil"] {
            let trusted = NamespaceSettings { trusted_on_shared_agents: true, ..settings("") };
            cluster.execute(update(name, trusted)).expect("trusted");
        }
        let share = grant("agents/edge", "namespaces/evil");
        let principal = crate::common::root();
        let binding = Binding { principal, role, scope: Scope::Namespace(ns("evil")) };
        cluster.execute(RoleCommand::Grant(binding.clone())).expect("it has no shared agent yet");
        assert_eq!(refusal_reason(cluster.execute(share.clone())), REFUSED);
        cluster.execute(RoleCommand::Revoke(binding.clone())).expect("revoked");
        cluster.execute(share).expect("shared");
        let until = cluster.state.time().after(Millis::from_hours(1));
        for command in [RoleCommand::Grant(binding.clone()), RoleCommand::GrantUntil(binding.clone(), until)] {
            assert_eq!(refusal_reason(cluster.execute(command)), REFUSED);
        }
        cluster.execute(update("evil", settings("unix:uid:2"))).expect("confined");
        cluster.execute(RoleCommand::Grant(binding)).expect("its entries match only its own processes");
    }
}

#[test]
fn destroyed_namespace_leaves_no_entries_on_a_reused_agent() {
    let mut cluster = cluster("", "");
    cluster.execute(entry("pay", "old", body("pay"))).expect("created");
    cluster
        .execute(update("pay", NamespaceSettings { min_waiting_period: Millis::ZERO, ..settings("") }))
        .expect("set");
    let before = cluster.state.delivery_snapshot(&edge());
    let waiting_period = Some(Millis::ZERO);
    let destroy = NamespaceCommand::Destroy { name: ns("pay"), waiting_period, urgent: false, force: false };
    cluster.execute(destroy).expect("destroyed");
    assert!(matches!(cluster.state.delivery_diff(&before), DeliveryDiff::Full));

    cluster.grant_deliverer("edge", &ns("evil"));
    cluster.execute(entry("evil", "api", body("evil"))).expect("created");
    let names: Vec<&str> = cluster.state.entries_delivered_by(&edge()).map(|(_, name, _)| name.as_str()).collect();
    assert_eq!(names, ["api"]);
}

#[test]
fn entries_of_one_namespace_are_bounded_on_a_shared_agent() {
    /// Creates up to 1,000 entries of about 5 KB, and returns the first refusal.
    fn fill(cluster: &mut Cluster, parent: &Parent) -> Option<Reason> {
        let selectors = vec![format!("unix:path:/{}", "a".repeat(4_000))];
        let large = EntryBody { parent: parent.clone(), selectors, ..body("evil") };
        (0..1_000).find_map(|n| refusal_reason(cluster.execute(entry("evil", &format!("e{n}"), large.clone()))))
    }
    for parent in [Parent::Agent(edge()), Parent::AnyAgent] {
        let mut shared = cluster("unix:uid:1", "unix:uid:2");
        shared.grant_deliverer("edge", &ns("evil"));
        assert_eq!(fill(&mut shared, &parent), Some(Reason::LimitExceeded));
        let bytes: u64 = shared.state.entries_delivered_by(&edge()).map(|(.., row)| row.spec().delivered_bytes()).sum();
        assert!(bytes <= SHARED_AGENT_ENTRY_BYTES_MAX);
        shared.execute(entry("pay", "api", body("pay"))).expect("the other namespace has its own limit");
        assert_eq!(shared.state.check(), Ok(()));
    }
    let mut dedicated = cluster("unix:uid:1", "unix:uid:2");
    dedicated.grant_deliverer("own", &ns("evil"));
    assert_eq!(fill(&mut dedicated, &Parent::AnyAgent), None);
    assert_eq!(refusal_reason(dedicated.execute(grant("agents/edge", "namespaces/evil"))), REFUSED);
}
