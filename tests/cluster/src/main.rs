//! The binary under test. It calls the same entry point as `chancery`, and lives in this package so that `cargo test`
//! builds it.

fn main() -> std::process::ExitCode {
    cli::run(std::env::args_os())
}
