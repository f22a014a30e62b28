//! Tests of restoring a cluster from a backup. Nodes and join tokens from before the restore are invalid, no ID or
//! version number is reused, and a quarantined namespace is unusable until it is released.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{Cluster, INIT_TIME, default_ns, join_token, new_generation, orders, proposal, refusal_reason};
use kms::RotationCause;
use state::limits::{KEY_VERSION_STEP, NODE_ID_STEP};
use state::rows::QuarantineReason;
use state::{
    ClusterCommand, Command, JoinKind, KeyCommand, NamespaceCommand, Outcome, Proposal, Reply, RootKeyCommand, State,
};
use types::{
    Generation, KeyId, Millis, NamespaceName, NodeId, Principal, Reason, Refusal, Revision, RootId, SpkiHash, Time,
    TokenId,
};

const RESTORE_TIME: Time = Time(INIT_TIME.0 + 7 * 24 * 3_600_000);

/// Starts the next generation from a copy of `backup`. Without `quarantine`, the backup log was complete.
pub(crate) fn restore(backup: &State, quarantine: Option<QuarantineReason>) -> Cluster {
    let mut cluster = Cluster { state: backup.clone(), index: backup.index() };
    let open = open_generation_command(backup.generation().get() + 1, quarantine);
    cluster.propose(proposal(Principal::LocalAdmin, open)).reply.expect("opened");
    cluster.state.check().expect("consistent");
    cluster
}

/// Returns a cluster with a join token and a key that has two versions.
fn populated_cluster() -> Cluster {
    let mut cluster = Cluster::initialized();
    let create = Command::Key(KeyCommand::Create {
        namespace: default_ns(),
        name: orders(),
        id: KeyId([8; 16]),
        algorithm: kms::Algorithm::Aes256Gcm,
        settings: kms::KeySettings::with_rotation_period(Some(Millis::from_hours(2))),
        material: kms::WrappedMaterial::symmetric(vec![9; 81]),
    });
    cluster.execute(create).expect("create key");
    assert_eq!(rotate(&mut cluster, 1), Ok(Reply::Version(2)));
    let expires = INIT_TIME.after(Millis::from_hours(1));
    cluster.execute(join_token(1, JoinKind::Node, expires)).expect("create join token");
    cluster
}

fn rotate(cluster: &mut Cluster, expect_last: u32) -> Result<Reply, Refusal> {
    let namespace = default_ns();
    let name = orders();
    let material = kms::WrappedMaterial::symmetric(vec![7; 81]);
    let cause = RotationCause::Operator;
    cluster.execute(KeyCommand::AddVersion { namespace, name, expected_last_version: expect_last, cause, material })
}

fn open_generation_command(generation: u64, quarantine: Option<QuarantineReason>) -> Command {
    let generation = Generation::try_from(generation).expect("generation is in range");
    ClusterCommand::OpenGeneration(new_generation(generation, SpkiHash([0xee; 32]), quarantine)).into()
}

fn propose_restore(cluster: &mut Cluster, command: Command) -> Outcome {
    cluster.propose(Proposal { at: RESTORE_TIME, ..proposal(Principal::LocalAdmin, command) })
}

#[test]
fn restore_as_compromised_starts_a_recovery() {
    let mut cluster = populated_cluster();
    let mut command = open_generation_command(2, None);
    let Command::Cluster(ClusterCommand::OpenGeneration(new)) = &mut command else { panic!("opens a generation") };
    new.compromised = true;
    propose_restore(&mut cluster, command).reply.expect("restores");
    assert!(cluster.state.unfinished_recovery().is_some());
}

#[test]
fn restore_invalidates_old_nodes_and_tokens() {
    let mut cluster = populated_cluster();
    let trust = cluster.state.trust_sequence();
    let bundle = cluster.state.bundle_sequence();
    let outcome = propose_restore(&mut cluster, open_generation_command(2, Some(QuarantineReason::NoLog)));
    assert_eq!(outcome.reply, Ok(Reply::Node(NodeId(NODE_ID_STEP))));
    let leaf = String::from_utf8_lossy(&outcome.record.expect("audit record").bytes).into_owned();
    assert!(leaf.contains("BackupService.OpenGeneration") && leaf.contains("without a backup log"), "{leaf}");

    let state = &cluster.state;
    assert_eq!(state.generation().get(), 2);
    assert!(state.trust_sequence() >> 40 == 2 && state.trust_sequence() > trust && state.bundle_sequence() > bundle);
    assert!(
        state.node(NodeId(1)).is_none() && state.is_spki_revoked(&SpkiHash([4; 32])),
        "node of the lost generation should be revoked"
    );
    assert_eq!(state.voters().into_iter().collect::<Vec<_>>(), [NodeId(NODE_ID_STEP)]);
    assert!(state.token(&TokenId([1; 16])).is_none(), "token may have been used after the backup");
    assert_eq!(state.time(), RESTORE_TIME);
    state.check().expect("consistent");
}

#[test]
fn entries_keep_the_generation_that_wrote_them() {
    let backup = populated_cluster().state;
    let restored = restore(&backup, None).state;
    let generations = [backup.index(), restored.index()].map(|index| restored.generation_of(Revision(index)).get());
    assert_eq!(generations, [1, 2]);
}

#[test]
fn generation_opens_once_and_only_for_local_admin() {
    let mut cluster = populated_cluster();
    let by_operator = cluster.execute(open_generation_command(2, None));
    assert_eq!(refusal_reason(by_operator), Some(Reason::PermissionDenied));
    let before = cluster.state.content_hash();
    assert_eq!(
        refusal_reason(propose_restore(&mut cluster, open_generation_command(1, None)).reply),
        Some(Reason::PreconditionFailed),
        "generation must increase"
    );
    assert_eq!(cluster.state.content_hash(), before);
    assert!(
        propose_restore(&mut cluster, open_generation_command(5, None)).reply.is_ok(),
        "generations may be skipped, since the backup log may list later ones"
    );
    assert_eq!(cluster.state.next_generation(Generation::FIRST).map(Generation::get), Ok(6));
    let same_node_key = open_generation_command(6, None);
    assert_eq!(
        refusal_reason(propose_restore(&mut cluster, same_node_key).reply),
        Some(Reason::AlreadyExists),
        "node key is already in use"
    );
}

#[test]
fn quarantined_namespace_is_unusable_until_released() {
    let mut cluster = populated_cluster();
    propose_restore(&mut cluster, open_generation_command(2, Some(QuarantineReason::NoLog))).reply.expect("opened");
    let refusal = cluster.state.check_not_quarantined(&default_ns()).expect_err("quarantined");
    assert_eq!(refusal.reason, Reason::RestoreQuarantine);
    assert!(refusal.message.contains("`chancery namespace release default`"), "{}", refusal.message);
    assert_eq!(
        cluster.state.rotations_due(types::Moment::start(Time::NEVER)).count(),
        0,
        "quarantined keys should not be rotated"
    );
    let last = cluster.state.key(&default_ns(), &orders()).expect("key exists").last_version;
    assert_eq!(refusal_reason(rotate(&mut cluster, last)), Some(Reason::RestoreQuarantine));

    let release = || Command::Namespace(NamespaceCommand::Release { name: default_ns() });
    let by_node = cluster.propose(proposal(Principal::Node(NodeId(NODE_ID_STEP)), release()));
    assert_eq!(refusal_reason(by_node.reply), Some(Reason::PermissionDenied));
    let other =
        Command::Namespace(NamespaceCommand::Release { name: NamespaceName::parse("other").expect("valid name") });
    assert_eq!(refusal_reason(cluster.execute(other)), Some(Reason::NotFound));
    assert_eq!(cluster.execute(release()), Ok(Reply::Done));
    assert!(cluster.state.check_not_quarantined(&default_ns()).is_ok());
    assert_eq!(refusal_reason(cluster.execute(release())), Some(Reason::PreconditionFailed), "already released");
    assert_eq!(cluster.state.rotations_due(types::Moment::start(Time::NEVER)).count(), 1);
    cluster.state.check().expect("consistent");
}

#[test]
fn destroyed_namespace_is_not_quarantined() {
    let waiting_period = Some(Millis::ZERO);
    let destroy = || NamespaceCommand::Destroy { name: default_ns(), waiting_period, urgent: false, force: false };
    let mut cluster = Cluster::initialized();
    cluster.allow_immediate_destruction();
    let mut restored = restore(&cluster.state, Some(QuarantineReason::NoLog));
    restored.execute(destroy()).expect("destroyed after the restore");
    assert!(restored.state.quarantine(&default_ns()).is_none());

    cluster.execute(destroy()).expect("destroyed before the backup");
    assert!(restore(&cluster.state, Some(QuarantineReason::NoLog)).state.quarantine(&default_ns()).is_none());
}

#[test]
fn version_numbers_are_not_reused_after_restore() {
    let mut cluster = populated_cluster();
    let mut lost = Cluster { state: cluster.state.clone(), index: cluster.index };
    propose_restore(&mut cluster, open_generation_command(2, None)).reply.expect("opened");
    let key = cluster.state.key(&default_ns(), &orders()).expect("key exists");
    assert_eq!(
        (key.primary, key.last_version),
        (2, KEY_VERSION_STEP - 1),
        "existing primary version should stay in use"
    );
    assert_eq!(rotate(&mut cluster, KEY_VERSION_STEP - 1), Ok(Reply::Version(KEY_VERSION_STEP)));
    // The original cluster kept rotating the key after the backup was taken.
    for last in 2..100 {
        assert_eq!(rotate(&mut lost, last), Ok(Reply::Version(last + 1)));
    }
}

/// A backup is restored, the restored cluster is lost too, and the same backup is restored again.
#[test]
fn two_restores_of_one_backup_use_disjoint_numbers() {
    let mut first = populated_cluster();
    let mut second = Cluster { state: first.state.clone(), index: first.index };
    assert_eq!(
        propose_restore(&mut first, open_generation_command(2, None)).reply,
        Ok(Reply::Node(NodeId(NODE_ID_STEP)))
    );
    assert_eq!(
        propose_restore(&mut second, open_generation_command(3, None)).reply,
        Ok(Reply::Node(NodeId(2 * NODE_ID_STEP)))
    );
    let last = |cluster: &Cluster| cluster.state.key(&default_ns(), &orders()).expect("key exists").last_version;
    assert_eq!((last(&first), last(&second)), (KEY_VERSION_STEP - 1, 2 * KEY_VERSION_STEP - 1));
}

#[test]
fn restore_takes_wall_time_from_its_machine_and_continues_running_time() {
    for clocks in [INIT_TIME, RESTORE_TIME.after(Millis::from_days(366))] {
        let mut cluster = populated_cluster();
        cluster.set_clocks(clocks);
        let running = cluster.state.now().running;
        propose_restore(&mut cluster, open_generation_command(2, None)).reply.expect("restores");
        assert_eq!(cluster.state.now(), types::Moment { wall: RESTORE_TIME, running });
    }
}

#[test]
fn restore_cancels_root_key_rotation() {
    let mut cluster = populated_cluster();
    cluster.execute(RootKeyCommand::Rotate { quorum: Some(vec![1]) }).expect("begin root key rotation");
    let epoch = 2;
    let id = RootId([1; 16]);
    let stage = proposal(Principal::Node(NodeId(1)), Command::RootKey(RootKeyCommand::Stage { epoch, id }));
    cluster.propose(stage).reply.expect("stage root key");
    propose_restore(&mut cluster, open_generation_command(2, None)).reply.expect("opens");
    assert_eq!((cluster.state.root_epoch(), cluster.state.staged_root()), (1, None));
    cluster.state.check().expect("consistent");
}
