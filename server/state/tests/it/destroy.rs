//! Tests of key destruction. The log entry removes the wrapped key material from the state, version numbers are never
//! reused, and the name stays reserved while the receipt lists a disk that may still have the material.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{
    Cluster, INIT_TIME, forced_removal, node_report, orders, proposal, refusal_reason, snapshot_bytes,
};
use crate::membership::join;
use kms::{RotationCause, VersionState};
use state::limits::{DESTROYED_KEY_RETENTION, ERASURE_DELAY, VERSIONS_DESTROYED_MAX};
use state::{
    AliasCommand, Command, ErasureStatus, KeyCommand, NamespaceCommand, NodeCommand, NodeReport, Outcome, Reply,
    RootKeyCommand, read_snapshot,
};
use types::{
    AliasName, KeyId, Millis, Moment, NamespaceName, NodeId, Principal, Reason, Refusal, Revision, RootId, Time,
};

/// Fill bytes of the wrapped key material of versions 1 and 2.
const WRAPPED: [u8; 2] = [0x91, 0x92];

fn ns() -> NamespaceName {
    NamespaceName::default_namespace()
}

fn id() -> KeyId {
    KeyId([8; 16])
}

fn create(id: KeyId) -> Command {
    Command::Key(KeyCommand::Create {
        namespace: ns(),
        name: orders(),
        id,
        algorithm: kms::Algorithm::Aes256Gcm,
        settings: kms::KeySettings {
            rotation_period: Some(Millis::from_hours(2)),
            waiting_period: Some(Millis::ZERO),
            ..kms::KeySettings::default()
        },
        material: kms::WrappedMaterial::symmetric(vec![WRAPPED[0]; 81]),
    })
}

fn rotate(expect_last: u32) -> Command {
    let material = kms::WrappedMaterial::symmetric(vec![WRAPPED[1]; 81]);
    Command::Key(KeyCommand::AddVersion {
        namespace: ns(),
        name: orders(),
        expected_last_version: expect_last,
        cause: RotationCause::Operator,
        material,
    })
}

fn disable(version: Option<u32>) -> Command {
    Command::Key(KeyCommand::SetEnabled { namespace: ns(), name: orders(), version, enabled: false })
}

fn enable(version: Option<u32>) -> Command {
    Command::Key(KeyCommand::SetEnabled { namespace: ns(), name: orders(), version, enabled: true })
}

fn destroy(version: Option<u32>, urgent: bool) -> Command {
    Command::Key(KeyCommand::Destroy { namespace: ns(), name: orders(), version, urgent, force: false })
}

/// Returns a cluster with a key that has two versions.
fn cluster_with_key() -> Cluster {
    let mut cluster = Cluster::initialized();
    cluster.allow_immediate_destruction();
    cluster.execute(create(id())).expect("create key");
    cluster.execute(rotate(1)).expect("add version");
    cluster
}

fn report_erasure(cluster: &mut Cluster, node: NodeId, upto: u64) -> Result<Reply, Refusal> {
    let command = Command::Node(NodeCommand::ReportErasure { node, through: Revision(upto) });
    cluster.propose(proposal(Principal::Node(node), command)).reply
}

/// Proposes the due destruction or removal of the whole key, as the leader does.
fn execute_destruction(cluster: &mut Cluster) -> Outcome {
    let command = Command::Key(KeyCommand::ExecuteDestruction { namespace: ns(), name: orders(), version: None });
    cluster.propose(proposal(Principal::Node(NodeId(1)), command))
}

fn contains_material(snapshot: &[u8], fill: u8) -> bool {
    snapshot.windows(16).any(|window| window.iter().all(|byte| *byte == fill))
}

#[test]
fn destruction_removes_wrapped_material_from_state() {
    let mut cluster = cluster_with_key();
    assert!(
        contains_material(&snapshot_bytes(&cluster.state), WRAPPED[0])
            && contains_material(&snapshot_bytes(&cluster.state), WRAPPED[1])
    );
    let refused = cluster.execute(destroy(Some(1), false)).expect_err("version is still enabled");
    assert_eq!(refused.reason, Reason::PreconditionFailed);
    assert!(refused.message.contains("disable it first"), "{}", refused.message);
    cluster.execute(disable(Some(1))).expect("disabled");
    assert_eq!(cluster.execute(destroy(Some(1), false)), Ok(Reply::Done));

    let snapshot = snapshot_bytes(&cluster.state);
    assert!(
        !contains_material(&snapshot, WRAPPED[0]) && contains_material(&snapshot, WRAPPED[1]),
        "only version 1 should be removed"
    );
    let row = cluster.state.key_version(&id(), 1).expect("tombstone exists");
    assert_eq!(
        (row.state, row.check_usable().err().map(|refusal| refusal.reason)),
        (VersionState::Destroyed, Some(Reason::KeyDestroyed))
    );
    // A destroyed version cannot be enabled, destroyed again or recreated.
    assert_eq!(refusal_reason(cluster.execute(enable(Some(1)))), Some(Reason::KeyDestroyed));
    assert_eq!(refusal_reason(cluster.execute(destroy(Some(1), false))), Some(Reason::KeyDestroyed));
    assert_eq!(cluster.execute(rotate(2)), Ok(Reply::Version(3)));
    let loaded = read_snapshot(&mut snapshot.as_slice()).expect("reads");
    assert_eq!(loaded.key_version(&id(), 1).map(|row| row.state), Some(VersionState::Destroyed));
    cluster.state.check().expect("consistent");
}

#[test]
fn key_must_be_disabled_before_destruction() {
    let mut cluster = cluster_with_key();
    cluster.execute(disable(Some(1))).expect("disabled");
    assert_eq!(
        refusal_reason(cluster.execute(destroy(None, false))),
        Some(Reason::PreconditionFailed),
        "version 2 is still enabled"
    );
    cluster.execute(disable(None)).expect("disabled");
    assert_eq!(cluster.execute(destroy(None, false)), Ok(Reply::Done));
    let snapshot = snapshot_bytes(&cluster.state);
    assert!(!contains_material(&snapshot, WRAPPED[0]) && !contains_material(&snapshot, WRAPPED[1]));
    assert_eq!(cluster.state.rotations_due(Moment::start(Time::NEVER)).count(), 0);
    let update = Command::Key(KeyCommand::Update {
        namespace: ns(),
        name: orders(),
        change: kms::KeyChange::with_rotation_period(None),
    });
    for command in [enable(None), enable(Some(2)), rotate(2), destroy(None, true), update] {
        assert_eq!(refusal_reason(cluster.execute(command)), Some(Reason::KeyDestroyed));
    }
    assert_eq!(
        refusal_reason(cluster.execute(create(KeyId([9; 16])))),
        Some(Reason::AlreadyExists),
        "name should stay reserved"
    );
    cluster.state.check().expect("consistent");
}

#[test]
fn versions_destroyed_per_entry_are_limited() {
    let mut cluster = cluster_with_key();
    let max = u32::try_from(VERSIONS_DESTROYED_MAX).expect("fits");
    (2..=max).for_each(|last| drop(cluster.execute(rotate(last)).expect("add version")));
    cluster.execute(disable(None)).expect("disabled");
    let refusal = cluster.execute(destroy(None, false)).expect_err("too many versions");
    assert_eq!(refusal.reason, Reason::LimitExceeded);
    // Versions that are already destroyed do not count toward the limit.
    cluster.execute(destroy(Some(3), false)).expect("destroyed");
    assert_eq!(cluster.execute(destroy(None, false)), Ok(Reply::Done));
    let receipts = cluster.state.receipts_of(&id(), 10);
    let version_counts: Vec<usize> = receipts.iter().map(|receipt| receipt.destruction.versions.len()).collect();
    assert_eq!(version_counts, [VERSIONS_DESTROYED_MAX, 1], "newest receipt first");

    let upto = cluster.index;
    report_erasure(&mut cluster, NodeId(1), upto).expect("report_erasure should succeed");
    cluster.advance_to(INIT_TIME.after(DESTROYED_KEY_RETENTION));
    execute_destruction(&mut cluster).reply.expect("remove first batch of versions");
    assert_eq!(cluster.state.all_versions(&id()).map(|(number, _)| number).collect::<Vec<_>>(), [max + 1]);
    cluster.state.check().expect("consistent");
    assert_eq!(
        cluster.state.tombstones_due(cluster.state.now()).count(),
        1,
        "remaining versions should be due immediately"
    );
    execute_destruction(&mut cluster).reply.expect("remove remaining versions");
    assert!(cluster.state.key_by_id(&id()).is_none());
    cluster.state.check().expect("consistent");
}

#[test]
fn tombstone_is_removed_after_erasure_and_retention() {
    let mut cluster = cluster_with_key();
    let aliases = ["-", "0", "Orders", "current"].map(|name| AliasName::parse(name).expect("valid name"));
    for name in aliases.clone() {
        cluster.execute(AliasCommand::Create { namespace: ns(), name, key: orders() }).expect("create alias");
    }
    let on_key = crate::roles::binding("operators/root key-user namespaces/default/keys/orders");
    cluster.execute(state::RoleCommand::Grant(on_key.clone())).expect("granted");
    cluster.execute(disable(None)).expect("disabled");
    cluster.execute(destroy(None, false)).expect("destroyed");
    let destroy_index = cluster.index;
    let retention_end = INIT_TIME.after(DESTROYED_KEY_RETENTION);
    let try_remove = |cluster: &mut Cluster| {
        let due = cluster.state.tombstones_due(cluster.state.now()).count();
        (due, execute_destruction(cluster).reply.map_err(|refusal| refusal.reason))
    };
    let mut early = Cluster { state: cluster.state.clone(), index: cluster.index };
    report_erasure(&mut early, NodeId(1), destroy_index).expect("report_erasure should succeed");
    early.advance_to(Time(retention_end.0 - 1));
    assert_eq!(try_remove(&mut early), (0, Err(Reason::NotDue)), "retention period is not over");
    cluster.advance_to(retention_end);
    assert_eq!(try_remove(&mut cluster), (0, Err(Reason::NotDue)), "erasure has not been reported");
    report_erasure(&mut cluster, NodeId(1), destroy_index).expect("report_erasure should succeed");
    assert_eq!(try_remove(&mut cluster), (1, Ok(Reply::Done)));

    let state = &cluster.state;
    assert!(state.key(&ns(), &orders()).is_none() && state.key_by_id(&id()).is_none());
    assert!(state.all_versions(&id()).next().is_none() && state.destructions().next().is_none());
    let has_alias = aliases.iter().any(|name| state.alias(&ns(), name).is_some());
    assert!(!has_alias, "alias would point to the next key with this name");
    assert!(state.role_grant(&on_key).is_none(), "binding would apply to the next key with this name");
    state.check().expect("consistent");
    assert_eq!(cluster.execute(create(KeyId([9; 16]))), Ok(Reply::Version(1)), "name should be free");
    execute_destruction(&mut cluster).reply.expect_err("repeated removal must not affect the new key");
    assert!(cluster.state.key_by_id(&id()).is_none(), "old key ID must not resolve to the new key");
    assert!(cluster.state.key(&ns(), &orders()).is_some_and(|key| key.check_usable().is_ok()));
}

/// The removed node's disk may keep the key material forever, and the node will never report its erasure.
#[test]
fn removed_node_does_not_block_tombstone_removal() {
    let mut cluster = cluster_with_key();
    let two = join(&mut cluster, 2, false);
    cluster.execute(disable(None)).expect("disabled");
    cluster.execute(destroy(None, false)).expect("destroyed");
    let destroy_index = cluster.index;
    report_erasure(&mut cluster, NodeId(1), destroy_index).expect("report_erasure should succeed");
    cluster.execute(forced_removal(two)).expect("removed");
    cluster.advance_to(INIT_TIME.after(DESTROYED_KEY_RETENTION));
    let outcome = execute_destruction(&mut cluster);
    assert_eq!(outcome.reply, Ok(Reply::Done));
    let record = String::from_utf8_lossy(&outcome.record.expect("audit record").bytes).into_owned();
    assert!(record.contains("not_erased_by") && record.contains(&format!("nodes/{}", two.0)), "{record}");
}

#[test]
fn keys_of_destroyed_namespace_are_removed() {
    let mut cluster = cluster_with_key();
    let alias = AliasName::parse("-").expect("valid name");
    cluster.execute(AliasCommand::Create { namespace: ns(), name: alias.clone(), key: orders() }).expect("creates");
    cluster.execute(disable(None)).expect("disabled");
    let close = Command::Namespace(NamespaceCommand::Destroy {
        name: ns(),
        waiting_period: Some(Millis::ZERO),
        urgent: false,
        force: false,
    });
    cluster.execute(close).expect("destroyed");
    let destroy_index = cluster.index;
    report_erasure(&mut cluster, NodeId(1), destroy_index).expect("report_erasure should succeed");
    assert_eq!(refusal_reason(execute_destruction(&mut cluster).reply), Some(Reason::NotDue));
    cluster.advance_to(INIT_TIME.after(DESTROYED_KEY_RETENTION));
    let namespace = ns();
    let name = orders();
    assert_eq!(cluster.state.tombstones_due(cluster.state.now()).collect::<Vec<_>>(), [(&namespace, &name)]);
    assert_eq!(execute_destruction(&mut cluster).reply, Ok(Reply::Done));
    assert!(
        cluster.state.key_by_id(&id()).is_none()
            && cluster.state.tombstones_due(Moment::start(Time::NEVER)).next().is_none()
    );
    assert!(cluster.state.alias(&ns(), &alias).is_none());
    assert!(cluster.state.receipt_of_namespace(&ns()).is_some(), "namespace receipt should be kept permanently");
    cluster.state.check().expect("consistent");
}

#[test]
fn destruction_and_node_removal_require_fence() {
    assert!(destroy(None, false).requires_fence());
    assert!(!Command::Node(NodeCommand::ReportErasure { node: NodeId(1), through: Revision(1) }).requires_fence());
    let removal = |compromised| {
        Command::Node(NodeCommand::Remove {
            node: NodeId(2),
            final_audit_size: None,
            copied_head: None,
            forced: true,
            compromised,
        })
    };
    assert!(removal(false).requires_fence() && removal(true).requires_fence());
}

#[test]
fn receipt_tracks_erasure_on_every_node() {
    let mut cluster = cluster_with_key();
    let two = join(&mut cluster, 2, false);
    cluster.execute(disable(None)).expect("disabled");
    cluster.execute(destroy(None, false)).expect("destroyed");
    let destroy_index = cluster.index;
    let three = join(&mut cluster, 3, false);
    let receipt = cluster.state.receipts_of(&id(), 10);
    assert_eq!(receipt.len(), 1, "one receipt per log entry");
    assert_eq!(
        (receipt[0].revision, receipt[0].destruction.versions.as_slice()),
        (Revision(destroy_index), [1, 2].as_slice())
    );
    // A node that joined later may have received an older snapshot.
    assert_eq!(receipt[0].nodes, [NodeId(1), two, three].map(|node| (node, ErasureStatus::Pending)).to_vec());

    assert_eq!(
        refusal_reason(report_erasure(&mut cluster, two, destroy_index + 1_000)),
        Some(Reason::NotDue),
        "revision is in the future"
    );
    assert_eq!(report_erasure(&mut cluster, two, destroy_index - 1), Ok(Reply::Done));
    assert_eq!(
        cluster.state.receipt(Revision(destroy_index)).expect("should be present").nodes[1].1,
        ErasureStatus::Pending,
        "report does not cover the destruction"
    );
    assert_eq!(report_erasure(&mut cluster, two, destroy_index), Ok(Reply::Done));
    let done = ErasureStatus::Done { through: Revision(destroy_index), at: INIT_TIME };
    assert_eq!(cluster.state.receipt(Revision(destroy_index)).expect("should be present").nodes[1].1, done);
    assert_eq!(report_erasure(&mut cluster, two, destroy_index + 1), Ok(Reply::Done));
    assert_eq!(
        cluster.state.receipt(Revision(destroy_index)).expect("should be present").nodes[1].1,
        done,
        "first report should be kept"
    );
    assert_eq!(refusal_reason(report_erasure(&mut cluster, two, destroy_index + 1)), Some(Reason::NotDue));
    let for_other_node =
        Command::Node(NodeCommand::ReportErasure { node: NodeId(1), through: Revision(destroy_index) });
    assert_eq!(
        refusal_reason(cluster.propose(proposal(Principal::Node(two), for_other_node)).reply),
        Some(Reason::PermissionDenied)
    );

    // A node that was a member at the destruction and is removed without reporting erasure stays on the receipt.
    cluster.execute(forced_removal(three)).expect("removed");
    cluster.execute(forced_removal(NodeId(1))).expect("removed");
    let nodes = cluster.state.receipt(Revision(destroy_index)).expect("should be present").nodes.clone();
    assert_eq!(nodes, [(NodeId(1), ErasureStatus::Removed), (two, done)]);
    cluster.state.check().expect("consistent");
}

#[test]
fn only_urgent_erasure_is_due_immediately() {
    let mut cluster = cluster_with_key();
    let one = NodeId(1);
    assert_eq!(cluster.state.erasure_due(one, Moment::start(Time::NEVER)), None);
    cluster.execute(disable(None)).expect("disabled");
    cluster.execute(destroy(Some(1), false)).expect("destroyed");
    let first = Revision(cluster.index);
    assert_eq!(cluster.state.erasure_due(one, Moment::start(INIT_TIME)), None);
    assert_eq!(cluster.state.erasure_due(one, Moment::start(INIT_TIME.after(ERASURE_DELAY))), Some(first));
    cluster.execute(destroy(Some(2), true)).expect("destroyed");
    let second = Revision(cluster.index);
    assert_eq!(
        cluster.state.erasure_due(one, Moment::start(INIT_TIME)),
        Some(second),
        "both destructions should be erased together"
    );
    report_erasure(&mut cluster, one, second.0).expect("report_erasure should succeed");
    assert_eq!(cluster.state.erasure_due(one, Moment::start(Time::NEVER)), None);
    assert!(cluster.state.receipt(first).is_some_and(|receipt| receipt.is_complete()));
}

#[test]
fn compromised_node_removal_is_audited() {
    // Authorities need certificates, so `tests/sim` checks that the node's authorities are tainted (marked as
    // compromised). This test checks only the reply and the audit record.
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    let report = NodeReport { api_address: "a:2".to_owned(), ..node_report(two, INIT_TIME) };
    cluster.send_report(report).reply.expect("report is accepted");
    let command = Command::Node(NodeCommand::Remove {
        node: two,
        final_audit_size: Some(0),
        copied_head: None,
        forced: false,
        compromised: true,
    });
    let outcome = cluster.execute_as(crate::common::root(), command);
    assert_eq!(outcome.reply, Ok(Reply::Done));
    let leaf = String::from_utf8_lossy(&outcome.record.expect("audit record").bytes).into_owned();
    assert!(leaf.contains("compromised"), "{leaf}");
}

/// An old copy of destroyed material stays wrapped under the root key that was active at the destruction, even after
/// later rotations.
#[test]
fn receipt_records_root_epoch_at_destruction() {
    let mut cluster = cluster_with_key();
    cluster.execute(disable(None)).expect("disabled");
    cluster.execute(destroy(Some(1), false)).expect("destroyed");
    let node = NodeId(1);
    let epoch = 2;
    let root = RootId([1; 16]);
    cluster.execute(RootKeyCommand::Rotate { quorum: None }).expect("begin root key rotation");
    let keks_wrapped = vec![(ns(), vec![0xaa; 81])];
    for command in [
        Command::RootKey(RootKeyCommand::Stage { epoch, id: root }),
        Command::RootKey(RootKeyCommand::Confirm { node, epoch, id: root }),
        Command::RootKey(RootKeyCommand::Activate {
            epoch,
            id: root,
            keks_wrapped,
            cluster_key_wrapped: vec![0xbb; 187],
        }),
    ] {
        cluster.propose(proposal(Principal::Node(node), command)).reply.expect("rotation step is accepted");
    }
    cluster.execute(destroy(Some(2), false)).expect("destroyed");
    let root_epoch = |version| {
        let row = cluster.state.key_version(&id(), version).expect("tombstone exists");
        cluster.state.receipt(row.revision).expect("receipt exists").destruction.root_epoch
    };
    assert_eq!((root_epoch(1), root_epoch(2)), (1, 2));
}
