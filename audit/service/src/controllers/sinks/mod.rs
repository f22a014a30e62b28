//! Delivers every audit log to the configured sinks, at least once (docs/operate/audit-sinks.md).
//!
//! Each sink has its own task, which reads from the audit store and holds nothing that a request, another sink or
//! pruning waits for. Only the leader delivers. It commits its cursors through Raft, so that its successor resumes
//! there.

mod delivery;
mod file;
pub mod otlp;
mod sink;
mod syslog;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use config::SinkConfig;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;

use self::delivery::{Delivery, heads_for, initial_cursors};
use self::sink::Sink;
use crate::metrics::{AuditMetrics, SinkMetrics};

/// How often to check for a change of leader and to update the lag metric.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs one sink until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>, config: SinkConfig) {
    let metrics = node.local::<AuditMetrics>().audit_sink(&config.name);
    tokio::select! {
        () = unsealed.stop.cancelled() => {}
        () = report_lag(&unsealed, &config, &metrics) => {}
        () = deliver_while_leader(&unsealed, &config, &metrics) => {}
    }
}

/// Publishes the number of committed records beyond the committed cursors. Never returns.
async fn report_lag(unsealed: &UnsealedNode, config: &SinkConfig, metrics: &SinkMetrics) {
    loop {
        let lag: u64 = {
            let state = unsealed.state();
            let heads = heads_for(&state, &config.target);
            let cursors = initial_cursors(&state, &config.name);
            heads.iter().map(|head| head.size.saturating_sub(cursors.get(&head.log).copied().unwrap_or(0))).sum()
        };
        metrics.lag.set(i64::try_from(lag).unwrap_or(i64::MAX));
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Delivers whenever this node is the leader. Never returns.
async fn deliver_while_leader(unsealed: &UnsealedNode, config: &SinkConfig, metrics: &SinkMetrics) {
    let mut sink = Sink::new(config.target.clone());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !unsealed.is_leader() {
            continue;
        }
        // A new leader may not have applied its predecessor's last cursors yet.
        let cursors = match unsealed.fresh_state().await {
            Ok(state) if state.is_initialized() => initial_cursors(&state, &config.name),
            _ => continue,
        };
        let delivery = Delivery::new(unsealed, &config.name, metrics, cursors);
        tokio::select! {
            () = delivery.run(&mut sink) => {}
            () = wait_until_deposed(unsealed) => {}
        }
        sink.disconnect();
    }
}

async fn wait_until_deposed(unsealed: &UnsealedNode) {
    while unsealed.is_leader() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
