//! The `kill` scenario: repeatedly kills the leader with SIGKILL under load.

use std::time::{Duration, Instant};

use crate::BoxError;
use crate::report::ScenarioReport;

use super::ScenarioConfig;
use super::harness::{Harness, loopback_configs};

/// Number of writes that must be acknowledged before the next leader is killed.
const WRITES_BETWEEN_KILLS: u64 = 20;
/// Failover time target from docs/RELIABILITY.md. Misses are counted but do not fail the run, because the machine may
/// be busy.
const FAILOVER_TARGET: Duration = Duration::from_millis(2_500);

pub(super) async fn run(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut harness = Harness::start(config, loopback_configs(config)?).await?;
    let mut slow_failovers = 0;
    for _ in 0..config.rounds {
        let leader = harness.cluster.leader().await?;
        let from = Instant::now();
        harness.cluster.node(leader)?.kill()?;
        if config.is_single_node() {
            harness.cluster.node(leader)?.start()?;
        }
        let gap = harness.measure_write_gap(from).await?;
        slow_failovers += u32::from(gap > FAILOVER_TARGET);
        if !config.is_single_node() {
            harness.cluster.node(leader)?.start()?;
        }
        harness.wait_recovered(leader, from).await?;
        harness.wait_for_writes(WRITES_BETWEEN_KILLS).await?;
    }
    report.record("failovers longer than 2.5 s", slow_failovers);
    harness.finish(report).await?;
    Ok(())
}
