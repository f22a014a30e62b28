//! Tests of the limits under a paused clock.

use audit::DetailValue;
use tokio::time::advance;
use types::{Limit, NodeId, Time};

use super::*;
use crate::node::destination_speed::DestinationSpeed;

const AGENT: &str = "agents/host";
const APP: &str = "spiffe://td/ns/pay/app";

fn limits(limit: Limit, value: u64) -> RateLimits {
    RateLimits::new(LimitValues::from([(limit, value)]))
}

/// Admits an allowed call that `edit` may change. An error is the name of the exceeded limit.
fn admit_with(
    limits: &RateLimits,
    (principal, namespace): (&str, &str),
    action: Action,
    edit: impl FnOnce(&mut Call<'_>),
) -> Result<Admission, &'static str> {
    let principal = Principal::parse(principal).expect("valid principal");
    let overrides = LimitValues::new();
    let mut call = Call {
        principal: &principal,
        action,
        source: None,
        namespace: NamespaceName::parse(namespace).ok(),
        overrides: &overrides,
        is_denied: false,
        cost: Cost::default(),
    };
    edit(&mut call);
    limits.admit(&call).map_err(|rejection| rejection.limit)
}

fn admit(limits: &RateLimits, caller: (&str, &str), action: Action) -> Result<Admission, &'static str> {
    admit_with(limits, caller, action, |_| {})
}

fn throttle_pay(limits: &RateLimits, rate: u64) {
    let pay = Tenant::Namespace(NamespaceName::parse("pay").expect("valid name"));
    let throttled = BTreeMap::from([(pay, rate)]);
    limits.set_audit_pressure(AuditPressure { throttled, reserve_bytes: 100_000, refuse_all: false });
}

#[tokio::test(start_paused = true)]
async fn defaults_allow_fifty_thousand_calls_per_second() {
    let limits = RateLimits::new(LimitValues::new());
    // Each step stands for the 20 calls of 400 µs. The run is long enough to use up a burst.
    for step in 0..30_000 {
        let admission = admit_with(&limits, (APP, "pay"), Action::Encrypt, |call| call.cost.batch_items = 200);
        admission.expect("admitted").charge_audit_bytes(20 * 350);
        if step % 100 == 0 {
            advance(Duration::from_millis(40)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn long_audiences_block_neither_short_ones_nor_other_namespaces() {
    let limits = RateLimits::new(LimitValues::new());
    let issue = |namespace, bytes| {
        admit_with(&limits, (AGENT, namespace), Action::IssueJwtSvid, |call| call.cost.audience_bytes = bytes).err()
    };
    assert_eq!((0..100).filter(|_| issue("pay", 16_000).is_none()).count(), 2);
    assert_eq!(issue("pay", 16_000), Some("principal_audience_bytes_per_second"));
    assert_eq!((issue("pay", 0), issue("web", 16_000)), (None, None));
}

#[tokio::test(start_paused = true)]
async fn denied_calls_do_not_block_allowed_ones() {
    let limits = limits(Limit::PrincipalDeniedCalls, 1);
    let denied = || admit_with(&limits, (APP, "pay"), Action::Decrypt, |call| call.is_denied = true).is_ok();
    assert_eq!((0..100).filter(|_| denied()).count(), 5);
    assert!(admit(&limits, (APP, "pay"), Action::Decrypt).is_ok());
}

#[tokio::test(start_paused = true)]
async fn audit_bytes_are_charged_to_the_whole_namespace() {
    let limits = limits(Limit::NamespaceAuditBytes, 100);
    admit(&limits, (APP, "pay"), Action::Encrypt).expect("admitted").charge_audit_bytes(700);
    let other = || admit(&limits, ("operators/ann", "pay"), Action::Encrypt).err();
    assert_eq!(other(), Some("namespace_audit_bytes_per_second"));
    advance(Duration::from_secs(2)).await;
    assert_eq!(other(), None);
}

/// Admits a log entry of `bytes` for a slow destination. An error is the name of the exceeded limit.
fn write(limits: &RateLimits, caller: (&str, &str), action: Action, bytes: u64) -> Result<(), &'static str> {
    let is_revocation = matches!(action, Action::DisableKey | Action::DeleteAlias | Action::ApplyPolicies);
    let cost = DestinationSpeed::default().cost(bytes, 1 << 20);
    admit(limits, caller, action)?.take_log_bytes(bytes, cost, is_revocation).map_err(|rejection| rejection.limit)
}

#[tokio::test(start_paused = true)]
async fn tenant_leaves_most_of_a_slow_destination_to_others() {
    const SECONDS: u64 = 80;
    for bytes in [500, 16_000, 750_000] {
        let limits = RateLimits::new(LimitValues::new());
        let mut written = 0;
        for _ in 0..SECONDS {
            for caller in ["operators/eve", "operators/mallory", APP] {
                while write(&limits, (caller, "pay"), Action::CreateKey, bytes).is_ok() {
                    written += bytes;
                }
            }
            assert_eq!(write(&limits, ("operators/ann", "web"), Action::CreateKey, 1_000), Ok(()));
            advance(Duration::from_secs(1)).await;
        }
        let rate = written / SECONDS;
        assert!((60_000..170_000).contains(&rate), "{rate} bytes a second in entries of {bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_entry_is_admitted_and_paid_for_afterward() {
    let limits = RateLimits::new(LimitValues::new());
    let ann = ("operators/ann", "pay");
    assert_eq!(write(&limits, ann, Action::CreateKey, 1_000), Ok(()));
    assert_eq!(write(&limits, ann, Action::BatchWriteEntries, 3 << 20), Ok(()));
    assert_eq!(write(&limits, ann, Action::CreateKey, 1_000), Err("principal_log_bytes_per_second"));
    assert_eq!(write(&limits, (APP, "pay"), Action::CreateKey, 1_000), Err("namespace_log_bytes_per_second"));
    assert!(admit(&limits, (APP, "pay"), Action::Encrypt).is_ok(), "keys still work");
    assert_eq!(write(&limits, ann, Action::DisableKey, 1_000), Ok(()));
    limits.remove_idle();
    limits.remove_idle();
    assert!(write(&limits, ann, Action::CreateKey, 1_000).is_err(), "an idle account keeps its debt");
    advance(Duration::from_secs(60)).await;
    assert_eq!(write(&limits, ann, Action::CreateKey, 1_000), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn small_revocation_is_limited_only_by_other_small_revocations() {
    const OTHER: &str = "spiffe://td/ns/pay/other";
    let limits = RateLimits::new(LimitValues::new());
    assert_eq!(write(&limits, (OTHER, "pay"), Action::ApplyPolicies, 3 << 20), Ok(()));
    assert_eq!(write(&limits, (APP, "pay"), Action::ApplyPolicies, 20_000), Err("namespace_log_bytes_per_second"));
    assert_eq!(write(&limits, (APP, "pay"), Action::DisableKey, 1_000), Ok(()));

    let flood = |caller: &str| (0..200).find_map(|_| write(&limits, (caller, "pay"), Action::DisableKey, 4_000).err());
    assert_eq!(flood(APP), Some("principal_log_bytes_per_second"));
    assert!(flood(OTHER).is_some());
    assert_eq!(flood("spiffe://td/ns/pay/third"), Some("namespace_log_bytes_per_second"));
    assert_eq!(write(&limits, ("operators/ann", "pay"), Action::DeleteAlias, 1_000), Ok(()), "the reserve pays");
}

#[tokio::test(start_paused = true)]
async fn stream_counts_until_its_admission_is_dropped() {
    let limits = limits(Limit::NamespaceStreams, 1);
    let open = || admit(&limits, (APP, "pay"), Action::EncryptStream);
    let first = open().expect("admitted");
    assert_eq!(open().err(), Some("namespace_streams"));
    drop(first);
    assert_eq!(open().err(), None);
}

#[tokio::test(start_paused = true)]
async fn audit_pressure_throttles_one_tenant_or_refuses_all() {
    let limits = RateLimits::new(LimitValues::new());
    let encrypt = |namespace| admit(&limits, ("operators/ann", namespace), Action::Encrypt);
    throttle_pay(&limits, 100);
    encrypt("pay").expect("admitted").charge_audit_bytes(300);
    assert_eq!((encrypt("pay").err(), encrypt("web").err()), (Some("audit_share"), None));
    throttle_pay(&limits, 200);
    assert_eq!(encrypt("pay").err(), Some("audit_share"), "a new rate keeps the debt");
    advance(Duration::from_secs(2)).await;
    assert_eq!(encrypt("pay").err(), None);
    throttle_pay(&limits, 0);
    assert_eq!(encrypt("pay").err(), Some("audit_share"));
    let change = |action| admit(&limits, ("operators/ann", "pay"), action).err();
    assert_eq!((change(Action::BatchWriteEntries), change(Action::QuarantineIdentity)), (Some("audit_share"), None));
    limits.set_audit_pressure(AuditPressure { refuse_all: true, ..AuditPressure::default() });
    assert_eq!(encrypt("web").err(), Some("audit_full"));
    assert_eq!(admit(&limits, ("operators/ann", "pay"), Action::DisableKey).err(), None);
    assert_eq!(admit(&limits, ("operators/ann", "pay"), Action::RevokeCertificate).err(), None);
    limits.set_audit_pressure(AuditPressure::default());
    assert_eq!(encrypt("pay").err(), None);
}

#[tokio::test(start_paused = true)]
async fn agent_over_its_share_is_throttled_in_every_namespace() {
    let limits = RateLimits::new(LimitValues::new());
    let agent = Tenant::Principal(Principal::parse(AGENT).expect("valid principal"));
    limits.set_audit_pressure(AuditPressure { throttled: BTreeMap::from([(agent, 0)]), ..AuditPressure::default() });
    assert_eq!(admit(&limits, (AGENT, "pay"), Action::IssueJwtSvid).err(), Some("audit_share"));
}

/// Returns the audit bytes that operators of `pay` can write in `seconds`, with calls of 14,000 bytes.
async fn flood(limits: &RateLimits, operators: &[&str], action: Action, seconds: u64) -> u64 {
    let mut written = 0;
    for _ in 0..seconds {
        for operator in operators.repeat(20) {
            if let Ok(admission) = admit(limits, (operator, "pay"), action) {
                admission.charge_audit_bytes(14_000);
                written += 14_000;
            }
        }
        advance(Duration::from_secs(1)).await;
    }
    written
}

#[tokio::test(start_paused = true)]
async fn removing_access_has_a_reserve_instead_of_an_exemption() {
    for action in [Action::ApplyPolicies, Action::RevokeSvids, Action::RevokeRole, Action::SearchRecords] {
        let limits = limits(Limit::NamespaceAuditBytes, 1_024);
        assert!((28_000..100_000).contains(&flood(&limits, &["operators/eve"], action, 10).await));
        assert_eq!(admit(&limits, ("operators/ann", "pay"), Action::RevokeRole).err(), None, "others can stop her");
        let many = ["users/corp/a", "users/corp/b", "users/corp/c", "users/corp/d", "users/corp/e"];
        assert!(flood(&limits, &many, action, 100).await < 400_000, "more principals share one reserve");
    }
}

#[tokio::test(start_paused = true)]
async fn tenant_over_its_share_has_a_fixed_reserve() {
    let limits = RateLimits::new(LimitValues::new());
    throttle_pay(&limits, 0);
    assert_eq!(flood(&limits, &["operators/eve"], Action::ApplyPolicies, 1_000).await, 112_000);
    throttle_pay(&limits, 0);
    assert_eq!(admit(&limits, ("operators/eve", "pay"), Action::ListKeys).err(), Some("audit_share"));
}

#[tokio::test(start_paused = true)]
async fn tenants_leave_disk_space_for_admins() {
    const MIB: u64 = 1 << 20;
    let limits = RateLimits::new(LimitValues::new());
    let admitted = |free: u64, reserve_left: u64| {
        limits.set_disk_pressure(DiskPressure::from_space(free * MIB, reserve_left * MIB, 256 * MIB));
        [Action::Encrypt, Action::EnableKey, Action::WatchAgent]
            .map(|action| admit(&limits, (AGENT, ""), action).is_ok())
    };
    assert_eq!(admitted(40, 0), [true, true, true]);
    assert_eq!(admitted(30, 256), [false, false, true]);
    assert_eq!(admitted(0, 256), [true, false, true]);
    assert_eq!(admitted(0, 15), [false, false, true]);
}

#[tokio::test(start_paused = true)]
async fn rejections_become_one_event_per_interval() {
    let limits = RateLimits::new(LimitValues::new());
    throttle_pay(&limits, 0);
    let reject = |calls| (0..calls).for_each(|_| assert!(admit(&limits, (APP, "pay"), Action::Encrypt).is_err()));
    let counts = || -> Vec<_> {
        let events = limits.rejections.take(NodeId(1), Time(1), false);
        events.iter().map(|event| event.detail.get("calls").cloned()).collect()
    };
    reject(3);
    advance(Duration::from_secs(1)).await;
    assert_eq!(counts(), [Some(DetailValue::Count(3))]);
    reject(7);
    advance(Duration::from_secs(59)).await;
    assert!(counts().is_empty());
    advance(Duration::from_secs(1)).await;
    assert_eq!(counts(), [Some(DetailValue::Count(7))]);
    for number in 0..2_000 {
        assert!(admit(&limits, (format!("{APP}{number}").as_str(), "pay"), Action::Encrypt).is_err());
    }
    assert_eq!(limits.rejections.take(NodeId(1), Time(1), true).len(), 8, "the rest share one counter");
    limits.set_audit_pressure(AuditPressure { refuse_all: true, ..AuditPressure::default() });
    for number in 0..2_000 {
        assert!(admit(&limits, (APP, format!("ns-{number}").as_str()), Action::Encrypt).is_err());
    }
    assert!(limits.rejections.take(NodeId(1), Time(1), true).len() <= 1_025);
}
