//! Keeps the metrics `chancery_survives` and `chancery_survives_planned` current. A scrape cannot compute them, because
//! that needs calls to all nodes.

use std::sync::Arc;
use std::time::Duration;

use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::cluster::v1::SiteRecovery;

use crate::health;
use crate::survival::Survival;

const INTERVAL: Duration = Duration::from_secs(5);

type ByLoss = Family<[(&'static str, &'static str); 1], Gauge>;

/// The gauges for the losses that the cluster survives. They have no samples while the node is sealed.
#[derive(Debug, Default)]
pub(crate) struct SurvivalMetric {
    current: ByLoss,
    planned: ByLoss,
}

impl SurvivalMetric {
    /// Adds the metrics to `registry`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Recovery from the loss of a node or a site: 0 none, 1 restore, 2 promotion, 3 without an operator";
        registry.register("survives", help, self.current.clone());
        let help = "What chancery_survives would be if every node and the backup destination worked";
        registry.register("survives_planned", help, self.planned.clone());
    }
}

/// Runs until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    unsealed.stop.run_until_cancelled(super::wait_for_admission(&unsealed)).await;
    while unsealed.stop.run_until_cancelled(update(&node, &unsealed)).await.is_some() {
        unsealed.stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await;
    }
    let metric = node.local::<SurvivalMetric>();
    metric.current.clear();
    metric.planned.clear();
}

async fn update(node: &Node, unsealed: &UnsealedNode) {
    let state = unsealed.state();
    let probes = health::probe_nodes(node, unsealed, &state).await;
    let facts = health::facts(&state, &unsealed.raft.status().members, &probes);
    let metric = node.local::<SurvivalMetric>();
    set(&metric.current, &facts.survival());
    set(&metric.planned, &facts.planned_survival());
}

fn set(gauges: &ByLoss, survival: &Survival) {
    let node = if survival.failures_tolerated > 0 { SiteRecovery::Automatic } else { SiteRecovery::None };
    for (loss, recovery) in [("node", node), ("site", survival.site)] {
        gauges.get_or_create(&[("loss", loss)]).set(match recovery {
            SiteRecovery::Unspecified | SiteRecovery::None => 0,
            SiteRecovery::Restore => 1,
            SiteRecovery::Promotion => 2,
            SiteRecovery::Automatic => 3,
        });
    }
}
