//! Tests for quota blocks, usage limits and usage-based rotation.

use proptest::prelude::*;

use super::*;

fn uses(uses: u64) -> UsageLimits {
    UsageLimits { uses: Some(uses), bytes: None }
}

fn bytes(bytes: u64) -> UsageLimits {
    UsageLimits { uses: None, bytes: Some(bytes) }
}

fn limit_policy(usage_limit: UsageLimits) -> UsagePolicy {
    UsagePolicy { usage_limit, ..UsagePolicy::default() }
}

fn at(now: u64) -> Moment {
    Moment::start(Time(now))
}

fn new_usage() -> VersionUsage {
    VersionUsage::new(at(0))
}

fn refusal_reason<T: std::fmt::Debug>(outcome: Result<T, Refusal>) -> Reason {
    outcome.expect_err("refused").reason
}

const ONE_USE: Usage = Usage { uses: 1, bytes: 10 };

#[test]
fn block_is_fraction_of_remaining_quota() {
    let mut used = new_usage();
    // The first block is 10,000 / (8 · 3). The second is the same fraction of the remainder.
    assert_eq!(used.grant(&limit_policy(uses(10_000)), ONE_USE, 3, at(1)).map(|block| block.uses), Ok(416));
    assert_eq!(used.grant(&limit_policy(uses(10_000)), ONE_USE, 3, at(2)).map(|block| block.uses), Ok(399));
    assert_eq!((used.granted, used.since, used.last_grant_time), (Usage { uses: 815, bytes: 0 }, at(0), Time(2)));
    let largest = new_usage().grant(&limit_policy(uses(USAGE_LIMIT_MAX)), ONE_USE, 1, at(1)).expect("granted");
    assert_eq!(largest.uses, USAGE_BLOCK_USES_MAX);
}

#[test]
fn unlimited_fields_are_not_counted() {
    let mut used = new_usage();
    let block = used.grant(&limit_policy(bytes(1_000_000)), ONE_USE, 3, at(1)).expect("granted");
    assert_eq!((block.uses, used.granted.uses), (u64::MAX, 0));
    assert_eq!((block.bytes, used.granted.bytes), (41_666, 41_666));
}

#[test]
fn large_request_is_granted_while_quota_remains() {
    let policy = limit_policy(bytes(100_000));
    let large = Usage { uses: 1, bytes: 65_536 };
    let mut used = new_usage();
    assert_eq!(used.grant(&policy, large, 3, at(1)).map(|block| block.bytes), Ok(65_536));
    let before = used;
    assert_eq!(refusal_reason(used.grant(&policy, large, 3, at(1))), Reason::UsageExhausted);
    assert_eq!(used, before, "a refused grant must not consume quota");
    assert!(used.grant(&policy, ONE_USE, 3, at(1)).is_ok());
}

#[test]
fn rotation_threshold_does_not_block_grants() {
    let policy = UsagePolicy { rotate_after: uses(2_400), ..UsagePolicy::default() };
    let mut used = new_usage();
    let blocks: Vec<u64> = (0..30)
        .map(|_| used.grant(&policy, ONE_USE, 3, at(1)).expect("a rotation threshold never refuses a grant").uses)
        .collect();
    assert_eq!(blocks, vec![100; 30]);
    assert!(policy.rotate_after.is_reached_by(used.granted));
}

#[test]
fn levels_change_at_80_and_95_percent() {
    let policy = limit_policy(uses(100));
    let level = |uses| policy.level(Usage { uses, bytes: u64::MAX });
    assert_eq!((level(79), level(80)), (UsageLevel::Low, UsageLevel::Warning));
    assert_eq!((level(94), level(95)), (UsageLevel::Warning, UsageLevel::Critical));
    assert_eq!((level(99), level(100)), (UsageLevel::Critical, UsageLevel::Exhausted));
    assert_eq!(limit_policy(bytes(10)).level(Usage { uses: u64::MAX, bytes: 8 }), UsageLevel::Warning);
    assert_eq!(limit_policy(uses(u64::MAX)).level(Usage { uses: u64::MAX - 1, bytes: 0 }), UsageLevel::Critical);
    assert_eq!(UsagePolicy::default().level(Usage { uses: u64::MAX, bytes: u64::MAX }), UsageLevel::Low);
}

#[test]
fn invalid_usage_limits_are_refused() {
    let check =
        |rotate_after, usage_limit, algorithm: Algorithm| UsagePolicy { rotate_after, usage_limit }.check(algorithm);
    let none = UsageLimits::default();
    for (rotate_after, usage_limit) in [
        (none, uses(0)),
        (none, bytes(0)),
        (uses(ROTATE_AFTER_USES_MIN - 1), none),
        (bytes(ROTATE_AFTER_BYTES_MIN - 1), none),
        (uses(10_001), uses(10_000)),
        (none, uses(USAGE_LIMIT_MAX + 1)),
        (uses(1_000), bytes(1_000_000)),
        (bytes(u64::MAX), none),
    ] {
        assert_eq!(refusal_reason(check(rotate_after, usage_limit, Algorithm::Aes256Gcm)), Reason::InvalidArgument);
    }
    assert_eq!(check(uses(10_000), uses(10_000), Algorithm::HmacSha256), Ok(()));
    assert_eq!(check(none, none, Algorithm::RsaOaep2048Sha256), Ok(()));
    assert_eq!(refusal_reason(check(none, uses(5), Algorithm::RsaOaep2048Sha256)), Reason::InvalidArgument);
}

#[test]
fn limits_are_updated_independently() {
    let both = limit_policy(UsageLimits { uses: Some(10), bytes: Some(20) });
    let change = |uses, bytes| UsageChange { usage_limit: LimitsChange { uses, bytes }, ..UsageChange::default() };
    let changed = |change| both.with_change(change, Algorithm::Aes256Gcm).expect("changes").usage_limit;
    assert_eq!(changed(change(Some(Some(30)), None)), UsageLimits { uses: Some(30), bytes: Some(20) });
    assert_eq!(changed(change(None, Some(None))), uses(10));
    assert_eq!(changed(UsageChange::default()), both.usage_limit);
    assert!(change(Some(None), None).changes_usage_limit() && !UsageChange::default().changes_usage_limit());
    assert_eq!(
        refusal_reason(both.with_change(change(Some(Some(0)), None), Algorithm::Aes256Gcm)),
        Reason::InvalidArgument
    );
}

#[test]
fn forecast_extrapolates_average_rate() {
    let mut used = new_usage();
    let minute = MIN_FORECAST_WINDOW.0;
    assert_eq!(used.forecast(&uses(1_000), 3, at(minute)), None);
    used.granted = Usage { uses: 250, bytes: 0 };
    used.blocks = 7;
    assert_eq!(used.forecast(&uses(1_000), 3, at(minute - 1)), None, "too early for a forecast");
    let few = VersionUsage { blocks: 6, ..used };
    assert_eq!(few.forecast(&uses(1_000), 3, at(minute)), None, "too few blocks for a forecast");
    assert_eq!(used.forecast(&uses(1_000), 3, at(minute)), Some(Time(4 * minute)));
    let ahead = Moment { wall: Time(1_000 * minute), ..at(minute) };
    assert_eq!(used.forecast(&uses(1_000), 3, ahead), Some(Time(1_003 * minute)), "the rate is by running time");
    let either = UsageLimits { uses: Some(1_000), bytes: Some(1) };
    assert_eq!(used.forecast(&either, 3, at(minute)), Some(Time(4 * minute)));
    used.granted.uses = 1_000;
    used.last_grant_time = Time(600);
    assert_eq!(used.forecast(&uses(1_000), 3, at(700)), Some(Time(600)), "reached");
}

/// A node that requests only operations (`uses`) must not also be granted `bytes`, which would be counted but never
/// consumed.
#[test]
fn only_requested_fields_are_granted() {
    let policy = limit_policy(UsageLimits { uses: Some(10_000), bytes: Some(1_000_000) });
    let mut used = new_usage();
    let uses_only = used.grant(&policy, Usage { uses: 1, bytes: 0 }, 3, at(1));
    assert_eq!((uses_only, used.granted), (Ok(Usage { uses: 416, bytes: 0 }), Usage { uses: 416, bytes: 0 }));
    let bytes_only = used.grant(&policy, Usage { uses: 0, bytes: 1 }, 3, at(1));
    assert_eq!(bytes_only, Ok(Usage { uses: 0, bytes: 41_666 }));
}

/// The remaining quota may be smaller than the next message, so rotation must not wait until it reaches zero.
#[test]
fn rotation_is_due_before_limit_blocks_messages() {
    let both = UsagePolicy { rotate_after: bytes(2 << 20), usage_limit: bytes(2 << 20) };
    let is_due_at = |bytes| both.is_rotation_due(Usage { uses: 0, bytes });
    assert!(!is_due_at(0) && !is_due_at((2 << 20) - 65_536) && is_due_at((2 << 20) - 65_535) && is_due_at(2 << 20));
    let by_uses = UsagePolicy { rotate_after: uses(5_000), usage_limit: bytes(2 << 20) };
    assert!(by_uses.is_rotation_due(Usage { uses: 7, bytes: 2 << 20 }));
    assert!(!limit_policy(uses(5)).is_rotation_due(Usage { uses: 5, bytes: 0 }), "no rotation threshold is set");
}

proptest! {
    /// For any number of nodes and any request sizes, the granted total never exceeds the hard limit.
    #[test]
    fn granted_total_never_exceeds_usage_limit(
        limits in (1_u64..20_000, 1_u64..20_000_000),
        requests in proptest::collection::vec((1_u64..50, 0_u64..70_000, 1_u64..8), 1..400),
        rotate in any::<bool>(),
    ) {
        let rotate_after = if rotate { UsageLimits { uses: Some(limits.0), bytes: Some(limits.1) } } else { UsageLimits::default() };
        let policy = UsagePolicy { rotate_after, usage_limit: UsageLimits { uses: Some(limits.0), bytes: Some(limits.1) } };
        let mut used = new_usage();
        let mut total = Usage::default();
        for (uses, bytes, nodes) in requests {
            let min_amount = Usage { uses, bytes };
            match used.grant(&policy, min_amount, nodes, at(1)) {
                Ok(block) => {
                    prop_assert!(block.checked_sub(min_amount).is_some(), "granted less than requested");
                    total = total.saturating_add(block);
                }
                Err(refusal) => prop_assert_eq!(refusal.reason, Reason::UsageExhausted),
            }
            prop_assert!(total.uses <= limits.0 && total.bytes <= limits.1);
            prop_assert_eq!(total, used.granted);
        }
    }
}
