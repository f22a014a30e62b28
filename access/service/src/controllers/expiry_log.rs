//! Logs the warnings about credentials and certificates that a person must renew.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::node::unsealed::UnsealedNode;
use state::Expiry;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a warning is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

/// Logs each new warning, and repeats all of them every hour, until the node is sealed or stopped.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    let (mut logged, mut repeated) = (Vec::new(), Instant::now());
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        if repeated.elapsed() >= WARNING_INTERVAL {
            (logged, repeated) = (Vec::new(), Instant::now());
        }
        let (state, now) = (unsealed.state(), unsealed.now());
        let warnings = tokio::task::spawn_blocking(move || Expiry::warnings(state.expiries(now), now, |_| true));
        let warnings = warnings.await.unwrap_or_default();
        for warning in warnings.iter().filter(|warning| !logged.contains(*warning)) {
            tracing::warn!("{warning}");
        }
        logged = warnings;
    }
}
