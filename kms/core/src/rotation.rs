//! Rotation schedules. Whether a rotation is due is computed from the key's state, so checking has no side effects.

use serde::{Deserialize, Serialize};
use types::{EarlierDeadline, KeyId, Millis, Moment, Refusal, named_enum};

use crate::limits::ROTATION_PERIOD_MAX;

/// A key's rotation schedule. After an outage only one rotation is due, however many periods were missed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rotation {
    /// Maximum time between rotations.
    pub period: Millis,
    /// Maximum time by which a rotation is brought forward. Each version gets its own offset, so that keys created
    /// together do not rotate together.
    pub jitter: Millis,
    /// When the next rotation is due.
    pub next_due: EarlierDeadline,
}

/// A key's primary version and the time at which it became primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PrimaryVersion {
    pub(crate) key: KeyId,
    pub(crate) version: u32,
    pub(crate) since: Moment,
}

named_enum! {
    /// The reason that a version was created.
    #[derive(Serialize, Deserialize)]
    pub enum RotationCause {
        /// The first version of a key.
        Created = "CREATED",
        /// An operator requested the rotation.
        Operator = "OPERATOR",
        /// The rotation schedule was due.
        Schedule = "SCHEDULE",
        /// The previous version reached its rotation threshold for uses or bytes.
        Count = "COUNT",
        /// A compromised node could unwrap the previous version.
        Compromise = "COMPROMISE",
    }
}

impl Rotation {
    /// Creates a schedule that counts from the activation of the primary version.
    ///
    /// If the primary is older than the period, rotation is due immediately. Shortening a period therefore takes
    /// effect, and saving the same period again does not postpone rotation.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the period is below the namespace's `min_period` or above ten years, or if the
    /// jitter exceeds half the period or could shorten it below `min_period`.
    pub(crate) fn new(
        period: Millis,
        jitter: Millis,
        min_period: Millis,
        primary: PrimaryVersion,
    ) -> Result<Self, Refusal> {
        if period < min_period || period > ROTATION_PERIOD_MAX {
            let message = format!(
                "rotation period {period} is out of range: use a value from {min_period} to {ROTATION_PERIOD_MAX}"
            );
            return Err(Refusal::invalid(message));
        }
        let max_jitter = Millis(period.0 / 2).min(Millis(period.0.saturating_sub(min_period.0)));
        if jitter > max_jitter {
            let message = format!(
                "rotation jitter {jitter} exceeds the maximum of {max_jitter}: it must be at most half the period and must not \
                 shorten the period below the namespace minimum of {min_period}"
            );
            return Err(Refusal::invalid(message));
        }
        Ok(Self { period, jitter, next_due: EarlierDeadline::NEVER }.after_rotation(primary))
    }

    /// Returns the schedule after `primary` has become the primary version.
    #[must_use]
    pub(crate) fn after_rotation(self, primary: PrimaryVersion) -> Self {
        let PrimaryVersion { key, version, since } = primary;
        let offset = match self.jitter.0.checked_add(1) {
            Some(modulus @ 2..) => {
                let digest =
                    crypto::hash::sha256(&[b"rotation jitter", key.0.as_slice(), &version.to_be_bytes()].concat());
                let (first, _) = digest.split_first_chunk::<8>().unwrap_or((&[0; 8], &[]));
                u64::from_be_bytes(*first) % modulus
            }
            _ => 0,
        };
        Self { next_due: since.at_most(Millis(self.period.0.saturating_sub(offset))), ..self }
    }
}

impl RotationCause {
    /// Whether the leader performs such a rotation without a request.
    #[must_use]
    pub const fn is_automatic(self) -> bool {
        matches!(self, Self::Schedule | Self::Count | Self::Compromise)
    }
}

#[cfg(test)]
mod tests {
    use types::Time;

    use super::*;

    const MIN_PERIOD: Millis = Millis::from_hours(1);

    fn primary_version(version: u32, since: Time) -> PrimaryVersion {
        PrimaryVersion { key: KeyId([7; 16]), version, since: Moment::start(since) }
    }

    fn new_schedule(period: Millis, jitter: Millis) -> Result<Rotation, types::Reason> {
        Rotation::new(period, jitter, MIN_PERIOD, primary_version(1, Time(0))).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn period_must_be_in_range() {
        assert!(new_schedule(MIN_PERIOD, Millis::ZERO).is_ok());
        assert!(new_schedule(ROTATION_PERIOD_MAX, Millis::ZERO).is_ok());
        for period in [Millis::ZERO, Millis(MIN_PERIOD.0 - 1), Millis(ROTATION_PERIOD_MAX.0 + 1)] {
            assert_eq!(new_schedule(period, Millis::ZERO), Err(types::Reason::InvalidArgument));
        }
    }

    #[test]
    fn jitter_respects_half_period_and_minimum() {
        let day = Millis::from_days(1);
        assert!(new_schedule(day, Millis(day.0 / 2)).is_ok());
        assert_eq!(new_schedule(day, Millis(day.0 / 2 + 1)), Err(types::Reason::InvalidArgument));
        let short = Millis(MIN_PERIOD.0 + 60_000);
        assert!(new_schedule(short, Millis::from_secs(60)).is_ok());
        assert_eq!(new_schedule(short, Millis::from_secs(61)), Err(types::Reason::InvalidArgument));
    }

    #[test]
    fn only_one_rotation_is_due_after_outage() {
        let rotation = Rotation::new(MIN_PERIOD, Millis::ZERO, MIN_PERIOD, primary_version(1, Time(1_000)))
            .expect("valid schedule");
        let due = Time(1_000).after(MIN_PERIOD);
        assert_eq!(rotation.next_due, Moment::start(Time(1_000)).until(due));
        let late = due.after(Millis::from_days(30));
        let after = rotation.after_rotation(primary_version(2, late));
        assert_eq!(after.next_due, Moment::start(late).at_most(MIN_PERIOD));
    }

    /// The offsets of 1,000 keys must be spread roughly evenly over ten buckets of the jitter range.
    #[test]
    fn jitter_spreads_keys_created_together() {
        let period = Millis::from_days(30);
        let jitter = Millis::from_days(10);
        let mut buckets = [0_u32; 10];
        for key in 0..1_000_u128 {
            let primary = PrimaryVersion { key: KeyId(key.to_be_bytes()), version: 1, since: Moment::default() };
            let due = Rotation::new(period, jitter, MIN_PERIOD, primary).expect("valid schedule").next_due;
            let offset = Time(0).after(period).since(due.wall());
            assert!(offset <= jitter, "{offset}");
            buckets[usize::try_from((offset.0 * 10 / (jitter.0 + 1)).min(9)).expect("small")] += 1;
        }
        assert!(buckets.iter().all(|count| (60..=140).contains(count)), "{buckets:?}");
        // The offset is deterministic and differs between versions of a key.
        let due = |version| {
            Rotation::new(period, jitter, MIN_PERIOD, primary_version(version, Time(0)))
                .map(|schedule| schedule.next_due)
        };
        assert_eq!(due(1), due(1));
        assert_ne!(due(1), due(2));
    }
}
