//! Runs the periodic steps that every unsealed node does for itself, in order, on one task. The steps run on every
//! tick and after every membership change.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kernel::controllers::authn_failures::AuthnFailureFlush;
use kernel::controllers::clock_skew::ClockSkewCheck;
use kernel::controllers::lease::LeaseRenewal;
use kernel::node::Node;
use kernel::node::audit_logs::AuditLogs;
use kernel::node::unsealed::UnsealedNode;
use raft::Members;
use tokio::sync::watch;

use super::node_report::NodeReporter;
use super::removal::RemovalCheck;
use super::rollback::{OwnLog, RollbackCheck};
use super::supersession;
use crate::phase_control::PhaseControl;

/// Interval between reconciliations when the membership does not change.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// The steps that keep state between ticks.
#[derive(Default)]
struct Steps {
    removal: RemovalCheck,
    lease: LeaseRenewal,
    rollback: RollbackCheck,
    report: NodeReporter,
    clock_skew: ClockSkewCheck,
}

/// Runs until the node is sealed or stopped, and stops the node if Raft fails.
///
/// The failure is watched separately, because a step may be waiting for an entry that a failed Raft will never apply,
/// and no membership change would wake the loop.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>, members: watch::Receiver<Members>) {
    tokio::select! {
        () = unsealed.stop.cancelled() => {}
        () = reconcile_loop(&node, &unsealed, members) => {}
        () = flush_authn_failures(&node, &unsealed) => {}
        reason = wait_for_raft_failure(&unsealed) => {
            tracing::error!(reason, "this node's Raft log has failed; stopping because it can no longer acknowledge writes");
            node.stop.cancel();
        }
    }
}

async fn reconcile_loop(node: &Arc<Node>, unsealed: &UnsealedNode, mut members: watch::Receiver<Members>) {
    supersession::check_before_first_lease(node, unsealed).await;
    let mut steps = Steps::default();
    let mut tick = tokio::time::interval(TICK_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = unsealed.local::<AuditLogs>().report_now.notified() => steps.report = NodeReporter::default(),
            changed = members.changed() => if changed.is_err() { std::future::pending().await },
        }
        let is_removed = steps.removal.reconcile(node, unsealed, &members).await;
        if is_removed {
            continue;
        }
        if !node.local::<PhaseControl>().retired.load(Ordering::Relaxed) {
            steps.lease.reconcile(unsealed).await;
        }
        if !unsealed.state().is_initialized() {
            continue;
        }
        match steps.rollback.reconcile(unsealed).await {
            OwnLog::Intact => steps.report.reconcile(node, unsealed).await,
            OwnLog::Unverified => {}
            // The supervisor stops the node with an error.
            OwnLog::RolledBack => return,
        }
        steps.clock_skew.reconcile(node, unsealed);
    }
}

/// Runs beside the other steps, because audit records queue behind those of clients, and a lease renewal must not.
async fn flush_authn_failures(node: &Node, unsealed: &UnsealedNode) {
    let mut flush = AuthnFailureFlush::default();
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(TICK_INTERVAL)).await.is_some() {
        if unsealed.state().is_initialized() && node.check_not_removed(unsealed).is_ok() {
            flush.reconcile(node, unsealed).await;
        }
    }
}

/// Waits until Raft stops because of a failure, and returns the reason.
async fn wait_for_raft_failure(unsealed: &UnsealedNode) -> String {
    let mut status = unsealed.raft.watch_status();
    let failed = status.wait_for(|status| status.failure.is_some()).await.map(|status| status.failure.clone());
    match failed {
        Ok(reason) => reason.unwrap_or_default(),
        // The status channel closed because the node is shutting down. The stop token ends the caller's loop.
        Err(_) => std::future::pending().await,
    }
}
