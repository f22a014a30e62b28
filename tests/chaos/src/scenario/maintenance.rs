//! Planned maintenance scenarios: leadership transfer, rolling restart, and rolling upgrade and rollback.
//!
//! Clients must see no errors, and writes should pause only briefly.

use std::time::{Duration, Instant};

use proto::cluster::v1 as wire;

use crate::BoxError;
use crate::cluster::sleep_for;
use crate::report::ScenarioReport;
use crate::stats::format_percentiles;
use crate::tools::other_build;

use super::ScenarioConfig;
use super::harness::{Harness, loopback_configs};
use super::write_monitor::WriteMonitor;

/// Write pause target from docs/RELIABILITY.md. Misses are counted and reported next to a baseline, but do not fail the
/// run, because the machine may be busy.
const WRITE_GAP_TARGET: Duration = Duration::from_millis(150);
/// Length of the measurement window before and after each operation.
const WINDOW: Duration = Duration::from_millis(500);

pub(super) async fn transfer(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let harness = Harness::start(config, loopback_configs(config)?).await?;
    let mut gaps = WriteGaps::start(&harness).await?;
    for round in 0..usize::try_from(config.rounds)? {
        let leader = harness.cluster.leader().await?;
        let to = (leader + 1 + round % (config.nodes - 1)) % config.nodes;
        let from = gaps.baseline().await;
        let request = wire::TransferLeaderRequest { node: node_id(to)?, ..Default::default() };
        let new_leader = harness.cluster.clients.all.cluster().transfer_leader(request).await?.leader;
        if new_leader != node_id(to)? {
            report.fail(format!("round {round}: leadership went to node {new_leader} instead of node {}", to + 1));
        }
        gaps.record_operation(from).await;
        harness.wait_for_writes(20).await?;
    }
    gaps.finish("hand-over", report).await?;
    harness.finish(report).await?;
    Ok(())
}

pub(super) async fn rolling(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut harness = Harness::start(config, loopback_configs(config)?).await?;
    let mut gaps = WriteGaps::start(&harness).await?;
    for _ in 0..config.rounds {
        rolling_restart(&mut harness, &mut gaps).await?;
    }
    gaps.finish("node restart", report).await?;
    harness.finish(report).await?;
    Ok(())
}

/// Alternates rolling restarts from the other build to this one and back.
pub(super) async fn upgrade(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let other = other_build().ok_or("no other build given: pass --other")?;
    let mut node_configs = loopback_configs(config)?;
    for node_config in &mut node_configs {
        node_config.program.clone_from(&other);
    }
    let mut harness = Harness::start(config, node_configs).await?;
    let mut gaps = WriteGaps::start(&harness).await?;
    for round in 0..config.rounds {
        for node in &mut harness.cluster.nodes {
            node.config.program = if round % 2 == 1 { other.clone() } else { launcher::find_program()? };
        }
        rolling_restart(&mut harness, &mut gaps).await?;
    }
    gaps.finish("node restart into a different build", report).await?;
    harness.finish(report).await?;
    Ok(())
}

/// Drains, stops and starts every node, with the leader last, as an operator would.
async fn rolling_restart(harness: &mut Harness, gaps: &mut WriteGaps) -> Result<(), BoxError> {
    let leader = harness.cluster.leader().await?;
    let count = harness.cluster.nodes.len();
    for node in (1..=count).map(|n| (leader + n) % count) {
        let from = gaps.baseline().await;
        let drain = wire::DrainNodeRequest { node: node_id(node)?, ..Default::default() };
        harness.cluster.clients.all.cluster().drain_node(drain).await?;
        let process = harness.cluster.node(node)?;
        process.stop()?;
        process.start()?;
        harness.wait_recovered(node, from).await?;
        gaps.record_operation(from).await;
    }
    Ok(())
}

fn node_id(node: usize) -> Result<u64, BoxError> {
    Ok(u64::try_from(node + 1)?)
}

/// Measures the longest gaps between acknowledged writes, both during maintenance operations and at baseline.
struct WriteGaps {
    monitor: WriteMonitor,
    baseline: Vec<Duration>,
    during_operation: Vec<Duration>,
}

impl WriteGaps {
    async fn start(harness: &Harness) -> Result<Self, BoxError> {
        let monitor = WriteMonitor::start(&harness.cluster.clients).await?;
        sleep_for(WINDOW).await;
        Ok(Self { monitor, baseline: Vec::new(), during_operation: Vec::new() })
    }

    /// Measures one baseline window and returns its end, which is the start time of the next operation.
    async fn baseline(&mut self) -> Instant {
        let from = Instant::now();
        sleep_for(WINDOW).await;
        let to = Instant::now();
        self.baseline.push(self.monitor.longest_gap(from, to));
        to
    }

    /// Records the longest gap from the start of an operation until one window after its end.
    async fn record_operation(&mut self, from: Instant) {
        sleep_for(WINDOW).await;
        self.during_operation.push(self.monitor.longest_gap(from, Instant::now()));
    }

    async fn finish(self, operation: &str, report: &mut ScenarioReport) -> Result<(), BoxError> {
        report.record(&format!("longest write gap per {operation}"), format_percentiles(&self.during_operation));
        report.record("longest write gap at baseline", format_percentiles(&self.baseline));
        report.record("over 150 ms", self.during_operation.iter().filter(|gap| **gap > WRITE_GAP_TARGET).count());
        let errors = self.monitor.stop().await?;
        if let Some(first) = errors.first() {
            report.fail(format!("{} writes failed, for example: {first}", errors.len()));
        }
        Ok(())
    }
}
