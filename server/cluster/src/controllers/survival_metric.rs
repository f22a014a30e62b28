//! Keeps the metric `chancery_survives` current. A scrape cannot compute it, because that needs calls to all nodes.

use std::sync::Arc;
use std::time::Duration;

use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::cluster::v1::SiteRecovery;

use crate::health;

const INTERVAL: Duration = Duration::from_secs(5);

/// The metric. It has no samples while the node is sealed.
#[derive(Debug, Default)]
pub(crate) struct SurvivalMetric(Family<[(&'static str, &'static str); 1], Gauge>);

impl SurvivalMetric {
    /// Adds the metric to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Recovery from the loss of a node or a site: 0 none, 1 restore, 2 promotion, 3 without an operator";
        registry.register("survives", help, self.0.clone());
    }

    fn set(&self, loss: &'static str, recovery: SiteRecovery) {
        self.0.get_or_create(&[("loss", loss)]).set(match recovery {
            SiteRecovery::Unspecified | SiteRecovery::None => 0,
            SiteRecovery::Restore => 1,
            SiteRecovery::Promotion => 2,
            SiteRecovery::Automatic => 3,
        });
    }
}

/// Runs until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    while unsealed.stop.run_until_cancelled(update(&node, &unsealed)).await.is_some() {
        unsealed.stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await;
    }
    node.local::<SurvivalMetric>().0.clear();
}

async fn update(node: &Node, unsealed: &UnsealedNode) {
    let state = unsealed.state();
    let probes = health::probe_nodes(node, unsealed, &state).await;
    let survival = health::survival(&state, &unsealed.raft.status().members, &probes);
    let metric = node.local::<SurvivalMetric>();
    metric.set("node", if survival.failures_tolerated > 0 { SiteRecovery::Automatic } else { SiteRecovery::None });
    metric.set("site", survival.site);
}
