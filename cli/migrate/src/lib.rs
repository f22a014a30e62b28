//! `chancery migrate`: moves keys, identities, roles and settings here from another product.

mod report;
mod spire;
pub(super) mod vault;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::Failure;

/// Subcommands of `migrate`.
#[derive(Subcommand, Debug)]
pub(crate) enum MigrateCommand {
    /// Move from the Vault or OpenBao server that VAULT_ADDR, VAULT_TOKEN, VAULT_CACERT and VAULT_NAMESPACE select
    #[command(subcommand)]
    Vault(vault::VaultCommand),
    /// Move a SPIRE fleet here host by host; run it on the host of a SPIRE server
    #[command(subcommand)]
    Spire(spire::SpireCommand),
}

/// Runs a `migrate` subcommand.
pub(crate) async fn run(command: MigrateCommand, context: &Context) -> Result<(), Failure> {
    match command {
        MigrateCommand::Vault(command) => vault::run(command, context).await,
        MigrateCommand::Spire(command) => Box::pin(spire::run(command, context)).await,
    }
}
