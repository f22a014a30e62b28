//! Scales the cost of a log entry to the speed of the backup destination (docs/operate/limits.md).
//!
//! The limits on log bytes are stated for a fast destination. At that rate, one tenant would saturate a slow one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The bytes per second of the slowest destination that the default limits share fairly.
const BASE_SPEED: u64 = 512 * 1_024;
/// The multiple of that speed for which the limits are stated.
const FACTOR_MAX: u64 = 16;
/// The time that a smaller segment takes says little about the speed.
const MEASURED_BYTES_MIN: u64 = 64 * 1_024;
/// The destination keeps up while it lacks no more than this. Small segments cannot show that it is fast, and this much
/// delays others by a quarter of a second at the base speed. It is enough for a segment to be measured.
const NORMAL_BACKLOG_BYTES: u64 = 2 * MEASURED_BYTES_MIN;
/// Only a write that takes longer can lower the estimate. The time of a shorter one may be mostly latency.
const SLOW_WRITE: Duration = Duration::from_secs(1);

/// An estimate of how many times faster than 512 KiB a second this node writes segments.
#[derive(Debug)]
pub struct DestinationSpeed(AtomicU64);

impl Default for DestinationSpeed {
    fn default() -> Self {
        Self(AtomicU64::new(1))
    }
}

impl DestinationSpeed {
    /// Records that writing a segment of `bytes` took `elapsed`. One segment at most doubles the estimate, because a
    /// slow link may allow a short burst.
    pub fn record(&self, bytes: u64, elapsed: Duration) {
        if bytes < MEASURED_BYTES_MIN {
            return;
        }
        let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
        let measured = bytes.saturating_mul(1_000) / millis / BASE_SPEED;
        let current = self.0.load(Ordering::Relaxed);
        let lowest = if elapsed > SLOW_WRITE { 1 } else { current };
        let highest = FACTOR_MAX.min(2 * current);
        self.0.store(measured.clamp(lowest, highest), Ordering::Relaxed);
    }

    /// Returns what the rate limits charge for an entry of `bytes`, behind `backlog` bytes that the destination lacks.
    /// That is never less than its size.
    pub(crate) fn cost(&self, bytes: u64, backlog: u64) -> u64 {
        if backlog.saturating_add(bytes) <= NORMAL_BACKLOG_BYTES {
            return bytes;
        }
        bytes.saturating_mul(FACTOR_MAX) / self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_cost_their_size_while_the_destination_keeps_up() {
        let speed = DestinationSpeed::default();
        for (bytes, backlog, cost) in
            [(800, 0, 800), (800, 100_000, 800), (800, 200_000, 12_800), (750_000, 0, 12_000_000)]
        {
            assert_eq!(speed.cost(bytes, backlog), cost, "{bytes} bytes behind {backlog}");
        }
    }

    #[test]
    fn cost_follows_the_measured_speed() {
        let speed = DestinationSpeed::default();
        for (bytes, millis, cost) in [
            // 500 KB/s, and a segment that is too small to measure.
            (750_000, 1_500, 1_600),
            (10_000, 1, 1_600),
            // 100 MB/s.
            (1_000_000, 10, 800),
            (1_000_000, 10, 400),
            (1_000_000, 10, 200),
            (1_000_000, 10, 100),
            (1_000_000, 10, 100),
            // Latency, and then slow writes.
            (100_000, 300, 100),
            (4_400_000, 2_000, 400),
            (100_000, 5_000, 1_600),
        ] {
            speed.record(bytes, Duration::from_millis(millis));
            assert_eq!(speed.cost(100, 1 << 20), cost, "after {bytes} bytes in {millis} ms");
        }
    }
}
