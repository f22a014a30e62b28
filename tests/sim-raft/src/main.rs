//! Tier B simulation: runs openraft, our adapters (log store, durable watermark, snapshots, applier, TLS peer port) and
//! the state machine on turmoil's network and on disks that lose unsynced data. Each process runs one seed
//! (docs/RELIABILITY.md).
//!
//! Run it with `make sim SEEDS=30 [SEED=base]`. It requires `--cfg chancery_sim --cfg tokio_unstable`. Without those
//! flags the binary only prints an error, so that an ordinary workspace build contains no simulation code.

#[cfg(chancery_sim)]
mod bugs;
#[cfg(chancery_sim)]
mod checks;
#[cfg(chancery_sim)]
mod clients;
#[cfg(chancery_sim)]
mod clocks;
#[cfg(chancery_sim)]
mod faults;
#[cfg(chancery_sim)]
mod fences;
#[cfg(chancery_sim)]
mod handler;
#[cfg(chancery_sim)]
mod history;
#[cfg(chancery_sim)]
mod machine;
#[cfg(chancery_sim)]
mod node;
mod output;
#[cfg(chancery_sim)]
mod recorder;
#[cfg(chancery_sim)]
mod runner;
#[cfg(chancery_sim)]
mod scripts;
// The server's own lease table.
#[cfg(chancery_sim)]
#[path = "../../../server/kernel/src/node/fence/table/mod.rs"]
#[allow(dead_code, unreachable_pub, reason = "the simulation has no sealed nodes, unlike the server")]
mod table;
// The same rustls configurations as in raft's own tests.
#[cfg(chancery_sim)]
#[path = "../../../raft/tests/it/common/tls.rs"]
#[allow(unreachable_pub, clippy::unwrap_used, reason = "shared with raft's own tests")]
mod tls;
#[cfg(chancery_sim)]
mod wire;
#[cfg(chancery_sim)]
mod world;

use std::process::ExitCode;

#[cfg(chancery_sim)]
fn main() -> ExitCode {
    runner::main()
}

#[cfg(not(chancery_sim))]
fn main() -> ExitCode {
    output::print_error("built without simulation support: run `make sim`");
    ExitCode::FAILURE
}
