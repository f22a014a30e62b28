//! `chancery migrate`: moves keys, roles and settings here from another product.

mod report;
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
}

/// Runs a `migrate` subcommand.
pub(crate) async fn run(command: MigrateCommand, context: &Context) -> Result<(), Failure> {
    let MigrateCommand::Vault(command) = command;
    vault::run(command, context).await
}
