//! Tests for the key lifecycle.

use super::*;
use crate::limits::{WAITING_PERIOD_DEFAULT, WAITING_PERIOD_MAX};
use crate::{UsageLimits, VersionState};

const MIN_ROTATION_PERIOD: Millis = Millis::from_secs(10);
const DAY: Millis = Millis::from_hours(24);
const MIN_PERIODS: MinPeriods = MinPeriods { rotation: MIN_ROTATION_PERIOD, waiting_period: DAY };
const PERIOD: Millis = Millis::from_secs(60);

fn at(now: u64) -> Moment {
    Moment::start(Time(now))
}

fn stamp(now: u64, revision: u64) -> ChangeStamp {
    ChangeStamp { now: at(now), revision: Revision(revision) }
}

fn material(byte: u8) -> WrappedMaterial {
    WrappedMaterial { public: vec![byte; 2], ..WrappedMaterial::symmetric(vec![byte]) }
}

fn key(period: Option<Millis>) -> (Key, KeyVersion) {
    Key::create(
        KeyId([7; 16]),
        Algorithm::Aes256Gcm,
        KeySettings::with_rotation_period(period),
        MIN_PERIODS,
        material(1),
        stamp(1_000, 5),
    )
    .expect("valid key")
}

/// Asserts that a rotation is refused with `reason` and leaves the key unchanged.
#[track_caller]
fn assert_rotation_refused(key: &mut Key, expect_last: u32, cause: RotationCause, now: u64, reason: Reason) {
    let before = key.clone();
    let refusal = key.add_version(expect_last, cause, None, material(9), stamp(now, 99)).expect_err("refused");
    assert_eq!((refusal.reason, &*key), (reason, &before));
}

#[test]
fn new_key_has_primary_version_one() {
    let (key, version) = key(None);
    assert_eq!((key.primary, key.last_version, key.enabled, key.revision), (1, 1, true, Revision(5)));
    assert_eq!(
        (version.cause, version.state, version.created),
        (RotationCause::Created, VersionState::Enabled, at(1_000))
    );
    assert_eq!((key.next_rotation_time(), key.is_rotation_due(at(u64::MAX))), (None, false));
    assert!(key.check_usable().is_ok() && version.check_usable().is_ok());
}

#[test]
fn replacement_meets_a_raised_minimum_waiting_period() {
    let own = Millis::from_days(60);
    let raised = Millis::from_days(90);
    let old = Key { waiting_period: own, ..key(None).0 };
    assert_eq!(old.inherited_settings(DAY).waiting_period, Some(own));
    assert_eq!(old.inherited_settings(raised).waiting_period, Some(raised));
}

#[test]
fn rotation_period_below_minimum_is_refused() {
    let too_short = Some(Millis(MIN_ROTATION_PERIOD.0 - 1));
    let result = Key::create(
        KeyId([7; 16]),
        Algorithm::Aes256Gcm,
        KeySettings::with_rotation_period(too_short),
        MIN_PERIODS,
        material(0),
        stamp(0, 1),
    );
    assert_eq!(result.expect_err("refused").reason, Reason::InvalidArgument);
    let (mut key, version) = key(Some(PERIOD));
    let before = key.clone();
    assert!(key.update(KeyChange::with_rotation_period(too_short), MIN_PERIODS, &version, Revision(9)).is_err());
    assert_eq!(key, before);
}

#[test]
fn repeated_rotation_adds_one_version() {
    let (mut key, _) = key(None);
    let (number, version) =
        key.add_version(1, RotationCause::Operator, None, material(2), stamp(2_000, 6)).expect("rotates");
    assert_eq!((number, key.primary, key.last_version, key.revision), (2, 2, 2, Revision(6)));
    assert_eq!((version.cause, version.created, version.wrapped), (RotationCause::Operator, at(2_000), vec![2]));
    assert_eq!(version.public, [2, 2]);
    assert_rotation_refused(&mut key, 1, RotationCause::Operator, 3_000, Reason::PreconditionFailed);
}

#[test]
fn scheduled_rotation_happens_exactly_once() {
    let (mut key, _) = key(Some(PERIOD));
    let due = 1_000 + PERIOD.0;
    assert_eq!(key.next_rotation_time(), Some(at(due).at_most(Millis::ZERO)));
    assert_rotation_refused(&mut key, 1, RotationCause::Schedule, due - 1, Reason::NotDue);
    assert!(key.is_rotation_due(at(due)));
    key.add_version(1, RotationCause::Schedule, None, material(2), stamp(due + 7, 6)).expect("due");
    assert_eq!(key.next_rotation_time(), Some(at(due + 7).at_most(PERIOD)));
    assert_rotation_refused(&mut key, 1, RotationCause::Schedule, due + 8, Reason::NotDue);
    // A proposal from before the last rotation is refused, even if a rotation is due again.
    assert_rotation_refused(&mut key, 1, RotationCause::Schedule, due + 7 + PERIOD.0, Reason::NotDue);
    assert_eq!(key.last_version, 2);
}

#[test]
fn manual_rotation_resets_schedule() {
    let (mut key, _) = key(Some(PERIOD));
    key.add_version(1, RotationCause::Operator, None, material(2), stamp(30_000, 6)).expect("rotates");
    assert_eq!(key.next_rotation_time(), Some(at(30_000).at_most(PERIOD)));
    assert_rotation_refused(&mut key, 2, RotationCause::Schedule, 1_000 + PERIOD.0, Reason::NotDue);
}

#[test]
fn disabled_key_cannot_be_used_or_rotated() {
    let (mut key, _) = key(Some(PERIOD));
    assert_eq!(key.set_enabled(false, Revision(8)), Ok(true));
    assert_eq!(key.set_enabled(false, Revision(9)), Ok(false), "already disabled");
    assert_eq!(key.revision, Revision(8));
    assert_eq!(key.check_usable().expect_err("disabled").reason, Reason::KeyDisabled);
    assert_eq!((key.next_rotation_time(), key.is_rotation_due(at(u64::MAX))), (None, false));
    assert_rotation_refused(&mut key, 1, RotationCause::Schedule, u64::MAX, Reason::KeyDisabled);
    assert_rotation_refused(&mut key, 1, RotationCause::Operator, 2_000, Reason::KeyDisabled);
    assert_eq!(key.set_enabled(true, Revision(10)), Ok(true));
    assert!(key.is_rotation_due(at(1_000).after(PERIOD)), "rotation that became due while disabled is still due");
}

#[test]
fn disabled_version_is_unusable() {
    let (_, mut version) = key(None);
    assert_eq!(version.set_enabled(false, Revision(8)), Ok(true));
    assert_eq!(version.set_enabled(false, Revision(9)), Ok(false));
    assert_eq!(version.revision, Revision(8));
    assert_eq!(version.check_usable().expect_err("disabled").reason, Reason::KeyDisabled);
    assert!(version.set_enabled(true, Revision(10)) == Ok(true) && version.check_usable().is_ok());
}

#[test]
fn shortened_period_counts_from_primary_activation() {
    let (mut key, version) = key(Some(Millis::from_days(90)));
    key.update(KeyChange::with_rotation_period(Some(PERIOD)), MIN_PERIODS, &version, Revision(6)).expect("set");
    assert_eq!((key.next_rotation_time(), key.revision), (Some(at(1_000).at_most(PERIOD)), Revision(6)));
    key.update(KeyChange::with_rotation_period(None), MIN_PERIODS, &version, Revision(7)).expect("cleared");
    assert_eq!((key.next_rotation_time(), key.rotation), (None, None));
}

#[test]
fn update_preserves_unspecified_settings() {
    let (mut key, version) = key(Some(PERIOD));
    let labels = Labels::new([("team", "pay")]).expect("labels");
    let change = KeyChange { labels: Some(labels.clone()), deletion_protection: Some(true), ..KeyChange::default() };
    key.update(change, MIN_PERIODS, &version, Revision(6)).expect("changed");
    assert_eq!(
        (&key.labels, key.deletion_protection, key.next_rotation_time()),
        (&labels, true, Some(at(1_000).at_most(PERIOD)))
    );
    key.update(KeyChange::with_rotation_period(None), MIN_PERIODS, &version, Revision(7)).expect("changed");
    assert_eq!((&key.labels, key.deletion_protection, key.next_rotation_time()), (&labels, true, None));

    // An update is atomic.
    let before = key.clone();
    let change = KeyChange {
        labels: Some(Labels::default()),
        rotation_period: Some(Some(Millis::ZERO)),
        deletion_protection: Some(false),
        ..KeyChange::default()
    };
    assert_eq!(
        key.update(change, MIN_PERIODS, &version, Revision(8)).expect_err("period is too short").reason,
        Reason::InvalidArgument
    );
    assert_eq!(key, before);
}

#[test]
fn deletion_protection_blocks_destruction() {
    let (mut key, mut version) = key(None);
    version.set_enabled(false, Revision(6)).expect("disabled");
    let protect = |on| KeyChange { deletion_protection: Some(on), ..KeyChange::default() };
    key.update(protect(true), MIN_PERIODS, &version, Revision(7)).expect("changed");
    assert_eq!(key.check_destruction(1, &version).expect_err("protected").reason, Reason::PreconditionFailed);
    key.update(protect(false), MIN_PERIODS, &version, Revision(8)).expect("changed");
    assert_eq!(key.check_destruction(1, &version), Ok(()));
}

#[test]
fn version_count_is_limited() {
    let (mut key, _) = key(None);
    key.version_count = KEY_VERSIONS_MAX - 1;
    key.add_version(1, RotationCause::Operator, None, material(2), stamp(2, 6)).expect("last allowed version");
    assert_rotation_refused(&mut key, 2, RotationCause::Operator, 3, Reason::LimitExceeded);
    key.version_count = 1;
    key.last_version = u32::MAX;
    assert_rotation_refused(&mut key, u32::MAX, RotationCause::Operator, 3, Reason::LimitExceeded);
}

#[test]
fn backup_restore_skips_version_numbers() {
    for (last, next) in [(1, 65_536), (32_767, 65_536), (32_769, 131_072), (65_535, 131_072), (65_536, 131_072)] {
        let (mut key, _) = key(None);
        key.last_version = last;
        key.skip_lost_versions(1, Revision(9));
        assert_eq!((key.next_version(), key.primary, key.revision), (Ok(next), 1, Revision(9)), "{last}");
    }
    let (mut key, _) = key(None);
    key.last_version = u32::MAX - 9;
    key.skip_lost_versions(1, Revision(9));
    assert!(key.last_version >= u32::MAX - 9, "version number must not decrease");
}

/// If one backup is restored twice, the second restore must not reuse version numbers allocated after the first.
#[test]
fn each_generation_gets_distinct_version_numbers() {
    let next = |generations| {
        let (mut key, _) = key(None);
        key.skip_lost_versions(generations, Revision(9));
        key.next_version()
    };
    assert_eq!((next(1), next(2), next(3)), (Ok(65_536), Ok(131_072), Ok(196_608)));
    assert!(next(u32::MAX).is_err(), "version numbers must not be reused");
}

#[test]
fn destruction_requires_disabling_and_is_permanent() {
    let refusal_reason = |result: Result<(), Refusal>| result.err().map(|refusal| refusal.reason);
    let (mut key, mut version) = key(Some(PERIOD));
    assert_eq!(refusal_reason(key.check_destruction(1, &version)), Some(Reason::PreconditionFailed));
    // Either the version or its key must be disabled.
    let mut disabled = version.clone();
    disabled.set_enabled(false, Revision(6)).expect("disabled");
    assert!(key.check_destruction(1, &disabled).is_ok());
    key.set_enabled(false, Revision(7)).expect("disabled");
    assert!(key.check_destruction(1, &version).is_ok());

    version.destroy(stamp(3_000, 8));
    assert!(version.wrapped.is_empty() && version.revision == Revision(8));
    assert_eq!(version.public, [1, 1], "public key is kept so that signatures remain verifiable");
    assert_eq!(refusal_reason(version.check_usable()), Some(Reason::KeyDestroyed));
    assert_eq!(refusal_reason(key.check_destruction(1, &version)), Some(Reason::KeyDestroyed));
    assert_eq!(refusal_reason(version.set_enabled(true, Revision(9)).map(drop)), Some(Reason::KeyDestroyed));

    key.destroy(stamp(3_000, 8));
    assert_eq!(refusal_reason(key.check_usable()), Some(Reason::KeyDestroyed));
    assert_eq!(refusal_reason(key.set_enabled(true, Revision(9)).map(drop)), Some(Reason::KeyDestroyed));
    assert_rotation_refused(&mut key, 1, RotationCause::Operator, 4_000, Reason::KeyDestroyed);
    assert_eq!(key.next_rotation_time(), None);
}

#[test]
fn scheduled_destruction_blocks_use_and_is_cancelable() {
    let refusal_reason = |result: Result<(), Refusal>| result.err().map(|refusal| refusal.reason);
    let (mut key, mut version) = key(Some(PERIOD));
    assert_eq!(key.waiting_period, WAITING_PERIOD_DEFAULT);
    key.set_enabled(false, Revision(6)).expect("disabled");
    let scheduled = key.destruction_schedule(DAY, true, at(5_000));
    assert_eq!(
        scheduled,
        ScheduledDestruction {
            due: at(5_000).at_least(WAITING_PERIOD_DEFAULT),
            urgent: true,
            period: Some(WAITING_PERIOD_DEFAULT)
        }
    );
    let raised = Millis::from_days(90);
    assert_eq!(
        key.destruction_schedule(raised, false, at(5_000)).due,
        at(5_000).at_least(raised),
        "a raised namespace minimum applies"
    );
    assert_eq!([4_999, 5_000].map(|now| scheduled.is_due(at(now).after(WAITING_PERIOD_DEFAULT))), [false, true]);

    key.schedule_destruction(scheduled, stamp(5_000, 7));
    version.schedule_destruction(scheduled, stamp(5_000, 7));
    assert_eq!(
        (refusal_reason(key.check_usable()), refusal_reason(version.check_usable())),
        (Some(Reason::KeyDisabled), Some(Reason::KeyDisabled))
    );
    assert_eq!(refusal_reason(key.set_enabled(true, Revision(8)).map(drop)), Some(Reason::PreconditionFailed));
    assert_eq!(refusal_reason(version.set_enabled(true, Revision(8)).map(drop)), Some(Reason::PreconditionFailed));
    assert_eq!((key.set_enabled(false, Revision(8)), version.set_enabled(false, Revision(8))), (Ok(false), Ok(false)));
    assert_eq!((key.next_rotation_time(), version.wrapped.len()), (None, 1), "key material is kept until destruction");

    key.restore(stamp(6_000, 9)).expect("not destroyed yet");
    version.restore(1, stamp(6_000, 9)).expect("not destroyed yet");
    assert_eq!((key.enabled, version.state), (false, VersionState::Disabled), "stays disabled after restore");
    assert_eq!(refusal_reason(key.restore(stamp(6_000, 10))), Some(Reason::PreconditionFailed));
    assert_eq!(refusal_reason(version.restore(1, stamp(6_000, 10))), Some(Reason::PreconditionFailed));
    key.set_enabled(true, Revision(11)).expect("enables");
    version.set_enabled(true, Revision(11)).expect("enables");
    assert_eq!(key.check_version_usable(1, &version), Ok(()));

    version.destroy(stamp(7_000, 12));
    key.destroy(stamp(7_000, 12));
    assert_eq!(refusal_reason(key.restore(stamp(7_000, 13))), Some(Reason::KeyDestroyed));
    assert_eq!(refusal_reason(version.restore(1, stamp(7_000, 13))), Some(Reason::KeyDestroyed));
}

/// A restore restarts the waiting period, because the destruction may have been canceled after the backup was taken.
#[test]
fn backup_restore_restarts_waiting_period() {
    let mut scheduled = ScheduledDestruction { due: at(5_000).at_least(Millis::ZERO), urgent: true, period: None };
    scheduled.restart(DAY, at(9_000));
    assert_eq!(scheduled.due, at(9_000).at_least(DAY));
    scheduled.restart(DAY, at(0));
    assert_eq!(scheduled.due, at(9_000).at_least(DAY), "due time must not move earlier");
}

#[test]
fn waiting_period_must_be_in_range() {
    let create_with = |period| {
        let settings = KeySettings { waiting_period: period, ..KeySettings::default() };
        let result = Key::create(KeyId([7; 16]), Algorithm::Aes256Gcm, settings, MIN_PERIODS, material(0), stamp(0, 1));
        result.map(|(key, _)| key.waiting_period).map_err(|refusal| refusal.reason)
    };
    assert_eq!((create_with(Some(DAY)), create_with(None)), (Ok(DAY), Ok(WAITING_PERIOD_DEFAULT)));
    for period in [Millis(DAY.0 - 1), Millis(WAITING_PERIOD_MAX.0 + 1), Millis::ZERO] {
        assert_eq!(create_with(Some(period)), Err(Reason::InvalidArgument));
    }
    let (mut key, version) = key(None);
    let change = |period| KeyChange { waiting_period: Some(period), ..KeyChange::default() };
    assert!(key.update(change(Millis(DAY.0 - 1)), MIN_PERIODS, &version, Revision(7)).is_err());
    key.update(change(DAY), MIN_PERIODS, &version, Revision(7)).expect("changed");
    assert_eq!(key.waiting_period, DAY);
}

#[test]
fn pre_active_version_is_unusable_until_activated() {
    let refusal_reason = |result: Result<(), Refusal>| result.err().map(|refusal| refusal.reason);
    let (mut key, _) = key(Some(PERIOD));
    let due = key.next_rotation_time();
    let (two, mut next) = key.add_pre_active(1, material(2), stamp(2_000, 6)).expect("adds");
    assert_eq!((two, key.primary, key.last_version, key.next_rotation_time()), (2, 1, 2, due));
    assert_eq!(
        (next.state, next.activated, refusal_reason(next.check_usable())),
        (VersionState::PreActive, None, Some(Reason::KeyDisabled))
    );
    assert_eq!(refusal_reason(next.set_enabled(true, Revision(7)).map(drop)), Some(Reason::PreconditionFailed));
    assert_eq!(
        key.add_pre_active(1, material(3), stamp(2_500, 7)).expect_err("add_pre_active should fail").reason,
        Reason::PreconditionFailed
    );

    // Disabling and re-enabling a pre-active version returns it to pre-active.
    next.set_enabled(false, Revision(7)).expect("disabled");
    assert_eq!(next.set_enabled(true, Revision(8)), Ok(true));
    assert_eq!(next.state, VersionState::PreActive);
    key.activate(two, &mut next, stamp(3_000, 8)).expect("activates");
    assert_eq!((key.primary, next.state, next.activated), (2, VersionState::Enabled, Some(at(3_000))));
    assert_eq!(key.next_rotation_time(), Some(at(3_000).at_most(PERIOD)), "rotation period counts from activation");
    key.update(KeyChange::with_rotation_period(Some(PERIOD)), MIN_PERIODS, &next, Revision(9)).expect("set");
    assert_eq!(key.next_rotation_time(), Some(at(3_000).at_most(PERIOD)));
    assert_eq!(
        refusal_reason(key.activate(two, &mut next, stamp(4_000, 9))),
        Some(Reason::PreconditionFailed),
        "twice"
    );

    // A pre-active version older than the primary cannot be activated.
    let (three, mut late) = key.add_pre_active(2, material(3), stamp(4_000, 10)).expect("adds");
    key.add_version(3, RotationCause::Operator, None, material(4), stamp(5_000, 11)).expect("rotates");
    let before = (key.clone(), late.clone());
    assert_eq!(refusal_reason(key.activate(three, &mut late, stamp(6_000, 12))), Some(Reason::PreconditionFailed));
    assert_eq!((key, late), before);
}

#[test]
fn versions_below_minimum_are_unusable() {
    let (mut key, one) = key(None);
    let (_, two) = key.add_version(1, RotationCause::Operator, None, material(2), stamp(2_000, 6)).expect("rotates");
    let set_min_version = |version| KeyChange { min_version: Some(version), ..KeyChange::default() };
    for invalid in [0, 3] {
        let refusal =
            key.update(set_min_version(invalid), MIN_PERIODS, &two, Revision(7)).expect_err("version does not exist");
        assert_eq!(refusal.reason, Reason::InvalidArgument);
    }
    key.update(set_min_version(2), MIN_PERIODS, &two, Revision(7)).expect("raised");
    assert_eq!(
        key.check_version_usable(1, &one).expect_err("check_version_usable should fail").reason,
        Reason::VersionTooOld
    );
    assert_eq!(key.check_version_usable(2, &two), Ok(()));
    key.update(set_min_version(1), MIN_PERIODS, &two, Revision(8)).expect("lowered");
    assert_eq!(key.check_version_usable(1, &one), Ok(()));
}

#[test]
fn masking_key_rotates_only_manually() {
    let create =
        |settings| Key::create(KeyId([7; 16]), Algorithm::Aes256Siv, settings, MIN_PERIODS, material(1), stamp(0, 1));
    let limit = UsageLimits { uses: Some(1_000_000), bytes: None };
    let by_usage = UsagePolicy { rotate_after: limit, ..UsagePolicy::default() };
    let with_usage = |usage| KeySettings { usage, ..KeySettings::default() };
    for settings in [KeySettings::with_rotation_period(Some(DAY)), with_usage(by_usage)] {
        assert!(create(settings).expect_err("refused").message.contains("cannot rotate automatically"));
    }
    let limited = with_usage(UsagePolicy { usage_limit: limit, ..UsagePolicy::default() });
    let (mut key, version) = create(limited).expect("valid key");
    let usage_change = KeyChange { usage: crate::UsageChange::from_policy(by_usage), ..KeyChange::default() };
    for change in [KeyChange::with_rotation_period(Some(DAY)), usage_change] {
        let refusal = key.update(change, MIN_PERIODS, &version, Revision(2)).expect_err("refused");
        assert!(refusal.message.contains("cannot rotate automatically"), "{refusal}");
    }
    // A restore makes other keys with a usage limit rotate.
    key.skip_lost_versions(1, Revision(3));
    let last = key.last_version;
    assert_rotation_refused(&mut key, last, RotationCause::Count, 0, Reason::NotDue);
    assert!(key.add_version(last, RotationCause::Operator, None, material(2), stamp(0, 4)).is_ok());
}

fn key_with_policy(usage: UsagePolicy) -> (Key, KeyVersion) {
    let settings = KeySettings { usage, ..KeySettings::default() };
    Key::create(KeyId([7; 16]), Algorithm::Aes256Gcm, settings, MIN_PERIODS, material(1), stamp(1_000, 5))
        .expect("valid key")
}

fn granted_usage(uses: u64) -> VersionUsage {
    VersionUsage { granted: Usage { uses, bytes: 0 }, ..VersionUsage::new(at(1_000)) }
}

#[test]
fn usage_threshold_triggers_rotation() {
    let rotate_after = UsageLimits { uses: Some(1_000), bytes: None };
    let (mut key, _) = key_with_policy(UsagePolicy { rotate_after, ..UsagePolicy::default() });
    assert!(
        !key.is_usage_rotation_due(None)
            && !key.is_usage_rotation_due(Some(&granted_usage(999)))
            && key.is_usage_rotation_due(Some(&granted_usage(1_000)))
    );
    assert_rotation_refused(&mut key, 1, RotationCause::Count, 2_000, Reason::NotDue);
    let result = key.add_version(1, RotationCause::Count, Some(&granted_usage(1_000)), material(2), stamp(2_000, 6));
    assert_eq!(result.map(|(number, row)| (number, row.cause)), Ok((2, RotationCause::Count)));
    // A leader that has not seen the rotation proposes it again with a stale `expected_last_version`.
    let retry = key.add_version(1, RotationCause::Count, Some(&granted_usage(1_000)), material(3), stamp(2_001, 7));
    assert_eq!(retry.expect_err("refused").reason, Reason::NotDue);
    key.enabled = false;
    assert!(!key.is_usage_rotation_due(Some(&granted_usage(9_999))));
}

#[test]
fn backup_restore_exhausts_versions_with_usage_limit() {
    let usage_limit = UsageLimits { uses: Some(10_000), bytes: None };
    let (mut key, version) = key_with_policy(UsagePolicy { usage_limit, ..UsagePolicy::default() });
    let mut row = granted_usage(0);
    let amount = Usage { uses: 1, bytes: 5 };
    assert_eq!(key.grant_quota(1, &version, &mut row, amount, 3, at(2_000)).map(|block| block.uses), Ok(416));
    key.skip_lost_versions(1, Revision(6));
    let refusal =
        key.grant_quota(1, &version, &mut row, amount, 3, at(2_000)).expect_err("usage before the restore is unknown");
    assert_eq!(refusal.reason, Reason::UsageExhausted);
    assert!(key.is_usage_rotation_due(None), "rotation is due");
    let expect_last = key.last_version;
    let (number, next) = key
        .add_version(expect_last, RotationCause::Count, None, material(2), stamp(2_000, 7))
        .expect("due after a restore");
    assert_eq!(number, 65_536);
    assert!(
        !key.is_usage_rotation_due(None)
            && key.grant_quota(number, &next, &mut granted_usage(0), amount, 3, at(2_000)).is_ok()
    );
    // A key without a usage limit is unaffected.
    let (mut unlimited, _) = self::key(None);
    unlimited.skip_lost_versions(1, Revision(6));
    assert!(!unlimited.is_exhausted_by_restore(1) && !unlimited.is_usage_rotation_due(None));
}

#[test]
fn quota_is_granted_only_for_usable_versions() {
    let usage_limit = UsageLimits { uses: Some(10_000), bytes: None };
    let (mut key, mut version) = key_with_policy(UsagePolicy { usage_limit, ..UsagePolicy::default() });
    let grant = |key: &Key, version: &KeyVersion| {
        key.grant_quota(1, version, &mut granted_usage(0), Usage { uses: 1, bytes: 5 }, 3, at(2_000))
            .map_err(|refusal| refusal.reason)
    };
    assert!(grant(&key, &version).is_ok());
    version.set_enabled(false, Revision(6)).expect("disables");
    assert_eq!(grant(&key, &version), Err(Reason::KeyDisabled));
    version.set_enabled(true, Revision(7)).expect("enables");
    key.min_version = 2;
    assert_eq!(grant(&key, &version), Err(Reason::VersionTooOld));
    let (unlimited, version) = self::key(None);
    assert_eq!(grant(&unlimited, &version), Err(Reason::PreconditionFailed));
}

#[test]
fn jitter_persists_until_period_is_removed() {
    let (mut key, version) = key(Some(PERIOD));
    let jitter = |key: &Key| key.rotation.map(|rotation| rotation.jitter);
    let change = |jitter| KeyChange { rotation_jitter: Some(jitter), ..KeyChange::default() };
    key.update(change(Millis::from_secs(20)), MIN_PERIODS, &version, Revision(6)).expect("changes");
    assert_eq!(jitter(&key), Some(Millis::from_secs(20)));
    let longer = Some(Millis::from_secs(600));
    key.update(KeyChange::with_rotation_period(longer), MIN_PERIODS, &version, Revision(7)).expect("changes");
    assert_eq!(jitter(&key), Some(Millis::from_secs(20)));
    key.update(KeyChange::with_rotation_period(None), MIN_PERIODS, &version, Revision(8)).expect("changes");
    assert_eq!(key.rotation, None);
    let refusal = key
        .update(change(Millis::from_secs(20)), MIN_PERIODS, &version, Revision(9))
        .expect_err("jitter requires a period");
    assert_eq!(refusal.reason, Reason::InvalidArgument);
    let settings = KeySettings { rotation_jitter: Millis(1), ..KeySettings::default() };
    let result = Key::create(KeyId([7; 16]), Algorithm::Aes256Gcm, settings, MIN_PERIODS, material(1), stamp(1_000, 5));
    assert_eq!(result.expect_err("jitter requires a period").reason, Reason::InvalidArgument);
}
