//! Tests of the table of creators, through what a revoked operator leaves behind.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use access::provider::{LoginSettings, ProviderConfig};
use ca::Parent;
use state::limits::REMAINING_ACCESS_PER_KIND_MAX;
use state::{Command, EntryBody, EntryCommand, GroupCommand, IdentityProviderCommand, OperatorCommand, RoleCommand};
use types::{
    Binding, EntryName, GroupName, IdentityProviderName, Member, Millis, OperatorName, Principal, Role, Scope, SpkiHash,
};

use crate::common::{Cluster, INIT_TIME, default_ns, entry_body, snapshot_bytes};

const KEYS: &str = r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;
const ROOT: &str = "operators/root";
const MALLORY: &str = "operators/mallory";

fn run(cluster: &mut Cluster, actor: &str, command: impl Into<Command>) {
    cluster.execute_as(Principal::parse(actor).expect("valid principal"), command).reply.expect("is accepted");
}

fn operator(name: &str) -> OperatorName {
    OperatorName::parse(name).expect("valid name")
}

fn enroll(name: &str, key: u8) -> OperatorCommand {
    let expires = INIT_TIME.after(Millis::from_days(1));
    OperatorCommand::Enroll { name: operator(name), spki: SpkiHash([key; 32]), expires }
}

fn identity_provider(name: &str) -> IdentityProviderName {
    IdentityProviderName::parse(name).expect("valid name")
}

fn set_provider(name: &str, client: &str) -> IdentityProviderCommand {
    let login = Some(LoginSettings::new(client));
    let config = ProviderConfig { login, ..ProviderConfig::new(&format!("https://{name}.example"), KEYS) };
    IdentityProviderCommand::Set { name: identity_provider(name), provider: Box::new(config) }
}

fn entry(name: &str) -> (EntryName, EntryBody) {
    (EntryName::parse(name).expect("valid name"), entry_body(&format!("/ns/default/{name}"), Parent::AnyAgent))
}

fn create_entry(name: &str) -> EntryCommand {
    let (name, body) = entry(name);
    EntryCommand::Create { namespace: default_ns(), name, body }
}

fn left_by_mallory(cluster: &Cluster) -> Vec<String> {
    let items = cluster.state.remaining_access(&operator("mallory")).items.into_iter();
    items.map(|row| format!("{}{}", row.item, if row.is_direct { "" } else { " (indirect)" })).collect()
}

#[test]
fn deleting_a_link_of_the_chain_hides_nothing() {
    let mut cluster = Cluster::initialized();
    run(&mut cluster, MALLORY, enroll("second", 10));
    run(&mut cluster, "operators/second", set_provider("own", "cli"));
    run(&mut cluster, "users/own/anyone", enroll("third", 11));
    run(&mut cluster, "operators/third", IdentityProviderCommand::Delete { name: identity_provider("own") });
    run(&mut cluster, "operators/third", OperatorCommand::Revoke { name: operator("second") });
    assert_eq!(left_by_mallory(&cluster), ["operators/third (indirect)"]);
}

#[test]
fn holder_of_a_role_that_she_granted_acts_for_her() {
    let mut cluster = Cluster::initialized();
    run(&mut cluster, ROOT, set_provider("corp", "cli"));
    let principal = Principal::parse("users/corp/mallory").expect("valid principal");
    let binding = Binding { principal, role: Role::Admin, scope: Scope::Cluster };
    run(&mut cluster, MALLORY, RoleCommand::Grant(binding.clone()));
    run(&mut cluster, "users/corp/mallory", enroll("spare", 10));
    run(&mut cluster, "users/corp/bob", enroll("innocent", 11));
    run(&mut cluster, ROOT, RoleCommand::Revoke(binding));
    assert_eq!(left_by_mallory(&cluster), ["operators/spare (indirect)"]);
}

#[test]
fn caller_that_her_policy_permits_acts_for_her() {
    let mut cluster = Cluster::initialized();
    let name = types::PolicyName::parse("open").expect("valid name");
    let set = [(name.clone(), "permit".to_owned())].into();
    run(&mut cluster, MALLORY, state::PolicyCommand::Apply { namespace: None, set, delete: [].into() });
    run(&mut cluster, ROOT, enroll("permitted", 10));
    let command = enroll("spare", 11).into();
    let preconditions = Some(cluster.state.preconditions(&command, types::Time::NEVER));
    let mut proposal = crate::common::proposal(Principal::Operator(operator("permitted")), command);
    proposal.origin.decision = audit::Detail::new().text("policy", "policies/open#0");
    cluster.propose(state::Proposal { preconditions, ..proposal }).reply.expect("is accepted");
    run(&mut cluster, ROOT, state::PolicyCommand::Apply { namespace: None, set: [].into(), delete: [name].into() });
    assert_eq!(left_by_mallory(&cluster), ["operators/spare (indirect)"]);
}

#[test]
fn namespace_is_listed_if_she_changed_what_it_can_claim() {
    let mut cluster = Cluster::initialized();
    let mut settings = cluster.state.namespace(&default_ns()).expect("exists").settings.clone();
    settings.keys_max = Some(5);
    run(&mut cluster, MALLORY, state::NamespaceCommand::Update { name: default_ns(), settings: settings.clone() });
    assert!(left_by_mallory(&cluster).is_empty());
    settings.trusted_on_shared_agents = true;
    run(&mut cluster, MALLORY, state::NamespaceCommand::Update { name: default_ns(), settings });
    assert_eq!(left_by_mallory(&cluster), ["namespaces/default"]);
}

#[test]
fn member_that_replaces_itself_in_one_command_hides_nothing() {
    let mut cluster = Cluster::initialized();
    let name = GroupName::parse("admins").expect("valid name");
    let members = |names: &[&str]| -> std::collections::BTreeSet<Member> {
        names.iter().map(|member| Member::parse(member).expect("valid member")).collect()
    };
    let update = |add: &[&str], remove: &[&str]| GroupCommand::Update {
        name: name.clone(),
        add: members(add),
        remove: members(remove),
        description: None,
    };
    run(&mut cluster, ROOT, enroll("first", 10));
    run(&mut cluster, ROOT, enroll("second", 11));
    run(
        &mut cluster,
        ROOT,
        GroupCommand::Create { name: name.clone(), members: members(&[]), description: String::new() },
    );
    run(&mut cluster, MALLORY, update(&["operators/first"], &[]));
    run(&mut cluster, "operators/first", update(&["operators/second"], &["operators/first"]));
    assert_eq!(left_by_mallory(&cluster), ["operators/second in groups/admins (indirect)"]);
}

#[test]
fn her_change_counts_until_the_item_is_deleted() {
    let mut cluster = Cluster::initialized();
    for (actor, client) in [(ROOT, "a"), (MALLORY, "b"), (ROOT, "c")] {
        run(&mut cluster, actor, set_provider("corp", client));
    }
    run(&mut cluster, ROOT, create_entry("api"));
    let (name, body) = entry("api");
    let body = EntryBody { selectors: vec!["unix:uid:666".to_owned()], ..body };
    run(&mut cluster, MALLORY, EntryCommand::Update { namespace: default_ns(), name: name.clone(), body });
    assert_eq!(left_by_mallory(&cluster), ["identityProviders/corp", "namespaces/default/entries/api"]);

    run(&mut cluster, ROOT, EntryCommand::Delete { namespace: default_ns(), name });
    run(&mut cluster, ROOT, create_entry("api"));
    assert_eq!(left_by_mallory(&cluster), ["identityProviders/corp"]);
}

/// The table is filled by comparing trees, whose shape differs between a node that loaded a snapshot and one that did not.
#[test]
fn table_follows_the_rows_whatever_their_history() {
    let mut cluster = Cluster::initialized();
    let mut loaded = None::<Cluster>;
    let mut live = std::collections::BTreeSet::new();
    for step in 0..1_500_u64 {
        let name = format!("e{}", step * step % 251 + step % 7 * 251);
        let command = if live.insert(name.clone()) {
            create_entry(&name)
        } else {
            live.remove(&name);
            EntryCommand::Delete { namespace: default_ns(), name: entry(&name).0 }
        };
        run(&mut cluster, MALLORY, command.clone());
        if let Some(loaded) = &mut loaded {
            run(loaded, MALLORY, command);
            assert_eq!(loaded.state.hash(), cluster.state.hash(), "step {step}");
        }
        if step % 500 == 250 {
            let state = state::read_snapshot(&mut snapshot_bytes(&cluster.state).as_slice()).expect("reads");
            loaded = Some(Cluster { state, index: cluster.index });
        }
    }
    let remaining = cluster.state.remaining_access(&operator("mallory"));
    let omitted = (live.len() - REMAINING_ACCESS_PER_KIND_MAX) as u64;
    assert_eq!(
        (remaining.items.len(), remaining.omitted),
        (REMAINING_ACCESS_PER_KIND_MAX, [("entry", omitted)].into())
    );
}
