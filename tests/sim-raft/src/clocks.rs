//! Per-node clocks with configurable skew and drift relative to the true simulation time.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use sim::certificates::START_TIME;
use types::{Millis, Time};

/// A node's wall clock and boot clock. Clones share the same settings.
#[derive(Clone, Default)]
pub(crate) struct Clock {
    /// Offset of the wall clock from true time, in milliseconds.
    offset_ms: Arc<AtomicI64>,
    /// Drift of the boot clock, in parts per million.
    drift_ppm: Arc<AtomicI64>,
}

impl Clock {
    /// Sets the offset of the wall clock from true time, in milliseconds.
    pub(crate) fn set_skew(&self, offset_ms: i64) {
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// Sets the drift of the boot clock. The slowest and the fastest clock must differ by less than 1%.
    pub(crate) fn set_drift(&self, drift_ppm: i64) {
        self.drift_ppm.store(drift_ppm, Ordering::Relaxed);
    }

    /// Returns the time on the boot clock, which is monotonic and cannot be set.
    pub(crate) fn boot_time(&self) -> Duration {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        let drift_ppm = i32::try_from(self.drift_ppm.load(Ordering::Relaxed)).unwrap_or(0);
        elapsed.mul_f64(1.0 + f64::from(drift_ppm) / 1_000_000.0)
    }

    /// Returns the time on the wall clock.
    pub(crate) fn now(&self) -> Time {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        let elapsed = Millis::from_std(elapsed);
        Time(START_TIME.after(elapsed).0.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed)))
    }
}
