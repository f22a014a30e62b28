//! Keeps the estimate of this node's clock skew current.

use std::time::Duration;

use state::State;

use crate::common::clock;
use crate::common::clock::ClockReading;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// How often the clock skew error is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The step of the node loop that checks the clock.
#[derive(Default)]
pub struct ClockSkewCheck {
    last_skew_warning: Option<ClockReading>,
}

impl ClockSkewCheck {
    /// Updates the clock skew estimate, and logs an error once a minute while the skew is too large.
    pub fn reconcile(&mut self, node: &Node, unsealed: &UnsealedNode, state: &State) {
        let skew = unsealed.clock_monitor.update(state, unsealed.node, clock::now());
        node.metrics.set_clock_skew(unsealed.clock_monitor.skew_ms());
        let now = ClockReading::now();
        let is_recent = |logged_at: ClockReading| now.boot.saturating_sub(logged_at.boot) < WARNING_INTERVAL;
        if let Some(skew) = skew.filter(|_| !self.last_skew_warning.is_some_and(is_recent)) {
            self.last_skew_warning = Some(now);
            tracing::error!(
                off_ms = skew,
                "this node's clock differs from most other nodes: correct it, or the node will soon stop signing"
            );
        }
    }
}
