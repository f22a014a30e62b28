//! The fault scenarios. Each one bootstraps a cluster, starts a workload, injects a fault repeatedly, and then checks
//! every response.

mod away;
mod cli_processes;
mod clock_jumps;
mod clocks;
mod damage;
mod deferred_audit;
mod disk;
mod harness;
mod kill;
mod maintenance;
mod partitions;
mod pause;
mod power;
mod renewals;
mod scheduled_rotation;
mod write_monitor;

use std::path::PathBuf;
use std::time::Instant;

use clap::ValueEnum;

use crate::BoxError;
use crate::report::ScenarioReport;
use crate::tools::Prerequisite;

/// A fault scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Scenario {
    /// Kill the leader with SIGKILL
    Kill,
    /// Block one node's incoming or outgoing peer traffic
    OneWay,
    /// Partition five nodes so that each sees a different majority
    Ring,
    /// Repeatedly block and unblock the leader's links
    Flap,
    /// Isolate one node for longer than its lease
    Alone,
    /// Kill the leader every ten seconds while agents renew 500 SVIDs per second
    Renewals,
    /// Pause the leader with SIGSTOP for ten seconds
    Pause,
    /// Fill one node's disk
    DiskFull,
    /// Make one node's syncs fail with EIO
    Eio,
    /// Delay one node's syncs by 300 ms
    Stall,
    /// Block every write to one node's disk
    DiskHung,
    /// Skew the clocks of nodes and clients, then make clocks jump on running nodes
    Clocks,
    /// Restart the nodes, an agent and an admin after 30 days offline
    Away,
    /// Transfer leadership on request
    Transfer,
    /// Drain, stop and start each node in turn
    Rolling,
    /// Do a rolling upgrade from another build to this one, and back
    Upgrade,
    /// Flip bits in and truncate one node's files
    Damage,
    /// Cut the power of one, two and three nodes, losing unsynced data
    PowerCut,
}

/// Parameters of one scenario run.
#[derive(Clone, Debug)]
pub(crate) struct ScenarioConfig {
    /// Number of faults to inject.
    pub(crate) rounds: u32,
    /// Number of voters.
    pub(crate) nodes: usize,
    /// Seed for the scenario's random choices.
    pub(crate) seed: u64,
    /// Scratch directory.
    pub(crate) dir: PathBuf,
    /// Name prefix of the network namespaces created for the scenario.
    pub(crate) hosts: Option<String>,
}

impl ScenarioConfig {
    /// Returns whether the cluster has only one node. If so, a scenario must end the fault before it waits for any
    /// progress.
    pub(crate) const fn is_single_node(&self) -> bool {
        self.nodes == 1
    }
}

impl Scenario {
    /// Returns the name used on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns what the scenario requires of the machine.
    pub(crate) const fn prerequisites(self) -> &'static [Prerequisite] {
        match self {
            Self::Kill | Self::Renewals | Self::Pause | Self::Damage | Self::Transfer | Self::Rolling => &[],
            Self::OneWay | Self::Ring | Self::Flap | Self::Alone => &[Prerequisite::Namespaces],
            Self::DiskFull => &[Prerequisite::Mounts],
            Self::Eio | Self::Stall => &[Prerequisite::Strace],
            Self::Clocks | Self::Away => &[Prerequisite::Faketime],
            Self::Upgrade => &[Prerequisite::AnotherBuild],
            Self::DiskHung => &[Prerequisite::LoopMounts],
            Self::PowerCut => &[Prerequisite::LoopMounts, Prerequisite::Strace],
        }
    }

    /// Returns whether each node runs in its own network namespace.
    pub(crate) fn uses_namespaces(self) -> bool {
        self.prerequisites().contains(&Prerequisite::Namespaces)
    }

    /// Returns the number of voters to use for a requested cluster size. `ring` always uses at least five.
    ///
    /// # Errors
    /// Returns the reason for skipping if the scenario needs at least three nodes and fewer were requested.
    pub(crate) fn voter_count(self, requested: usize) -> Result<usize, String> {
        match self {
            Self::OneWay
            | Self::Ring
            | Self::Flap
            | Self::Alone
            | Self::DiskHung
            | Self::Transfer
            | Self::Rolling
            | Self::Upgrade
                if requested < 3 =>
            {
                Err(format!("needs at least 3 nodes, but {requested} was requested"))
            }
            Self::Ring => Ok(requested.max(5)),
            _ => Ok(requested),
        }
    }

    /// Returns the number of faults in the short run. The long run multiplies it by `--rounds`.
    pub(crate) const fn default_rounds(self) -> u32 {
        match self {
            Self::Kill | Self::Transfer => 20,
            Self::OneWay => 4,
            Self::Ring | Self::Pause | Self::Clocks | Self::Upgrade => 2,
            Self::DiskFull | Self::DiskHung | Self::Eio | Self::Stall => 2,
            Self::Flap | Self::Alone | Self::Away | Self::Rolling => 1,
            Self::Damage => 13,
            Self::Renewals | Self::PowerCut => 6,
        }
    }
}

/// Runs a scenario to completion and returns its report.
pub(crate) async fn run(scenario: Scenario, config: ScenarioConfig) -> Result<ScenarioReport, BoxError> {
    let started = Instant::now();
    let mut report = ScenarioReport {
        scenario: scenario.name(),
        rounds: config.rounds,
        nodes: config.nodes,
        seed: config.seed,
        ..ScenarioReport::default()
    };
    report.record("load average before (1 and 5 min)", crate::stats::load_average());
    match scenario {
        Scenario::Kill => kill::run(&config, &mut report).await,
        Scenario::OneWay => partitions::one_way(&config, &mut report).await,
        Scenario::Ring => partitions::ring(&config, &mut report).await,
        Scenario::Flap => partitions::flap(&config, &mut report).await,
        Scenario::Alone => partitions::alone(&config, &mut report).await,
        Scenario::Renewals => renewals::run(&config, &mut report).await,
        Scenario::Pause => pause::run(&config, &mut report).await,
        Scenario::DiskFull => disk::full(&config, &mut report).await,
        Scenario::Eio => disk::eio(&config, &mut report).await,
        Scenario::Stall => disk::stall(&config, &mut report).await,
        Scenario::DiskHung => disk::hung(&config, &mut report).await,
        Scenario::Clocks => clocks::run(&config, &mut report).await,
        Scenario::Away => away::run(&config, &mut report).await,
        Scenario::Transfer => maintenance::transfer(&config, &mut report).await,
        Scenario::Rolling => maintenance::rolling(&config, &mut report).await,
        Scenario::Upgrade => maintenance::upgrade(&config, &mut report).await,
        Scenario::Damage => damage::run(&config, &mut report).await,
        Scenario::PowerCut => power::run(&config, &mut report).await,
    }?;
    report.record("load average after (1 and 5 min)", crate::stats::load_average());
    report.seconds = started.elapsed().as_secs_f64();
    Ok(report)
}
