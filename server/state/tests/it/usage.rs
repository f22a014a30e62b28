//! Tests of key usage: leasing usage quota to nodes in blocks, usage limits, and count-based rotation.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{Cluster, INIT_TIME, new_generation, orders, proposal, refusal_reason, root, snapshot_bytes};
use kms::{
    KeyChange, KeySettings, LimitsChange, RotationCause, Usage, UsageChange, UsageLevel, UsageLimits, UsagePolicy,
};
use kms::{VersionUsage, WrappedMaterial};
use state::rows::QuarantineReason;
use state::{
    ClusterCommand, Command, KeyCommand, NamespaceCommand, NamespaceSettings, Outcome, Reply, State, UsageCommand,
    read_snapshot,
};
use types::{
    Generation, KeyId, KeyName, Millis, Moment, NamespaceName, NodeId, Principal, Reason, Refusal, SpkiHash, Time,
};

const ID: KeyId = KeyId([8; 16]);

fn ns() -> NamespaceName {
    NamespaceName::default_namespace()
}

fn uses(uses: u64) -> UsageLimits {
    UsageLimits { uses: Some(uses), bytes: None }
}

fn material() -> WrappedMaterial {
    WrappedMaterial::symmetric(vec![0x91; 81])
}

fn cluster_with_key(usage: UsagePolicy) -> Cluster {
    let mut cluster = Cluster::initialized();
    let settings = KeySettings { usage, ..KeySettings::default() };
    let algorithm = kms::Algorithm::Aes256Gcm;
    let material = material();
    cluster
        .execute(KeyCommand::Create { namespace: ns(), name: orders(), id: ID, algorithm, settings, material })
        .expect("create key");
    cluster
}

fn lease_command(node: u64, version: u32, uses: u64) -> Command {
    let min = Usage { uses, bytes: 0 };
    Command::Usage(UsageCommand::Lease { node: NodeId(node), namespace: ns(), name: orders(), version, min_block: min })
}

fn lease(cluster: &mut Cluster, version: u32, uses: u64) -> Result<u64, Refusal> {
    let reply = cluster.propose(proposal(Principal::Node(NodeId(1)), lease_command(1, version, uses))).reply?;
    let block = if let Reply::Usage { block, .. } = reply { Some(block) } else { None };
    Ok(block.expect("reply contains a block").uses)
}

fn rotate(cluster: &mut Cluster, expect_last: u32, cause: RotationCause) -> Result<Reply, Refusal> {
    let command = Command::Key(KeyCommand::AddVersion {
        namespace: ns(),
        name: orders(),
        expected_last_version: expect_last,
        cause,
        material: material(),
    });
    cluster.propose(proposal(Principal::Node(NodeId(1)), command)).reply
}

fn granted(cluster: &Cluster, version: u32) -> Option<Usage> {
    cluster.state.usage(&ID, version).map(|used| used.granted)
}

#[test]
fn leases_never_exceed_usage_limit() {
    let mut cluster = cluster_with_key(UsagePolicy { usage_limit: uses(10_000), ..UsagePolicy::default() });
    let mut leased = 0;
    // With one node, each leased block is an eighth of the remaining quota, and at least one use.
    let refused = loop {
        match lease(&mut cluster, 1, 1) {
            Ok(block) => leased += block,
            Err(refusal) => break refusal,
        }
    };
    assert_eq!((refused.reason, leased), (Reason::UsageExhausted, 10_000));
    assert!(refused.message.contains("usage limit of 10000 uses"), "{refused}");
    assert_eq!(granted(&cluster, 1), Some(Usage { uses: 10_000, bytes: 0 }));
    assert_eq!(cluster.state.usage_levels(), [(UsageLevel::Exhausted, 1)].into());
    // The key has no rotation policy, so no rotation is due.
    assert_eq!(cluster.state.rotations_due(Moment::start(Time::NEVER)).count(), 0);
    rotate(&mut cluster, 1, RotationCause::Count).expect_err("rotation is not due");
    let command = Command::Key(KeyCommand::AddVersion {
        namespace: ns(),
        name: orders(),
        expected_last_version: 1,
        cause: RotationCause::Operator,
        material: material(),
    });
    cluster.execute(command).expect("rotates");
    assert_eq!(lease(&mut cluster, 2, 1), Ok(1_250), "new version should start at zero");
    assert_eq!(
        refusal_reason(lease(&mut cluster, 1, 1)),
        Some(Reason::UsageExhausted),
        "old version should stay exhausted"
    );
    assert_eq!(cluster.state.usage_levels(), [].into());
    cluster.state.check().expect("consistent");
}

#[test]
fn count_threshold_triggers_one_rotation() {
    let mut cluster = cluster_with_key(UsagePolicy { rotate_after: uses(1_000), ..UsagePolicy::default() });
    assert_eq!(lease(&mut cluster, 1, 999), Ok(999));
    assert_eq!(cluster.state.rotations_due(Moment::start(INIT_TIME)).count(), 0);
    assert_eq!(refusal_reason(rotate(&mut cluster, 1, RotationCause::Count)), Some(Reason::NotDue));
    assert_eq!(lease(&mut cluster, 1, 1), Ok(125));
    let due: Vec<_> =
        cluster.state.rotations_due(Moment::start(INIT_TIME)).map(|due| (due.name.clone(), due.cause)).collect();
    assert_eq!(due, [(orders(), RotationCause::Count)]);
    // The version stays usable until the rotation happens.
    assert_eq!(lease(&mut cluster, 1, 1), Ok(125));
    let by_operator = Command::Key(KeyCommand::AddVersion {
        namespace: ns(),
        name: orders(),
        expected_last_version: 1,
        cause: RotationCause::Count,
        material: material(),
    });
    assert_eq!(refusal_reason(cluster.execute(by_operator)), Some(Reason::PermissionDenied));
    assert_eq!(rotate(&mut cluster, 1, RotationCause::Count), Ok(Reply::Version(2)));
    assert_eq!(
        refusal_reason(rotate(&mut cluster, 1, RotationCause::Count)),
        Some(Reason::NotDue),
        "repeated rotation"
    );
    assert_eq!(
        refusal_reason(rotate(&mut cluster, 2, RotationCause::Count)),
        Some(Reason::NotDue),
        "new version is unused"
    );
    assert_eq!(cluster.state.rotations_due(Moment::start(INIT_TIME)).count(), 0);
    assert_eq!(cluster.state.key_version(&ID, 2).map(|row| row.cause), Some(RotationCause::Count));
    cluster.state.check().expect("consistent");
}

#[test]
fn key_due_by_time_and_count_rotates_once() {
    let mut cluster = cluster_with_key(UsagePolicy { rotate_after: uses(1_000), ..UsagePolicy::default() });
    let change = KeyChange::with_rotation_period(Some(Millis::from_hours(1)));
    cluster.execute(KeyCommand::Update { namespace: ns(), name: orders(), change }).expect("changes");
    lease(&mut cluster, 1, 1_000).expect("lease block");
    assert_eq!(
        cluster.state.rotations_due(Moment::start(Time::NEVER)).map(|due| due.cause).collect::<Vec<_>>(),
        [RotationCause::Count]
    );
}

#[test]
fn invalid_lease_requests_are_refused() {
    let mut cluster = cluster_with_key(UsagePolicy { usage_limit: uses(10_000), ..UsagePolicy::default() });
    let before = cluster.state.content_hash();
    let refusal_for =
        |cluster: &mut Cluster, actor, command| refusal_reason(cluster.propose(proposal(actor, command)).reply);
    let node_1 = Principal::Node(NodeId(1));
    assert_eq!(
        refusal_for(&mut cluster, node_1.clone(), lease_command(2, 1, 1)),
        Some(Reason::PermissionDenied),
        "lease for another node"
    );
    assert_eq!(
        refusal_for(&mut cluster, Principal::Node(NodeId(2)), lease_command(2, 1, 1)),
        Some(Reason::NotFound),
        "unknown node"
    );
    assert_eq!(
        refusal_reason(cluster.execute(lease_command(1, 1, 1))),
        Some(Reason::PermissionDenied),
        "operators cannot lease"
    );
    assert_eq!(
        refusal_for(&mut cluster, node_1.clone(), lease_command(1, 2, 1)),
        Some(Reason::NotFound),
        "unknown version"
    );
    assert_eq!(
        refusal_for(&mut cluster, node_1, lease_command(1, 1, 10_001)),
        Some(Reason::UsageExhausted),
        "request exceeds the limit"
    );
    assert_eq!(cluster.state.content_hash(), before, "refusals should not consume usage");
    let disable =
        Command::Key(KeyCommand::SetEnabled { namespace: ns(), name: orders(), version: None, enabled: false });
    cluster.execute(disable).expect("disables");
    assert_eq!(refusal_reason(lease(&mut cluster, 1, 1)), Some(Reason::KeyDisabled));
    let enable = Command::Key(KeyCommand::SetEnabled { namespace: ns(), name: orders(), version: None, enabled: true });
    cluster.execute(enable).expect("enables");
    cluster
        .execute(NamespaceCommand::Destroy { name: ns(), waiting_period: None, urgent: false, force: false })
        .expect("closes");
    assert_eq!(refusal_reason(lease(&mut cluster, 1, 1)), Some(Reason::NamespaceClosed));
}

#[test]
fn lowered_limit_counts_earlier_leases() {
    let mut cluster = cluster_with_key(UsagePolicy { usage_limit: uses(10_000), ..UsagePolicy::default() });
    lease(&mut cluster, 1, 600).expect("lease block");
    let set = |cluster: &mut Cluster, uses| {
        let usage_limit = LimitsChange { uses: Some(uses), bytes: None };
        let change = KeyChange { usage: UsageChange { usage_limit, ..UsageChange::default() }, ..KeyChange::default() };
        let command = Command::Key(KeyCommand::Update { namespace: ns(), name: orders(), change });
        assert!(command.requires_fence(), "without a fence, stale nodes would keep using the old limit");
        cluster.execute(command)
    };
    set(&mut cluster, Some(100)).expect("lowers");
    assert_eq!(refusal_reason(lease(&mut cluster, 1, 1)), Some(Reason::UsageExhausted));
    assert_eq!(cluster.state.usage_levels(), [(UsageLevel::Exhausted, 1)].into());
    // Removing the limit and setting it again keeps the leased total.
    set(&mut cluster, None).expect("remove limit");
    assert_eq!(
        refusal_reason(lease(&mut cluster, 1, 1)),
        Some(Reason::PreconditionFailed),
        "usage is not counted without a limit"
    );
    set(&mut cluster, Some(700)).expect("sets");
    assert_eq!(granted(&cluster, 1).map(|used| used.uses), Some(1_250));
    assert_eq!(refusal_reason(lease(&mut cluster, 1, 1)), Some(Reason::UsageExhausted));
    assert_eq!(refusal_reason(set(&mut cluster, Some(0))), Some(Reason::InvalidArgument));
    cluster.state.check().expect("consistent");
}

/// Returns the usage level in the outcome's audit record.
fn audited_level(outcome: Outcome) -> Option<String> {
    let record = audit::Record::from_leaf(&outcome.record.expect("audit record").bytes).expect("reads");
    match record.event.detail.get("level") {
        Some(audit::DetailValue::Text(level)) => Some(level.as_str().to_owned()),
        _ => None,
    }
}

/// Returns the usage level under which metrics count the only key.
fn metric_level(cluster: &Cluster) -> &'static str {
    cluster.state.usage_levels().into_keys().next().map_or("low", UsageLevel::as_str)
}

#[test]
fn usage_level_is_audited_only_on_change() {
    let mut cluster = cluster_with_key(UsagePolicy { usage_limit: uses(100), ..UsagePolicy::default() });
    let mut reached = "low";
    for (min, sum, level) in [
        (78, 78, None),
        (1, 80, Some("warning")),
        (14, 94, None),
        (1, 95, Some("critical")),
        (4, 99, None),
        (1, 100, Some("exhausted")),
    ] {
        let leased = cluster.propose(proposal(Principal::Node(NodeId(1)), lease_command(1, 1, min)));
        assert_eq!(granted(&cluster, 1).map(|used| used.uses), Some(sum));
        assert_eq!(audited_level(leased).as_deref(), level, "{sum} of 100");
        reached = level.unwrap_or(reached);
        assert_eq!(metric_level(&cluster), reached, "{sum} of 100");
    }
    // Changing the limit reports level changes in the same way.
    for (max, level) in [
        (105, Some("critical")),
        (106, Some("warning")),
        (125, None),
        (126, Some("low")),
        (100, Some("exhausted")),
        (99, None),
    ] {
        let usage_limit = LimitsChange { uses: Some(Some(max)), bytes: None };
        let change = KeyChange { usage: UsageChange { usage_limit, ..UsageChange::default() }, ..KeyChange::default() };
        let command = Command::Key(KeyCommand::Update { namespace: ns(), name: orders(), change });
        let outcome = cluster.execute_as(root(), command);
        assert_eq!(audited_level(outcome).as_deref(), level, "100 of {max}");
        reached = level.unwrap_or(reached);
        assert_eq!(metric_level(&cluster), reached, "100 of {max}");
    }
}

#[test]
fn usage_and_due_rotations_survive_snapshot() {
    let mut cluster = cluster_with_key(UsagePolicy { rotate_after: uses(1_000), usage_limit: uses(1_200) });
    lease(&mut cluster, 1, 1_150).expect("lease block");
    let loaded: State = read_snapshot(&mut snapshot_bytes(&cluster.state).as_slice()).expect("reads");
    loaded.check().expect("consistent");
    assert_eq!(loaded.usage(&ID, 1), cluster.state.usage(&ID, 1));
    assert_eq!(loaded.rotations_due(Moment::start(INIT_TIME)).count(), 1);
    assert_eq!(loaded.usage_levels(), [(UsageLevel::Critical, 1)].into());
    let row = VersionUsage {
        granted: Usage { uses: 1_150, bytes: 0 },
        since: Moment::start(INIT_TIME),
        last_grant_time: INIT_TIME,
        blocks: 1,
    };
    assert_eq!(loaded.usage(&ID, 1), Some(&row));
}

#[test]
fn restore_treats_usage_limit_as_exhausted() {
    let mut cluster = cluster_with_key(UsagePolicy { usage_limit: uses(10_000), ..UsagePolicy::default() });
    let generation = Generation::FIRST.next().expect("next generation");
    let new = new_generation(generation, SpkiHash([9; 32]), Some(QuarantineReason::NoLog));
    cluster.propose(proposal(Principal::LocalAdmin, ClusterCommand::OpenGeneration(new).into())).reply.expect("opens");
    let node = cluster.state.nodes().next().expect("should be present").0;
    let last = 65_535;
    let request_lease = |cluster: &mut Cluster, version| {
        let command = lease_command(node.0, version, 1);
        cluster.propose(proposal(Principal::Node(node), command)).reply
    };
    assert_eq!(
        cluster.state.rotations_due(Moment::start(INIT_TIME)).count(),
        0,
        "no rotation is due during quarantine"
    );
    cluster.execute(NamespaceCommand::Release { name: ns() }).expect("releases");
    assert_eq!(refusal_reason(request_lease(&mut cluster, 1)), Some(Reason::UsageExhausted));
    assert_eq!(
        cluster.state.rotations_due(Moment::start(INIT_TIME)).map(|due| due.cause).collect::<Vec<_>>(),
        [RotationCause::Count]
    );
    let next = Command::Key(KeyCommand::AddVersion {
        namespace: ns(),
        name: orders(),
        expected_last_version: last,
        cause: RotationCause::Count,
        material: material(),
    });
    let reply = cluster.propose(proposal(Principal::Node(node), next)).reply;
    assert_eq!(reply, Ok(Reply::Version(last + 1)));
    assert!(request_lease(&mut cluster, last + 1).is_ok());
    cluster.state.check().expect("consistent");
}

#[test]
fn forecast_reports_earliest_cause_and_blocker() {
    let mut cluster = cluster_with_key(UsagePolicy { rotate_after: uses(1_000), ..UsagePolicy::default() });
    let forecast = |cluster: &Cluster| {
        let key = cluster.state.key(&ns(), &orders()).expect("key exists");
        cluster
            .state
            .rotation_forecast(&ns(), key)
            .map(|prediction| (prediction.time, prediction.cause, prediction.estimated))
    };
    let blocker = |cluster: &Cluster| {
        let key = cluster.state.key(&ns(), &orders()).expect("key exists");
        cluster.state.rotation_forecast(&ns(), key).and_then(|prediction| prediction.blocked_by)
    };
    assert_eq!(forecast(&cluster), Some((None, RotationCause::Count, false)));
    // Three blocks of 125 are enough to estimate the usage rate.
    for _ in 0..3 {
        lease(&mut cluster, 1, 1).expect("lease block");
    }
    let hour = INIT_TIME.after(Millis::from_hours(1));
    cluster.advance_to(hour);
    let estimated_due = INIT_TIME.after(Millis(9_600_000));
    assert_eq!(forecast(&cluster), Some((Some(estimated_due), RotationCause::Count, true)));
    let schedule = |cluster: &mut Cluster, hours| {
        let change = KeyChange::with_rotation_period(Some(Millis::from_hours(hours)));
        cluster.execute(KeyCommand::Update { namespace: ns(), name: orders(), change }).expect("changes");
    };
    schedule(&mut cluster, 2);
    assert_eq!(
        forecast(&cluster),
        Some((Some(INIT_TIME.after(Millis::from_hours(2))), RotationCause::Schedule, false))
    );
    schedule(&mut cluster, 5);
    assert_eq!(forecast(&cluster), Some((Some(estimated_due), RotationCause::Count, true)));
    lease(&mut cluster, 1, 750).expect("lease block");
    assert_eq!(forecast(&cluster), Some((Some(hour), RotationCause::Count, false)), "rotation should be due");
    assert_eq!(blocker(&cluster), None);
    let disable =
        Command::Key(KeyCommand::SetEnabled { namespace: ns(), name: orders(), version: None, enabled: false });
    cluster.execute(disable).expect("disables");
    assert!(blocker(&cluster).is_some_and(|text| text.contains("disabled")));
    cluster
        .execute(NamespaceCommand::Destroy { name: ns(), waiting_period: None, urgent: false, force: false })
        .expect("closes");
    assert!(blocker(&cluster).is_some());
    // A key without a rotation policy has no forecast.
    let other = cluster_with_key(UsagePolicy { usage_limit: uses(5), ..UsagePolicy::default() });
    assert_eq!(forecast(&other), None);
}

#[test]
fn due_rotations_are_ordered_by_due_time() {
    let mut cluster = Cluster::initialized();
    let pay = NamespaceName::parse("pay").expect("valid name");
    let settings = NamespaceSettings::default();
    let kek_wrapped = vec![6; 64];
    cluster
        .execute(NamespaceCommand::Create { name: pay.clone(), id: KeyId([20; 16]), settings, kek_wrapped })
        .expect("create namespace");
    for (id, namespace, name, hours) in
        [(1, ns(), "a", 4), (2, pay.clone(), "b", 1), (3, ns(), "c", 2), (4, pay, "d", 3), (5, ns(), "e", 9)]
    {
        let settings = KeySettings::with_rotation_period(Some(Millis::from_hours(hours)));
        let name = KeyName::parse(name).expect("valid name");
        let algorithm = kms::Algorithm::Aes256Gcm;
        let id = KeyId([id; 16]);
        let material = material();
        cluster.execute(KeyCommand::Create { namespace, name, id, algorithm, settings, material }).expect("create key");
    }
    let due = |hours| {
        let now = INIT_TIME.after(Millis::from_hours(hours));
        cluster
            .state
            .rotations_due(Moment::start(now))
            .map(|due| due.name.as_str().to_owned())
            .collect::<Vec<_>>()
            .concat()
    };
    assert_eq!((due(0), due(2), due(5), due(9)), (String::new(), "bc".into(), "bcda".into(), "bcdae".into()));
}
