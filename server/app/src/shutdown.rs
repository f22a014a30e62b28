//! The graceful shutdown of a node: drain, keep serving for the drain period, close the ports, and finish the calls in
//! flight.

use std::time::Duration;

use cluster_service::leadership::transfer_leadership;
use kernel::node::Node;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use types::Reason;

use crate::limits::CALL_TIMEOUT;

/// Timeout for transferring leadership during shutdown, unless the election timeout is longer.
const LEADERSHIP_TRANSFER_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// How often a draining leader looks for a successor while it has none.
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long calls in flight may take once the ports have closed. After a drain, they get up to `CALL_TIMEOUT`.
const FINISH_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// The result of an attempt to give up leadership.
#[derive(PartialEq, Eq)]
enum StepDown {
    /// This node is not the leader, or the transfer has succeeded, failed or timed out.
    Finished,
    /// No transfer was started, because no other voter can lead now.
    NoSuccessor,
}

/// Closes the node's ports when `drain` or `stop` is canceled or the node fails. Returns when the calls in flight have
/// had enough time. `stop` skips the drain period, or what remains of it.
pub(crate) async fn run(node: &Node, drain: CancellationToken, stop: CancellationToken) {
    let without_delay = async {
        tokio::select! {
            () = stop.cancelled() => {
                node.drain.start_final();
                step_down(node).await;
            }
            () = node.stop.cancelled() => {}
        }
        node.drain.closing.cancel();
        sleep(FINISH_TIMEOUT_MIN).await;
    };
    let after_drain_period = async {
        drain.cancelled().await;
        // A drain by command counts toward the period.
        let since = node.drain.start_final();
        let period = drain_period(node);
        match period.saturating_sub(since.elapsed()) {
            Duration::ZERO => tracing::info!("stopping"),
            remaining => {
                tracing::info!("draining: this node stops in {remaining:.0?}, or at once after another signal")
            }
        }
        while step_down(node).await == StepDown::NoSuccessor && since.elapsed() + SUCCESSOR_POLL_INTERVAL < period {
            sleep(SUCCESSOR_POLL_INTERVAL).await;
        }
        if let Some(remaining) = period.checked_sub(since.elapsed()) {
            sleep(remaining).await;
            // A transfer that has failed is repeated only now, because each one pauses writes.
            step_down(node).await;
        }
        node.drain.closing.cancel();
        sleep(period.clamp(FINISH_TIMEOUT_MIN, CALL_TIMEOUT.to_std())).await;
    };
    tokio::select! {
        () = without_delay => {}
        () = after_drain_period => {}
    }
}

/// Returns how long the node keeps serving. That is no time if it is sealed, or if its clients have no other node.
fn drain_period(node: &Node) -> Duration {
    let has_peers = node.unsealed().is_ok_and(|unsealed| unsealed.raft.membership().all.len() > 1);
    if has_peers { node.config.drain_period } else { Duration::ZERO }
}

/// Transfers leadership if this node has it, so that the cluster need not wait for an election.
async fn step_down(node: &Node) -> StepDown {
    let Ok(unsealed) = node.unsealed() else { return StepDown::Finished };
    if !unsealed.is_leader() {
        return StepDown::Finished;
    }
    unsealed.raft.set_elections_enabled(false);
    let transfer_timeout = node.config.raft.election_timeout.max(LEADERSHIP_TRANSFER_TIMEOUT_MIN);
    match timeout(transfer_timeout, transfer_leadership(node, &unsealed, None)).await {
        Ok(Ok(new_leader)) => tracing::info!(%new_leader, "transferred leadership before stopping"),
        Ok(Err(refusal)) if refusal.reason == Reason::PreconditionFailed => {
            tracing::debug!(%refusal, "no other node can lead yet");
            return StepDown::NoSuccessor;
        }
        // The remaining nodes will hold an election.
        result => tracing::debug!(?result, "cannot transfer leadership before stopping"),
    }
    StepDown::Finished
}
