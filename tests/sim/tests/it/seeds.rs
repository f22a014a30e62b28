//! Runs short and long simulations: a sample by default, and more in a slow test. `SEEDS` and `LONG_SEEDS` set the
//! number of runs, `SEED` the first seed, and `STEPS` the number of proposals in a short run.
#![expect(clippy::print_stderr, clippy::panic, reason = "the test prints statistics and panics on failure")]

use sim::world::RunStats;

const SEEDS: u64 = 400;
const STEPS: u64 = 32;
const LONG_SEEDS: u64 = 50;
const LONG_STEPS: usize = 400;

pub(crate) fn env_or(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runs the seeds in parallel on all CPUs.
pub(crate) fn run_seeds<T: Send>(first: u64, seeds: u64, run: impl Fn(u64) -> Result<T, String> + Sync) -> Vec<T> {
    let run = &run;
    let workers = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    std::thread::scope(|scope| {
        let worker = |number| {
            scope.spawn(move || {
                let own_seeds = (first..first.saturating_add(seeds)).filter(|seed| seed % workers == number);
                own_seeds.map(|seed| run(seed).unwrap_or_else(|error| panic!("{error}"))).collect::<Vec<_>>()
            })
        };
        let handles: Vec<_> = (0..workers).map(worker).collect();
        handles
            .into_iter()
            .flat_map(|handle| handle.join().unwrap_or_else(|_| panic!("a seed failed, see above")))
            .collect()
    })
}

#[test]
fn invariants_hold_in_short_runs() {
    check_short_runs(SEEDS / 10);
}

#[test]
fn invariants_hold_in_long_runs() {
    check_long_runs(LONG_SEEDS / 10);
}

#[test]
#[ignore = "slow"]
fn many_runs_reach_rare_events() {
    check_short_runs(SEEDS);
    check_long_runs(LONG_SEEDS);
}

fn check_short_runs(seeds: u64) {
    let first = env_or("SEED", 1);
    let seeds = env_or("SEEDS", seeds);
    let steps = env_or("STEPS", STEPS);
    let stats = run_seeds(first, seeds, |seed| sim::run(seed, usize::try_from(steps).unwrap_or(usize::MAX)));
    let total = |field: fn(&RunStats) -> u64| stats.iter().map(field).sum::<u64>();
    let entries = total(|t| t.entries);
    let accepted = total(|t| t.accepted);
    let stale = total(|t| t.stale);
    let repeated = total(|t| t.repeated);
    let scheduled = total(|t| t.scheduled_rotations);
    let crashes = total(|t| t.crashes);
    let root_rotations = total(|t| t.root_rotations);
    eprintln!(
        "{seeds} seeds: {entries} entries, {accepted} accepted, {stale} stale, {repeated} repeated, \
         {scheduled} scheduled rotations, {root_rotations} root keys replaced, {crashes} crashes"
    );
    // Check that the simulation exercised each feature.
    if seeds >= 100 && steps >= 32 {
        assert!(accepted > entries / 5, "too few entries were accepted");
        assert!(
            stale > 0 && repeated > 0 && scheduled > 0 && crashes > 0 && root_rotations > 0,
            "an expected event never occurred"
        );
    }
}

/// Covers events that take many steps: version activation, and scheduled destructions that are executed or canceled.
fn check_long_runs(seeds: u64) {
    let first = env_or("SEED", 1);
    let seeds = env_or("LONG_SEEDS", seeds);
    let stats = run_seeds(first, seeds, |seed| sim::run(seed, LONG_STEPS));
    let total = |field: fn(&RunStats) -> u64| stats.iter().map(field).sum::<u64>();
    let activated = total(|t| t.activated);
    let destroyed = total(|t| t.destroyed);
    let restored = total(|t| t.restored);
    let count_rotations = total(|t| t.count_rotations);
    let exhausted = total(|t| t.exhausted);
    eprintln!(
        "{seeds} long seeds: {activated} versions activated, {destroyed} scheduled destructions, {restored} restores, \
         {count_rotations} count-based rotations, {exhausted} usage limit refusals"
    );
    if seeds >= LONG_SEEDS {
        assert!(activated > 0 && destroyed > 0 && restored > 0, "an expected key lifecycle event never occurred");
        assert!(count_rotations > 0 && exhausted > 0, "no count-based rotation or usage limit refusal occurred");
        assert!(total(|t| t.responses) > 0, "no automated response was started");
    }
}

#[test]
fn same_seed_gives_same_run() {
    let run = |seed| sim::run(seed, 80).map(|tally| format!("{tally:?}"));
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}
