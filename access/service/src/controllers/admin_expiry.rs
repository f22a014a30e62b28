//! Warns about admin credentials that expire soon.

use std::sync::Arc;
use std::time::Duration;

use kernel::node::unsealed::UnsealedNode;

/// How often to look for expiring credentials while there are none.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the warning is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

/// Logs a warning every hour for each admin whose credential expires soon, until the node is sealed or stopped.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    let mut delay = Duration::ZERO;
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_some() {
        delay = CHECK_INTERVAL;
        let state = unsealed.state();
        for (name, expires) in state.expiring_admins(state.time()) {
            delay = WARNING_INTERVAL;
            tracing::warn!(
                "the credential of admin `{name}` expires at {expires}: run `chancery auth operator renew {name}`"
            );
        }
    }
}
