//! `chancery backup`: creates, verifies and restores backups and revocation journals (docs/operate/backup.md).

#[cfg(feature = "server")]
mod files;
mod journal;
#[cfg(feature = "server")]
mod restore;
mod signer;
#[cfg(feature = "server")]
mod views;

use clap::Subcommand;
use cli_common::{Context, Failure};

/// Subcommands of `backup`.
#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    #[cfg(feature = "server")]
    #[command(flatten)]
    File(files::FileCommand),
    /// Verify or compact the revocation journal, which is replayed after a restore
    #[command(subcommand)]
    Journal(journal::JournalCommand),
}

/// Runs a `backup` subcommand.
pub(crate) async fn run(command: BackupCommand, context: &Context) -> Result<(), Failure> {
    match command {
        #[cfg(feature = "server")]
        BackupCommand::File(command) => files::run(command, context).await,
        BackupCommand::Journal(command) => journal::run(command, context),
    }
}
