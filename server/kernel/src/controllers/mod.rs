//! The kernel's background work, and helpers for the features' controllers.

pub mod audit_recorder;
pub(crate) mod audit_threads;
pub mod authn_failures;
pub mod clock_skew;
mod health_log;
mod hung_disks;
pub mod leader_tick;
pub mod lease;
pub mod rate_limits;

use std::sync::Arc;

use self::audit_recorder::AuditRecorder;
use crate::node::unsealed::UnsealedNode;
use crate::node::{Node, stream_wakers};

/// Spawns the kernel's tasks. They run until the node is sealed or stopped, and the node stops if one of them fails.
pub fn spawn(node: &Arc<Node>, unsealed: &Arc<UnsealedNode>, recorder: AuditRecorder) {
    unsealed.spawn("audit recorder", recorder.run());
    unsealed.spawn("rate limits", rate_limits::run(Arc::clone(node), Arc::clone(unsealed)));
    unsealed.spawn("stream wakers", stream_wakers::run(Arc::clone(unsealed)));
    unsealed.spawn("lease settlement", lease::settle(Arc::clone(unsealed)));
    unsealed.spawn("hung disks", hung_disks::run(Arc::clone(node), Arc::clone(unsealed)));
    unsealed.spawn("health log", health_log::run(Arc::clone(node), Arc::clone(unsealed)));

    // Each of these tasks watches a component that has its own threads. If the component fails, the task ends, which
    // stops the node.
    let raft = unsealed.raft.clone();
    unsealed.spawn("raft", async move { raft.stopped().await });
    unsealed.spawn("audit threads", audit_threads::run(Arc::clone(unsealed)));
}
