//! Tests of tenant isolation. Each namespace gets the same responses as if it were alone in the cluster, regardless of
//! what happens in other namespaces.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::Parent;
use ca::limits;
use kms::{Algorithm, KeySettings, RotationCause, WrappedMaterial};
use proptest::prelude::*;
use state::{
    AliasCommand, ClusterCommand, ClusterLimits, Command, Effect, EntryBatch, EntryBody, EntryCommand, HoldCommand,
    KeyCommand, NamespaceCommand, NamespaceSettings, PolicyCommand, Proposal, Reply, RoleCommand, State,
    SubjectCommand,
};
use types::{
    AliasName, Binding, EntryName, KeyId, KeyName, Labels, Millis, Moment, NamespaceName, Preconditions, Principal,
    Reason, Refusal, Role, Scope, SubjectHash, Time,
};

use crate::common::{Cluster, edge, entry_body, ns, proposal, refusal_reason, root, short_or_long};

/// One name is a prefix of the other, to catch errors in range scans.
const TENANTS: [&str; 2] = ["pay", "pay-eu"];
const KEYS: [&str; 3] = ["blue", "green", "red"];

/// Returns a cluster with both namespaces and one agent that delivers for both.
fn cluster_with_tenants() -> Cluster {
    with_tenants(Cluster::initialized())
}

fn with_tenants(mut cluster: Cluster) -> Cluster {
    for (number, name) in (1..).zip(TENANTS) {
        let id = KeyId([number; 16]);
        let kek_wrapped = vec![number; 64];
        let settings =
            NamespaceSettings { trusted_on_shared_agents: cluster.state.version() >= 4, ..lenient_settings() };
        cluster.execute(NamespaceCommand::Create { name: ns(name), id, settings, kek_wrapped }).expect("created");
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
    let name = KeyName::parse(key).expect("valid name");
    let alias = AliasName::parse("current").expect("valid name");
    let entry = EntryName::parse(key).expect("valid name");
    let body = body(&namespace, number);
    let version = number.is_multiple_of(2).then_some(1);
    let expect_last = state.key(&namespace, &name).map_or(0, |key| key.last_version);
    let material = WrappedMaterial::symmetric(vec![number; 81]);
    let scope = Scope::Namespace(namespace.clone());
    let binding = Binding { principal: Principal::Agent(edge()), role: Role::Deliverer, scope };
    match verb {
        0 => {
            let rotating = KeySettings::with_rotation_period(Some(Millis::from_hours(2)));
            let settings = KeySettings { waiting_period: Some(Millis::ZERO), ..rotating };
            let id = KeyId([number; 16]);
            let algorithm = Algorithm::Aes256Gcm;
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

/// Builds a command of the largest allowed size, or one that removes what such a command has added. `number` must be
/// unique. Other tenants use the same resource names.
fn hostile_command(state: &State, namespace: NamespaceName, (verb, number): (u8, u8)) -> Command {
    let text =
        |prefix: &str, item: usize, length: usize| format!("{prefix}{item:a>width$}", width = length - prefix.len());
    let pairs = (0..limits::LABELS_MAX).map(|item| (text("k", item, 63), text("v", item, 63)));
    let labels = Labels::new(pairs).expect("valid labels");
    let entry = |item: usize| {
        let path = text(&format!("/ns/{namespace}/"), item, 2_000);
        let selectors = (0..limits::SELECTORS_MAX).map(|item| text("unix:path:/", item, 320)).collect();
        let hint = "h".repeat(limits::HINT_BYTES_MAX);
        let labels = labels.clone();
        let body = EntryBody { selectors, hint, labels, ..entry_body(&path, Parent::Agent(edge())) };
        (EntryName::parse(&format!("e-{number}-{item}")).expect("valid name"), body)
    };
    let mut batch = EntryBatch { namespace: namespace.clone(), deletes: vec![], updates: vec![], creates: vec![] };
    let existing = state.entries(&namespace, None, 10).items.into_iter().map(|(name, _)| name.clone());
    let name = KeyName::parse(KEYS.iter().cycle().nth(number.into()).expect("never ends")).expect("valid name");
    let material = WrappedMaterial::symmetric(vec![number; 1_024]);
    match verb {
        0 => batch.creates = (0..20).map(entry).collect(),
        1 => batch.deletes = existing.collect(),
        2 => batch.updates = existing.zip(0..).map(|(name, item)| (name, entry(item + 100).1)).collect(),
        3 => {
            let settings = KeySettings { labels, ..KeySettings::with_rotation_period(Some(Millis::from_hours(1))) };
            let mut id = [number; 16];
            let algorithm = Algorithm::HmacSha512;
            id[0] = 0;
            return KeyCommand::Create { namespace, name, id: KeyId(id), algorithm, settings, material }.into();
        }
        4 => {
            let key = kms::subject::SubjectKey { id: KeyId([number; 16]), wrapped: vec![number; 81] };
            let hash = |item: u8| SubjectHash(u128::from(u16::from_be_bytes([number, item])).to_be_bytes());
            let keys = (0..200).map(|item| (hash(item), key.clone())).collect();
            return SubjectCommand::Create { namespace, keys, recreate: false }.into();
        }
        5 => {
            let name = types::PolicyName::parse(&format!("p-{number}")).expect("valid name");
            let set = [(name, "/".repeat(limits::POLICY_BYTES_MAX))].into();
            return PolicyCommand::Apply { namespace: Some(namespace), set, delete: [].into() }.into();
        }
        6 => {
            let name = types::HoldName::parse(&format!("h-{number}")).expect("valid name");
            let reason = "r".repeat(512);
            return HoldCommand::Create { namespace, name, subject: None, reason }.into();
        }
        7..11 => {
            let id = text(&format!("spiffe://example.org/ns/{namespace}/"), number.into(), 2_000);
            let principal = Principal::parse(&id).expect("valid principal");
            return RoleCommand::Grant(Binding { principal, role: Role::KeyUser, scope: Scope::Namespace(namespace) })
                .into();
        }
        _ => return build_command(state, namespace, name.as_str(), (verb - 11, number)),
    }
    EntryCommand::WriteBatch(batch).into()
}

/// Returns a cluster whose limits one tenant can reach in a few commands.
fn small_cluster() -> Cluster {
    let mut cluster = cluster_with_tenants();
    let limits = ClusterLimits { memory_mib: 2, bindings: 20, ..ClusterLimits::default() };
    cluster.execute(ClusterCommand::SetLimits(limits)).expect("set");
    cluster
}

fn execute_hostile(cluster: &mut Cluster, namespace: &str, step: (u8, u8)) -> Result<Reply, Refusal> {
    cluster.execute(hostile_command(&cluster.state, ns(namespace), step))
}

fn set_quota(cluster: &mut Cluster, namespace: &str, mib: u32) {
    let settings = NamespaceSettings { memory_max_mib: Some(mib), ..lenient_settings() };
    cluster.execute(NamespaceCommand::Update { name: ns(namespace), settings }).expect("updated");
}

#[test]
fn memory_quota_stops_growth_but_not_removal() {
    let mut cluster = cluster_with_tenants();
    set_quota(&mut cluster, "pay", 1);
    for step in [(3, 0), (0, 1)] {
        execute_hostile(&mut cluster, "pay", step).expect("fits");
    }
    assert_eq!(cluster.state.namespace_memory(&ns("pay")), 587_236, "the estimate is part of the cluster version");
    assert_eq!(refusal_reason(execute_hostile(&mut cluster, "pay", (0, 2))), Some(Reason::LimitExceeded));
    let filled = (3..20).take_while(|number| execute_hostile(&mut cluster, "pay", (4, *number)).is_ok()).count();
    assert!(filled < 10, "subjects count too");
    for step in [(3, 1), (11 + 1, 0), (11 + 12, 0)] {
        let refusal = execute_hostile(&mut cluster, "pay", step).expect_err("the quota is reached");
        assert!(refusal.message.contains("namespace update pay --max-memory"), "{step:?}: {refusal}");
    }
    assert_eq!(cluster.state.memory_warnings().len(), 1);
    execute_hostile(&mut cluster, "pay-eu", (0, 2)).expect("another namespace has its own quota");
    for step in [(2, 0), (1, 0), (3, 1)] {
        execute_hostile(&mut cluster, "pay", step).expect("the namespace can change, shrink and then grow again");
    }
    cluster.state.check().expect("consistent");
}

#[test]
fn automatic_rotation_takes_turns_and_stops_at_twice_the_quota() {
    let mut cluster = cluster_with_tenants();
    for step in [(3, 0), (3, 1), (3, 2), (0, 3), (0, 4), (0, 5), (0, 6)] {
        execute_hostile(&mut cluster, "pay-eu", step).expect("created");
    }
    cluster.execute(build_command(&cluster.state, ns("pay"), "blue", (0, 9))).expect("created");
    let due = |cluster: &Cluster| -> Vec<String> {
        cluster.state.rotations_due(Moment::start(Time::NEVER)).map(|due| due.namespace.to_string()).collect()
    };
    assert_eq!(due(&cluster), ["pay-eu", "pay", "pay-eu", "pay-eu"]);
    set_quota(&mut cluster, "pay-eu", 2);
    assert_eq!(due(&cluster).len(), 4);
    set_quota(&mut cluster, "pay-eu", 1);
    assert_eq!(due(&cluster), ["pay"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(short_or_long(4, 16)))]

    /// A hostile tenant takes all that it can, and keeps making the largest changes. The other tenant's results must
    /// equal those in a cluster without it.
    #[test]
    fn hostile_tenant_changes_no_result_of_another(
        steps in proptest::collection::vec((0u8..28, 0usize..3, 0u8..17), 20..40),
    ) {
        let mut both = small_cluster();
        let mut alone = small_cluster();
        let [victim, hostile] = TENANTS;
        let greedy = [0, 0, 0, 0].into_iter().chain([4; 8]).chain([7; 20]).map(|verb| (verb, 0, 0));
        for (number, (attack, key, verb)) in (100..).zip(greedy.chain(steps)) {
            let _ = execute_hostile(&mut both, hostile, (attack, number));
            alone.index += 1;
            let command = build_command(&both.state, ns(victim), KEYS[key], (verb, number - 90));
            prop_assert_eq!(observe(&mut both, &command), observe(&mut alone, &command));
            compare(&both.state, &alone.state, &ns(victim))?;
            prop_assert!(both.state.total_memory() <= 2 << 20);
        }
        both.state.check().expect("consistent");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(short_or_long(16, 64)))]

    /// Runs one cluster with both tenants and one cluster per tenant. A single-tenant cluster skips the log indexes of
    /// the other tenant's commands, so revisions match too. Cluster-wide data is not compared: audit record indexes
    /// and the state hash. Time does not advance.
    #[test]
    fn namespaces_do_not_affect_each_other(
        steps in proptest::collection::vec((0usize..2, 0usize..3, 0u8..23), 0..60),
    ) {
        let mut both = cluster_with_tenants();
        let mut alone = [cluster_with_tenants(), cluster_with_tenants()];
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
