//! The `pause` scenario: stops the leader for ten seconds and then resumes it. It must not serve stale state afterward.

use std::time::{Duration, Instant};

use crate::BoxError;
use crate::cluster::sleep_for;
use crate::report::ScenarioReport;

use super::ScenarioConfig;
use super::harness::{Harness, loopback_configs};

const PAUSE_DURATION: Duration = Duration::from_secs(10);

pub(super) async fn run(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut harness = Harness::start(config, loopback_configs(config)?).await?;
    for _ in 0..config.rounds {
        let leader = harness.cluster.leader().await?;
        let from = Instant::now();
        harness.cluster.node(leader)?.pause()?;
        let gap = if config.is_single_node() { Ok(PAUSE_DURATION) } else { harness.measure_write_gap(from).await };
        sleep_for(PAUSE_DURATION.saturating_sub(from.elapsed())).await;
        harness.cluster.node(leader)?.resume()?;
        gap?;
        harness.wait_recovered(leader, from).await?;
        harness.wait_for_writes(20).await?;
    }
    harness.finish(report).await?;
    Ok(())
}
