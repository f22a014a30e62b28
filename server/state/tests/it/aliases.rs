//! Tests of key aliases: an alias is retargeted in one log entry, points to a key in its own namespace, and is
//! unchanged by a refused command.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use state::{
    AliasCommand, Command, KeyCommand, NamespaceCommand, NamespaceSettings, Proposal, Reply, State, read_snapshot,
};
use types::{AliasName, KeyId, Millis, Reason, Time};

use crate::common::{Cluster, INIT_TIME, key, ns, proposal, refusal_reason, request_id, root, snapshot_bytes};

fn alias(name: &str) -> AliasName {
    AliasName::parse(name).expect("valid name")
}

fn create(namespace: &str, name: &str, target: &str) -> Command {
    Command::Alias(AliasCommand::Create { namespace: ns(namespace), name: alias(name), key: key(target) })
}

fn update(namespace: &str, name: &str, target: &str) -> Command {
    Command::Alias(AliasCommand::Update { namespace: ns(namespace), name: alias(name), key: key(target) })
}

fn delete(namespace: &str, name: &str) -> Command {
    Command::Alias(AliasCommand::Delete { namespace: ns(namespace), name: alias(name) })
}

/// Returns a cluster with two namespaces, each with the keys `blue` and `green`.
fn cluster_with_keys() -> Cluster {
    let mut cluster = Cluster::initialized();
    let settings = NamespaceSettings { min_waiting_period: Millis::ZERO, ..NamespaceSettings::default() };
    let kek_wrapped = vec![6; 64];
    let command =
        Command::Namespace(NamespaceCommand::Create { name: ns("pay"), id: KeyId([9; 16]), settings, kek_wrapped });
    cluster.execute(command).expect("create namespace");
    cluster.allow_immediate_destruction();
    for (number, (namespace, name)) in
        (1..).zip([("default", "blue"), ("default", "green"), ("pay", "blue"), ("pay", "green")])
    {
        let command = Command::Key(KeyCommand::Create {
            namespace: ns(namespace),
            name: key(name),
            id: KeyId([number; 16]),
            algorithm: kms::Algorithm::Aes256Gcm,
            settings: kms::KeySettings { waiting_period: Some(Millis::ZERO), ..kms::KeySettings::default() },
            material: kms::WrappedMaterial::symmetric(vec![number; 81]),
        });
        cluster.execute(command).expect("create key");
    }
    cluster
}

fn alias_target(state: &State, namespace: &str, name: &str) -> Option<String> {
    state.alias(&ns(namespace), &alias(name)).map(|row| row.key.to_string())
}

fn snapshot_roundtrip(state: &State) -> State {
    let loaded = read_snapshot(&mut snapshot_bytes(state).as_slice()).expect("reads");
    assert_eq!(loaded.hash(), state.hash());
    loaded.check().expect("consistent");
    loaded
}

#[test]
fn alias_is_retargeted_atomically() {
    let mut cluster = cluster_with_keys();
    assert_eq!(cluster.execute(create("default", "current", "blue")), Ok(Reply::Done));
    let original = cluster.state.alias(&ns("default"), &alias("current")).expect("should be present").clone();
    assert_eq!(original.revision.0, cluster.index);
    assert_eq!(cluster.execute(update("default", "current", "green")), Ok(Reply::Done));
    let moved = cluster.state.alias(&ns("default"), &alias("current")).expect("should be present").clone();
    assert_eq!((moved.key.as_str(), moved.created, moved.revision.0), ("green", original.created, cluster.index));
    let loaded = snapshot_roundtrip(&cluster.state);
    assert_eq!(alias_target(&loaded, "default", "current").as_deref(), Some("green"));
    assert_eq!(cluster.execute(delete("default", "current")), Ok(Reply::Done));
    assert_eq!(alias_target(&cluster.state, "default", "current"), None);
    cluster.state.check().expect("consistent");
}

#[test]
fn names_that_sort_before_lowercase_letters_are_listed() {
    let mut cluster = cluster_with_keys();
    let names = ["-", ".a", "0", "Orders", "_", "a"];
    for namespace in ["default", "pay"] {
        for name in names {
            cluster.execute(create(namespace, name, "blue")).expect("create alias");
        }
        let listed = cluster.state.aliases(&ns(namespace), None, 100).items;
        assert_eq!(listed.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), names);
    }
}

#[test]
fn invalid_alias_commands_change_nothing() {
    let mut cluster = cluster_with_keys();
    cluster.execute(create("default", "current", "blue")).expect("create alias");
    let green = |enabled| {
        Command::Key(KeyCommand::SetEnabled { namespace: ns("pay"), name: key("green"), version: None, enabled })
    };
    cluster.execute(green(false)).expect("disabled");
    let destroy = Command::Key(KeyCommand::Destroy {
        namespace: ns("pay"),
        name: key("green"),
        version: None,
        urgent: false,
        force: false,
    });
    let version = Command::Key(KeyCommand::SetEnabled {
        namespace: ns("pay"),
        name: key("green"),
        version: Some(1),
        enabled: false,
    });
    cluster.execute(version).expect("disabled");
    cluster.execute(destroy).expect("destroyed");
    cluster.execute(create("pay", "current", "blue")).expect("same alias name in another namespace");
    let before = cluster.state.content_hash();
    for (command, reason) in [
        (create("default", "current", "green"), Reason::AlreadyExists),
        (create("default", "other", "red"), Reason::NotFound),
        (create("nowhere", "other", "blue"), Reason::NotFound),
        (create("pay", "other", "green"), Reason::KeyDestroyed),
        (update("default", "other", "green"), Reason::NotFound),
        (update("default", "current", "red"), Reason::NotFound),
        (update("pay", "current", "green"), Reason::KeyDestroyed),
        (delete("default", "other"), Reason::NotFound),
        (delete("nowhere", "current"), Reason::NotFound),
    ] {
        assert_eq!(refusal_reason(cluster.execute(command.clone())), Some(reason), "{command:?}");
        assert_eq!(cluster.state.content_hash(), before, "{command:?}");
    }
}

#[test]
fn retried_alias_update_is_idempotent() {
    let mut cluster = cluster_with_keys();
    cluster.execute(create("default", "current", "blue")).expect("create alias");
    let id = request_id(INIT_TIME, 7);
    assert_eq!(cluster.execute_with_id(id, 1, update("default", "current", "green")), Ok(Reply::Done));
    cluster.execute(update("default", "current", "blue")).expect("point alias back");
    assert_eq!(cluster.execute_with_id(id, 1, update("default", "current", "green")), Ok(Reply::Done));
    assert_eq!(
        alias_target(&cluster.state, "default", "current").as_deref(),
        Some("blue"),
        "retry must not move the alias again"
    );
    assert_eq!(
        refusal_reason(cluster.execute_with_id(id, 2, delete("default", "current"))),
        Some(Reason::RequestIdReused)
    );
    let record = cluster.state.idempotency_record(&root(), id).expect("should be present");
    assert!(record.fenced, "a retry should also wait for the fence");
}

#[test]
fn alias_limit_is_per_namespace() {
    let mut cluster = cluster_with_keys();
    let max = state::limits::ALIASES_PER_NAMESPACE_MAX;
    for number in 0..max {
        cluster.execute(create("default", &format!("a{number}"), "blue")).expect("create alias");
    }
    let refusal = cluster.execute(create("default", "more", "blue")).expect_err("alias limit exceeded");
    assert_eq!(refusal.reason, Reason::LimitExceeded);
    cluster.execute(create("pay", "more", "blue")).expect("other namespaces are unaffected");
    let namespace = ns("default");
    let name = AliasName::parse("a0").expect("valid name");
    cluster.execute(AliasCommand::Delete { namespace, name }).expect("deleted");
    cluster.execute(create("default", "more", "blue")).expect("below the limit again");
    cluster.state.check().expect("consistent");
}

#[test]
fn concurrent_alias_update_fails_preconditions() {
    let mut cluster = cluster_with_keys();
    cluster.execute(create("default", "current", "blue")).expect("create alias");
    let command = delete("default", "current");
    let preconditions = Some(cluster.state.preconditions(&command, Time::NEVER));
    cluster.execute(update("default", "current", "green")).expect("moved");
    let stale = Proposal { preconditions, ..proposal(root(), command) };
    assert_eq!(refusal_reason(cluster.propose(stale).reply), Some(Reason::Conflict));
}

#[test]
fn alias_changes_are_fenced() {
    assert!(update("default", "a", "blue").requires_fence() && delete("default", "a").requires_fence());
    assert!(!create("default", "a", "blue").requires_fence());
}

#[test]
fn audit_record_names_old_and_new_key() {
    let mut cluster = cluster_with_keys();
    cluster.execute(create("default", "current", "blue")).expect("create alias");
    let command = update("default", "current", "green");
    let leaf = cluster.execute_as(root(), command).record.expect("audit record");
    let text = String::from_utf8_lossy(&leaf.bytes).into_owned();
    for expected in [
        "namespaces/default/aliases/current",
        "KeyService.UpdateAlias",
        r#""old_key":{"text":"blue"}"#,
        r#""new_key":{"text":"green"}"#,
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}
