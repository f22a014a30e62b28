//! Tests of tenant isolation. Each namespace gets the same responses as if it were alone in the cluster, regardless of
//! what happens in other namespaces.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::Parent;
use kms::{Algorithm, KeySettings, RotationCause, WrappedMaterial};
use proptest::prelude::*;
use state::{
    AliasCommand, Command, Effect, EntryBody, EntryCommand, KeyCommand, NamespaceCommand, NamespaceSettings, Proposal,
    Reply, RoleCommand, State,
};
use types::{
    AliasName, Binding, EntryName, KeyId, KeyName, Millis, NamespaceName, Preconditions, Principal, Refusal, Role,
    Scope, Time,
};

use crate::common::{Cluster, edge, entry_body, ns, proposal, root};

/// One name is a prefix of the other, to catch errors in range scans.
const TENANTS: [&str; 2] = ["pay", "pay-eu"];
const KEYS: [&str; 3] = ["blue", "green", "red"];

/// Returns a cluster with both namespaces and one agent that delivers for both.
fn cluster_with_tenants() -> Cluster {
    let mut cluster = Cluster::initialized();
    for (number, name) in (1..).zip(TENANTS) {
        let (id, kek_wrapped) = (KeyId([number; 16]), vec![number; 64]);
        cluster
            .execute(NamespaceCommand::Create { name: ns(name), id, settings: lenient_settings(), kek_wrapped })
            .expect("created");
        cluster.grant_deliverer("edge", &ns(name));
    }
    cluster
}

/// Returns settings that allow keys to be destroyed immediately.
fn lenient_settings() -> NamespaceSettings {
    NamespaceSettings {
        min_waiting_period: Millis::ZERO,
        trusted_on_shared_agents: true,
        ..NamespaceSettings::default()
    }
}

fn strict_settings() -> NamespaceSettings {
    NamespaceSettings {
        keys_max: Some(2),
        entries_max: Some(1),
        trusted_on_shared_agents: true,
        ..NamespaceSettings::default()
    }
}

fn body(namespace: &NamespaceName, number: u8) -> EntryBody {
    EntryBody {
        selectors: vec![format!("unix:uid:{number}")],
        ..entry_body(&format!("/ns/{namespace}/api"), Parent::Agent(edge()))
    }
}

/// Builds the namespace command selected by `verb`. Verb 0 creates a key. The command may be refused.
fn build_command(state: &State, namespace: NamespaceName, key: &str, (verb, number): (u8, u8)) -> Command {
    let (name, alias) = (KeyName::parse(key).expect("valid name"), AliasName::parse("current").expect("valid name"));
    let (entry, body) = (EntryName::parse(key).expect("valid name"), body(&namespace, number));
    let version = number.is_multiple_of(2).then_some(1);
    let expect_last = state.key(&namespace, &name).map_or(0, |key| key.last_version);
    let material = WrappedMaterial::symmetric(vec![number; 81]);
    let scope = Scope::Namespace(namespace.clone());
    let binding = Binding { principal: Principal::Agent(edge()), role: Role::Deliverer, scope };
    match verb {
        0 => {
            let rotating = KeySettings::with_rotation_period(Some(Millis::from_hours(2)));
            let settings = KeySettings { waiting_period: Some(Millis::ZERO), ..rotating };
            let (id, algorithm) = (KeyId([number; 16]), Algorithm::Aes256Gcm);
            Command::Key(KeyCommand::Create { namespace, name, id, algorithm, settings, material })
        }
        1 => Command::Key(KeyCommand::AddVersion {
            namespace,
            name,
            expected_last_version: expect_last,
            cause: RotationCause::Operator,
            material,
        }),
        2..5 => Command::Key(KeyCommand::SetEnabled { namespace, name, version, enabled: verb == 2 }),
        5..8 => Command::Key(KeyCommand::Destroy { namespace, name, version, urgent: false, force: false }),
        8 => Command::Key(KeyCommand::Restore { namespace, name, version }),
        9 => Command::Alias(AliasCommand::Create { namespace, name: alias, key: name }),
        10 => Command::Alias(AliasCommand::Update { namespace, name: alias, key: name }),
        11 => Command::Alias(AliasCommand::Delete { namespace, name: alias }),
        12 => Command::Entry(EntryCommand::Create { namespace, name: entry, body }),
        13 => Command::Entry(EntryCommand::Update { namespace, name: entry, body }),
        14 => Command::Entry(EntryCommand::Delete { namespace, name: entry }),
        15 => Command::Role(RoleCommand::Grant(binding)),
        16 => Command::Role(RoleCommand::Revoke(binding)),
        17 => Command::Namespace(NamespaceCommand::Update { name: namespace, settings: strict_settings() }),
        18 => Command::Namespace(NamespaceCommand::Update { name: namespace, settings: lenient_settings() }),
        19 => Command::Namespace(NamespaceCommand::Destroy {
            name: namespace,
            waiting_period: None,
            urgent: false,
            force: false,
        }),
        _ => Command::Namespace(NamespaceCommand::Restore { name: namespace }),
    }
}

/// Applies `command` and returns its preconditions, reply, audit event and effects. The audit record's index is
/// omitted, because all namespaces share one log.
fn observe(
    cluster: &mut Cluster,
    command: &Command,
) -> (Preconditions, Result<Reply, Refusal>, audit::Event, Vec<Effect>) {
    let preconditions = cluster.state.preconditions(command, Time::NEVER);
    let outcome = cluster.propose(Proposal { preconditions: Some(preconditions), ..proposal(root(), command.clone()) });
    let record = audit::Record::from_leaf(&outcome.record.expect("audit record").bytes).expect("reads");
    (preconditions, outcome.reply, record.event, outcome.effects)
}

/// Checks that a namespace has the same contents in both states, including revisions.
fn compare(both: &State, alone: &State, namespace: &NamespaceName) -> Result<(), TestCaseError> {
    prop_assert_eq!(both.namespace(namespace), alone.namespace(namespace));
    prop_assert_eq!(both.key_and_entry_counts(namespace), alone.key_and_entry_counts(namespace));
    prop_assert_eq!(both.aliases(namespace, None, 100), alone.aliases(namespace, None, 100));
    prop_assert_eq!(both.entries(namespace, None, 100), alone.entries(namespace, None, 100));
    let keys = both.keys(namespace, None, 100);
    prop_assert_eq!(&keys, &alone.keys(namespace, None, 100));
    for (name, key) in keys.items {
        prop_assert!(both.all_versions(&key.id).eq(alone.all_versions(&key.id)), "versions of {name} differ");
        prop_assert_eq!(both.rotation_forecast(namespace, key), alone.rotation_forecast(namespace, key));
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Runs one cluster with both tenants and one cluster per tenant. A single-tenant cluster skips the log indexes of
    /// the other tenant's commands, so revisions match too. Cluster-wide data is not compared: audit record indexes,
    /// journal records and the state hash. Time does not advance.
    #[test]
    fn namespaces_do_not_affect_each_other(
        steps in proptest::collection::vec((0usize..2, 0usize..3, 0u8..23), 0..60),
    ) {
        let (mut both, mut alone) = (cluster_with_tenants(), [cluster_with_tenants(), cluster_with_tenants()]);
        let keys = [(0, 0, 0), (1, 0, 0), (0, 1, 0), (1, 1, 0)];
        for (number, (tenant, key, verb)) in (100..).zip(keys.into_iter().chain(steps)) {
            let command = build_command(&both.state, ns(TENANTS[tenant]), KEYS[key], (verb, number));
            prop_assert_eq!(observe(&mut both, &command), observe(&mut alone[tenant], &command));
            alone[1 - tenant].index += 1;
            for (name, alone) in TENANTS.iter().zip(&alone) {
                compare(&both.state, &alone.state, &ns(name))?;
            }
        }
        both.state.check().expect("consistent");
    }
}
