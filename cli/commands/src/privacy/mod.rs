//! `chancery privacy`: masks personal data, and erases one person's data.

mod hold;
pub(crate) mod masking;
mod subject;

use clap::Subcommand;
use cli_common::{Context, Failure};

/// Subcommands of `privacy`.
#[derive(Subcommand, Debug)]
pub(crate) enum PrivacyCommand {
    /// Mask columns of a CSV or JSON lines file, or one value per line
    Mask(masking::MaskArgs),
    /// Recover masked values
    Unmask(masking::UnmaskArgs),
    /// Convert masked values to other versions of their keys, without revealing them
    Remask(masking::RemaskArgs),
    /// Encrypt each person's data with a separate key, and erase it with a signed receipt
    #[command(subcommand)]
    Subject(subject::SubjectCommand),
    /// Manage legal holds, which block the erasure of subjects
    #[command(subcommand)]
    Hold(hold::HoldCommand),
}

/// Runs a `privacy` subcommand.
pub(crate) async fn run(command: PrivacyCommand, context: &Context) -> Result<(), Failure> {
    match command {
        PrivacyCommand::Mask(args) => masking::mask(args, context).await,
        PrivacyCommand::Unmask(args) => masking::unmask(args, context).await,
        PrivacyCommand::Remask(args) => masking::remask(args, context).await,
        PrivacyCommand::Subject(command) => subject::run(command, context).await,
        PrivacyCommand::Hold(command) => hold::run(command, context).await,
    }
}
