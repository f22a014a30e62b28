//! `chancery migrate`: moves keys, identities, roles and settings here from another product.

#[doc(hidden)]
pub mod fuzzing;
mod kmip;
mod report;
mod spire;
mod vault;

use clap::Subcommand;
use cli_common::{CommandFuture, Context};

/// Subcommands of `migrate`.
#[derive(Subcommand, Debug)]
#[expect(private_interfaces, reason = "other crates only parse a command and start it")]
pub enum MigrateCommand {
    /// Move from the Vault or OpenBao server that VAULT_ADDR, VAULT_TOKEN, VAULT_CACERT and VAULT_NAMESPACE select
    #[command(subcommand)]
    Vault(vault::VaultCommand),
    /// Move a SPIRE fleet here host by host; run it on the host of a SPIRE server
    #[command(subcommand)]
    Spire(spire::SpireCommand),
    /// Copy one client's keys and secrets from another KMIP server, with their identifiers and names
    ///
    /// It changes nothing on that server. Run it again to copy newer objects, and to compare the earlier ones.
    Kmip(kmip::KmipArgs),
}

/// Returns the future that runs a `migrate` subcommand.
pub fn start(command: MigrateCommand, context: &Context) -> CommandFuture<'_> {
    match command {
        MigrateCommand::Vault(command) => Box::pin(vault::run(command, context)),
        MigrateCommand::Kmip(args) => Box::pin(kmip::run(args, context)),
        MigrateCommand::Spire(command) => Box::pin(spire::run(command, context)),
    }
}
