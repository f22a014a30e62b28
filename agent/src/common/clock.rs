//! The host's clocks, and the cluster's time as the agent knows it (docs/spec/workload-api.md, clocks).

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use types::{Millis, Time};

use crate::limits::CLOCK_SKEW_MAX;

/// How often the clocks are read again. Timers notice neither a suspend nor a step of a clock.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The value of [`uptime`] when the host booted. It is not zero, so that an earlier time can be expressed.
const BOOT: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The cluster's time: the last one that a node sent, carried forward by [`uptime`]. Until then, it is [`wall`].
#[derive(Default, Debug)]
pub(crate) struct ClusterClock(Mutex<Option<(Time, Duration)>>);

/// One reading of a [`ClusterClock`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    /// The cluster's time, by which SVIDs are renewed.
    pub(crate) cluster: Time,
    /// The host's clock, by which workloads verify them.
    pub(crate) wall: Time,
}

/// A time on both of the host's clocks, which can be saved.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Moment {
    pub(crate) boot_id: Option<String>,
    pub(crate) uptime: Duration,
    pub(crate) wall: Time,
}

/// Returns the time on the host's wall clock, which may be wrong. Use [`ClusterClock`] for credentials.
pub(crate) fn wall() -> Time {
    Time::EPOCH.after(Millis::from_std(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}

/// Returns [`BOOT`] plus the time since the host booted. Unlike `Instant` it includes suspend, and unlike [`wall`] it
/// cannot be set.
pub(crate) fn uptime() -> Duration {
    BOOT + Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime)).unwrap_or_default()
}

/// Returns [`wall`] as it would be if it had not been set since the first call. Use it to compute ages.
pub(crate) fn steady() -> Time {
    static START: LazyLock<(Time, Duration)> = LazyLock::new(|| (wall(), uptime()));
    carry_forward(*START)
}

impl ClusterClock {
    /// Restores a clock that showed `time` at `saved`. Returns `None` if it is not known how long ago that was.
    pub(crate) fn restore(time: Time, saved: &Moment) -> Option<Self> {
        let now = Moment::now();
        Some(Self(Mutex::new(Some((time.after(Millis::from_std(saved.age_at(&now)?)), now.uptime)))))
    }

    /// Sets the clock to the time in a node's response.
    pub(crate) fn set(&self, time: Time) {
        *self.0.lock() = Some((time, uptime()));
    }

    /// Like [`Self::set`], for a message on a stream. Returns `false` instead if the clock would jump back, because the
    /// message may have been delayed.
    pub(crate) fn follow(&self, time: Time) -> bool {
        let is_current = self.0.lock().is_none_or(|last| carry_forward(last).since(time) <= CLOCK_SKEW_MAX);
        if is_current {
            self.set(time);
        }
        is_current
    }

    /// Reads the cluster's time and the wall clock.
    pub(crate) fn now(&self) -> Clocks {
        let wall = wall();
        let cluster = self.0.lock().map_or(wall, carry_forward);
        // The node's time is late by the delay of its message, which a correct wall clock makes up for.
        Clocks { cluster: if wall.since(cluster) <= CLOCK_SKEW_MAX { cluster.max(wall) } else { cluster }, wall }
    }
}

impl Clocks {
    /// Returns the time by which credentials expire: the later of the two, because the agent cannot tell which clock
    /// is wrong.
    pub(crate) fn expiry_time(self) -> Time {
        self.cluster.max(self.wall)
    }

    /// Returns the wall clock minus the cluster's time, in seconds.
    pub(crate) fn skew_seconds(self) -> i64 {
        self.wall.0.wrapping_sub(self.cluster.0).cast_signed() / 1_000
    }

    /// Describes how the wall clock differs from the cluster's time, if it does by more than [`CLOCK_SKEW_MAX`].
    pub(crate) fn skew_warning(self) -> Option<String> {
        let Self { cluster, wall } = self;
        (!cluster.agrees_with(wall)).then(|| {
            format!(
                "this host's clock shows {wall}, but the cluster's shows {cluster}: synchronize it with NTP, or see \
                 `chancery status` if it is correct"
            )
        })
    }
}

impl Moment {
    pub(crate) fn now() -> Self {
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
        Self { boot_id, uptime: uptime(), wall: wall() }
    }

    /// Returns how long before `now` this moment was, or `None` if a clock has gone backward. Only the wall clock spans
    /// a reboot.
    pub(crate) fn age_at(&self, now: &Self) -> Option<Duration> {
        if self.boot_id.is_some() && self.boot_id == now.boot_id {
            return now.uptime.checked_sub(self.uptime);
        }
        let age = (self.wall <= now.wall).then(|| now.wall.since(self.wall).to_std())?;
        Some(age.max(now.uptime.saturating_sub(BOOT)))
    }
}

/// Returns what a clock shows now that showed `time` at the uptime `then`.
fn carry_forward((time, then): (Time, Duration)) -> Time {
    time.after(Millis::from_std(uptime().saturating_sub(then)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_follows_the_uptime_and_after_a_reboot_the_wall_clock() {
        let moment = |boot: &str, uptime: u64, wall: u64| Moment {
            boot_id: Some(boot.to_owned()),
            uptime: BOOT + Duration::from_secs(uptime),
            wall: Time(wall * 1_000),
        };
        let age = |now| moment("a", 100, 5_000).age_at(&now).map(|age| age.as_secs());
        assert_eq!(age(moment("a", 130, 1)), Some(30), "setting the wall clock changes nothing");
        assert_eq!(age(moment("b", 130, 5_600)), Some(600));
        assert_eq!(age(moment("b", 130, 5_001)), Some(130), "the policy is older than the boot");
        assert_eq!(age(moment("b", 130, 4_999)), None);
    }

    #[test]
    fn credentials_expire_by_the_later_clock() {
        let start = wall();
        let day = Millis::from_days(1);
        for cluster in [start.before(day), start.after(day)] {
            let clock = ClusterClock::default();
            assert!(clock.follow(cluster) && !clock.follow(cluster.before(day)), "a late message should be ignored");
            assert!((cluster..cluster.after(Millis::from_hours(1))).contains(&clock.now().cluster));
            assert!(clock.now().expiry_time() >= cluster.max(start));
            assert_eq!(clock.now().skew_seconds() < 0, cluster > start);
            assert!(clock.follow(cluster.after(day)), "no delay explains a jump forward");
        }
    }
}
