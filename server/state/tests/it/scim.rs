//! Tests of provisioned users and groups: which credentials a change ends, and which groups a user has.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use access::mesh::MeshChange;
use access::provider::ProviderConfig;
use state::limits::SIGNAL_RETENTION;
use state::{
    Command, GroupCommand, IdentityProviderCommand, RoleCommand, ScimAttribute, ScimCommand, ScimGroupChange,
    ScimUserChange, SignalCommand,
};
use types::{Binding, GroupName, Member, Millis, NodeId, Principal, Reason, Refusal, Role, Scope, UserId};

use crate::common::{Cluster, INIT_TIME, default_ns, proposal, refusal_reason};
use crate::mesh::Feed;
use crate::signals::{at, cluster_with_provider, corp, rejection, send};

pub(crate) fn create(cluster: &mut Cluster, id: &str, name: &str, external_id: &str) -> Result<(), Refusal> {
    let user_name = Some(name.to_owned());
    let external_id = Some(external_id.to_owned());
    let change = ScimUserChange { user_name, external_id, ..ScimUserChange::default() };
    send(cluster, 0, ScimCommand::CreateUser { provider: corp(), id: id.to_owned(), change })
}

pub(crate) fn update(id: &str, name: Option<&str>, active: Option<bool>) -> ScimCommand {
    let change = ScimUserChange { user_name: name.map(str::to_owned), active, ..ScimUserChange::default() };
    ScimCommand::UpdateUser { provider: corp(), id: id.to_owned(), change }
}

pub(crate) fn delete(id: &str) -> ScimCommand {
    ScimCommand::DeleteUser { provider: corp(), id: id.to_owned() }
}

pub(crate) fn create_group(add: BTreeSet<String>) -> ScimCommand {
    let change = ScimGroupChange { display_name: Some("Engineering".into()), add, ..ScimGroupChange::default() };
    ScimCommand::CreateGroup { provider: corp(), id: "g".into(), change }
}

pub(crate) fn remove_member(id: &str) -> ScimCommand {
    let change = ScimGroupChange { remove: [id.to_owned()].into(), ..ScimGroupChange::default() };
    ScimCommand::UpdateGroup { provider: corp(), id: "g".into(), change }
}

fn is_engineer(cluster: &Cluster, name: &str) -> bool {
    cluster.state.scim_groups_of(&UserId::new(corp(), name).expect("valid name")).contains("Engineering")
}

fn set_case_rule(cluster: &mut Cluster, ignores_username_case: Option<bool>) -> Option<Reason> {
    let provider = ProviderConfig::new("https://idp.example", "");
    let provider = Box::new(ProviderConfig { uses_discovery: true, ignores_username_case, ..provider });
    refusal_reason(cluster.execute(IdentityProviderCommand::Set { name: corp(), provider }))
}

fn eng() -> GroupName {
    GroupName::parse("eng").expect("valid name")
}

/// Returns a cluster in which the group `eng` lists the provisioned group `Engineering`, whose member is `Alice`.
fn cluster_with_mapping() -> Cluster {
    let mut cluster = Cluster::initialized();
    assert_eq!(set_case_rule(&mut cluster, None), None);
    create(&mut cluster, "1", "Alice", "").expect("created");
    send(&mut cluster, 0, create_group(["1".to_owned()].into())).expect("created");
    let members = ["Engineering", "Admins"].map(|group| Member::External { provider: corp(), group: group.to_owned() });
    let create = GroupCommand::Create { name: eng(), members: members.into(), description: String::new() };
    cluster.execute(create).expect("created");
    cluster
}

fn user(name: &str) -> Principal {
    Principal::User(UserId::new(corp(), name).expect("valid name"))
}

fn auditor(name: &str) -> Binding {
    Binding { principal: user(name), role: Role::Auditor, scope: Scope::Cluster }
}

fn is_in_eng(cluster: &Cluster, name: &str) -> bool {
    cluster.state.groups_of(&user(name), &BTreeSet::new()).contains(&eng())
}

#[test]
fn a_mapping_stays_with_its_group() {
    let mut cluster = cluster_with_mapping();
    create(&mut cluster, "2", "eve", "").expect("created");
    let named = |name: &str| ScimGroupChange {
        display_name: Some(name.to_owned()),
        add: ["2".to_owned()].into(),
        ..ScimGroupChange::default()
    };
    let create = |id: &str, name| ScimCommand::CreateGroup { provider: corp(), id: id.into(), change: named(name) };
    let rename = |id: &str, name| {
        let change = ScimGroupChange { add: BTreeSet::new(), ..named(name) };
        ScimCommand::UpdateGroup { provider: corp(), id: id.into(), change }
    };
    send(&mut cluster, 0, create("h", "Book club")).expect("created");
    assert!(send(&mut cluster, 0, rename("h", "Admins")).is_err(), "mapped, but not provisioned");
    send(&mut cluster, 0, rename("g", "R&D")).expect("renamed");
    send(&mut cluster, 0, rename("h", "Engineering")).expect("renamed");
    assert_eq!(["Alice", "eve"].map(|name| is_in_eng(&cluster, name)), [true, false]);

    send(&mut cluster, 0, ScimCommand::DeleteGroup { provider: corp(), id: "g".into() }).expect("deleted");
    send(&mut cluster, 0, create("i", "R&D")).expect("created");
    assert!(!is_in_eng(&cluster, "eve"));
    cluster.state.check().expect("consistent");
}

#[test]
fn a_new_user_inherits_no_roles_with_a_name() {
    let mut cluster = cluster_with_mapping();
    cluster.execute(RoleCommand::Grant(auditor("Alice"))).expect("granted");
    create(&mut cluster, "2", "eve", "").expect("created");
    send(&mut cluster, 0, update("1", Some("Alicia"), None)).expect("renamed");
    assert_eq!(refusal_reason(send(&mut cluster, 0, update("2", Some("Alice"), None))), Some(Reason::AlreadyExists));
    cluster.execute(RoleCommand::Revoke(auditor("Alice"))).expect("revoked");
    send(&mut cluster, 0, update("2", Some("Alice"), None)).expect("the name has nothing left");
}

#[test]
fn a_new_user_inherits_no_roles_with_a_name_that_remains_an_external_id() {
    let mut cluster = cluster_with_provider();
    create(&mut cluster, "1", "alice", "alice").expect("created");
    cluster.execute(RoleCommand::Grant(auditor("alice"))).expect("granted");
    send(&mut cluster, 0, update("1", Some("alicia"), None)).expect("renamed");
    assert_eq!(refusal_reason(create(&mut cluster, "2", "alice", "")), Some(Reason::AlreadyExists));
    send(&mut cluster, 0, update("1", Some("alice"), None)).expect("the user can take the name back");
}

#[test]
fn another_spelling_has_no_provisioned_groups_if_case_matters() {
    let mut cluster = cluster_with_mapping();
    let mut feed = Feed::default();
    let namespaces = [default_ns()].into();
    feed.advance(&cluster.state, &namespaces);
    assert!(is_in_eng(&cluster, "alice"));
    assert_eq!(set_case_rule(&mut cluster, Some(false)), None);
    assert_eq!(["Alice", "alice"].map(|name| is_in_eng(&cluster, name)), [true, false]);
    let changes = feed.advance(&cluster.state, &namespaces);
    let [MeshChange::Group(_, group)] = changes.as_slice() else { panic!("{changes:?}") };
    assert!(group.provisioned.is_empty() && group.members.contains(&Member::Principal(user("Alice"))), "{group:?}");
}

#[test]
fn ignoring_case_converts_existing_grants_and_refuses_other_spellings() {
    let mut cluster = cluster_with_mapping();
    cluster.execute(RoleCommand::Grant(auditor("Eve"))).expect("granted");
    cluster.execute(RoleCommand::GrantUntil(auditor("eVe"), at(600))).expect("granted");
    let add = [Member::Principal(user("Eve"))].into();
    cluster.execute(GroupCommand::Update { name: eng(), add, remove: [].into(), description: None }).expect("added");

    assert_eq!(set_case_rule(&mut cluster, Some(true)), None);
    let expiry = |name| cluster.state.role_grant(&auditor(name)).map(|row| row.expires);
    assert_eq!(["eve", "Eve", "eVe"].map(expiry), [Some(None), None, None]);
    assert!(is_in_eng(&cluster, "eve") && is_in_eng(&cluster, "alice"));
    assert_eq!(refusal_reason(cluster.execute(RoleCommand::Grant(auditor("Bob")))), Some(Reason::InvalidArgument));
    assert_eq!(refusal_reason(create(&mut cluster, "2", "Émile", "")), Some(Reason::InvalidArgument));
    cluster.state.check().expect("consistent");
}

#[test]
fn reactivation_revives_no_earlier_credential() {
    let mut cluster = cluster_with_provider();
    create(&mut cluster, "1", "Alice", "sub-1").expect("created");
    assert_eq!(rejection(&cluster, "alice", "x", 0), None);
    let revision = cluster.state.global_revision();

    send(&mut cluster, 10, update("1", None, Some(false))).expect("deactivated");
    assert!(cluster.state.global_revision() > revision);
    assert_eq!(rejection(&cluster, "ALICE", "x", 99), Some("deactivated"));
    assert_eq!(rejection(&cluster, "another-name", "sub-1", 99), Some("deactivated"));
    assert_eq!(rejection(&cluster, "bob", "sub-2", 0), None);

    send(&mut cluster, 20, update("1", None, Some(true))).expect("reactivated");
    for (authenticated, expected) in [(5, Some("session_revoked")), (15, Some("session_revoked")), (20, None)] {
        assert_eq!(rejection(&cluster, "alice", "sub-1", authenticated), expected, "{authenticated}");
    }
    cluster.state.check().expect("consistent");
}

#[test]
fn rename_blocks_the_old_name_and_its_sessions() {
    let mut cluster = cluster_with_provider();
    create(&mut cluster, "1", "alice", "").expect("created");
    assert_eq!(create(&mut cluster, "2", "ALICE", "").map_err(|refusal| refusal.reason), Err(Reason::AlreadyExists));
    send(&mut cluster, 10, update("1", Some("alicia"), None)).expect("renamed");
    assert_eq!(rejection(&cluster, "alice", "x", 99), Some("deactivated"));
    assert_eq!(rejection(&cluster, "alicia", "x", 11), None);

    create(&mut cluster, "2", "alice", "").expect("the name is free");
    assert_eq!(rejection(&cluster, "alice", "x", 5), Some("session_revoked"));
    assert_eq!(rejection(&cluster, "alice", "x", 11), None);
}

#[test]
fn an_external_id_neither_blocks_nor_unblocks_another_user() {
    let mut cluster = cluster_with_provider();
    create(&mut cluster, "1", "alice", "").expect("created");
    create(&mut cluster, "2", "bob", "alice").expect("created");
    send(&mut cluster, 10, update("2", None, Some(false))).expect("deactivated");
    assert_eq!(rejection(&cluster, "alice", "x", 0), None);
    send(&mut cluster, 10, update("1", None, Some(false))).expect("deactivated");
    send(&mut cluster, 20, update("2", None, Some(true))).expect("reactivated");
    assert_eq!(rejection(&cluster, "alice", "x", 99), Some("deactivated"));
}

#[test]
fn only_a_deleted_name_expires() {
    let mut cluster = cluster_with_provider();
    create(&mut cluster, "1", "alice", "").expect("created");
    create(&mut cluster, "2", "bob", "").expect("created");
    send(&mut cluster, 10, delete("1")).expect("deleted");
    send(&mut cluster, 10, update("2", None, Some(false))).expect("deactivated");
    assert!(!cluster.state.signals_due());

    cluster.advance_to(at(0).after(SIGNAL_RETENTION).after(Millis::from_days(1)));
    cluster.propose(proposal(Principal::Node(NodeId(1)), SignalCommand::Prune.into())).reply.expect("pruned");
    assert_eq!(rejection(&cluster, "alice", "x", 11), None);
    assert_eq!(rejection(&cluster, "alice", "x", 5), Some("session_revoked"));
    assert_eq!(rejection(&cluster, "bob", "x", 11), Some("deactivated"));
    cluster.state.check().expect("consistent");
}

#[test]
fn a_group_of_ten_thousand_loses_removed_and_deleted_members() {
    let mut cluster = cluster_with_provider();
    let ids: BTreeSet<String> = (0..10_000).map(|number| number.to_string()).collect();
    for id in &ids {
        create(&mut cluster, id, &format!("u{id}"), "").expect("created");
    }
    send(&mut cluster, 0, create_group(ids)).expect("created");
    send(&mut cluster, 0, remove_member("1")).expect("removed");
    send(&mut cluster, 0, delete("2")).expect("deleted");
    assert_eq!(["U0", "u1", "u2"].map(|name| is_engineer(&cluster, name)), [true, false, false]);
    assert_eq!(cluster.state.scim_ids(&corp(), ScimAttribute::UserGroup, "g").count(), 9_998);
}

#[test]
fn only_the_provider_changes_its_users() {
    let mut cluster = cluster_with_provider();
    create(&mut cluster, "1", "alice", "").expect("created");
    let other = Principal::parse("identityProviders/other").expect("valid principal");
    for reply in [cluster.execute(delete("1")), cluster.propose(proposal(other, delete("1").into())).reply] {
        assert_eq!(reply.map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied));
    }
    assert_eq!(cluster.state.scim_user(&corp(), "1").map(|user| user.created), Some(INIT_TIME));
}

#[test]
fn changes_that_end_access_are_fenced_and_work_on_a_full_disk() {
    let delete_group = ScimCommand::DeleteGroup { provider: corp(), id: "g".into() };
    for command in [update("1", None, Some(false)), delete("1"), remove_member("1"), delete_group] {
        let command = Command::Scim(command);
        assert!(command.requires_fence() && !command.grows_state(), "{command:?}");
    }
    assert!(Command::Scim(create_group(BTreeSet::new())).grows_state());
}
