//! Deterministic simulation of the state machine (test tier A), run with thousands of seeds.
//!
//! Several replicas apply one log at different speeds, crash, and recover from a snapshot and the log. They must be
//! equal at every index. Clocks are skewed, and proposals are retried, authorized again, resent with a different body,
//! or built from a stale state. An independent reference model, which does not share the state's tables, checks every
//! entry.
//!
//! There are two separate scenarios. In [`sites`], a cluster loses a site. In [`years`], it runs for ten years with wrong
//! clocks and downtime.
//!
//! All randomness comes from the seed, so a seed always produces the same run.

/// Returns the formatted message as an error if the condition is false.
macro_rules! ensure {
    ($holds:expr, $($words:tt)*) => {
        if !$holds {
            return Err(format!($($words)*));
        }
    };
}

mod access;
mod activity;
mod aliases;
mod audit_logs;
pub mod certificates;
mod clock;
mod data_subjects;
mod keys;
pub mod model;
mod pki;
pub mod propose;
mod responses;
mod revocations;
pub mod rng;
mod root_keys;
pub mod sites;
mod svid_root;
mod unseal;
mod usage;
pub mod world;
pub mod years;

pub use root_keys::wrapped_under;

/// Runs the simulation for `steps` proposals with the given seed.
///
/// # Errors
/// Returns the failed check and the command that replays the run.
pub fn run(seed: u64, steps: usize) -> Result<world::RunStats, String> {
    world::World::new(seed).run(steps).map_err(|error| {
        format!(
            "seed {seed}: {error}\nreplay: SEED={seed} SEEDS=1 STEPS={steps} make test CRATE=tests/sim TEST=short_runs"
        )
    })
}
