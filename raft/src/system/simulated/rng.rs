//! Seeded random numbers (SplitMix64). The state is thread-local, because a simulation runs on one thread.

use std::cell::Cell;
use std::time::Duration;

thread_local! {
    static STATE: Cell<u64> = const { Cell::new(0) };
}

/// Seeds the generator.
pub fn seed(seed: u64) {
    STATE.set(seed);
}

/// Returns the next 64 random bits.
#[must_use]
pub fn next_u64() -> u64 {
    let state = STATE.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    STATE.set(state);
    let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns a random number less than `limit`, or zero if `limit` is zero.
#[must_use]
pub fn next_below(limit: u64) -> u64 {
    next_u64().checked_rem(limit).unwrap_or(0)
}

/// Returns true with a probability of `probability` in 1,000.
#[must_use]
pub fn per_mille(probability: u64) -> bool {
    next_below(1_000) < probability
}

/// Returns a random duration between zero and `max`.
#[must_use]
pub fn duration_below(max: Duration) -> Duration {
    Duration::from_micros(next_below(u64::try_from(max.as_micros()).unwrap_or(u64::MAX)))
}
