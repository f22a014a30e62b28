//! Detection quality and capacity on simulated and recorded data (docs/BENCHMARKS.md).
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod calls;
mod capacity;
mod certificates;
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

const MIB: f64 = 1_048_576.0;

/// Measures the quality and the capacity of Chancery's detectors.
#[derive(Parser)]
enum Command {
    /// Replays a simulated company with labeled attacks, and fails if a rule misses most of its attacks.
    Simulate(simulate::SimulateArgs),
    /// Replays recorded request rates, with and without a thief, and counts the findings.
    Traffic(traffic::TrafficArgs),
    /// Measures throughput, memory and checkpoint size with many identities.
    Capacity(capacity::CapacityArgs),
    /// Evaluates the records of single calls, for callgrind to count the instructions.
    Calls(calls::CallsArgs),
    /// Scores the rate detector on a directory in the format of the Numenta Anomaly Benchmark.
    Nab(nab::NabArgs),
}

fn main() -> ExitCode {
    match run(Command::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("error: {message}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> Result<(), String> {
    match command {
        Command::Simulate(args) => simulate::run(&args),
        Command::Traffic(args) => traffic::run(&args),
        Command::Capacity(args) => capacity::run(&args),
        Command::Calls(args) => calls::run(&args),
        Command::Nab(args) => nab::run(&args),
    }
}

/// Describes whether a target is met.
const fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "NOT MET" }
}

/// Returns a size in `/proc/self/status`, such as `VmHWM:`.
fn memory_mib(field: &str) -> Result<f64, String> {
    let status = std::fs::read_to_string("/proc/self/status")
        .map_err(|error| format!("cannot read /proc/self/status: {error}: run this benchmark on Linux"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok());
    kib.map(|kib: f64| kib / 1_024.0).ok_or_else(|| format!("/proc/self/status has no `{field}`"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn every_benchmark_runs_at_a_tiny_size() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let labels = dir.path().join("labels");
        fs::create_dir(&data).unwrap();
        fs::create_dir(&labels).unwrap();
        let time = |minute: u32| format!("2024-01-01 00:{minute:02}:00");
        let rows: String = (0..20).map(|minute| format!("{},{}\n", time(minute), minute % 3)).collect();
        fs::write(data.join("api.csv"), format!("timestamp,value\n{rows}")).unwrap();
        let windows = serde_json::json!({ "api.csv": [[time(10), time(15)]] });
        fs::write(labels.join("combined_windows.json"), windows.to_string()).unwrap();

        let root = dir.path().to_str().unwrap();
        let data = data.to_str().unwrap();
        for arguments in [
            &["simulate", "--minutes", "10"][..],
            &["capacity", "--identities", "10", "--seconds", "1", "--workloads", "30"],
            &["traffic", "--services", data, "--bursty", data],
            &["calls", "theft"],
            &["nab", root, "--seeds", "1"],
        ] {
            let command = Command::try_parse_from([&["bench-detection"], arguments].concat()).unwrap();
            assert_eq!(run(command), Ok(()), "{arguments:?}");
        }
    }
}
