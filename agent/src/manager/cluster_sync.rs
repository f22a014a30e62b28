//! Two background tasks that talk to the cluster. One watches the agent's state and reconnects after failures. The
//! other acknowledges each bundle once every subscribed workload has it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt;
use tokio::sync::{mpsc, watch};
use types::Time;

use crate::common::backoff::Backoff;
use crate::common::cache_file::Cache;
use crate::common::clock;
use crate::limits::CLOCK_SKEW_MAX;
use crate::manager::subscribers::Subscribers;
use crate::manager::svid_manager::ClusterEvent;
use crate::manager::view::{SvidStatus, View};
use crate::upstream::{BundleProgress, Snapshot, Trust, Upstream, UpstreamError};

/// Forwards every snapshot from the cluster to the SVID manager, until the manager stops. `is_connected` is true
/// from the first snapshot of a stream until its end.
pub(crate) async fn watch_cluster<U: Upstream>(
    upstream: Arc<U>,
    events: mpsc::Sender<ClusterEvent>,
    cache: Option<Arc<Cache>>,
    is_connected: Arc<AtomicBool>,
) {
    let mut backoff = Backoff::default();
    loop {
        let result = tokio::select! {
            result = watch_once(&*upstream, &events, &mut backoff, cache.as_deref(), &is_connected) => result,
            // After a pause of this host, the cluster's time is out of date. A new stream starts with it.
            () = wait_for_step(clock::wall) => Ok(()),
        };
        is_connected.store(false, Ordering::Relaxed);
        if events.is_closed() {
            return;
        }
        match &result {
            Ok(()) => tracing::info!("the watch stream has ended; reconnecting"),
            Err(error) => tracing::warn!(%error, "the cluster watch failed; retrying"),
        }
        match result {
            Err(UpstreamError::Refused(_)) => {
                cache.iter().for_each(|cache| cache.invalidate());
                drop(events.send(ClusterEvent::Refused).await);
            }
            Err(UpstreamError::EnrollmentExpired(now)) => drop(events.send(ClusterEvent::Expired(now)).await),
            _ => {}
        }
        backoff.wait().await;
    }
}

/// Returns once `wall` has been set by more than [`CLOCK_SKEW_MAX`].
async fn wait_for_step(wall: impl Fn() -> Time) {
    let offset = || i128::from(wall().0) - i128::from(clock::steady().0);
    let first = offset();
    while offset().abs_diff(first) <= u128::from(CLOCK_SKEW_MAX.0) {
        tokio::time::sleep(clock::CHECK_INTERVAL).await;
    }
}

async fn watch_once<U: Upstream>(
    upstream: &U,
    events: &mpsc::Sender<ClusterEvent>,
    backoff: &mut Backoff,
    cache: Option<&Cache>,
    is_connected: &AtomicBool,
) -> Result<(), UpstreamError> {
    let mut snapshots = upstream.watch().await?;
    while let Some(snapshot) = snapshots.next().await {
        let snapshot = snapshot?;
        is_connected.store(true, Ordering::Relaxed);
        cache.iter().for_each(|cache| cache.enable());
        if events.send(ClusterEvent::Snapshot(snapshot)).await.is_err() {
            return Ok(());
        }
        backoff.reset();
    }
    Ok(())
}

/// Acknowledges each bundle to the cluster after all current subscribers have received it. If the bundle has tainted
/// (possibly compromised) authorities, it is acknowledged again once all SVIDs that they signed have been replaced.
pub(crate) async fn acknowledge_bundles<U: Upstream>(
    upstream: Arc<U>,
    mut view: watch::Receiver<Arc<View>>,
    subscribers: Arc<Subscribers>,
) {
    let mut acknowledged = None;
    let mut backoff = Backoff::default();
    loop {
        let latest = {
            let view = view.borrow_and_update();
            let replaced = !view.svids.values().any(|status| matches!(status, SvidStatus::Replacing(_)));
            // After a reconnect, the snapshot has a new `Trust` value even if the bundle is the same. That triggers
            // another acknowledgment, in case the cluster has lost this agent's previous one.
            let to_progress = |snapshot: &Arc<Snapshot>| {
                (Arc::clone(snapshot.trust()), BundleProgress { sequence: snapshot.bundle().sequence, replaced })
            };
            view.snapshot.as_ref().map(to_progress)
        };
        let is_acknowledged = |(trust, latest): &(Arc<Trust>, BundleProgress)| {
            acknowledged
                .as_ref()
                .is_some_and(|(last_trust, last_progress)| Arc::ptr_eq(last_trust, trust) && last_progress == latest)
        };
        match latest.filter(|latest| !is_acknowledged(latest)) {
            Some((trust, latest)) => {
                subscribers.wait_for_delivery(latest).await;
                // An agent that is new or was long offline gets no SVIDs until it has acknowledged the bundle.
                if acknowledged.is_some() {
                    let is_needed = view.wait_for(|view| is_urgent(view));
                    drop(tokio::time::timeout(upstream.report_delay(), is_needed).await);
                }
                match upstream.acknowledge(latest).await {
                    Ok(()) => {
                        acknowledged = Some((trust, latest));
                        backoff.reset();
                    }
                    Err(error) => {
                        tracing::warn!(%error, sequence = latest.sequence, "cannot acknowledge the bundle; retrying");
                        backoff.wait().await;
                    }
                }
            }
            None => {
                if view.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Returns whether an emergency rotation or a missing SVID may be waiting for the acknowledgment.
fn is_urgent(view: &View) -> bool {
    view.snapshot.as_ref().is_some_and(|snapshot| !snapshot.trust().tainted().roots.is_empty())
        || view.svids.values().any(|status| matches!(status, SvidStatus::Pending | SvidStatus::Failed(_)))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn step_of_the_wall_clock_is_noticed_in_either_direction() {
        for (step, is_noticed) in [(10_000, false), (7_200_000, true), (-7_200_000, true)] {
            let offset = Cell::new(0);
            let wall = || Time(clock::steady().0.saturating_add_signed(offset.replace(step)));
            let result = tokio::time::timeout(clock::CHECK_INTERVAL * 2, wait_for_step(wall)).await;
            assert_eq!(result.is_ok(), is_noticed, "{step}");
        }
    }
}
