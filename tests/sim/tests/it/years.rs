//! Runs ten years with wrong clocks and downtime. `SEEDS` sets the number of runs, and `SEED` the first seed. With
//! `DAILY=1`, no day is skipped. With `TRACE=1` and `--nocapture`, each run prints what happened.
#![expect(clippy::print_stderr, reason = "the tests print statistics")]

use sim::years::{self, Bug, Pace, RunStats};

use crate::seeds::{env_or, run_seeds};

const SEEDS: u64 = 2;
/// The search for a bug ends at the first seed that shows its symptom.
const BUG_SEEDS_MAX: u64 = 100;

#[test]
fn service_returns_after_every_clock_fault_in_ten_years() {
    let seeds = env_or("SEEDS", SEEDS);
    let pace = if env_or("DAILY", 0) == 0 { Pace::Fast } else { Pace::Daily };
    let stats = run_seeds(env_or("SEED", 1), seeds, |seed| {
        let stats = years::run(seed, pace, None)?;
        if env_or("TRACE", 0) != 0 {
            eprintln!("seed {seed}:\n{}", stats.trace.join("\n"));
        }
        Ok(RunStats { trace: Vec::new(), ..stats })
    });
    let total = |field: fn(&RunStats) -> u64| stats.iter().map(field).sum::<u64>();
    let faults = total(|t| t.faults);
    let destructions = total(|t| t.destructions);
    let renewals = total(|t| t.admin_renewals);
    let replacements = total(|t| t.replacements);
    let bytes = stats.iter().map(|run| run.bytes_max).max().unwrap_or(0);
    eprintln!(
        "{seeds} seeds: {faults} faults, {renewals} admin renewals, {replacements} replacements after downtime, \
         {destructions} destructions, at most {bytes} bytes"
    );
    assert!(![faults, renewals, destructions].contains(&0), "an event never occurred");
    assert!(seeds < 30 || replacements > 0, "no downtime outlasted a credential");
}

#[test]
fn every_planted_clock_bug_is_detected() {
    for (bug, symptom) in [
        (Bug::WallClockCountsAsRunningTime, "was destroyed too early"),
        (Bug::ExpiryIgnoresRunningTime, "a credential outlives its lifetime"),
        (Bug::WallTimeNeverGoesBack, "wall time is wrong by"),
        (Bug::FutureAuthorityIsNotReplaced, "authority that is valid"),
    ] {
        let mut errors = (1..=BUG_SEEDS_MAX).filter_map(|seed| years::run(seed, Pace::Fast, Some(bug)).err());
        let error = errors.find(|error| error.contains(symptom)).unwrap_or_default();
        assert!(!error.is_empty(), "{bug:?} should cause: {symptom}");
    }
}
