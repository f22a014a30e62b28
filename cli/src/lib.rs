//! The `chancery` command line. `server` and `agent` start the crates of the same name. All other commands are
//! ordinary API clients, subject to the same policy and audit as any other client.
//!
//! This crate has the command tree, and the commands with a part that runs a node or an agent or reads a node's files.
//! Without the default feature `server`, those parts and `dev` are left out, and the rest also compiles for macOS. The
//! other commands are in `cli_commands`, `cli_migrate` and `cli_dev`.
//!
//! Each module uses only those above it:
//!
//! | Module | Contents |
//! |---|---|
//! | `shared` | Code that several commands use: a node's configuration, logging, join tokens, backups |
//! | `agent`, `backup`, `cluster`, ... | One top-level command each: its flags, calls and output |
//! | `args` | The command tree, help examples, and which global flags each command accepts |
//! | `dispatch` | Maps a parsed command to its function |

mod agent;
mod args;
#[cfg(feature = "server")]
mod backup;
mod cluster;
mod completions;
mod dispatch;
#[cfg(feature = "server")]
mod doctor;
mod init;
mod kubernetes;
#[cfg(feature = "server")]
mod server;
mod shared;
mod version;

use std::ffi::OsString;
use std::process::ExitCode;

use cli_common::output::{self, Format};
use cli_common::{Exit, Failure};

use crate::args::Cli;
use crate::dispatch::dispatch;

/// Exit code that shells report for a command interrupted by Ctrl-C.
const EXIT_INTERRUPTED: u8 = 130;

/// Runs a command and returns its exit code (docs/operate/cli.md). The first argument is the program name.
#[must_use]
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_with_args(arguments.into_iter().collect())
}

/// Non-generic body of [`run`], so that the program is compiled once in this crate and not in each binary that calls
/// it.
fn run_with_args(arguments: Vec<OsString>) -> ExitCode {
    crypto::tls::install_provider();
    let cli = match args::global_flags::parse(&arguments) {
        Ok(cli) => cli,
        Err(error) => {
            let format = Format::find_in(&arguments, std::env::var_os("CHANCERY_OUTPUT").as_deref());
            if error.use_stderr() && format != Format::Table {
                return report_failure(format, &error.into());
            }
            // clap also returns `--help` and `--version` as errors. A failure to print has nowhere to be reported.
            let _ignored = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(Exit::Usage as u8));
        }
    };
    let format = cli.globals.output;
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return report_failure(
                format,
                &Failure::new(Exit::Failed, format!("cannot start the async runtime: {error}")),
            );
        }
    };
    let outcome = runtime.block_on(run_interruptible(cli));
    // Do not wait for the runtime: a terminal read may still be blocking a thread.
    runtime.shutdown_background();
    match outcome {
        Some(Ok(())) => Exit::Success.into(),
        Some(Err(failure)) => report_failure(format, &failure),
        None => ExitCode::from(EXIT_INTERRUPTED),
    }
}

/// Runs the command, and returns `None` on Ctrl-C. Dropping the command removes its temporary files. Long-running
/// commands handle signals themselves.
async fn run_interruptible(cli: Cli) -> Option<Result<(), Failure>> {
    if cli.command.handles_signals() {
        return Some(dispatch(cli).await);
    }
    tokio::select! {
        outcome = dispatch(cli) => Some(outcome),
        _ = tokio::signal::ctrl_c() => None,
    }
}

fn report_failure(format: Format, failure: &Failure) -> ExitCode {
    if let Some(code) = failure.child_exit_code() {
        return ExitCode::from(code);
    }
    if failure.exit() != Exit::BrokenPipe {
        output::print_failure(format, failure);
    }
    failure.exit().into()
}
