//! Tests of scheduled destruction of versions, keys and namespaces. During the waiting period they are unusable and can
//! be restored. They are destroyed once their waiting period has passed in running time.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{Cluster, INIT_TIME, entry_body, new_generation, ns, orders, proposal, refusal_reason};
use kms::{KeyChange, KeySettings, VersionState, WrappedMaterial};
use state::rows::{NamespaceLifecycle, QuarantineReason};
use state::{
    ClusterCommand, Command, DestructionDue, Effect, EntryCommand, KeyCommand, NamespaceCommand, NamespaceSettings,
    Reply, RootKeyCommand, State,
};
use types::limits::{MIN_WAITING_PERIOD_DEFAULT, WAITING_PERIOD_DEFAULT};
use types::{
    EntryName, Generation, KeyId, KeyName, Millis, Moment, NodeId, Principal, Reason, Refusal, RootId, SpkiHash, Time,
};

const ID: KeyId = KeyId([8; 16]);
const DAY: Millis = Millis::from_hours(24);

fn create(namespace: &str, name: &str, id: KeyId, settings: KeySettings) -> Command {
    Command::Key(KeyCommand::Create {
        namespace: ns(namespace),
        name: KeyName::parse(name).expect("valid name"),
        id,
        algorithm: kms::Algorithm::Aes256Gcm,
        settings,
        material: WrappedMaterial::symmetric(vec![0x91; 81]),
    })
}

fn rotate(expect_last: u32) -> Command {
    let cause = kms::RotationCause::Operator;
    let material = WrappedMaterial::symmetric(vec![0x92; 81]);
    Command::Key(KeyCommand::AddVersion {
        namespace: ns("default"),
        name: orders(),
        expected_last_version: expect_last,
        cause,
        material,
    })
}

fn set_enabled(version: Option<u32>, enabled: bool) -> Command {
    Command::Key(KeyCommand::SetEnabled { namespace: ns("default"), name: orders(), version, enabled })
}

fn destroy(version: Option<u32>) -> Command {
    Command::Key(KeyCommand::Destroy { namespace: ns("default"), name: orders(), version, urgent: true, force: false })
}

fn restore(version: Option<u32>) -> Command {
    Command::Key(KeyCommand::Restore { namespace: ns("default"), name: orders(), version })
}

fn execute_destruction(cluster: &mut Cluster, version: Option<u32>) -> Result<Reply, Refusal> {
    let command = Command::Key(KeyCommand::ExecuteDestruction { namespace: ns("default"), name: orders(), version });
    cluster.propose(proposal(Principal::Node(NodeId(1)), command)).reply
}

fn execute_namespace_destruction(cluster: &mut Cluster, name: &str) -> Result<Reply, Refusal> {
    let command = Command::Namespace(NamespaceCommand::ExecuteDestruction { name: ns(name) });
    cluster.propose(proposal(Principal::Node(NodeId(1)), command)).reply
}

/// Returns a cluster with a key that has two versions and a 7-day waiting period. Version 1 is disabled.
fn cluster_with_key() -> Cluster {
    let mut cluster = Cluster::initialized();
    let settings = KeySettings { waiting_period: Some(Millis::from_days(7)), ..KeySettings::default() };
    cluster.execute(create("default", "orders", ID, settings)).expect("create key");
    cluster.execute(rotate(1)).expect("add version");
    cluster.execute(set_enabled(Some(1), false)).expect("disabled");
    cluster
}

fn version(cluster: &Cluster, number: u32) -> kms::KeyVersion {
    cluster.state.key_version(&ID, number).expect("row exists").clone()
}

fn key(cluster: &Cluster) -> kms::Key {
    cluster.state.key(&ns("default"), &orders()).expect("row exists").clone()
}

fn due_count(state: &State) -> usize {
    state.destructions_due(state.now()).count()
}

#[test]
fn version_is_destroyed_after_waiting_period() {
    let mut cluster = cluster_with_key();
    assert!(destroy(Some(1)).requires_fence(), "scheduling a destruction requires a fence");
    cluster.execute(destroy(Some(1))).expect("scheduled");
    let due_at = INIT_TIME.after(Millis::from_days(7));
    assert_eq!(
        version(&cluster, 1).scheduled_destruction().map(|scheduled| scheduled.due.time(cluster.state.now())),
        Some(due_at)
    );
    assert!(!version(&cluster, 1).wrapped.is_empty(), "material should be kept for a restore");
    assert_eq!(refusal_reason(key(&cluster).check_version_usable(1, &version(&cluster, 1))), Some(Reason::KeyDisabled));
    assert_eq!(key(&cluster).check_version_usable(2, &version(&cluster, 2)), Ok(()), "version 2 should stay usable");
    // Repeating the request does not postpone the destruction.
    cluster.execute(destroy(Some(1))).expect("already scheduled");
    assert_eq!(
        version(&cluster, 1).scheduled_destruction().map(|scheduled| scheduled.due.time(cluster.state.now())),
        Some(due_at)
    );
    assert_eq!(refusal_reason(cluster.execute(set_enabled(Some(1), true))), Some(Reason::PreconditionFailed));

    assert_eq!(refusal_reason(execute_destruction(&mut cluster, Some(1))), Some(Reason::NotDue));
    cluster.advance_to(Time(due_at.0 - 1));
    assert_eq!(
        (due_count(&cluster.state), refusal_reason(execute_destruction(&mut cluster, Some(1)))),
        (0, Some(Reason::NotDue))
    );
    cluster.advance_to(due_at);
    let name = orders();
    let namespace = ns("default");
    let first = cluster.state.destructions_due(Moment::start(due_at)).next();
    assert_eq!(first, Some(DestructionDue::Key { namespace: &namespace, name: &name, version: Some(1) }));
    cluster.state.check().expect("consistent");
    execute_destruction(&mut cluster, Some(1)).expect("destroyed");
    assert_eq!((version(&cluster, 1).state, due_count(&cluster.state)), (VersionState::Destroyed, 0));
    assert!(version(&cluster, 1).wrapped.is_empty());
    let receipt = cluster.state.receipt(version(&cluster, 1).revision).expect("receipt exists");
    assert!(receipt.destruction.urgent, "receipt should keep the urgent flag");
    assert_eq!(refusal_reason(execute_destruction(&mut cluster, Some(1))), Some(Reason::KeyDestroyed));
    assert_eq!(refusal_reason(cluster.execute(restore(Some(1)))), Some(Reason::KeyDestroyed));
    cluster.state.check().expect("consistent");
}

#[test]
fn scheduled_key_is_restored_as_disabled() {
    let mut cluster = cluster_with_key();
    assert_eq!(
        refusal_reason(cluster.execute(destroy(None))),
        Some(Reason::PreconditionFailed),
        "version 2 is enabled"
    );
    cluster.execute(set_enabled(None, false)).expect("disabled");
    cluster.execute(destroy(None)).expect("scheduled");
    assert_eq!(refusal_reason(key(&cluster).check_usable()), Some(Reason::KeyDisabled));
    assert_eq!(refusal_reason(cluster.execute(set_enabled(None, true))), Some(Reason::PreconditionFailed));
    assert_eq!(refusal_reason(cluster.execute(rotate(2))), Some(Reason::KeyDisabled));
    cluster.execute(restore(None)).expect("restore during the waiting period");
    assert_eq!(refusal_reason(cluster.execute(restore(None))), Some(Reason::PreconditionFailed));
    cluster.execute(set_enabled(None, true)).expect("enabled");
    assert_eq!(key(&cluster).check_version_usable(2, &version(&cluster, 2)), Ok(()));

    cluster.execute(set_enabled(None, false)).expect("disabled");
    cluster.execute(destroy(None)).expect("scheduled");
    cluster.advance_to(INIT_TIME.after(Millis::from_days(8)));
    execute_destruction(&mut cluster, None).expect("destroyed");
    assert!(key(&cluster).destroyed.is_some() && version(&cluster, 2).wrapped.is_empty());
    assert_eq!(
        cluster.state.key_and_entry_counts(&ns("default")),
        (0, 0),
        "destroyed key should not count toward the quota"
    );
    cluster.state.check().expect("consistent");
}

#[test]
fn only_nodes_execute_only_scheduled_destructions() {
    let mut cluster = cluster_with_key();
    cluster.execute(destroy(Some(1))).expect("scheduled");
    let command =
        Command::Key(KeyCommand::ExecuteDestruction { namespace: ns("default"), name: orders(), version: Some(1) });
    assert_eq!(refusal_reason(cluster.execute(command)), Some(Reason::PermissionDenied));
    assert_eq!(
        refusal_reason(execute_destruction(&mut cluster, Some(2))),
        Some(Reason::PreconditionFailed),
        "version 2 is not scheduled"
    );
    assert_eq!(refusal_reason(execute_destruction(&mut cluster, None)), Some(Reason::PreconditionFailed));
}

#[test]
fn deletion_protection_pauses_scheduled_destruction() {
    let mut cluster = cluster_with_key();
    cluster.execute(destroy(Some(1))).expect("scheduled");
    let protect = |on| {
        let change = KeyChange { deletion_protection: Some(on), ..KeyChange::default() };
        Command::Key(KeyCommand::Update { namespace: ns("default"), name: orders(), change })
    };
    cluster.execute(protect(true)).expect("protected");
    cluster.advance_to(INIT_TIME.after(Millis::from_days(8)));
    assert_eq!(
        (due_count(&cluster.state), refusal_reason(execute_destruction(&mut cluster, Some(1)))),
        (0, Some(Reason::PreconditionFailed))
    );
    cluster.execute(protect(false)).expect("remove protection");
    assert_eq!(due_count(&cluster.state), 1);
    execute_destruction(&mut cluster, Some(1)).expect("destroyed");
}

#[test]
fn wrong_clocks_never_shorten_the_waiting_period_and_at_most_double_it() {
    let year = Millis::from_days(365);
    let ahead = INIT_TIME.after(year);
    for (case, at_request, afterward, days) in [
        ("ahead, or downtime", INIT_TIME, ahead, 7),
        ("behind", INIT_TIME, INIT_TIME.before(year), 14),
        ("requested while ahead", ahead, INIT_TIME, 14),
        ("requested while behind", INIT_TIME.before(year), INIT_TIME, 7),
    ] {
        let mut cluster = cluster_with_key();
        cluster.set_clocks(at_request);
        cluster.execute(destroy(Some(1))).expect("scheduled");
        cluster.set_clocks(afterward);
        cluster.run_for(Millis(Millis::from_days(days).0 - 1));
        assert_eq!(due_count(&cluster.state), 0, "{case}");
        assert_eq!(refusal_reason(execute_destruction(&mut cluster, Some(1))), Some(Reason::NotDue), "{case}");
        cluster.run_for(Millis(1));
        assert_eq!(due_count(&cluster.state), 1, "{case}");
        execute_destruction(&mut cluster, Some(1)).expect("destroyed");
    }
}

#[test]
fn restarts_with_clocks_further_ahead_destroy_nothing() {
    let mut cluster = cluster_with_key();
    let change = KeyChange { waiting_period: Some(DAY), ..KeyChange::default() };
    cluster.execute(KeyCommand::Update { namespace: ns("default"), name: orders(), change }).expect("updated");
    cluster.execute(set_enabled(None, false)).expect("disabled");
    cluster.execute(destroy(None)).expect("scheduled");
    let close =
        NamespaceCommand::Destroy { name: ns("default"), waiting_period: Some(DAY), urgent: false, force: false };
    cluster.execute(close).expect("closed");
    for _ in 0..25 {
        cluster.set_clocks(cluster.state.time().after(Millis::from_secs(59 * 60)));
        cluster.run_for(Millis::from_secs(6));
    }
    assert!(cluster.state.time() > INIT_TIME.after(DAY));
    assert_eq!(due_count(&cluster.state), 0);
    assert_eq!(refusal_reason(execute_destruction(&mut cluster, None)), Some(Reason::NotDue));
    assert_eq!(refusal_reason(execute_namespace_destruction(&mut cluster, "default")), Some(Reason::NotDue));
    cluster.run_for(DAY);
    assert_eq!(due_count(&cluster.state), 2);
}

#[test]
fn rotation_is_due_by_either_time() {
    let year = Millis::from_days(365);
    let due = |cluster: &Cluster| cluster.state.rotations_due(cluster.state.now()).count();
    let mut cluster = Cluster::initialized();
    cluster.set_clocks(INIT_TIME.after(year));
    let settings = KeySettings { rotation_period: Some(DAY), ..KeySettings::default() };
    cluster.execute(create("default", "orders", ID, settings)).expect("create key");
    cluster.set_clocks(INIT_TIME.after(year).after(DAY));
    assert_eq!(due(&cluster), 1, "downtime counts");
    cluster.set_clocks(INIT_TIME);
    assert_eq!(due(&cluster), 0);
    cluster.run_for(DAY);
    assert_eq!(due(&cluster), 1, "the key was created while the clocks were ahead");
    cluster.set_clocks(INIT_TIME.after(year).after(DAY));
    assert_eq!((due(&cluster), cluster.state.overdue_key_count(cluster.state.now())), (1, 1));
    cluster.state.check().expect("consistent");
}

#[test]
fn closed_namespace_refuses_key_restore_and_update() {
    let mut cluster = cluster_with_key();
    cluster.execute(destroy(Some(1))).expect("scheduled");
    let close = Command::Namespace(NamespaceCommand::Destroy {
        name: ns("default"),
        waiting_period: None,
        urgent: false,
        force: false,
    });
    cluster.execute(close).expect("closed");
    let change = KeyChange { deletion_protection: Some(true), ..KeyChange::default() };
    for refused in [
        Command::Key(KeyCommand::Update { namespace: ns("default"), name: orders(), change }),
        restore(Some(1)),
        set_enabled(Some(1), true),
        rotate(2),
    ] {
        assert_eq!(refusal_reason(cluster.execute(refused)), Some(Reason::NamespaceClosed));
    }
    cluster.execute(set_enabled(None, false)).expect("disabling is still allowed");
    cluster.advance_to(INIT_TIME.after(Millis::from_days(31)));
    execute_namespace_destruction(&mut cluster, "default").expect("destroyed");
    assert_eq!(due_count(&cluster.state), 0, "destructions inside a destroyed namespace should not be due");
    cluster.state.check().expect("consistent");
}

#[test]
fn quarantined_namespace_is_not_destroyed() {
    let mut cluster = cluster_with_key();
    let close = Command::Namespace(NamespaceCommand::Destroy {
        name: ns("default"),
        waiting_period: Some(DAY),
        urgent: false,
        force: false,
    });
    cluster.execute(close).expect("closed");
    open_generation(&mut cluster, INIT_TIME, Some(QuarantineReason::NoLog));
    cluster.advance_to(INIT_TIME.after(Millis::from_days(60)));
    assert_eq!(due_count(&cluster.state), 0);
    assert_eq!(refusal_reason(execute_namespace_destruction(&mut cluster, "default")), Some(Reason::RestoreQuarantine));
    cluster.execute(NamespaceCommand::Release { name: ns("default") }).expect("released");
    assert_eq!(due_count(&cluster.state), 1);
}

/// Repeating a request with `urgent` makes the erasure urgent and keeps the due time.
#[test]
fn scheduled_destruction_can_be_made_urgent() {
    let mut cluster = cluster_with_key();
    let schedule = |version, urgent| {
        Command::Key(KeyCommand::Destroy { namespace: ns("default"), name: orders(), version, urgent, force: false })
    };
    cluster.execute(schedule(Some(1), false)).expect("scheduled");
    let first = version(&cluster, 1).scheduled_destruction().expect("destruction is scheduled");
    cluster.execute(schedule(Some(1), true)).expect("already scheduled");
    let urgent = kms::ScheduledDestruction { urgent: true, ..first };
    assert_eq!(version(&cluster, 1).scheduled_destruction(), Some(urgent));
    cluster.execute(schedule(Some(1), false)).expect("already scheduled");
    assert_eq!(version(&cluster, 1).scheduled_destruction(), Some(urgent), "urgent flag should never be cleared");

    let close = |urgent| {
        Command::Namespace(NamespaceCommand::Destroy {
            name: ns("default"),
            waiting_period: Some(DAY),
            urgent,
            force: false,
        })
    };
    cluster.execute(close(false)).expect("closed");
    let lifecycle = |cluster: &Cluster| cluster.state.namespace(&ns("default")).expect("row exists").lifecycle;
    let NamespaceLifecycle::DestroyScheduled(first) = lifecycle(&cluster) else {
        panic!("destruction should be scheduled")
    };
    cluster.execute(close(true)).expect("already closed");
    let urgent = kms::ScheduledDestruction { urgent: true, ..first };
    assert_eq!(lifecycle(&cluster), NamespaceLifecycle::DestroyScheduled(urgent));
}

#[test]
fn due_key_supersedes_its_due_versions() {
    let mut cluster = cluster_with_key();
    cluster.execute(destroy(Some(1))).expect("scheduled");
    cluster.execute(set_enabled(None, false)).expect("disabled");
    cluster.execute(destroy(None)).expect("scheduled");
    cluster.advance_to(INIT_TIME.after(Millis::from_days(8)));
    let name = orders();
    let namespace = ns("default");
    let destructions: Vec<_> = cluster.state.destructions_due(cluster.state.now()).collect();
    assert_eq!(destructions, [DestructionDue::Key { namespace: &namespace, name: &name, version: None }]);
    execute_destruction(&mut cluster, None).expect("destroyed");
    assert_eq!(due_count(&cluster.state), 0);
}

#[test]
fn protection_applies_after_all_versions_are_destroyed() {
    let mut cluster = cluster_with_key();
    cluster.execute(set_enabled(Some(2), false)).expect("disabled");
    cluster.execute(destroy(Some(1))).expect("scheduled");
    cluster.execute(destroy(Some(2))).expect("scheduled");
    cluster.advance_to(INIT_TIME.after(Millis::from_days(8)));
    execute_destruction(&mut cluster, Some(1)).expect("destroyed");
    execute_destruction(&mut cluster, Some(2)).expect("destroyed");
    let change = KeyChange { deletion_protection: Some(true), ..KeyChange::default() };
    cluster.execute(KeyCommand::Update { namespace: ns("default"), name: orders(), change }).expect("protected");
    assert_eq!(refusal_reason(cluster.execute(destroy(None))), Some(Reason::PreconditionFailed));
}

#[test]
fn raising_min_version_is_fenced() {
    let mut cluster = cluster_with_key();
    cluster.execute(set_enabled(Some(1), true)).expect("enabled");
    let set_min_version = |version| {
        let change = KeyChange { min_version: Some(version), ..KeyChange::default() };
        Command::Key(KeyCommand::Update { namespace: ns("default"), name: orders(), change })
    };
    assert!(set_min_version(2).requires_fence());
    cluster.execute(set_min_version(2)).expect("raised");
    assert_eq!(
        refusal_reason(key(&cluster).check_version_usable(1, &version(&cluster, 1))),
        Some(Reason::VersionTooOld)
    );
    cluster.execute(set_min_version(1)).expect("lowered");
    assert_eq!(key(&cluster).check_version_usable(1, &version(&cluster, 1)), Ok(()));
}

fn open_generation(cluster: &mut Cluster, at: Time, quarantine: Option<QuarantineReason>) {
    let generation = Generation::FIRST.next().expect("next generation");
    let open = ClusterCommand::OpenGeneration(new_generation(generation, SpkiHash([9; 32]), quarantine)).into();
    let request = state::Proposal { at, ..proposal(Principal::LocalAdmin, open) };
    cluster.propose(request).reply.expect("opened");
}

/// The destruction may have been canceled after the backup was taken, and the restored cluster cannot tell.
#[test]
fn restore_from_backup_restarts_waiting_periods() {
    let mut cluster = cluster_with_key();
    cluster.execute(namespace("pay", NamespaceSettings::default())).expect("created");
    cluster.execute(destroy(Some(1))).expect("scheduled");
    cluster.execute(set_enabled(None, false)).expect("disabled");
    cluster.execute(destroy(None)).expect("scheduled");
    let close = Command::Namespace(NamespaceCommand::Destroy {
        name: ns("pay"),
        waiting_period: Some(DAY),
        urgent: false,
        force: false,
    });
    cluster.execute(close).expect("closed");
    let later = INIT_TIME.after(Millis::from_days(100));
    open_generation(&mut cluster, later, None);
    assert_eq!(due_count(&cluster.state), 0);
    let new_due = later.after(Millis::from_days(7));
    assert_eq!(
        version(&cluster, 1).scheduled_destruction().map(|scheduled| scheduled.due.time(cluster.state.now())),
        Some(new_due)
    );
    assert_eq!(
        key(&cluster).scheduled_destruction.map(|scheduled| scheduled.due.time(cluster.state.now())),
        Some(new_due)
    );
    let NamespaceLifecycle::DestroyScheduled(scheduled) =
        cluster.state.namespace(&ns("pay")).expect("row exists").lifecycle
    else {
        panic!("destruction should be scheduled")
    };
    assert_eq!(scheduled.due.time(cluster.state.now()), later.after(WAITING_PERIOD_DEFAULT));
    cluster.state.check().expect("consistent");
}

#[test]
fn quarantine_pauses_key_destruction() {
    let mut cluster = cluster_with_key();
    cluster.execute(destroy(Some(1))).expect("scheduled");
    open_generation(&mut cluster, INIT_TIME, Some(QuarantineReason::NoLog));
    cluster.advance_to(INIT_TIME.after(Millis::from_days(60)));
    assert_eq!(
        (due_count(&cluster.state), refusal_reason(execute_destruction(&mut cluster, Some(1)))),
        (0, Some(Reason::RestoreQuarantine))
    );
    cluster.execute(NamespaceCommand::Release { name: ns("default") }).expect("released");
    assert_eq!(due_count(&cluster.state), 1);
}

fn namespace(name: &str, settings: NamespaceSettings) -> Command {
    Command::Namespace(NamespaceCommand::Create {
        name: ns(name),
        id: KeyId([0x70; 16]),
        settings,
        kek_wrapped: vec![0x77; 81],
    })
}

#[test]
fn namespace_closes_immediately_and_can_be_restored() {
    let mut cluster = Cluster::initialized();
    // The ID must differ from that of the default namespace.
    let made = Command::Namespace(NamespaceCommand::Create {
        name: ns("pay"),
        id: KeyId([0x70; 16]),
        settings: NamespaceSettings::default(),
        kek_wrapped: vec![0x77; 81],
    });
    cluster.execute(made).expect("created");
    cluster.execute(create("pay", "cards", ID, KeySettings::default())).expect("create key");
    let close = |waiting_period| {
        Command::Namespace(NamespaceCommand::Destroy { name: ns("pay"), waiting_period, urgent: false, force: false })
    };
    assert_eq!(
        refusal_reason(cluster.execute(close(Some(Millis(MIN_WAITING_PERIOD_DEFAULT.0 - 1))))),
        Some(Reason::InvalidArgument)
    );
    assert!(close(None).requires_fence());
    cluster.execute(close(Some(DAY))).expect("closed");
    assert_eq!(refusal_reason(cluster.state.check_usable(&ns("pay"))), Some(Reason::NamespaceClosed));
    assert_eq!(
        refusal_reason(cluster.execute(create("pay", "more", KeyId([9; 16]), KeySettings::default()))),
        Some(Reason::NamespaceClosed)
    );
    assert_eq!(refusal_reason(execute_namespace_destruction(&mut cluster, "pay")), Some(Reason::NotDue));
    cluster.execute(NamespaceCommand::Restore { name: ns("pay") }).expect("restore during the waiting period");
    assert_eq!(cluster.state.check_usable(&ns("pay")), Ok(()));
    assert_eq!(
        refusal_reason(cluster.execute(NamespaceCommand::Restore { name: ns("pay") })),
        Some(Reason::PreconditionFailed)
    );

    cluster.execute(close(None)).expect("closed");
    cluster.advance_to(INIT_TIME.after(WAITING_PERIOD_DEFAULT));
    let pay = ns("pay");
    assert_eq!(
        cluster.state.destructions_due(Moment::start(Time::NEVER)).next(),
        Some(DestructionDue::Namespace(&pay))
    );
    let command = Command::Namespace(NamespaceCommand::ExecuteDestruction { name: ns("pay") });
    let outcome = cluster.propose(proposal(Principal::Node(NodeId(1)), command));
    assert_eq!(outcome.reply, Ok(Reply::Done));
    assert!(
        outcome.effects.contains(&Effect::NamespaceDestroyed(ns("pay"))),
        "every node must erase its cached keys of the namespace"
    );
    let row = cluster.state.namespace(&ns("pay")).expect("name should stay reserved");
    assert!(row.kek_wrapped.is_empty() && matches!(row.lifecycle, NamespaceLifecycle::Destroyed { .. }));
    assert!(cluster.state.receipt_of_namespace(&ns("pay")).is_some());
    for refused in [
        namespace("pay", NamespaceSettings::default()),
        Command::Namespace(NamespaceCommand::Restore { name: ns("pay") }),
        close(None),
        Command::Namespace(NamespaceCommand::Update { name: ns("pay"), settings: NamespaceSettings::default() }),
        create("pay", "more", KeyId([9; 16]), KeySettings::default()),
    ] {
        let before = cluster.state.content_hash();
        let refused = refusal_reason(cluster.execute(refused));
        assert!(matches!(refused, Some(Reason::NamespaceClosed | Reason::AlreadyExists)), "{refused:?}");
        assert_eq!(cluster.state.content_hash(), before);
    }
    assert_eq!(due_count(&cluster.state), 0);
    cluster.state.check().expect("consistent");
}

/// A root key rotation only rewraps the KEKs that still exist.
#[test]
fn root_rotation_skips_destroyed_namespace() {
    let mut cluster = Cluster::initialized();
    let settings = NamespaceSettings { min_waiting_period: Millis::ZERO, ..NamespaceSettings::default() };
    let made = Command::Namespace(NamespaceCommand::Create {
        name: ns("pay"),
        id: KeyId([0x70; 16]),
        settings,
        kek_wrapped: vec![0x77; 81],
    });
    cluster.execute(made).expect("created");
    cluster.execute(create("pay", "cards", ID, KeySettings::default())).expect("create key");
    let destroy_now = Command::Namespace(NamespaceCommand::Destroy {
        name: ns("pay"),
        waiting_period: Some(Millis::ZERO),
        urgent: true,
        force: false,
    });
    assert_eq!(
        refusal_reason(cluster.execute(destroy_now.clone())),
        Some(Reason::PreconditionFailed),
        "a key in the namespace is enabled"
    );
    let cards = KeyName::parse("cards").expect("valid name");
    let disable =
        Command::Key(KeyCommand::SetEnabled { namespace: ns("pay"), name: cards, version: None, enabled: false });
    cluster.execute(disable).expect("disabled");
    cluster.execute(destroy_now).expect("destroy immediately");
    let node = NodeId(1);
    let epoch = 2;
    let id = RootId([1; 16]);
    cluster.execute(RootKeyCommand::Rotate { quorum: None }).expect("begin root key rotation");
    let keks_wrapped = vec![(ns("default"), vec![0xaa; 81])];
    for command in [
        Command::RootKey(RootKeyCommand::Stage { epoch, id }),
        Command::RootKey(RootKeyCommand::Confirm { node, epoch, id }),
        Command::RootKey(RootKeyCommand::Activate { epoch, id, keks_wrapped, cluster_key_wrapped: vec![0xbb; 187] }),
    ] {
        cluster.propose(proposal(Principal::Node(node), command)).reply.expect("rotation step is accepted");
    }
    assert!(cluster.state.namespace(&ns("pay")).expect("row exists").kek_wrapped.is_empty());
}

#[test]
fn protected_key_blocks_namespace_destruction() {
    let mut cluster = Cluster::initialized();
    let protected = KeySettings { deletion_protection: true, ..KeySettings::default() };
    cluster.execute(create("default", "orders", ID, protected)).expect("create key");
    let close = Command::Namespace(NamespaceCommand::Destroy {
        name: ns("default"),
        waiting_period: None,
        urgent: false,
        force: false,
    });
    assert_eq!(refusal_reason(cluster.execute(close.clone())), Some(Reason::PreconditionFailed));
    let change = KeyChange { deletion_protection: Some(false), ..KeyChange::default() };
    cluster.execute(KeyCommand::Update { namespace: ns("default"), name: orders(), change }).expect("changed");
    cluster.execute(close).expect("closed");
}

#[test]
fn namespace_quotas_limit_keys_and_entries() {
    let mut cluster = Cluster::initialized();
    let quota = |keys_max| {
        let settings = NamespaceSettings { keys_max, entries_max: Some(0), ..NamespaceSettings::default() };
        Command::Namespace(NamespaceCommand::Update { name: ns("default"), settings })
    };
    cluster.execute(quota(Some(1))).expect("set");
    cluster.execute(create("default", "orders", ID, KeySettings::default())).expect("create first key");
    let second = create("default", "letters", KeyId([9; 16]), KeySettings::default());
    let refused = cluster.execute(second.clone()).expect_err("key quota exceeded");
    assert_eq!(refused.reason, Reason::LimitExceeded);
    assert!(refused.message.contains("quota of keys (1 of 1)"), "{refused}");
    cluster.execute(quota(Some(0))).expect("quota may be set below the current count");
    assert_eq!(key(&cluster).check_usable(), Ok(()));
    let body = entry_body("/ns/default/web", ca::Parent::parse("edge").expect("valid name"));
    let name = EntryName::parse("web").expect("valid name");
    let entry = Command::Entry(EntryCommand::Create { namespace: ns("default"), name, body });
    cluster.grant_deliverer("edge", &ns("default"));
    assert_eq!(refusal_reason(cluster.execute(entry.clone())), Some(Reason::LimitExceeded));
    cluster
        .execute(NamespaceCommand::Update { name: ns("default"), settings: NamespaceSettings::default() })
        .expect("should succeed");
    cluster.execute(second).expect("created");
    cluster.execute(entry).expect("created");
    assert_eq!(cluster.state.key_and_entry_counts(&ns("default")), (2, 1));
    cluster.state.check().expect("consistent");
}
