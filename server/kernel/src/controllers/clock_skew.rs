//! Reports this node's clock skew, and steps of the cluster's wall time.

use std::time::{Duration, Instant};

use types::Moment;

use crate::limits::CLOCK_SKEW_WARNING;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// How often the clock skew error is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a skew must last to be logged. Wall time lags briefly after an election or a stop.
const WARNING_DELAY: Duration = Duration::from_secs(5);

/// The step of the node loop that checks the clock.
#[derive(Default)]
pub struct ClockSkewCheck {
    next_warning: Option<Instant>,
    last_seen: Option<Moment>,
}

impl ClockSkewCheck {
    /// Updates the metric, and logs an error once a minute while the skew is too large.
    pub fn reconcile(&mut self, node: &Node, unsealed: &UnsealedNode) {
        let now = unsealed.state().now();
        // An empty state has no time.
        if let Some(last) = self.last_seen.replace(now).filter(|last| *last != Moment::default()) {
            let from = last.wall.after(now.running.since(last.running));
            if !from.agrees_with(now.wall) {
                tracing::warn!(%from, to = %now.wall, "the cluster's time has jumped: it was down, or its clocks were set");
            }
        }
        let skew_ms = unsealed.clock_skew_ms();
        node.metrics.set_clock_skew(skew_ms);
        if skew_ms.unsigned_abs() <= CLOCK_SKEW_WARNING.0 {
            self.next_warning = None;
        } else if *self.next_warning.get_or_insert_with(|| Instant::now() + WARNING_DELAY) <= Instant::now() {
            self.next_warning = Some(Instant::now() + WARNING_INTERVAL);
            tracing::error!(
                skew_ms,
                "this node's clock differs from the cluster's time: see `chancery cluster status`"
            );
        }
    }
}
