//! `chancery security compliance`: runs the compliance checks, manages their exceptions, and writes and verifies
//! reports.

mod check;
mod exception;
mod report;
mod verify;

use clap::Subcommand;
use cli_common::{Context, Failure};

/// Subcommands of `compliance`.
#[derive(Subcommand, Debug)]
pub(crate) enum ComplianceCommand {
    /// Run the checks and show how to fix each failure; exits with 10 if one fails without an exception
    Check(check::CheckArgs),
    /// Write a signed report: printable HTML, OSCAL assessment results, and a CycloneDX inventory of keys
    ///
    /// Failed checks do not affect the exit code.
    Report(report::ReportArgs),
    /// Check a report's signature and files, without contacting the cluster
    Verify(verify::VerifyArgs),
    /// Manage exceptions, which accept a failure until they expire
    #[command(subcommand)]
    Exception(exception::ExceptionCommand),
}

/// Runs a `compliance` subcommand.
pub(crate) async fn run(command: ComplianceCommand, context: &Context) -> Result<(), Failure> {
    match command {
        ComplianceCommand::Check(args) => check::run(args, context).await,
        ComplianceCommand::Report(args) => report::run(args, context).await,
        ComplianceCommand::Verify(args) => verify::run(&args, context),
        ComplianceCommand::Exception(command) => exception::run(command, context).await,
    }
}
