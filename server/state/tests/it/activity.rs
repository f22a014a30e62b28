//! Tests of key version activity: uses are counted once from the nodes' audit logs, and recent use blocks destruction.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{Cluster, INIT_TIME, node_report, orders, proposal, snapshot_bytes};
use kms::{ActivityKind, KeyChange, KeySettings, RotationCause, VersionActivity, WrappedMaterial};
use state::limits::{DESTROYED_KEY_RETENTION, WAITING_PERIOD_DEFAULT};
use state::{
    Command, KeyCommand, NamespaceCommand, NamespaceSettings, NodeCommand, NodeReport, Reply, State, UsageCommand,
    read_snapshot,
};
use types::{KeyId, KeyName, Millis, Moment, NamespaceName, NodeId, Principal, Reason, Refusal, Revision, Time};

const ID: KeyId = KeyId([8; 16]);
const NODE: NodeId = NodeId(1);
const DAY: Millis = Millis::from_days(1);

fn ns() -> NamespaceName {
    NamespaceName::default_namespace()
}

/// Returns a cluster with a key that has two versions.
fn cluster_with_key() -> Cluster {
    let mut cluster = Cluster::initialized();
    let settings = KeySettings::default();
    let algorithm = kms::Algorithm::Aes256Gcm;
    let material = WrappedMaterial::symmetric(vec![0x91; 81]);
    let namespace = ns();
    let name = orders();
    cluster
        .execute(KeyCommand::Create { namespace, name, id: ID, algorithm, settings, material: material.clone() })
        .expect("create key");
    let namespace = ns();
    let name = orders();
    let cause = RotationCause::Operator;
    cluster
        .execute(KeyCommand::AddVersion { namespace, name, expected_last_version: 1, cause, material })
        .expect("add second version");
    cluster
}

/// Lets the cluster run until `time`, and commits a node report with the given audit log size.
fn report_audit_size(cluster: &mut Cluster, time: Time, audit_size: u64) {
    let report = NodeCommand::Report(NodeReport { audit_size, ..node_report(NODE, time) });
    let running = cluster.state.now().running.after(time.since(cluster.state.time()));
    let uptime = Some(state::Uptime { process: 1, elapsed: running.since(Moment::start(INIT_TIME).running) });
    let request = state::Proposal { uptime, ..proposal(Principal::Node(NODE), report.into()) };
    cluster.propose(request).reply.expect("report is accepted");
}

/// Commits a node report that sets wall time.
fn report_clock(cluster: &mut Cluster, clock: Time, audit_size: u64) {
    cluster.send_report(NodeReport { audit_size, ..node_report(NODE, clock) }).reply.expect("report is accepted");
}

fn count_uses(cluster: &mut Cluster, from: u64, upto: u64, uses: &[(u32, VersionActivity)]) -> Result<Reply, Refusal> {
    let uses = uses.iter().map(|(version, used)| (ID, *version, *used)).collect();
    let command =
        Command::Usage(UsageCommand::Count { node: NODE, start: from, end: upto, through: cluster.state.time(), uses });
    let outcome = cluster.propose(proposal(Principal::Node(NODE), command));
    assert_eq!(outcome.record.is_none(), outcome.reply.is_ok(), "only a refused count should be audited");
    outcome.reply
}

fn one_decryption(at: Time) -> (u32, VersionActivity) {
    (1, VersionActivity::new(ActivityKind::Process, 1, at))
}

fn disable_and_destroy(cluster: &mut Cluster, force: bool) -> Result<Reply, Refusal> {
    let namespace = ns();
    let name = orders();
    let version = Some(1);
    cluster.execute(KeyCommand::SetEnabled { namespace, name, version, enabled: false }).expect("disables");
    cluster.execute(KeyCommand::Destroy { namespace: ns(), name: orders(), version, urgent: false, force })
}

/// Returns the state as a node would load it from a snapshot.
fn snapshot_roundtrip(cluster: &Cluster) -> State {
    read_snapshot(&mut snapshot_bytes(&cluster.state).as_slice()).expect("read")
}

fn raise_min_version(cluster: &mut Cluster, force: bool) -> Result<Reply, Refusal> {
    let change = KeyChange { min_version: Some(2), force, ..KeyChange::default() };
    cluster.execute(KeyCommand::Update { namespace: ns(), name: orders(), change })
}

#[test]
fn each_audit_record_is_counted_once() {
    let mut cluster = cluster_with_key();
    report_audit_size(&mut cluster, INIT_TIME, 10);
    let used = one_decryption(INIT_TIME);
    count_uses(&mut cluster, 0, 4, &[used]).expect("counted");
    for (from, upto) in [(0, 4), (3, 5), (5, 6), (4, 4), (4, 11)] {
        let refusal =
            count_uses(&mut cluster, from, upto, &[used]).expect_err("range is not contiguous or not committed");
        assert_eq!(refusal.reason, Reason::NotDue, "{from} to {upto}");
    }
    count_uses(&mut cluster, 4, 10, &[used, (9, used.1)]).expect("unknown version should be ignored");
    assert_eq!(cluster.state.activity(&ID, 1).map(|activity| activity.process_count), Some(2));
    assert_eq!(cluster.state.activity(&ID, 9), None);
    let loaded = snapshot_roundtrip(&cluster);
    assert_eq!((loaded.hash(), loaded.next_uncounted_record(NODE)), (cluster.state.hash(), 10));
    loaded.check().expect("snapshot should be consistent although keys are loaded after their activity");
    cluster.state.check().expect("consistent");
}

#[test]
fn retiring_recently_used_version_requires_force() {
    for force in [false, true] {
        let mut cluster = cluster_with_key();
        report_audit_size(&mut cluster, INIT_TIME, 1);
        count_uses(&mut cluster, 0, 1, &[one_decryption(INIT_TIME)]).expect("counted");
        let later = INIT_TIME.after(Millis::from_days(6));
        report_audit_size(&mut cluster, later, 1);
        let raised = raise_min_version(&mut cluster, force);
        let destroyed = disable_and_destroy(&mut cluster, force);
        if force {
            raised.and(destroyed).expect("force should override recent use");
            continue;
        }
        for refusal in [raised, destroyed] {
            let refusal = refusal.expect_err("version was used six days ago");
            assert_eq!(refusal.reason, Reason::VersionInUse);
            assert!(
                refusal.message.contains("version 1 of `orders`") && refusal.message.contains("1 decrypt or verify"),
                "{refusal}"
            );
        }
        report_audit_size(&mut cluster, later.after(DAY), 1);
        raise_min_version(&mut cluster, false).expect("version has been idle for a week");
        disable_and_destroy(&mut cluster, false).expect("version has been idle for a week");
    }
}

#[test]
fn idle_time_ignores_the_clocks() {
    let ahead = INIT_TIME.after(Millis::from_days(365));
    for (at_use, afterward) in [(INIT_TIME, ahead), (ahead, INIT_TIME)] {
        let mut cluster = cluster_with_key();
        report_clock(&mut cluster, at_use, 1);
        count_uses(&mut cluster, 0, 1, &[one_decryption(at_use)]).expect("counted");
        report_clock(&mut cluster, afterward, 2);
        count_uses(&mut cluster, 1, 2, &[]).expect("counted");
        report_audit_size(&mut cluster, afterward.after(Millis::from_days(6)), 2);
        assert_eq!(raise_min_version(&mut cluster, false).map_err(|refusal| refusal.reason), Err(Reason::VersionInUse));
        report_audit_size(&mut cluster, afterward.after(Millis::from_days(7)), 2);
        raise_min_version(&mut cluster, false).expect("version has been idle for a week");
    }
}

#[test]
fn unused_version_can_be_retired_immediately() {
    let mut cluster = cluster_with_key();
    raise_min_version(&mut cluster, false).expect("version was never used");
    disable_and_destroy(&mut cluster, false).expect("version was never used");
}

/// An offline node may have used the key version until its node lease expired. The cluster cannot know until the node
/// returns.
#[test]
fn idle_time_excludes_uncounted_audit_records() {
    let mut cluster = cluster_with_key();
    report_audit_size(&mut cluster, INIT_TIME, 5);
    count_uses(&mut cluster, 0, 5, &[one_decryption(INIT_TIME)]).expect("counted");
    let idle = |cluster: &Cluster| {
        let idle = cluster.state.idle_period(&ID, 1, cluster.state.key_version(&ID, 1).expect("version exists"));
        idle.through.since(idle.since)
    };
    report_audit_size(&mut cluster, INIT_TIME.after(DAY), 5);
    assert_eq!(idle(&cluster), DAY, "all committed records are counted");
    report_audit_size(&mut cluster, INIT_TIME.after(Millis::from_days(9)), 6);
    assert_eq!(idle(&cluster), Millis::ZERO, "the sixth record is not counted yet");
    let refusal = raise_min_version(&mut cluster, false).expect_err("version is not known to be idle");
    assert!(refusal.message.contains("node-1 was last seen"), "{refusal}");
    count_uses(&mut cluster, 5, 6, &[]).expect("counted");
    assert_eq!(idle(&cluster), Millis::from_days(9));
    raise_min_version(&mut cluster, false).expect("version has been idle for a week");
}

/// Version 1 is idle, but a version created today may have uses that a node has not counted yet.
#[test]
fn destroying_key_requires_all_versions_idle() {
    let mut cluster = cluster_with_key();
    let later = INIT_TIME.after(Millis::from_days(9));
    report_audit_size(&mut cluster, later, 1);
    count_uses(&mut cluster, 0, 1, &[]).expect("counted");
    let cause = RotationCause::Operator;
    let material = WrappedMaterial::symmetric(vec![0x91; 81]);
    let rotate = Command::Key(KeyCommand::AddVersion {
        namespace: ns(),
        name: orders(),
        expected_last_version: 2,
        cause,
        material,
    });
    cluster.execute(rotate).expect("add third version");
    report_audit_size(&mut cluster, later.after(Millis::from_secs(60)), 2);
    let namespace = ns();
    let name = orders();
    let version = None;
    cluster.execute(KeyCommand::SetEnabled { namespace, name, version, enabled: false }).expect("disables");
    let destroy =
        |force| Command::Key(KeyCommand::Destroy { namespace: ns(), name: orders(), version, urgent: false, force });
    let refusal = cluster.execute(destroy(false)).expect_err("version 3 is not known to be idle");
    assert_eq!(refusal.reason, Reason::VersionInUse);
    assert!(refusal.message.contains("version 3"), "{refusal}");
    cluster.execute(destroy(true)).expect("force should override the check");
}

/// Without this rule, one mistyped namespace name would cause an outage for a tenant.
#[test]
fn destroying_recently_used_namespace_requires_force() {
    let mut cluster = cluster_with_key();
    let pay = || NamespaceName::parse("pay").expect("valid name");
    let create = Command::Namespace(NamespaceCommand::Create {
        name: pay(),
        id: KeyId([9; 16]),
        settings: NamespaceSettings::default(),
        kek_wrapped: vec![1; 85],
    });
    cluster.execute(create).expect("create empty namespace");
    report_audit_size(&mut cluster, INIT_TIME, 1);
    count_uses(&mut cluster, 0, 1, &[one_decryption(INIT_TIME)]).expect("counted");
    let destroy = |name, force| {
        Command::Namespace(NamespaceCommand::Destroy { name, waiting_period: None, urgent: false, force })
    };
    let later = INIT_TIME.after(Millis::from_days(6));
    report_audit_size(&mut cluster, later, 1);
    cluster.execute(destroy(pay(), false)).expect("empty namespace can be destroyed");
    let refusal = cluster.execute(destroy(ns(), false)).expect_err("a key in the namespace was used six days ago");
    assert_eq!(refusal.reason, Reason::VersionInUse);
    assert!(refusal.message.contains("version 1 of `orders` was last used"), "{refusal}");
    cluster.state.check().expect("last-use index should match the rows");

    let mut forced = Cluster { state: cluster.state.clone(), index: cluster.index };
    forced.execute(destroy(ns(), true)).expect("force should override recent use");
    report_audit_size(&mut cluster, later.after(DAY), 2);
    let refusal = cluster.execute(destroy(ns(), false)).expect_err("the second record is not counted yet");
    assert!(refusal.message.contains("is still in use: node-1 was last seen"), "{refusal}");
    count_uses(&mut cluster, 1, 2, &[]).expect("counted");
    cluster.execute(destroy(ns(), false)).expect("namespace has been idle for a week");
    cluster.execute(destroy(ns(), false)).expect("destruction is already scheduled");
}

/// A node that loaded a snapshot must return exactly the same refusal as the other nodes.
#[test]
fn namespace_last_use_survives_key_removal() {
    let mut cluster = cluster_with_key();
    let algorithm = kms::Algorithm::Aes256Gcm;
    let material = WrappedMaterial::symmetric(vec![0x92; 81]);
    let name = KeyName::parse("letters").expect("valid name");
    let settings = KeySettings::default();
    let other =
        Command::Key(KeyCommand::Create { namespace: ns(), name, id: KeyId([9; 16]), algorithm, settings, material });
    cluster.execute(other).expect("create second key");
    let namespace = ns();
    let name = orders();
    let version = None;
    cluster.execute(KeyCommand::SetEnabled { namespace, name, version, enabled: false }).expect("disables");
    let namespace = ns();
    let name = orders();
    cluster.execute(KeyCommand::Destroy { namespace, name, version, urgent: false, force: false }).expect("scheduled");
    let execute_destruction = |cluster: &mut Cluster| {
        let command = Command::Key(KeyCommand::ExecuteDestruction { namespace: ns(), name: orders(), version });
        cluster.propose(proposal(Principal::Node(NODE), command)).reply
    };
    let destroyed_at = INIT_TIME.after(WAITING_PERIOD_DEFAULT);
    report_audit_size(&mut cluster, destroyed_at, 1);
    execute_destruction(&mut cluster).expect("destroyed");
    let upto = Revision(cluster.index);
    let erasure_report = Command::Node(NodeCommand::ReportErasure { node: NODE, through: upto });
    cluster.propose(proposal(Principal::Node(NODE), erasure_report)).reply.expect("erased");
    let later = destroyed_at.after(DESTROYED_KEY_RETENTION);
    report_audit_size(&mut cluster, later, 1);
    count_uses(&mut cluster, 0, 1, &[one_decryption(later)]).expect("count a use of the destroyed key");
    execute_destruction(&mut cluster).expect("retention period is over");
    assert_eq!(cluster.state.activity(&ID, 1), None);

    let mut from_snapshot = Cluster { state: snapshot_roundtrip(&cluster), index: cluster.index };
    let close =
        Command::Namespace(NamespaceCommand::Destroy { name: ns(), waiting_period: None, urgent: false, force: false });
    let refusal = cluster.execute(close.clone()).expect_err("a key in the namespace was used today");
    assert_eq!(refusal.reason, Reason::VersionInUse);
    assert_eq!(from_snapshot.execute(close), Err(refusal));
    assert_eq!(from_snapshot.state.hash(), cluster.state.hash());
}
