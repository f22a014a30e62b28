//! The `chancery` binary. All logic is in the library, so that tests can run the same program.

// A direct dependency only so that `cargo chancery` can enable its features (.cargo/config.toml).
use prost_reflect as _;

/// mimalloc raises a node's write throughput under load by about 10%, because each message causes hundreds of
/// allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    cli::run(std::env::args_os())
}
