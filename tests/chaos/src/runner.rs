//! Runs scenarios sequentially, each in its own process, and prints a summary table.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::Args;

use crate::BoxError;
use crate::netns::Hosts;
use crate::report::ScenarioReport;
use crate::scenario::Scenario;
use crate::tools::OTHER_BUILD_ENV;

/// Scenarios of the short run, in execution order.
const SHORT_SCENARIOS: [Scenario; 11] = [
    Scenario::Kill,
    Scenario::OneWay,
    Scenario::Ring,
    Scenario::Pause,
    Scenario::DiskFull,
    Scenario::DiskHung,
    Scenario::Stall,
    Scenario::Eio,
    Scenario::Clocks,
    Scenario::Transfer,
    Scenario::Rolling,
];
/// Additional scenarios of the long run.
const LONG_SCENARIOS: [Scenario; 6] =
    [Scenario::Renewals, Scenario::Flap, Scenario::Alone, Scenario::Damage, Scenario::Away, Scenario::Upgrade];
/// A scenario is killed after `WAIT_TIMEOUT` for each round, plus this many for its start and its final checks.
const EXTRA_ROUNDS: u32 = 5;

/// Arguments of `chaos run`.
#[derive(Args)]
pub(crate) struct RunArgs {
    /// Multiply each scenario's rounds by this factor and include the long scenarios; 0 selects the short run
    #[arg(long, default_value_t = 0)]
    rounds: u32,
    /// Run only these scenarios, with their usual number of rounds unless --faults is given
    #[arg(long, value_delimiter = ',')]
    only: Vec<Scenario>,
    /// Number of faults that each scenario injects, overriding its default
    #[arg(long)]
    faults: Option<u32>,
    /// Number of voters: 1, 3 or 5. `ring` uses five instead of three; scenarios that need several nodes are skipped
    /// with 1
    #[arg(long, default_value_t = 3, value_parser = parse_voter_count)]
    nodes: usize,
    /// Path of another `chancery` build, for the `upgrade` scenario
    #[arg(long)]
    other: Option<PathBuf>,
    /// Seed for all random choices; generated and printed if omitted
    #[arg(long)]
    seed: Option<u64>,
    /// Fail if this machine cannot run a scenario
    #[arg(long)]
    no_skip: bool,
}

/// Arguments of `chaos power-cut`.
#[derive(Args)]
pub(crate) struct PowerCutArgs {
    /// Number of power cuts; the rounds cycle through cutting one node, two nodes, and so on
    #[arg(long, default_value_t = Scenario::PowerCut.default_rounds())]
    rounds: u32,
    /// Number of voters: 1, 3 or 5
    #[arg(long, default_value_t = 3, value_parser = parse_voter_count)]
    nodes: usize,
    /// Seed for all random choices; generated and printed if omitted
    #[arg(long)]
    seed: Option<u64>,
    /// Turn every sync into a no-op, to verify that the harness detects the data loss
    #[arg(long)]
    lying_sync: bool,
    /// Fail if this machine cannot run the scenario
    #[arg(long)]
    no_skip: bool,
}

/// Runs `chaos run`. Returns whether no scenario failed.
pub(crate) fn run(args: &RunArgs) -> Result<bool, BoxError> {
    let mut scenarios: Vec<Scenario> = if args.only.is_empty() { SHORT_SCENARIOS.to_vec() } else { args.only.clone() };
    if args.only.is_empty() && args.rounds > 0 {
        scenarios.extend(LONG_SCENARIOS);
    }
    let other = match &args.other {
        Some(path) => Some(path.canonicalize().map_err(|error| format!("`{}`: {error}", path.display()))?),
        None => None,
    };
    let other = other.as_ref().map(|path| (OTHER_BUILD_ENV, path.as_os_str()));
    let mut reports = Vec::new();
    for scenario in scenarios {
        let rounds = args.faults.unwrap_or_else(|| scenario.default_rounds() * args.rounds.max(1));
        reports.push(run_scenario(scenario, rounds, args.nodes, seed(args.seed), other.as_slice())?);
    }
    print_summary("chaos", &reports, args.no_skip)
}

fn parse_voter_count(text: &str) -> Result<usize, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("cluster size must be 1, 3 or 5".to_owned()),
    }
}

/// Runs `chaos power-cut`. Returns whether the scenario found no failure.
pub(crate) fn power_cut(args: &PowerCutArgs) -> Result<bool, BoxError> {
    let env: &[(&str, &OsStr)] = if args.lying_sync { &[("CHAOS_LYING_SYNC", OsStr::new("1"))] } else { &[] };
    let report = run_scenario(Scenario::PowerCut, args.rounds, args.nodes, seed(args.seed), env)?;
    print_summary("power-cut", &[report], args.no_skip)
}

fn seed(given: Option<u64>) -> u64 {
    given.unwrap_or_else(|| u64::from_be_bytes(crypto::entropy::array()) >> 32)
}

/// Runs one scenario, or reports why it is skipped on this machine.
fn run_scenario(
    scenario: Scenario,
    rounds: u32,
    requested_nodes: usize,
    seed: u64,
    env: &[(&str, &OsStr)],
) -> Result<ScenarioReport, BoxError> {
    let name = scenario.name();
    let voter_count = scenario.voter_count(requested_nodes);
    let nodes = *voter_count.as_ref().unwrap_or(&requested_nodes);
    println!("\n=== {name}: {rounds} rounds on {nodes} nodes, seed {seed}");
    // Use the checkout's disk, because /tmp is often a tmpfs, where syncs cost nothing.
    let scratch = target_dir()?;
    std::fs::create_dir_all(&scratch)?;
    let dir = tempfile::Builder::new().prefix("chaos-").tempdir_in(&scratch)?;
    let mut report = ScenarioReport { scenario: name.clone(), rounds, nodes, seed, ..ScenarioReport::default() };
    let missing = || scenario.prerequisites().iter().find_map(|need| need.unmet_reason(dir.path(), env));
    if let Some(reason) = voter_count.err().or_else(missing) {
        println!("SKIPPED: {name}: {reason}");
        report.skipped = Some(reason);
        return Ok(report);
    }
    let hosts = scenario.uses_namespaces().then(|| Hosts::create(nodes)).transpose()?;
    let mut argv = hosts.as_ref().map(Hosts::command_prefix).unwrap_or_default();
    argv.push(std::env::current_exe()?.into());
    argv.extend(["scenario".into(), OsString::from(&name)]);
    let options = [("--rounds", rounds.to_string()), ("--nodes", nodes.to_string()), ("--seed", seed.to_string())];
    argv.extend(options.into_iter().flat_map(|(flag, value)| [flag.into(), value.into()]));
    argv.extend(["--dir".into(), dir.path().join("run").into()]);
    if let Some(hosts) = &hosts {
        argv.extend(["--hosts".into(), hosts.name().into()]);
    }
    let timeout = launcher::WAIT_TIMEOUT * (rounds + EXTRA_ROUNDS);
    let report_path = dir.path().join("verdict");
    let started = Instant::now();
    match run_with_timeout(&argv, env, &report_path, timeout) {
        Ok(()) => report = serde_json::from_str(std::fs::read_to_string(&report_path)?.trim())?,
        Err(error) => {
            report.seconds = started.elapsed().as_secs_f64();
            report.fail(error.to_string());
        }
    }
    print_report(&report);
    unmount_under(dir.path());
    if report.status_label() == "FAILED" {
        println!("node logs saved in {}", save_failed_dir(dir, &name)?.display());
    }
    Ok(report)
}

/// Runs a scenario process and kills it after `timeout`. Its report (stdout) goes to `report_path`, and its stderr to
/// the terminal.
fn run_with_timeout(
    argv: &[OsString],
    env: &[(&str, &OsStr)],
    report_path: &Path,
    timeout: Duration,
) -> Result<(), BoxError> {
    let (program, arguments) = argv.split_first().ok_or("command line is empty")?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(std::fs::File::create(report_path)?);
    let mut child = command.envs(env.iter().copied()).spawn()?;
    let started = Instant::now();
    while started.elapsed() < timeout {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("scenario aborted without a result: {status}").into()),
            None => std::thread::sleep(Duration::from_millis(100)),
        }
    }
    child.kill()?;
    child.wait()?;
    Err(format!("scenario timed out after {timeout:?}").into())
}

fn print_report(report: &ScenarioReport) {
    for (name, value) in &report.facts {
        println!("  {name}: {value}");
    }
    for failure in &report.failures {
        println!("  FAILED: {failure}");
    }
    println!("--- {}: {} in {:.0} s", report.scenario, report.status_label(), report.seconds);
}

/// Prints the summary table and writes it as JSON to `target/NAME.json`. Returns whether no scenario failed. With
/// `no_skip`, a skipped scenario counts as failed.
fn print_summary(name: &str, reports: &[ScenarioReport], no_skip: bool) -> Result<bool, BoxError> {
    println!("\n{:<10} {:>6} {:>5} {:>8} {:>10}  result", "scenario", "rounds", "nodes", "seconds", "seed");
    for report in reports {
        let reason = report.skipped.as_deref().map_or(String::new(), |reason| format!(": {reason}"));
        let ScenarioReport { scenario, rounds, nodes, seconds, seed, .. } = report;
        println!("{scenario:<10} {rounds:>6} {nodes:>5} {seconds:>8.0} {seed:>10}  {}{reason}", report.status_label());
    }
    let file = target_dir()?.join(format!("{name}.json"));
    std::fs::write(&file, serde_json::to_string_pretty(reports)? + "\n")?;
    Ok(reports.iter().all(|report| report.failures.is_empty() && !(no_skip && report.skipped.is_some())))
}

fn target_dir() -> Result<PathBuf, BoxError> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).ok_or("cannot find the workspace root")?;
    Ok(root.join("target"))
}

/// Unmounts anything that an aborted scenario left mounted under `dir`.
fn unmount_under(dir: &Path) {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let below = mounts
        .lines()
        .filter_map(|line| line.split(' ').nth(1))
        .filter(|mount_point| Path::new(mount_point).starts_with(dir));
    for mount_point in below {
        // A process cannot exit while it writes to a frozen file system. fsfreeze acts on the file system that contains
        // the path, which is ours here.
        let _ = crate::tools::run_command("fsfreeze", ["--unfreeze", mount_point]);
        let _ = crate::tools::run_command("umount", ["-l", mount_point]);
    }
}

/// Saves the directory of a failed scenario, replacing the one from its previous failure.
fn save_failed_dir(dir: tempfile::TempDir, name: &str) -> Result<PathBuf, BoxError> {
    let destination = target_dir()?.join(format!("chaos-failed-{name}"));
    let _ = std::fs::remove_dir_all(&destination);
    let from = dir.keep();
    std::fs::rename(&from, &destination)?;
    Ok(destination)
}
