//! Tests of groups, and of the scopes and expiry of role bindings.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use access::provider::ProviderConfig;
use state::{
    ClusterCommand, ClusterLimits, Command, GroupCommand, IdentityProviderCommand, OperatorCommand, RoleCommand,
};
use types::limits::{BINDING_TTL_MAX, GROUP_MEMBERS_MAX, NAMESPACE_BINDINGS_LIMIT_DEFAULT};
use types::{
    Binding, GroupName, IdentityProviderName, Member, Millis, Moment, NamespaceName, NodeId, OperatorName, Principal,
    Reason, Role, Scope, SpkiHash, Time,
};

use crate::common::{Cluster, INIT_TIME, proposal, refusal_reason, short_or_long};
use crate::detection::{detail, record};

const WORKLOAD: &str = "spiffe://example.org/ns/default/api";

/// Parses `PRINCIPAL ROLE SCOPE`.
pub(crate) fn binding(text: &str) -> Binding {
    let mut words = text.split(' ');
    Binding {
        principal: words.next().and_then(Principal::parse).expect("valid principal"),
        role: words.next().and_then(Role::parse).expect("valid role"),
        scope: words.next().and_then(Scope::parse).expect("valid scope"),
    }
}

pub(crate) fn create_group(name: &str, members: &[&str]) -> GroupCommand {
    GroupCommand::Create { name: group(name), members: parse_members(members), description: String::new() }
}

pub(crate) fn update_group(name: &str, add: &[&str], remove: &[&str]) -> GroupCommand {
    let add = parse_members(add);
    let remove = parse_members(remove);
    GroupCommand::Update { name: group(name), add, remove, description: None }
}

fn group(name: &str) -> GroupName {
    GroupName::parse(name).expect("valid name")
}

fn parse_members(members: &[&str]) -> BTreeSet<Member> {
    members.iter().map(|member| Member::parse(member).expect("valid member")).collect()
}

fn enroll(cluster: &mut Cluster, name: &str, key: u8) {
    let name = OperatorName::parse(name).expect("valid name");
    let expires = INIT_TIME.after(Millis::from_days(1));
    cluster.execute(OperatorCommand::Enroll { name, spki: SpkiHash([key; 32]), expires }).expect("enrolled");
}

fn roles_at(cluster: &Cluster, principal: &str, now: Time) -> Vec<Role> {
    let principal = Principal::parse(principal).expect("valid principal");
    let groups = cluster.state.groups_of(&principal, &BTreeSet::new());
    let now = Moment::start(now);
    cluster.state.active_bindings(&principal, &groups, now).into_iter().map(|binding| binding.role).collect()
}

#[test]
fn records_show_access_gained_through_a_group() {
    let mut cluster = Cluster::initialized();
    enroll(&mut cluster, "eve", 7);
    let grant = |text| Command::from(RoleCommand::Grant(binding(text)));
    for (actor, command, expected) in [
        ("root", create_group("admins", &["operators/root"]).into(), [false, false]),
        ("root", grant("groups/admins admin cluster"), [false, true]),
        ("eve", create_group("team", &[WORKLOAD]).into(), [false, false]),
        ("eve", update_group("team", &["operators/eve"], &[]).into(), [true, false]),
        ("eve", update_group("team", &["operators/root"], &[]).into(), [false, false]),
        ("eve", grant("groups/team key-user namespaces/default"), [true, false]),
        ("root", update_group("admins", &["operators/eve"], &[]).into(), [false, true]),
        ("root", update_group("admins", &[], &["operators/eve"]).into(), [false, false]),
    ] {
        let description = format!("{command:?}");
        let outcome = cluster.execute_as(Principal::parse(&format!("operators/{actor}")).expect("valid"), command);
        assert!(outcome.reply.is_ok(), "{description}: {:?}", outcome.reply);
        let event = record(outcome);
        let found = [event.detail.get("includes_caller").is_some(), detail(&event, "role") == Some("admin")];
        assert_eq!(found, expected, "{description}");
    }
}

#[test]
fn invalid_grants_are_refused() {
    let mut cluster = Cluster::initialized();
    let invalid = Some(Reason::InvalidArgument);
    let missing = Some(Reason::NotFound);
    let hour = Some(Millis::from_hours(1));
    let too_long = Some(Millis(2 * BINDING_TTL_MAX.0));
    for (text, ttl, expected) in [
        ("operators/root key-decrypter namespaces/default/labels/env=prod", hour, None),
        ("operators/root entry-admin namespaces/default/labels/env=prod", None, None),
        ("operators/root auditor namespaces/default/labels/env=prod", None, invalid),
        ("operators/root policy-admin namespaces/default/keys/cards", None, invalid),
        ("operators/root entry-admin namespaces/default/keys/cards", None, invalid),
        ("operators/root key-user namespaces/default/keys/cards", None, missing),
        ("operators/root admin namespaces/default", None, invalid),
        ("operators/root admin cluster", hour, invalid),
        ("operators/root auditor cluster", too_long, Some(Reason::LimitExceeded)),
        ("agents/edge deliverer namespaces/default", hour, invalid),
        ("agents/edge deliverer namespaces/default/labels/env=prod", None, invalid),
        ("spiffe://example.org/ns/default/api admin cluster", None, invalid),
        ("groups/sre auditor cluster", None, missing),
        ("users/corp/alice auditor cluster", None, missing),
        ("identityProviders/corp auditor cluster", None, invalid),
    ] {
        let command = match ttl {
            None => RoleCommand::Grant(binding(text)),
            Some(ttl) => RoleCommand::GrantUntil(binding(text), INIT_TIME.after(ttl)),
        };
        assert_eq!(refusal_reason(cluster.execute(command)), expected, "{text}");
    }
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn expired_binding_is_ignored_and_then_pruned() {
    let mut cluster = Cluster::initialized();
    let grant = binding(&format!("{WORKLOAD} key-user namespaces/default"));
    let early = INIT_TIME.after(Millis::from_secs(60));
    let late = INIT_TIME.after(Millis::from_secs(120));
    let prune = |cluster: &mut Cluster| {
        let command = Command::Role(RoleCommand::Prune(grant.clone()));
        refusal_reason(cluster.propose(proposal(Principal::Node(NodeId(1)), command)).reply)
    };
    cluster.execute(RoleCommand::GrantUntil(grant.clone(), early)).expect("granted");
    cluster.execute(RoleCommand::Grant(grant.clone())).expect("made permanent");
    assert_eq!(roles_at(&cluster, WORKLOAD, late), [Role::KeyUser]);
    let limit = Command::Role(RoleCommand::GrantUntil(grant.clone(), late));
    assert!(limit.requires_fence(), "an earlier expiry takes access away");
    cluster.execute(limit).expect("limited again");

    cluster.advance_to(early);
    assert_eq!((roles_at(&cluster, WORKLOAD, early), prune(&mut cluster)), (vec![Role::KeyUser], Some(Reason::NotDue)));
    assert!(roles_at(&cluster, WORKLOAD, late).is_empty());
    let namespace = NamespaceName::default_namespace();
    let listed = |now| cluster.state.unexpired_bindings(Some(&namespace), None, 10, Moment::start(now)).items;
    assert_eq!((listed(early), listed(late)), (vec![&grant], vec![]));

    cluster.advance_to(late);
    assert_eq!(cluster.state.bindings_due().collect::<Vec<_>>(), [&grant]);
    assert_eq!((prune(&mut cluster), cluster.state.role_grant(&grant)), (None, None));
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn wrong_clocks_neither_delete_a_binding_nor_extend_it() {
    let ahead = INIT_TIME.after(Millis::from_days(365));
    let ttl = Millis::from_hours(1);
    for granted_at in [INIT_TIME, ahead] {
        let mut cluster = Cluster::initialized();
        let grant = binding(&format!("{WORKLOAD} key-user namespaces/default"));
        let is_active = |cluster: &Cluster| {
            !cluster.state.active_bindings(&grant.principal, &BTreeSet::new(), cluster.state.now()).is_empty()
        };
        cluster.set_clocks(granted_at);
        cluster.execute(RoleCommand::GrantUntil(grant.clone(), granted_at.after(ttl))).expect("granted");
        cluster.set_clocks(ahead.after(ttl));
        let prune = proposal(Principal::Node(NodeId(1)), RoleCommand::Prune(grant.clone()).into());
        assert_eq!(refusal_reason(cluster.propose(prune).reply), Some(Reason::NotDue));
        assert_eq!((is_active(&cluster), cluster.state.bindings_due().count()), (false, 0));
        cluster.set_clocks(INIT_TIME);
        assert!(is_active(&cluster));
        cluster.run_for(ttl);
        assert_eq!((is_active(&cluster), cluster.state.bindings_due().count()), (false, 1));
    }
}

#[test]
fn clocks_that_are_ahead_lift_no_restriction_of_an_admin() {
    let mut cluster = Cluster::initialized();
    let ttl = Millis::from_hours(8);
    cluster.execute(create_group("oncall", &[])).expect("created");
    let grant = binding("groups/oncall admin cluster");
    cluster.execute(RoleCommand::GrantUntil(grant.clone(), INIT_TIME.after(ttl))).expect("granted");
    let answers = |cluster: &Cluster| {
        (cluster.state.has_admin_role(&grant.principal), cluster.state.may_be_admin(&grant.principal, &BTreeSet::new()))
    };
    cluster.set_clocks(INIT_TIME.after(ttl));
    assert_eq!(answers(&cluster), (false, true));
    cluster.run_for(ttl);
    assert_eq!(answers(&cluster), (false, false));
}

#[test]
fn members_get_only_the_roles_that_they_can_hold() {
    let mut cluster = Cluster::initialized();
    enroll(&mut cluster, "alice", 20);
    cluster.execute(create_group("all", &["operators/alice", "agents/edge", WORKLOAD])).expect("created");
    for role in ["admin", "auditor", "deliverer"] {
        cluster.execute(RoleCommand::Grant(binding(&format!("groups/all {role} cluster")))).expect("granted");
    }
    assert_eq!(roles_at(&cluster, "operators/alice", INIT_TIME), [Role::Admin, Role::Auditor]);
    assert_eq!(roles_at(&cluster, WORKLOAD, INIT_TIME), [Role::Auditor]);
    assert_eq!(roles_at(&cluster, "agents/edge", INIT_TIME), [Role::Deliverer]);
    let last_admin = cluster.execute(RoleCommand::Revoke(binding("operators/root admin cluster")));
    assert_eq!(
        refusal_reason(last_admin),
        Some(Reason::PreconditionFailed),
        "a group's admin is not a break-glass admin"
    );

    let before = cluster.state.global_revision();
    cluster.execute(update_group("all", &[], &[WORKLOAD])).expect("removed");
    assert!(roles_at(&cluster, WORKLOAD, INIT_TIME).is_empty() && cluster.state.global_revision() > before);
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn reused_names_inherit_nothing() {
    let mut cluster = Cluster::initialized();
    enroll(&mut cluster, "alice", 20);
    cluster.execute(create_group("sre", &["operators/alice", WORKLOAD])).expect("created");
    cluster.execute(RoleCommand::Grant(binding("groups/sre auditor namespaces/default"))).expect("granted");
    let name = OperatorName::parse("alice").expect("valid name");
    cluster.execute(OperatorCommand::Revoke { name }).expect("revoked");
    enroll(&mut cluster, "alice", 21);
    assert!(roles_at(&cluster, "operators/alice", INIT_TIME).is_empty());

    assert_eq!(roles_at(&cluster, WORKLOAD, INIT_TIME), [Role::Auditor]);
    cluster.execute(GroupCommand::Delete { name: group("sre") }).expect("deleted");
    cluster.execute(create_group("sre", &[WORKLOAD])).expect("created again");
    assert!(roles_at(&cluster, WORKLOAD, INIT_TIME).is_empty());
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn mapped_groups_belong_to_one_provider_and_end_with_it() {
    let mut cluster = Cluster::initialized();
    let set_provider = |name: &str| {
        let provider =
            ProviderConfig { uses_discovery: true, ..ProviderConfig::new(&format!("https://{name}.example"), "") };
        IdentityProviderCommand::Set {
            name: IdentityProviderName::parse(name).expect("valid name"),
            provider: Box::new(provider),
        }
    };
    let is_admin = |cluster: &Cluster, user: &str, claim: &str| {
        let user = Principal::parse(user).expect("valid principal");
        cluster.state.holds_admin(&user, &BTreeSet::from([claim.to_owned()]), cluster.state.now())
    };
    cluster.execute(set_provider("corp")).expect("set");
    cluster.execute(set_provider("ci")).expect("set");
    let members = ["identityProviders/corp/groups/SRE", "users/corp/bob", "users/ci/deploy"];
    cluster.execute(create_group("sre", &members)).expect("created");
    for text in ["groups/sre admin cluster", "users/corp/carol admin cluster"] {
        cluster.execute(RoleCommand::Grant(binding(text))).expect("granted");
    }
    let admins = [("users/corp/alice", "SRE"), ("users/corp/bob", "Sales"), ("users/corp/carol", "Sales")];
    assert_eq!(admins.map(|(user, claim)| is_admin(&cluster, user, claim)), [true; 3]);
    assert!(!is_admin(&cluster, "users/corp/alice", "Sales") && !is_admin(&cluster, "users/ci/alice", "SRE"));

    cluster
        .execute(IdentityProviderCommand::Delete { name: IdentityProviderName::parse("corp").expect("valid name") })
        .expect("deleted");
    cluster.execute(set_provider("corp")).expect("set again");
    assert_eq!(admins.map(|(user, claim)| is_admin(&cluster, user, claim)), [false; 3]);
    assert!(is_admin(&cluster, "users/ci/deploy", "Sales"), "another identity provider's users are not affected");
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn invalid_group_changes_are_refused() {
    let mut cluster = Cluster::initialized();
    cluster.execute(create_group("sre", &[WORKLOAD])).expect("created");
    let many: Vec<String> = (0..GROUP_MEMBERS_MAX).map(|number| format!("agents/a{number}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let members = [Member::Principal(Principal::Group(group("sre")))].into();
    for (command, expected) in [
        (create_group("sre", &[]), Reason::AlreadyExists),
        (GroupCommand::Create { name: group("nested"), members, description: String::new() }, Reason::InvalidArgument),
        (update_group("other", &[WORKLOAD], &[]), Reason::NotFound),
        (update_group("sre", &["operators/unknown"], &[]), Reason::NotFound),
        (update_group("sre", &["identityProviders/corp/groups/SRE"], &[]), Reason::NotFound),
        (update_group("sre", &["attestors/fleet"], &[]), Reason::NotFound),
        (update_group("sre", &["spiffe://other.org/ns/default/api"], &[]), Reason::InvalidArgument),
        (update_group("sre", &[], &["operators/root"]), Reason::NotFound),
        (update_group("sre", &[WORKLOAD], &[WORKLOAD]), Reason::InvalidArgument),
        (update_group("sre", &many, &[]), Reason::LimitExceeded),
    ] {
        assert_eq!(refusal_reason(cluster.execute(command.clone())), Some(expected), "{command:?}");
    }
    assert_eq!(cluster.state.group(&group("sre")).map(|row| row.members.len()), Some(1));
}

#[test]
fn one_namespace_cannot_use_up_the_bindings() {
    let mut cluster = Cluster::initialized();
    assert_eq!(cluster.state.limits().namespace_bindings, NAMESPACE_BINDINGS_LIMIT_DEFAULT);
    let limit = short_or_long(50, NAMESPACE_BINDINGS_LIMIT_DEFAULT);
    if limit < NAMESPACE_BINDINGS_LIMIT_DEFAULT {
        let limits = ClusterLimits { namespace_bindings: limit, ..ClusterLimits::default() };
        cluster.execute(ClusterCommand::SetLimits(limits)).expect("lowered");
    }
    let numbered = |number: u32| binding(&format!("{WORKLOAD}{number} key-user namespaces/default"));
    for number in 0..limit {
        cluster.execute(RoleCommand::Grant(numbered(number))).expect("granted");
    }
    let one_more = || RoleCommand::Grant(numbered(limit));
    assert_eq!(refusal_reason(cluster.execute(one_more())), Some(Reason::LimitExceeded));
    cluster.execute(RoleCommand::Grant(binding("operators/root auditor cluster"))).expect("other scopes have room");
    cluster.execute(RoleCommand::Revoke(numbered(0))).expect("revoked");
    cluster.execute(one_more()).expect("fits again");
}
