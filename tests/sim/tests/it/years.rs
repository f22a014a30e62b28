//! Runs ten years with wrong clocks and downtime. `SEEDS` sets the number of runs, and `SEED` the first seed. With
//! `DAILY=1`, no day is skipped.
#![expect(clippy::print_stderr, reason = "the tests print statistics")]

use sim::years::{self, Bug, Pace, RunStats};

use crate::seeds::{env_or, run_seeds};

const SEEDS: u64 = 2;
/// The search for a bug ends at the first seed that shows its symptom.
const BUG_SEEDS_MAX: u64 = 20;

#[test]
fn service_returns_after_every_clock_fault_in_ten_years() {
    let seeds = env_or("SEEDS", SEEDS);
    let pace = if env_or("DAILY", 0) == 0 { Pace::Fast } else { Pace::Daily };
    let stats = run_seeds(env_or("SEED", 1), seeds, |seed| years::run(seed, pace, None));
    let total = |field: fn(&RunStats) -> u64| stats.iter().map(field).sum::<u64>();
    let faults = total(|t| t.faults);
    let resets = total(|t| t.resets);
    let destructions = total(|t| t.destructions);
    let renewals = total(|t| t.admin_renewals);
    let recoveries = total(|t| t.admin_recoveries);
    let bytes = stats.iter().map(|run| run.bytes_max).max().unwrap_or(0);
    eprintln!(
        "{seeds} seeds: {faults} faults, {resets} resets, {renewals} admin renewals, {recoveries} admin recoveries, \
         {destructions} destructions, at most {bytes} bytes"
    );
    if seeds >= SEEDS {
        assert!(![resets, renewals, recoveries, destructions].contains(&0), "an event never occurred");
    }
}

#[test]
fn every_planted_clock_bug_is_detected() {
    for (bug, symptom) in [
        (Bug::PrunedRequestIdsStayRefused, "a change was refused: its request ID"),
        (Bug::ResetKeepsSchedules, "`next_due` in table 11 is dated in the future"),
        (Bug::WallClocksMoveTime, "a credential is rejected before its expiry"),
        (Bug::ResetKeepsAuthorities, "in table 14 is dated in the future"),
    ] {
        let mut errors = (1..=BUG_SEEDS_MAX).filter_map(|seed| years::run(seed, Pace::Fast, Some(bug)).err());
        let error = errors.find(|error| error.contains(symptom)).unwrap_or_default();
        assert!(!error.is_empty(), "{bug:?} should cause: {symptom}");
        eprintln!("{bug:?}: {error}");
    }
}
