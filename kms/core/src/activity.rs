//! Per-version activity counters, which show whether a key version is still needed (`docs/spec/usage.md` §7).

use serde::{Deserialize, Serialize};
use types::Time;

/// Operation counts for one key version. They cover either a range of audit records, or the running total stored in the
/// replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VersionActivity {
    /// Number of ciphertexts, data keys, signatures and MACs produced.
    pub protect_count: u64,
    /// Number of decryptions and verifications.
    pub process_count: u64,
    /// Number of this version's ciphertexts that were re-encrypted, regardless of the version they were re-encrypted
    /// to.
    pub rewrap_count: u64,
    /// Number of operations refused because the version is no longer usable.
    pub refusal_count: u64,
    /// Time of the last protect operation.
    pub last_protect_time: Option<Time>,
    /// Time at which the version was last needed for existing data: the last operation that was not an
    /// [`ActivityKind::Protect`], including refused ones.
    pub last_needed_time: Option<Time>,
}

/// The category of a counted operation. "Protect" and "process" follow NIST SP 800-57.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ActivityKind {
    /// The version produced a ciphertext, data key, signature or MAC.
    Protect,
    /// The version decrypted or verified data.
    Process,
    /// One of the version's ciphertexts was re-encrypted.
    Rewrap,
    /// An operation was refused because the version is no longer usable.
    Refused,
}

impl VersionActivity {
    /// Returns the activity for `count` operations of one kind at time `at`.
    #[must_use]
    pub fn new(kind: ActivityKind, count: u64, at: Time) -> Self {
        let empty = Self::default();
        let last_needed_time = Some(at);
        match kind {
            ActivityKind::Protect => Self { protect_count: count, last_protect_time: Some(at), ..empty },
            ActivityKind::Process => Self { process_count: count, last_needed_time, ..empty },
            ActivityKind::Rewrap => Self { rewrap_count: count, last_needed_time, ..empty },
            ActivityKind::Refused => Self { refusal_count: count, last_needed_time, ..empty },
        }
    }

    /// Adds the counts and keeps the later of each timestamp.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            protect_count: self.protect_count.saturating_add(other.protect_count),
            process_count: self.process_count.saturating_add(other.process_count),
            rewrap_count: self.rewrap_count.saturating_add(other.rewrap_count),
            refusal_count: self.refusal_count.saturating_add(other.refusal_count),
            last_protect_time: self.last_protect_time.max(other.last_protect_time),
            last_needed_time: self.last_needed_time.max(other.last_needed_time),
        }
    }

    /// Clamps the timestamps to `earliest..=latest`, because a node's clock may be wrong.
    #[must_use]
    pub fn clamp_times(self, earliest: Time, latest: Time) -> Self {
        let clamp = |time: Option<Time>| time.map(|time| time.clamp(earliest.min(latest), latest));
        Self {
            last_protect_time: clamp(self.last_protect_time),
            last_needed_time: clamp(self.last_needed_time),
            ..self
        }
    }

    /// Returns the time of the most recent operation of any kind.
    #[must_use]
    pub fn last_use_time(&self) -> Option<Time> {
        self.last_protect_time.max(self.last_needed_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_sums_counts_and_keeps_latest_times() {
        let sum = [
            (ActivityKind::Protect, 3, 50),
            (ActivityKind::Process, 2, 70),
            (ActivityKind::Rewrap, 1, 60),
            (ActivityKind::Refused, 4, 10),
        ]
        .into_iter()
        .fold(VersionActivity::default(), |sum, (kind, count, at)| {
            sum.merge(VersionActivity::new(kind, count, Time(at)))
        });
        let expected = VersionActivity {
            protect_count: 3,
            process_count: 2,
            rewrap_count: 1,
            refusal_count: 4,
            last_protect_time: Some(Time(50)),
            last_needed_time: Some(Time(70)),
        };
        assert_eq!(sum, expected);
        assert_eq!(sum.last_use_time(), Some(Time(70)));
        assert_eq!(VersionActivity::default().last_use_time(), None);
    }

    #[test]
    fn skewed_timestamps_are_clamped() {
        let activity = VersionActivity::new(ActivityKind::Process, 1, Time(500));
        assert_eq!(activity.clamp_times(Time(100), Time(400)).last_needed_time, Some(Time(400)));
        assert_eq!(activity.clamp_times(Time(600), Time(700)).last_needed_time, Some(Time(600)));
        assert_eq!(
            activity.clamp_times(Time(600), Time(400)).last_needed_time,
            Some(Time(400)),
            "`latest` takes precedence"
        );
        assert_eq!(activity.clamp_times(Time(0), Time(900)).last_protect_time, None);
    }
}
