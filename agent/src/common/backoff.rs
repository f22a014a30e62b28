//! Delays between retries of a failed operation.

use types::Millis;

/// Initial and maximum retry delay.
const BACKOFF_INITIAL: Millis = Millis(250);
const BACKOFF_MAX: Millis = Millis::from_secs(10);

/// Exponential backoff with jitter. Each wait is 50% to 100% of the current delay, so that agents do not all retry at
/// once.
#[derive(Debug)]
pub struct Backoff {
    delay: Millis,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { delay: BACKOFF_INITIAL }
    }
}

impl Backoff {
    /// Returns to the initial delay, after a success.
    pub fn reset(&mut self) {
        self.delay = BACKOFF_INITIAL;
    }

    /// Sleeps, and doubles the delay.
    pub async fn wait(&mut self) {
        let [random] = crypto::entropy::array::<1>();
        let half = self.delay.0 / 2;
        let jittered = Millis(half + half * u64::from(random) / 255);
        self.delay = Millis(self.delay.0.saturating_mul(2)).min(BACKOFF_MAX);
        tokio::time::sleep(jittered.to_std()).await;
    }
}
