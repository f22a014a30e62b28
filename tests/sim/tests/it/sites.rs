//! Runs the scenario in which a site is lost. `SEEDS` sets the number of runs, and `SEED` the first seed.
#![expect(clippy::print_stderr, reason = "the tests print statistics")]

use sim::sites::{self, Bug, Recovery};

use crate::seeds::{env_or, run_seeds};

const SEEDS: u64 = 60;
/// The search for a bug ends at the first seed that finds it.
const BUG_SEEDS_MAX: u64 = 2_000;

#[test]
fn losing_a_site_loses_nothing() {
    let seeds = env_or("SEEDS", SEEDS);
    let stats = run_seeds(env_or("SEED", 1), seeds, |seed| sites::run(seed, None));
    let outputs: usize = stats.iter().map(|run| run.outputs).sum();
    let revocations: usize = stats.iter().map(|run| run.revocations).sum();
    let [elections, promotions, restores] = [Recovery::Election, Recovery::Promotion, Recovery::Restore]
        .map(|recovery| stats.iter().filter(|run| run.recovery == recovery).count());
    eprintln!(
        "{seeds} seeds: {elections} elections, {promotions} promotions, {restores} restores, {outputs} keys used, \
         {revocations} revocations acknowledged"
    );
    if seeds >= SEEDS {
        assert!(![elections, promotions, restores, outputs, revocations].contains(&0), "an event never occurred");
    }
}

#[test]
fn every_planted_bug_is_detected() {
    for bug in Bug::ALL {
        let mut errors = (1..=BUG_SEEDS_MAX).filter_map(|seed| sites::run(seed, Some(bug)).err());
        let error = errors.next().unwrap_or_default();
        assert!(error.contains(": lost "), "{bug:?} should lose an output or a revocation: {error}");
        eprintln!("{bug:?}: {}", error.lines().next().unwrap_or_default());
    }
}
