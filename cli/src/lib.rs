//! The `chancery` command line: argument parsing and output. `server` and `agent` start the crates of the same name.
//! All other commands are ordinary API clients, subject to the same policy and audit as any other client.
//!
//! Without the default feature `server`, only the client commands are built. They also compile for macOS.
//!
//! Results go to stdout and everything else to stderr. Secrets are read from files, prompts or stdin, never from
//! arguments.
//!
//! Each module uses only those above it:
//!
//! | Module | Contents |
//! |---|---|
//! | `exit`, `failure` | Exit codes; error messages and hints |
//! | `input`, `process` | Parses values, passphrases and manifests; disables core dumps, reloads the log level |
//! | `output` | Tables, JSON and YAML |
//! | `context` | Turns global options and named contexts into credentials and a client |
//! | `commands`, `dev` | Each command's flags, calls and output, by noun; the development cluster and its tour |
//! | `args` | The command tree, help examples, and which global flags each command accepts |
//! | `dispatch` | Maps a parsed command to its function |
//!
//! To print an API message, list it in `output::api_json` and write a function for its text or table. Write a
//! view struct only if the output adds to a message or hides a part of it.

mod args;
mod commands;
mod context;
#[cfg(feature = "server")]
mod dev;
mod dispatch;
mod exit;
mod failure;
mod input;
mod output;
#[cfg(feature = "server")]
mod process;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::args::Cli;
use crate::dispatch::dispatch;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Format;

#[doc(hidden)]
pub use crate::commands::fuzzing;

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
