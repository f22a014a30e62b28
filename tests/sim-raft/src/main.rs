//! Tier B simulation: runs openraft, our adapters (log store, durable watermark, snapshots, applier, TLS peer port) and
//! the state machine on turmoil's network and on disks that lose unsynced data. Each process runs one seed
//! (docs/RELIABILITY.md).
//!
//! Run it with `make sim SEEDS=30 [SEED=base]`. Without the `simulation` feature, the binary only prints an
//! error, so that an ordinary workspace build contains no simulation code.

#[cfg(feature = "simulation")]
mod bugs;
#[cfg(feature = "simulation")]
mod checks;
#[cfg(feature = "simulation")]
mod clients;
#[cfg(feature = "simulation")]
mod clocks;
#[cfg(feature = "simulation")]
mod faults;
#[cfg(feature = "simulation")]
mod fences;
#[cfg(feature = "simulation")]
mod handler;
#[cfg(feature = "simulation")]
mod history;
#[cfg(feature = "simulation")]
mod machine;
#[cfg(feature = "simulation")]
mod node;
mod output;
#[cfg(feature = "simulation")]
mod recorder;
#[cfg(feature = "simulation")]
mod runner;
#[cfg(feature = "simulation")]
mod scripts;
// The server's own lease table.
#[cfg(feature = "simulation")]
#[path = "../../../server/kernel/src/node/fence/table/mod.rs"]
#[allow(dead_code, unreachable_pub, reason = "the simulation has no sealed nodes, unlike the server")]
mod table;
// The same rustls configurations as in raft's own tests.
#[cfg(feature = "simulation")]
#[path = "../../../raft/tests/it/common/tls.rs"]
#[allow(unreachable_pub, clippy::unwrap_used, reason = "shared with raft's own tests")]
mod tls;
#[cfg(feature = "simulation")]
mod wire;
#[cfg(feature = "simulation")]
mod world;

use std::process::ExitCode;

#[cfg(feature = "simulation")]
fn main() -> ExitCode {
    runner::main()
}

#[cfg(not(feature = "simulation"))]
fn main() -> ExitCode {
    output::print_error("built without simulation support: run `make sim`");
    ExitCode::FAILURE
}
