//! Detection quality and capacity on simulated and recorded data (docs/BENCHMARKS.md).
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod capacity;
mod leader;
mod nab;
mod random;
mod records;
mod simulate;
mod traffic;

use std::process::ExitCode;

use clap::Parser;

/// The same allocator as `chancery`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures the quality and the capacity of Chancery's detectors.
#[derive(Parser)]
enum Command {
    /// Replays a simulated company with labeled attacks, and scores the findings.
    Simulate(simulate::SimulateArgs),
    /// Replays recorded request rates, with and without a thief, and counts the findings.
    Traffic(traffic::TrafficArgs),
    /// Measures throughput, memory and checkpoint size with many identities.
    Capacity(capacity::CapacityArgs),
    /// Scores the rate detector on a directory in the format of the Numenta Anomaly Benchmark.
    Nab(nab::NabArgs),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Simulate(args) => simulate::run(&args),
        Command::Traffic(args) => traffic::run(&args),
        Command::Capacity(args) => capacity::run(&args),
        Command::Nab(args) => nab::run(&args),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("error: {message}");
            ExitCode::FAILURE
        }
    }
}

/// Describes whether a target is met.
const fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "NOT MET" }
}
