//! The background task that reports the posture of this host (docs/operate/mesh.md).

mod host;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use types::Posture;

use crate::common::backoff::Backoff;
use crate::common::clock;
use crate::config::PostureConfig;
use crate::manager::view::View;
use crate::upstream::{Trust, Upstream};

/// How often the host is checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The last report that the cluster accepted.
struct Reported {
    posture: Posture,
    /// The uptime at which it must be repeated.
    due: Duration,
    /// Replaced on every reconnect. The agent may then have enrolled again, which removes its posture.
    trust: Option<Arc<Trust>>,
}

/// Reports the posture when it changes, after a reconnect, and at the configured interval. Never returns.
pub(crate) async fn report_posture<U: Upstream>(
    upstream: Arc<U>,
    config: PostureConfig,
    view: watch::Receiver<Arc<View>>,
) {
    let mut backoff = Backoff::default();
    let mut reported: Option<Reported> = None;
    loop {
        let root = config.root.clone();
        let posture = tokio::task::spawn_blocking(move || host::read_posture(&root)).await.unwrap_or_default();
        let trust = view.borrow().snapshot.as_ref().map(|snapshot| Arc::clone(snapshot.trust()));
        let uptime = clock::uptime();
        if let Some(last) = &mut reported
            && last.trust.as_ref().map(Arc::as_ptr) != trust.as_ref().map(Arc::as_ptr)
        {
            last.due = last.due.min(uptime + upstream.report_delay());
            last.trust.clone_from(&trust);
        }
        let is_known = reported.as_ref().is_some_and(|last| last.posture == posture && uptime < last.due);
        if !is_known {
            // A failed call may still have been applied, so the previous report is no longer known to be stored.
            reported = None;
            if let Err(error) = upstream.report_posture(&posture).await {
                tracing::warn!(%error, "cannot report the host's posture; retrying");
                backoff.wait().await;
                continue;
            }
            backoff.reset();
            reported = Some(Reported { posture, due: uptime + config.interval.to_std(), trust });
        }
        tokio::time::sleep(CHECK_INTERVAL.min(config.interval.to_std())).await;
    }
}
