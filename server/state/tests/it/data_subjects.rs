//! Tests of data subjects: creating and erasing their keys, legal holds, cleanup, and restoring a backup.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use kms::subject::SubjectKey;
use state::limits::{
    BATCH_ITEMS_MAX, DESTROYED_KEY_RETENTION, ERASED_SUBJECT_ROWS_MIN, SUBJECTS_REMOVED_MAX, WAITING_PERIOD_DEFAULT,
};
use state::rows::QuarantineReason;
use state::{
    Command, DestructionDue, HoldCommand, NamespaceCommand, NamespaceSettings, NodeCommand, Reply, State,
    SubjectCommand,
};
use types::{HoldName, KeyId, Millis, Moment, NamespaceName, NodeId, Principal, Reason, Revision, SubjectHash};

use crate::common::{Cluster, INIT_TIME, proposal, request_id, snapshot_bytes};
use crate::restore::restore;

const ALICE: SubjectHash = SubjectHash([0; 16]);
const BOB: SubjectHash = SubjectHash([0xff; 16]);
const NODE: NodeId = NodeId(1);

type Outcome = Result<Reply, Reason>;

fn ns() -> NamespaceName {
    NamespaceName::parse("pay").expect("valid name")
}

fn case() -> HoldName {
    HoldName::parse("case").expect("valid name")
}

fn run(cluster: &mut Cluster, command: impl Into<Command>) -> Outcome {
    cluster.execute(command).map_err(|refusal| refusal.reason)
}

fn as_node(cluster: &mut Cluster, command: impl Into<Command>) -> Outcome {
    cluster.propose(proposal(Principal::Node(NODE), command.into())).reply.map_err(|refusal| refusal.reason)
}

fn create_namespace(subjects_max: Option<u32>) -> NamespaceCommand {
    let settings = NamespaceSettings { min_waiting_period: Millis::ZERO, subjects_max, ..NamespaceSettings::default() };
    NamespaceCommand::Create { name: ns(), id: KeyId([8; 16]), settings, kek_wrapped: vec![6; 64] }
}

fn destroy_namespace(waiting_period: Millis, force: bool) -> NamespaceCommand {
    NamespaceCommand::Destroy { name: ns(), waiting_period: Some(waiting_period), urgent: false, force }
}

/// Returns keys whose ID and wrapped secret consist of the byte `key`.
fn keys(subjects: &[SubjectHash], key: u8) -> Vec<(SubjectHash, SubjectKey)> {
    subjects.iter().map(|subject| (*subject, SubjectKey { id: KeyId([key; 16]), wrapped: vec![key; 81] })).collect()
}

fn first_use(subjects: &[SubjectHash], key: u8) -> SubjectCommand {
    SubjectCommand::CreateOnFirstUse { namespace: ns(), keys: keys(subjects, key) }
}

fn create(subjects: &[SubjectHash], key: u8, recreate: bool) -> SubjectCommand {
    SubjectCommand::Create { namespace: ns(), keys: keys(subjects, key), recreate }
}

fn erase(subjects: &[SubjectHash], urgent: bool) -> SubjectCommand {
    SubjectCommand::Erase { namespace: ns(), subjects: subjects.to_vec(), urgent }
}

fn hold(subject: Option<SubjectHash>) -> HoldCommand {
    HoldCommand::Create { namespace: ns(), name: case(), subject, reason: "litigation".to_owned() }
}

fn release() -> HoldCommand {
    HoldCommand::Delete { namespace: ns(), name: case() }
}

/// Returns the byte that a subject's key consists of.
fn key_of(state: &State, subject: SubjectHash) -> Result<Option<u8>, Reason> {
    let key = state.subject_key(&ns(), subject).map_err(|refusal| refusal.reason)?;
    Ok(key.and_then(|key| key.wrapped.first().copied()))
}

fn cluster_with(subjects: &[SubjectHash]) -> Cluster {
    let mut cluster = Cluster::initialized();
    run(&mut cluster, create_namespace(None)).expect("namespace is created");
    for batch in subjects.chunks(BATCH_ITEMS_MAX) {
        as_node(&mut cluster, first_use(batch, 1)).expect("subjects are created");
    }
    cluster
}

fn numbered(count: usize) -> Vec<SubjectHash> {
    (1..=count as u128).map(|number| SubjectHash(number.to_be_bytes())).collect()
}

fn report_erasure(cluster: &mut Cluster) {
    let through = Revision(cluster.index);
    as_node(cluster, NodeCommand::ReportErasure { node: NODE, through }).expect("report is accepted");
}

#[test]
fn first_key_wins_and_erased_subject_needs_recreation() {
    let mut cluster = cluster_with(&[ALICE]);
    assert_eq!(as_node(&mut cluster, first_use(&[ALICE, BOB, BOB], 2)), Ok(Reply::Count(1)));
    assert_eq!((key_of(&cluster.state, ALICE), key_of(&cluster.state, BOB)), (Ok(Some(1)), Ok(Some(2))));
    assert_eq!(run(&mut cluster, first_use(&[ALICE], 3)), Err(Reason::PermissionDenied));
    assert_eq!(as_node(&mut cluster, erase(&[ALICE], true)), Err(Reason::PermissionDenied));

    assert_eq!(run(&mut cluster, erase(&[ALICE], true)), Ok(Reply::Count(1)));
    assert_eq!(as_node(&mut cluster, first_use(&[ALICE], 3)), Ok(Reply::Count(0)));
    assert_eq!(run(&mut cluster, create(&[ALICE], 3, false)), Err(Reason::SubjectErased));
    assert_eq!(
        (key_of(&cluster.state, ALICE), cluster.state.subject_counts(&ns())),
        (Err(Reason::SubjectErased), (1, 1))
    );
    assert_eq!(run(&mut cluster, create(&[ALICE, BOB], 4, true)), Ok(Reply::Count(1)));
    assert_eq!((key_of(&cluster.state, ALICE), key_of(&cluster.state, BOB)), (Ok(Some(4)), Ok(Some(2))));
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn subjects_are_listed_by_namespace() {
    let mut cluster = cluster_with(&[ALICE, BOB]);
    let namespace = NamespaceName::default_namespace();
    let other = SubjectCommand::CreateOnFirstUse { namespace: namespace.clone(), keys: keys(&[BOB], 2) };
    as_node(&mut cluster, other).expect("created");
    let list = |namespace: &NamespaceName, after| {
        let page = cluster.state.subjects(namespace, after, 1).map(|(subject, _)| subject);
        (page.items, page.next)
    };
    assert_eq!(list(&ns(), None), (vec![ALICE], Some(ALICE)));
    assert_eq!(list(&ns(), Some(ALICE)), (vec![BOB], None));
    assert_eq!(list(&namespace, None), (vec![BOB], None));
}

#[test]
fn quota_counts_only_subjects_with_keys() {
    let mut cluster = Cluster::initialized();
    run(&mut cluster, create_namespace(Some(1))).expect("created");
    assert_eq!(as_node(&mut cluster, first_use(&[ALICE, BOB], 1)), Err(Reason::LimitExceeded));
    assert_eq!(as_node(&mut cluster, first_use(&[ALICE], 1)), Ok(Reply::Count(1)));
    assert_eq!(as_node(&mut cluster, first_use(&[ALICE], 2)), Ok(Reply::Count(0)));
    run(&mut cluster, erase(&[ALICE], false)).expect("erased");
    assert_eq!(as_node(&mut cluster, first_use(&[BOB], 2)), Ok(Reply::Count(1)));
    assert_eq!(run(&mut cluster, create(&[ALICE], 3, true)), Err(Reason::LimitExceeded));
}

#[test]
fn tombstones_and_receipts_stop_creation_only_in_their_namespace() {
    let mut cluster = Cluster::initialized();
    run(&mut cluster, create_namespace(Some(ERASED_SUBJECT_ROWS_MIN))).expect("created");
    as_node(&mut cluster, first_use(&[ALICE], 1)).expect("created");
    // With their five receipts, these tombstones reach the limit exactly.
    for batch in numbered(ERASED_SUBJECT_ROWS_MIN as usize - 5).chunks(BATCH_ITEMS_MAX) {
        as_node(&mut cluster, first_use(batch, 1)).expect("created");
        run(&mut cluster, erase(batch, false)).expect("erased");
    }
    assert_eq!(as_node(&mut cluster, first_use(&[BOB], 1)), Err(Reason::LimitExceeded));
    assert_eq!(run(&mut cluster, erase(&[ALICE], false)), Ok(Reply::Count(1)));
    assert_eq!(run(&mut cluster, create(&[ALICE], 2, true)), Err(Reason::LimitExceeded));
    let namespace = NamespaceName::default_namespace();
    as_node(&mut cluster, SubjectCommand::CreateOnFirstUse { namespace, keys: keys(&[BOB], 2) }).expect("created");

    cluster.advance_to(cluster.state.time().after(DESTROYED_KEY_RETENTION));
    report_erasure(&mut cluster);
    run(&mut cluster, SubjectCommand::Purge { namespace: ns() }).expect("purged");
    assert_eq!(as_node(&mut cluster, first_use(&[BOB], 1)), Ok(Reply::Count(1)));
    assert_eq!(cluster.state.check(), Ok(()));
}

/// A receipt lists the backups from the tombstone's creation on.
#[test]
fn tombstone_spans_every_key_of_a_recreated_subject() {
    let mut cluster = cluster_with(&[ALICE]);
    let first = Revision(cluster.index);
    run(&mut cluster, erase(&[ALICE], false)).expect("erased");
    run(&mut cluster, create(&[ALICE], 2, true)).expect("recreated");
    run(&mut cluster, erase(&[ALICE], false)).expect("erased again");
    let row = cluster.state.subject(&ns(), ALICE).expect("has a row");
    assert_eq!((row.revision, row.key().is_some()), (first, false));
}

#[test]
fn erasure_is_atomic_and_idempotent() {
    let mut cluster = cluster_with(&[ALICE]);
    assert_eq!(run(&mut cluster, erase(&[ALICE, BOB], false)), Err(Reason::NotFound));
    assert_eq!(key_of(&cluster.state, ALICE), Ok(Some(1)));
    assert_eq!(run(&mut cluster, erase(&[ALICE, ALICE], false)), Ok(Reply::Count(1)));
    let revision = Revision(cluster.index);
    assert_eq!(cluster.state.erasure_due(NODE, cluster.state.now()), None);
    assert_eq!(run(&mut cluster, erase(&[ALICE], true)), Ok(Reply::Count(0)));
    assert_eq!(cluster.state.erasure_due(NODE, cluster.state.now()), Some(revision), "the repeat made it urgent");
    assert_eq!(cluster.state.subject(&ns(), ALICE).and_then(|row| row.erased_by()), Some(revision));
    assert!(!cluster.state.receipt(revision).expect("has a receipt").is_complete());
    report_erasure(&mut cluster);
    assert!(cluster.state.receipt(revision).expect("has a receipt").is_complete());
}

#[test]
fn erased_key_and_its_id_leave_the_snapshot() {
    let has_key = |state: &State| snapshot_bytes(state).windows(16).any(|window| window == [0x5a; 16]);
    let mut cluster = cluster_with(&[]);
    cluster.execute_with_id(request_id(INIT_TIME, 1), 1, create(&[ALICE], 0x5a, false).into()).expect("created");
    assert!(has_key(&cluster.state));
    run(&mut cluster, erase(&[ALICE], true)).expect("erased");
    assert!(!has_key(&cluster.state));
}

#[test]
fn audit_record_lists_a_full_batch() {
    let subjects = numbered(BATCH_ITEMS_MAX + 1);
    let mut cluster = cluster_with(&subjects);
    assert_eq!(run(&mut cluster, erase(&subjects, false)), Err(Reason::LimitExceeded));
    let command = Command::from(erase(&subjects[1..], false));
    let leaf = cluster.execute_as(crate::common::root(), command).record;
    let record = String::from_utf8(leaf.expect("is audited").bytes).expect("is text");
    assert!(record.contains(&subjects[1].to_hex()) && record.contains(&subjects[BATCH_ITEMS_MAX].to_hex()));
}

#[test]
fn hold_blocks_erasure_until_released() {
    let mut cluster = cluster_with(&[ALICE, BOB]);
    assert_eq!(run(&mut cluster, hold(Some(SubjectHash([7; 16])))), Err(Reason::NotFound));
    run(&mut cluster, hold(Some(ALICE))).expect("placed");
    assert_eq!(run(&mut cluster, hold(None)), Err(Reason::AlreadyExists));
    assert_eq!(run(&mut cluster, erase(&[BOB, ALICE], true)), Err(Reason::LegalHold));
    assert_eq!(run(&mut cluster, erase(&[BOB], true)), Ok(Reply::Count(1)));
    run(&mut cluster, release()).expect("released");
    assert_eq!(run(&mut cluster, hold(Some(BOB))), Err(Reason::SubjectErased));
    run(&mut cluster, hold(None)).expect("placed");
    assert_eq!(run(&mut cluster, erase(&[ALICE], true)), Err(Reason::LegalHold));
    assert!(!cluster.state.has_holds(&NamespaceName::default_namespace()));
    run(&mut cluster, release()).expect("released");
    assert_eq!(run(&mut cluster, erase(&[ALICE], true)), Ok(Reply::Count(1)));
}

#[test]
fn hold_stops_scheduled_namespace_destruction() {
    let mut cluster = cluster_with(&[ALICE]);
    assert_eq!(run(&mut cluster, destroy_namespace(WAITING_PERIOD_DEFAULT, false)), Err(Reason::VersionInUse));
    run(&mut cluster, destroy_namespace(WAITING_PERIOD_DEFAULT, true)).expect("scheduled");
    assert_eq!(as_node(&mut cluster, first_use(&[BOB], 1)), Err(Reason::NamespaceClosed));
    run(&mut cluster, hold(Some(ALICE))).expect("placed");
    let now = INIT_TIME.after(Millis::from_days(31));
    cluster.advance_to(now);
    assert_eq!(cluster.state.destructions_due(Moment::start(now)).next(), None);
    assert_eq!(as_node(&mut cluster, NamespaceCommand::ExecuteDestruction { name: ns() }), Err(Reason::LegalHold));
    assert_eq!(run(&mut cluster, destroy_namespace(Millis::ZERO, true)), Err(Reason::LegalHold));
    run(&mut cluster, release()).expect("released");
    assert_eq!(cluster.state.destructions_due(Moment::start(now)).next(), Some(DestructionDue::Namespace(&ns())));
}

#[test]
fn purge_removes_old_tombstones_that_every_node_erased() {
    let mut cluster = cluster_with(&[ALICE, BOB]);
    let purge = SubjectCommand::Purge { namespace: ns() };
    run(&mut cluster, erase(&[ALICE, BOB], false)).expect("erased");
    run(&mut cluster, create(&[BOB], 2, true)).expect("recreated");
    cluster.advance_to(INIT_TIME.after(DESTROYED_KEY_RETENTION));
    assert_eq!(run(&mut cluster, purge.clone()), Ok(Reply::Count(0)), "the node has not erased its disk");
    run(&mut cluster, erase(&[BOB], false)).expect("erased again");
    report_erasure(&mut cluster);
    assert_eq!(run(&mut cluster, purge), Ok(Reply::Count(1)));
    assert_eq!((key_of(&cluster.state, ALICE), key_of(&cluster.state, BOB)), (Ok(None), Err(Reason::SubjectErased)));
    assert_eq!((cluster.state.destructions().count(), cluster.state.check()), (1, Ok(())));
}

#[test]
fn leader_removes_subjects_of_destroyed_namespace_in_batches() {
    let subjects = numbered(SUBJECTS_REMOVED_MAX + 1);
    let mut cluster = cluster_with(&subjects);
    let prune = SubjectCommand::Prune { namespace: ns() };
    run(&mut cluster, erase(&subjects[..1], false)).expect("erased");
    assert_eq!(as_node(&mut cluster, prune.clone()), Err(Reason::NotDue));
    run(&mut cluster, destroy_namespace(Millis::ZERO, true)).expect("destroyed");
    assert_eq!(cluster.state.subject_prunes_due().count(), 0, "the node has not erased its disk");
    report_erasure(&mut cluster);
    for expected in [SUBJECTS_REMOVED_MAX as u64, 1] {
        assert_eq!(cluster.state.subject_prunes_due().collect::<Vec<_>>(), [&ns()]);
        assert_eq!(as_node(&mut cluster, prune.clone()), Ok(Reply::Count(expected)));
    }
    assert_eq!(as_node(&mut cluster, prune), Err(Reason::NotDue));
    assert!(cluster.state.receipt_of_namespace(&ns()).is_some());
    assert_eq!((cluster.state.destructions().count(), cluster.state.check()), (1, Ok(())));
}

#[test]
fn quarantine_blocks_erasure() {
    let mut quarantined = restore(&cluster_with(&[ALICE]).state, Some(QuarantineReason::NoLog));
    assert_eq!(run(&mut quarantined, erase(&[ALICE], true)), Err(Reason::RestoreQuarantine));
}
