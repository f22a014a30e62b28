//! Maintains the rate limits: watches the free disk space, records counted rejections and forgets idle callers.

use std::sync::Arc;

use futures::future::join_all;
use tokio::time::{MissedTickBehavior, interval};

use crate::limits::DISK_CHECK_INTERVAL;
use crate::node::Node;
use crate::node::rate_limits::{DiskPressure, IDLE_SWEEP_INTERVAL};
use crate::node::unsealed::UnsealedNode;

/// Runs until the node is sealed or stopped.
pub async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut check = interval(DISK_CHECK_INTERVAL.to_std());
    let mut sweep = interval(IDLE_SWEEP_INTERVAL);
    check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_final = false;
    while !is_final {
        tokio::select! {
            () = unsealed.stop.cancelled() => is_final = true,
            _ = sweep.tick() => node.rate_limits.remove_idle(),
            _ = check.tick() => {}
        }
        let pressure = disk_pressure(&node, &unsealed);
        node.rate_limits.set_disk_pressure(pressure);
        // The counts keep growing in memory while the remaining space is reserved for admins.
        if pressure == DiskPressure::RefuseCalls {
            continue;
        }
        let events = node.rate_limits.rejections.take(unsealed.node, unsealed.now(), is_final);
        let writes: Vec<_> = events.into_iter().map(|event| unsealed.record_audit(event)).collect();
        if join_all(writes).await.iter().any(Result::is_err) {
            tracing::warn!("failed to write the counts of rate-limited calls to the audit log");
        }
    }
}

fn disk_pressure(node: &Node, unsealed: &UnsealedNode) -> DiskPressure {
    // Raft reports a disk that cannot be measured.
    let Ok(stat) = rustix::fs::statvfs(node.config.data_dir.as_path()) else { return DiskPressure::Normal };
    let free = stat.f_bavail.saturating_mul(stat.f_frsize);
    DiskPressure::from_space(free, unsealed.audit.reserve_left_bytes(), unsealed.audit.reserve_target_bytes())
}
