//! Injects faults into real clusters and reports any violations: `chaos run`, `chaos power-cut`.
//!
//! Each scenario runs in its own process, so that it can be killed if it hangs and can run in another network
//! namespace. If the machine lacks a prerequisite, the scenario is reported as skipped, never as passed. Nodes run the
//! binary that `CHANCERY_BIN` names, or else the `chancery` next to this one.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this program prints measurements and violations")]

mod cluster;
mod netns;
mod probes;
mod report;
mod runner;
mod scenario;
mod stats;
mod tools;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::scenario::{Scenario, ScenarioConfig};

/// An error that aborts a run before its result can be determined.
pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Inject faults into a cluster of real processes
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    part: ChaosCommand,
}

#[derive(Subcommand)]
enum ChaosCommand {
    /// Run the fault scenarios: kills, partitions, pauses, full disks, failed syncs, clock skew, file corruption
    Run(runner::RunArgs),
    /// Simulate power cuts with loop-mounted disks that lose unsynced data
    PowerCut(runner::PowerCutArgs),
    /// Run one scenario in this process
    #[command(hide = true)]
    Scenario {
        scenario: Scenario,
        /// Number of faults to inject
        #[arg(long)]
        rounds: u32,
        /// Number of voters
        #[arg(long)]
        nodes: usize,
        /// Seed for the scenario's random choices
        #[arg(long)]
        seed: u64,
        /// Scratch directory
        #[arg(long)]
        dir: PathBuf,
        /// Name prefix of the network namespaces created for the scenario
        #[arg(long)]
        hosts: Option<String>,
    },
}

fn main() -> ExitCode {
    crypto::tls::install_provider();
    let arguments = Arguments::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_error(&error.into()),
    };
    let outcome = match arguments.part {
        ChaosCommand::Run(run) => runner::run(&run),
        ChaosCommand::PowerCut(run) => runner::power_cut(&run),
        ChaosCommand::Scenario { scenario, rounds, nodes, seed, dir, hosts } => {
            let config = ScenarioConfig { rounds, nodes, seed, dir, hosts };
            runtime.block_on(scenario::run(scenario, config)).and_then(|report| {
                println!("{}", serde_json::to_string(&report)?);
                Ok(true)
            })
        }
    };
    // Do not wait for a thread that is still checking a history.
    runtime.shutdown_background();
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(failure) => report_error(&failure),
    }
}

fn report_error(error: &BoxError) -> ExitCode {
    eprintln!("error: {error}");
    ExitCode::FAILURE
}
