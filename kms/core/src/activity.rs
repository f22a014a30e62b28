//! Per-version activity counters, which show whether a key version is still needed (`docs/spec/usage.md` §7).

use serde::{Deserialize, Serialize};
use types::{Moment, Time};

/// Operation counts for one key version. They cover either a range of audit records, or with [`Moment`]s, the total
/// that is stored in the replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VersionActivity<T = Time> {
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
    pub last_protect_time: Option<T>,
    /// Time at which the version was last needed for existing data: the last operation that was not an
    /// [`ActivityKind::Protect`], including refused ones.
    pub last_needed_time: Option<T>,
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
}

impl VersionActivity<Moment> {
    /// Adds uses that are counted at `now`. They keep their dates, but the version's idle time starts at `now`, so it
    /// does not depend on any clock.
    #[must_use]
    pub fn record(self, uses: VersionActivity, now: Moment) -> Self {
        let latest = |old: Option<Moment>, new: Option<Time>| {
            let Some(new) = new else { return old };
            Some(Moment { wall: old.map_or(new, |old| old.time(now).max(new)).min(now.wall), ..now })
        };
        Self {
            protect_count: self.protect_count.saturating_add(uses.protect_count),
            process_count: self.process_count.saturating_add(uses.process_count),
            rewrap_count: self.rewrap_count.saturating_add(uses.rewrap_count),
            refusal_count: self.refusal_count.saturating_add(uses.refusal_count),
            last_protect_time: latest(self.last_protect_time, uses.last_protect_time),
            last_needed_time: latest(self.last_needed_time, uses.last_needed_time),
        }
    }

    /// Returns the most recent operation of any kind.
    #[must_use]
    pub fn last_use_time(&self) -> Option<Moment> {
        self.last_protect_time.into_iter().chain(self.last_needed_time).max_by_key(|at| (at.running, at.wall))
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
    }

    #[test]
    fn recorded_use_is_never_in_the_future() {
        let used_at = |at| VersionActivity::new(ActivityKind::Process, 1, Time(at));
        let moment = |wall, running| Moment { wall: Time(wall), running: types::RunningTime(running) };
        let mut total = VersionActivity::<Moment>::default();
        assert_eq!(total.last_use_time(), None);
        for (name, at, now, expected) in [
            ("counted later", 95, moment(100, 100), 95),
            ("an older use on another node", 90, moment(110, 110), 95),
            ("the node's clock is ahead", 500, moment(120, 120), 120),
            ("all clocks are ahead", 9_000, moment(9_000, 130), 9_000),
            ("the clocks have returned", 145, moment(150, 150), 145),
        ] {
            total = total.record(used_at(at), now);
            assert_eq!(total.last_use_time(), Some(Moment { wall: Time(expected), ..now }), "{name}");
        }
        assert_eq!((total.process_count, total.last_protect_time), (5, None));
    }
}
