//! The command line. It runs one seed in this process, or many seeds in one process each.

use std::collections::BTreeMap;
use std::io::Read;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use crate::bugs::{ALL, InjectedBug};
use crate::output::{print_error, print_line};
use crate::scripts::{self, Script};
use crate::world;

/// A seed that runs longer than this is considered hung and is killed.
const SEED_TIMEOUT: Duration = Duration::from_secs(240);
/// Each injected bug must be detected within this many seeds.
const BUG_SEEDS_MAX: u64 = 100;
/// Command prefix for replaying a script.
const SCRIPT_REPLAY_COMMAND: &str = "make sim-build && target/sim/sim-raft script";

const USAGE: &str = "usage: sim-raft one SEED [BUG] | script NAME SEED [BUG] | many SEEDS BASE | scripts SEEDS BASE | twice SEEDS BASE | plants BASE [BUG]";

pub(crate) fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        ["one", seed, bug @ ..] => parse_number(seed).and_then(|seed| run_seed(seed, bug.first().copied())),
        ["script", name, seed, bug @ ..] => {
            parse_number(seed).and_then(|seed| script(name, seed, bug.first().copied()))
        }
        ["scripts", seeds, base] => parse_number(seeds).and_then(|seeds| run_all_scripts(seeds, parse_number(base)?)),
        ["many", seeds, base] => parse_number(seeds).and_then(|seeds| run_many_seeds(seeds, parse_number(base)?)),
        ["twice", seeds, base] => parse_number(seeds).and_then(|seeds| check_determinism(seeds, parse_number(base)?)),
        ["plants", base] => parse_number(base).and_then(|base| check_bugs_detected(base, &ALL)),
        ["plants", base, bug] => parse_number(base).and_then(|base| check_bugs_detected(base, &[(bug, bug.parse()?)])),
        _ => Err(USAGE.to_owned()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            print_error(&message);
            ExitCode::FAILURE
        }
    }
}

fn parse_number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("`{text}` is not a number; {USAGE}"))
}

/// Runs one seed in this process. On success, prints the trace hash and event counts if `SIM_VERBOSE` is set.
fn run_seed(seed: u64, bug: Option<&str>) -> Result<(), String> {
    if std::env::var_os("SIM_LOG").is_some() {
        crate::output::init_logging();
    }
    let injected = bug.map(str::parse::<InjectedBug>).transpose()?;
    let outcome = world::run(seed, injected, None).map_err(|message| format_failure(seed, &message))?;
    print_summary(&outcome);
    Ok(())
}

/// Runs one script in this process.
fn script(name: &str, seed: u64, bug: Option<&str>) -> Result<(), String> {
    let script = Script::find(name)?;
    let injected = bug.map(str::parse::<InjectedBug>).transpose()?;
    let outcome = world::run(seed, injected, Some(script))
        .map_err(|message| format!("{name}, seed {seed}: {message}\nreplay: {SCRIPT_REPLAY_COMMAND} {name} {seed}"))?;
    print_summary(&outcome);
    Ok(())
}

fn print_summary(outcome: &world::RunSummary) {
    if std::env::var_os("SIM_VERBOSE").is_some() {
        let counts: Vec<String> = outcome.counts.iter().map(|(event, count)| format!("{count} {event}")).collect();
        print_line(&format!("{:016x} {}", outcome.trace, counts.join(", ")));
    }
}

fn format_failure(seed: u64, message: &str) -> String {
    format!("seed {seed}: {message}\nreplay: make sim SEEDS=1 SEED={seed}")
}

/// Runs every script with each of `seeds` seeds.
fn run_all_scripts(seeds: u64, base: u64) -> Result<(), String> {
    let mut failures = 0;
    for script in &scripts::ALL {
        run_in_subprocesses(base..base.saturating_add(seeds), &["script", script.name], &[], |_, outcome| {
            match outcome {
                Ok(stdout) => print_line(&format!("{}: {}", script.name, strip_trace_hash(&stdout))),
                Err(message) => {
                    failures += 1;
                    print_error(message.trim_end());
                }
            }
            true
        })?;
    }
    if failures == 0 { Ok(()) } else { Err(format!("{failures} scripted runs failed")) }
}

/// Runs many seeds in parallel, with one process for each seed and at most one process for each core.
fn run_many_seeds(seeds: u64, base: u64) -> Result<(), String> {
    let mut failures = 0;
    let mut totals = BTreeMap::new();
    run_in_subprocesses(base..base.saturating_add(seeds), &["one"], &[], |seed, outcome| {
        match outcome {
            Ok(stdout) => add_counts(strip_trace_hash(&stdout), &mut totals),
            Err(text) => {
                failures += 1;
                print_error(&with_replay(seed, &text));
            }
        }
        true
    })?;
    if failures > 0 {
        return Err(format!("{failures} of {seeds} seeds failed"));
    }
    let totals: Vec<String> = totals.iter().map(|(text, count)| format!("{count} {text}")).collect();
    print_line(&format!("{seeds} seeds passed: {}", totals.join(", ")));
    Ok(())
}

/// Strips the trace hash from the output of a passing run, leaving `COUNT EVENT, COUNT EVENT`.
fn strip_trace_hash(stdout: &str) -> &str {
    stdout.trim_end().split_once(' ').map_or("", |(_, counts)| counts)
}

fn add_counts(counts: &str, totals: &mut BTreeMap<String, u64>) {
    for (count, event) in counts.split(", ").filter_map(|part| part.split_once(' ')) {
        *totals.entry(event.to_owned()).or_default() += count.parse::<u64>().unwrap_or(0);
    }
}

/// Appends the replay command if the process did not print it, as after a panic or a hang.
fn with_replay(seed: u64, message: &str) -> String {
    let message = message.trim_end();
    if message.contains("replay: ") { message.to_owned() } else { format_failure(seed, message) }
}

/// Checks determinism by running each seed twice and comparing the traces.
fn check_determinism(seeds: u64, base: u64) -> Result<(), String> {
    let mut traces = [Vec::new(), Vec::new()];
    for round in &mut traces {
        let mut failed = None;
        run_in_subprocesses(base..base.saturating_add(seeds), &["one"], &[], |seed, outcome| {
            match outcome {
                Ok(stdout) => round.push((seed, stdout)),
                Err(message) => failed = Some(with_replay(seed, &message)),
            }
            true
        })?;
        if let Some(failed) = failed {
            return Err(failed);
        }
        round.sort_unstable();
    }
    let [first, second] = traces;
    match first.iter().zip(&second).find(|(first_run, second_run)| first_run != second_run) {
        None => {
            print_line(&format!("{seeds} seeds produced identical traces in two runs"));
            Ok(())
        }
        Some((first_run, second_run)) => {
            Err(format!("seed {} is not deterministic: {}then {}", first_run.0, first_run.1, second_run.1))
        }
    }
}

/// For each bug, injects it and runs seeds until one detects it.
fn check_bugs_detected(base: u64, bugs: &[(&str, InjectedBug)]) -> Result<(), String> {
    let mut missed = Vec::new();
    for (name, _) in bugs {
        let mut detection = None;
        run_in_subprocesses(base..base + BUG_SEEDS_MAX, &["one"], &[*name], |seed, outcome| {
            if let (Err(message), None) = (outcome, &detection) {
                detection = Some((seed, message));
            }
            detection.is_none()
        })?;
        match detection {
            Some((seed, message)) => {
                let first = message.lines().find(|line| !line.is_empty()).unwrap_or_default();
                print_line(&format!("{name}: detected by seed {seed} ({} tried): {first}", seed - base + 1));
            }
            None => missed.push(*name),
        }
    }
    if missed.is_empty() { Ok(()) } else { Err(format!("bugs not detected within {BUG_SEEDS_MAX} seeds: {missed:?}")) }
}

/// Runs each seed in its own process and passes the result to `on_result`. Starts no more seeds once `on_result`
/// returns `false`.
fn run_in_subprocesses(
    mut seeds: impl Iterator<Item = u64>,
    args_before_seed: &[&str],
    args_after_seed: &[&str],
    mut on_result: impl FnMut(u64, Result<String, String>) -> bool,
) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let mut running = Vec::<(u64, Child, Instant)>::new();
    let mut wants_more = true;
    loop {
        while wants_more && running.len() < cores {
            let Some(seed) = seeds.next() else { break };
            let mut command = Command::new(&program);
            command.args(args_before_seed).arg(seed.to_string()).args(args_after_seed).env("SIM_VERBOSE", "1");
            // A backtrace could fill the pipe, which is only read after the process exits.
            command.env("RUST_BACKTRACE", "0");
            command.stdout(Stdio::piped()).stderr(Stdio::piped());
            running.push((seed, command.spawn().map_err(|error| error.to_string())?, Instant::now()));
        }
        if running.is_empty() {
            return Ok(());
        }
        let mut still_running = Vec::new();
        for (seed, mut child, started) in running {
            let outcome = child.try_wait().map_err(|error| error.to_string())?;
            if outcome.is_none() && started.elapsed() < SEED_TIMEOUT {
                still_running.push((seed, child, started));
                continue;
            }
            if outcome.is_none() {
                let _ = child.kill();
            }
            wants_more &= on_result(seed, collect_output(child));
        }
        running = still_running;
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Waits for a process and returns its stdout on success, or its stderr on failure.
fn collect_output(mut child: Child) -> Result<String, String> {
    let mut out = String::new();
    let mut error = String::new();
    let read = |pipe: Option<&mut dyn Read>, to: &mut String| {
        pipe.map_or(Ok(0), |pipe| pipe.read_to_string(to)).map_err(|error| error.to_string())
    };
    read(child.stdout.as_mut().map(|pipe| pipe as &mut dyn Read), &mut out)?;
    read(child.stderr.as_mut().map(|pipe| pipe as &mut dyn Read), &mut error)?;
    match child.wait() {
        Ok(status) if status.success() => Ok(out),
        Ok(status) => Err(if error.is_empty() { format!("process failed: {status}") } else { error }),
        Err(error) => Err(error.to_string()),
    }
}
