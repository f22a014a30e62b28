//! Console output of the simulation. A passing seed is silent by default, and a failing one prints the command that
//! replays it.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this test program prints its results")]

/// Prints a trace or summary line to stdout.
#[cfg(feature = "simulation")]
pub(crate) fn print_line(line: &str) {
    println!("{line}");
}

/// Prints an error to stderr.
pub(crate) fn print_error(line: &str) {
    eprintln!("{line}");
}

/// Enables `tracing` output, filtered by `RUST_LOG`. Used when a seed is replayed with `SIM_LOG=1`.
#[cfg(feature = "simulation")]
pub(crate) fn init_logging() {
    let _ = tracing_subscriber::fmt().with_env_filter(tracing_subscriber::EnvFilter::from_default_env()).try_init();
}
