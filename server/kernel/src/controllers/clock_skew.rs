//! Reports this node's clock skew, and lets cluster time follow small steps of the wall clocks.

use std::time::{Duration, Instant};

use state::{ClusterCommand, Command};
use types::Time;

use crate::limits::CLOCK_SKEW_WARNING;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// How often the clock skew error is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a skew must last to be logged. Cluster time lags briefly after an election.
const WARNING_DELAY: Duration = Duration::from_secs(5);

/// The step of the node loop that checks the clock.
#[derive(Default)]
pub struct ClockSkewCheck {
    next_warning: Option<Instant>,
    /// The end of the last jump that was logged.
    logged_jump: Option<Time>,
}

impl ClockSkewCheck {
    /// Updates the metric, and logs an error once a minute while the skew is too large. Logs each jump once.
    pub async fn reconcile(&mut self, node: &Node, unsealed: &UnsealedNode) {
        // After downtime, cluster time is stale until the nodes have reported.
        let (_, steady) = unsealed.clocks_to_report();
        let skew_ms = if steady.is_some() { unsealed.clock_skew_ms() } else { 0 };
        node.metrics.set_clock_skew(skew_ms);
        if skew_ms.unsigned_abs() <= CLOCK_SKEW_WARNING.0 {
            self.next_warning = None;
        } else if *self.next_warning.get_or_insert_with(|| Instant::now() + WARNING_DELAY) <= Instant::now() {
            self.next_warning = Some(Instant::now() + WARNING_INTERVAL);
            tracing::error!(skew_ms, "this node's clock differs from cluster time: see `chancery cluster status`");
        }
        if let Some(jump) = unsealed.state().unconfirmed_clock_jump()
            && self.logged_jump.replace(jump.to) != Some(jump.to)
        {
            tracing::warn!(
                "cluster time jumped from {} to {}: if that is right, run `chancery cluster confirm-time`; otherwise \
                 correct the clocks, and run `chancery cluster reset-time`",
                jump.from,
                jump.to
            );
        }
        if unsealed.is_leader() && unsealed.state().due_time_step() {
            match unsealed.propose_as_leader(Command::Cluster(ClusterCommand::FollowClocks)).await {
                Ok(_) => tracing::warn!("cluster time has followed a step of most nodes' clocks"),
                Err(refusal) => tracing::debug!(%refusal, "failed to follow a step of the clocks"),
            }
        }
    }
}
