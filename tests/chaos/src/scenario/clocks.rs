//! The `clocks` scenario: node clocks differ by seconds, and client clocks by hours or days. No call may fail.
//!
//! A second cluster then starts with correct clocks that jump while the nodes run ([`super::clock_jumps`]).

use std::path::{Path, PathBuf};
use std::time::Instant;

use launcher::NodeConfig;

use crate::BoxError;
use crate::report::ScenarioReport;
use crate::tools::faketime_library;

use super::cli_processes::Admin;
use super::harness::{Harness, loopback_configs};
use super::{ScenarioConfig, clock_jumps};

/// Clock offsets of the nodes in seconds, repeated if there are more than three nodes. No two differ by enough for a
/// node to step aside.
const NODE_OFFSETS_SECS: [i64; 3] = [0, 12, -12];
const CLIENT_SHIFTS: [&str; 4] = ["+1h", "-1h", "+400d", "-400d"];

/// Controls the nodes' wall clocks. Each process reads its offset from a file on every clock access.
pub(super) struct NodeClocks(Vec<PathBuf>);

impl NodeClocks {
    /// Configures each node with a controllable clock, initially correct.
    fn install(dir: &Path, node_configs: &mut [NodeConfig]) -> Result<Self, BoxError> {
        let library = faketime_library().ok_or("libfaketime is not installed")?;
        std::fs::create_dir_all(dir)?;
        let clocks = Self((1..=node_configs.len()).map(|number| dir.join(format!("clock-{number}"))).collect());
        for (node, (node_config, file)) in node_configs.iter_mut().zip(&clocks.0).enumerate() {
            clocks.set(node, 0)?;
            let file = file.to_str().ok_or("directory path is not valid UTF-8")?;
            let pairs = [
                ("LD_PRELOAD", library),
                ("FAKETIME_TIMESTAMP_FILE", file),
                ("FAKETIME_NO_CACHE", "1"),
                // Leases use the time since boot, which cannot be set.
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ];
            pairs.into_iter().for_each(|(name, value)| node_config.set_env(name, value));
        }
        Ok(clocks)
    }

    /// Sets a node's clock offset in seconds. The node may be running.
    pub(super) fn set(&self, node: usize, offset_secs: i64) -> Result<(), BoxError> {
        let file = self.0.get(node).ok_or("node index out of range")?;
        // Replace the file atomically, because the process may read it at any time.
        let temp_file = file.with_extension("new");
        std::fs::write(&temp_file, format!("{offset_secs:+}"))?;
        Ok(std::fs::rename(temp_file, file)?)
    }
}

pub(super) async fn run(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut node_configs = loopback_configs(config)?;
    let clocks = NodeClocks::install(&config.dir, &mut node_configs)?;
    for (node, offset_secs) in (0..config.nodes).zip(NODE_OFFSETS_SECS.into_iter().cycle()) {
        clocks.set(node, offset_secs)?;
    }
    let mut harness = Harness::start(config, node_configs).await?;
    let admin = Admin::enroll(&harness.cluster, "skewed").await?;
    for round in 0..config.rounds {
        let leader = harness.cluster.leader().await?;
        let from = Instant::now();
        harness.cluster.node(leader)?.kill()?;
        if !config.is_single_node() {
            harness.measure_write_gap(from).await?;
        }
        harness.cluster.node(leader)?.start()?;
        harness.wait_recovered(leader, from).await?;
        for shift in CLIENT_SHIFTS {
            let name = format!("of{}-{round}", shift.replace('+', "p").replace('-', "m"));
            for verb in ["create", "describe"] {
                if let Err(stderr) = admin.run(shift, &["key", verb, &name])? {
                    report.fail(format!("`key {verb}` failed with the client's clock at {shift}: {stderr}"));
                }
            }
        }
    }
    report.record("client clock offsets", CLIENT_SHIFTS.join(", "));
    harness.finish(report).await?;
    let config = ScenarioConfig { dir: config.dir.join("jumps"), ..config.clone() };
    let mut node_configs = loopback_configs(&config)?;
    let clocks = NodeClocks::install(&config.dir, &mut node_configs)?;
    let mut harness = Harness::start(&config, node_configs).await?;
    clock_jumps::run(&mut harness, &clocks, report).await?;
    harness.finish(report).await?;
    Ok(())
}
