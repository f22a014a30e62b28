//! The [`Peak`]: the most calls or items that were usual in one minute, hour or day.

use serde::{Deserialize, Serialize};
use types::{Millis, Time};

use super::DAY;

/// The highest count in one window of time, without the windows in which an attack was reported.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Peak {
    /// The number of the window in progress, and its count.
    window: u64,
    count: u64,
    is_reported: bool,
    /// The peak since `merged`. It does not count yet, so that an attack cannot raise its own limit.
    pending: u64,
    settled: u64,
    merged: Time,
}

impl Peak {
    /// Adds to the window of this `length` that contains `at`. A new peak counts after up to `delay`.
    pub(super) fn add(&mut self, at: Time, count: u64, length: Millis, delay: Millis) {
        let window = at.0 / length.0;
        // Logs are a few seconds out of order.
        if !matches!(self.window.checked_sub(window), Some(0 | 1)) {
            self.pending = self.pending.max(self.in_progress());
            self.window = window;
            self.count = 0;
            self.is_reported = false;
            let elapsed = at.0.abs_diff(self.merged.0);
            if elapsed >= delay.0 {
                let decay = if elapsed >= DAY.0 { self.settled / 32 } else { 0 };
                self.settled = self.pending.max(self.settled - decay);
                self.pending = 0;
                self.merged = at;
            }
        }
        self.count = self.count.saturating_add(count);
    }

    /// Forgets the counts that have not settled, because they may be those of an attack.
    pub(super) const fn discard_recent(&mut self) {
        self.pending = 0;
        self.is_reported = true;
    }

    /// Accepts the window in progress as usual at once.
    pub(super) fn accept(&mut self) {
        self.settled = self.settled.max(self.count);
    }

    pub(super) const fn settled(&self) -> u64 {
        self.settled
    }

    /// Returns the peak including the recent windows.
    pub(super) fn highest(&self) -> u64 {
        self.settled.max(self.pending).max(self.in_progress())
    }

    const fn in_progress(&self) -> u64 {
        if self.is_reported { 0 } else { self.count }
    }
}
