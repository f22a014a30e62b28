//! Notices that this node's disk was rolled back, for example to a VM snapshot (docs/runbooks/README.md).
//!
//! Such a node has lost audit records that it had committed. If it went on, it would write other records at their
//! indexes, and its log would differ from the other nodes' copies.

use kernel::common::clock::ClockReading;
use kernel::node::audit_logs::contains_committed_head;
use kernel::node::unsealed::UnsealedNode;

/// The step of the node loop that compares this node's audit log with its committed head.
#[derive(Default)]
pub(super) struct RollbackCheck {
    has_caught_up: bool,
}

/// The result of a [`RollbackCheck`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnLog {
    /// The log contains its committed head.
    Intact,
    /// The node has not caught up since it started, so its state may be as old as its log. It must not commit a head.
    Unverified,
    /// The log lacks committed records. The node has given up its lease, and must stop.
    RolledBack,
}

impl RollbackCheck {
    pub(super) async fn reconcile(&mut self, unsealed: &UnsealedNode) -> OwnLog {
        self.has_caught_up =
            self.has_caught_up || unsealed.lease.is_held(ClockReading::now()) || unsealed.catch_up().await.is_ok();
        if contains_committed_head(unsealed).await {
            return if self.has_caught_up { OwnLog::Intact } else { OwnLog::Unverified };
        }
        unsealed.lease.relinquish();
        tracing::error!(
            "this node's disk was rolled back, for example to a VM snapshot: its audit log lacks records that it had \
             committed. Remove it with `chancery cluster remove {} --force`, and add a new node",
            unsealed.node
        );
        OwnLog::RolledBack
    }
}
