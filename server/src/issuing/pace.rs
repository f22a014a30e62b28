//! How many orders may be signed while others are served (ADR 0019). Time is handed in.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use types::limits::ISSUANCE_PACE;

/// Whoever was served this long ago may well come again.
const MEMORY: Duration = Duration::from_secs(1);
/// A thread that the system woke too late makes up for so much.
const LATE_MAX: Duration = Duration::from_millis(2);

/// When orders have their turns.
pub(super) struct Pace {
    /// From one order to the next while others are served.
    between: Duration,
    begun: Instant,
    /// Until when others count as being served, in µs from `begun`.
    others_until: AtomicU64,
}

impl Pace {
    pub(super) fn of(cores: usize, now: Instant) -> Self {
        let a_second = ISSUANCE_PACE.saturating_mul(u32::try_from(cores).unwrap_or(u32::MAX));
        Self { between: Duration::from_secs(1) / a_second.max(1), begun: now, others_until: AtomicU64::new(0) }
    }

    pub(super) fn others_served(&self, now: Instant) {
        self.others_until.store(self.micros(now + MEMORY), Ordering::Relaxed);
    }

    /// Whether others are served.
    pub(super) fn makes_room(&self, now: Instant) -> bool {
        self.micros(now) < self.others_until.load(Ordering::Relaxed)
    }

    /// The next turn, when so many orders were taken `now` in the one that was `due`.
    pub(super) fn turn_after(&self, due: Instant, orders: usize, now: Instant) -> Instant {
        if !self.makes_room(now) {
            return now;
        }
        due.max(now.checked_sub(LATE_MAX).unwrap_or(now)) + self.between * u32::try_from(orders).unwrap_or(u32::MAX)
    }

    pub(super) fn micros(&self, at: Instant) -> u64 {
        u64::try_from(at.duration_since(self.begun).as_micros()).unwrap_or(u64::MAX)
    }
}
