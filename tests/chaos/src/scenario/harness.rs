//! The harness that most scenarios share: a cluster with a workload and probes, write outage measurement, and the final
//! checks.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use chancery_client::Client;
use launcher::{NodeConfig, WAIT_TIMEOUT, wait_until};
use proto::audit::v1 as audit;
use proto::kms::v1 as kms;
use tokio::task::JoinSet;

use crate::BoxError;
use crate::cluster::Cluster;
use crate::probes::{Outage, ProbeResult, Probes, errors_outside_outages};
use crate::report::ScenarioReport;
use crate::stats::format_percentiles;
use crate::workload::Workload;

use super::ScenarioConfig;
use super::scheduled_rotation::ScheduledKey;

/// Interval between write attempts during an outage, so that recovery is detected promptly.
const WRITE_ATTEMPT_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of concurrent write attempts.
const WRITE_ATTEMPTS_MAX: usize = 100;

/// A cluster under load.
pub(super) struct Harness {
    pub(super) cluster: Cluster,
    pub(super) probes: Probes,
    pub(super) outages: Vec<Outage>,
    workload: Workload,
    pub(super) schedule: ScheduledKey,
    gaps: Vec<Duration>,
    /// One client for each node, which tries that node first. A single client would wait on a paused node before it
    /// failed over.
    gap_clients: Vec<Client>,
    next_gap_key: AtomicU32,
}

/// Returns a loopback configuration for each node.
pub(super) fn loopback_configs(config: &ScenarioConfig) -> Result<Vec<NodeConfig>, BoxError> {
    (1..=config.nodes).map(|number| node_config(node_dir(&config.dir, number))).collect()
}

/// Returns the configuration of a node on loopback ports with the data directory `dir`.
pub(super) fn node_config(dir: PathBuf) -> Result<NodeConfig, BoxError> {
    NodeConfig::new(launcher::find_program()?, dir)
}

/// Returns the data directory of a node.
pub(super) fn node_dir(parent_dir: &Path, number: usize) -> PathBuf {
    parent_dir.join(format!("node-{number}"))
}

impl Harness {
    /// Bootstraps the cluster and starts the probes, the scheduled key and the workload.
    pub(super) async fn start(config: &ScenarioConfig, node_configs: Vec<NodeConfig>) -> Result<Self, BoxError> {
        let cluster = Cluster::bootstrap(&config.dir, node_configs).await?;
        let probes = Probes::start(&cluster.clients).await?;
        let schedule = ScheduledKey::create(&cluster.clients, "scheduled").await?;
        let workload = Workload::start(&cluster.clients, config.seed).await?;
        let mut gap_clients = Vec::new();
        for first in 0..config.nodes {
            gap_clients.push(cluster.clients.new_client(first).await?);
        }
        let outages = Vec::new();
        let gaps = Vec::new();
        let next_gap_key = AtomicU32::new(0);
        let harness = Self { cluster, probes, outages, workload, schedule, gaps, gap_clients, next_gap_key };
        harness.wait_for_writes(20).await?;
        Ok(harness)
    }

    /// Waits until `count` more writes have been acknowledged.
    pub(super) async fn wait_for_writes(&self, count: u64) -> Result<(), BoxError> {
        let before = self.workload.writes();
        wait_until("writes", async || self.workload.writes() >= before + count).await
    }

    /// Creates `count` keys. Use this instead of [`Self::wait_for_writes`] while a node is unreachable, because the
    /// workload's rotations then wait until that node's lease has expired.
    pub(super) async fn create_keys(&self, count: usize) -> Result<(), BoxError> {
        let mut in_flight = JoinSet::new();
        for client in self.gap_clients.iter().cycle().take(count) {
            in_flight.spawn(try_write(client.clone(), self.next_gap_key.fetch_add(1, Ordering::Relaxed)));
        }
        if in_flight.join_all().await.contains(&false) {
            return Err("a key could not be created during the fault".into());
        }
        Ok(())
    }

    /// Starts new writes until one is acknowledged, then records and returns the time elapsed since `since`.
    pub(super) async fn measure_write_gap(&mut self, since: Instant) -> Result<Duration, BoxError> {
        let mut in_flight = JoinSet::new();
        let mut gap_clients = self.gap_clients.iter().cycle();
        while since.elapsed() < WAIT_TIMEOUT {
            if in_flight.len() < WRITE_ATTEMPTS_MAX
                && let Some(client) = gap_clients.next()
            {
                in_flight.spawn(try_write(client.clone(), self.next_gap_key.fetch_add(1, Ordering::Relaxed)));
            }
            let next = tokio::time::timeout(WRITE_ATTEMPT_INTERVAL, in_flight.join_next()).await;
            if let Ok(Some(Ok(true))) = next {
                let gap = since.elapsed();
                self.gaps.push(gap);
                return Ok(gap);
            }
        }
        Err(format!("no write was acknowledged within {WAIT_TIMEOUT:?}").into())
    }

    /// Waits until `node` serves again, and records an outage that started at `from`.
    pub(super) async fn wait_recovered(&mut self, node: usize, from: Instant) -> Result<(), BoxError> {
        self.cluster.wait_caught_up(node).await?;
        self.probes.wait_serving(node, Instant::now()).await?;
        self.outages.push(Outage { node, from, until: Instant::now() });
        Ok(())
    }

    /// Stops the workload and runs the final checks. Returns the probe results for scenario-specific checks.
    pub(super) async fn finish(mut self, report: &mut ScenarioReport) -> Result<Vec<ProbeResult>, BoxError> {
        self.cluster.restart_exited_nodes()?;
        self.cluster.wait_all_caught_up().await?;
        self.wait_for_writes(5).await?;
        if !self.gaps.is_empty() {
            report.record("time to first write after a fault", format_percentiles(&self.gaps));
        }
        let results = self.probes.stop().await?;
        let (errors, probe_count) = errors_outside_outages(&results, &self.outages);
        report.record(
            "decrypt and issuance probes on healthy nodes",
            format!("{} errors in {probe_count} calls", errors.len()),
        );
        for result in results.iter().filter(|result| result.is_incorrect).take(3) {
            let message = result.error.as_deref().unwrap_or_default();
            report.fail(format!(
                "node {} returned an incorrect {:?} response: {message}",
                result.node + 1,
                result.kind
            ));
        }
        for error in errors.iter().take(3) {
            report.fail(format!(
                "healthy node {} failed a {:?} probe after {:?}: {}",
                error.node + 1,
                error.kind,
                error.end - error.start,
                error.error.as_deref().unwrap_or_default()
            ));
        }
        self.workload.finish(&self.cluster.clients, report).await?;
        self.schedule.check(&self.cluster.clients, report).await?;
        if let Err(error) = check_audit_roots_agree(&self.cluster).await {
            report.fail(error.to_string());
        }
        Ok(results)
    }
}

/// Checks that every node's copy of the cluster audit log has the same root as the replicated state.
///
/// Each change appends a leaf when it is applied, so nodes that applied different changes would never agree.
async fn check_audit_roots_agree(cluster: &Cluster) -> Result<(), BoxError> {
    let mut tree_heads = Vec::new();
    let agreed = wait_until("all nodes to agree on the cluster audit log root", async || {
        tree_heads.clear();
        for client in cluster.clients.verifying_clients() {
            let Ok(heads) = client.audit().get_heads(audit::GetHeadsRequest::default()).await else { return false };
            let cluster_head = |heads: &[audit::TreeHead]| {
                heads.iter().find(|head| head.log == "cluster").map(|head| (head.size, head.root.clone()))
            };
            tree_heads.push(cluster_head(&heads.local));
            tree_heads.push(cluster_head(&heads.committed));
        }
        tree_heads.iter().all(|head| head.is_some() && Some(head) == tree_heads.first())
    });
    let agreed = agreed.await;
    let sizes: Vec<_> = tree_heads.iter().map(|head| head.as_ref().map(|(size, _)| size)).collect();
    agreed.map_err(|error| format!("{error}: log sizes are {sizes:?}").into())
}

/// Creates a new key and returns whether the write was acknowledged.
async fn try_write(client: Client, number: u32) -> bool {
    let request = kms::CreateKeyRequest {
        parent: "namespaces/default".into(),
        key_id: format!("gap-{number}"),
        ..Default::default()
    };
    client.keys().create(request).await.is_ok()
}
