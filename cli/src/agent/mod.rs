//! `chancery agent`: runs and checks this host's agent, and manages the enrolled agents.

#[cfg(feature = "server")]
pub(crate) mod local;
pub(crate) mod manage;
#[cfg(feature = "server")]
mod settings;
pub(crate) mod views;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::Failure;

/// Subcommands of `agent`.
#[derive(Subcommand, Debug)]
pub(crate) enum AgentCommand {
    #[cfg(feature = "server")]
    #[command(flatten)]
    Local(local::LocalCommand),
    #[command(flatten)]
    Manage(manage::ManageCommand),
}

/// Runs an `agent` subcommand.
pub(crate) async fn run(command: AgentCommand, context: &Context) -> Result<(), Failure> {
    match command {
        #[cfg(feature = "server")]
        AgentCommand::Local(command) => local::run(command, context).await,
        AgentCommand::Manage(command) => manage::run(command, context).await,
    }
}
