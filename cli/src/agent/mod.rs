//! `chancery agent`: runs and calls this host's agent, and manages the enrolled agents and their attestors.

mod attestor;
#[cfg(feature = "server")]
pub(crate) mod local;
pub(crate) mod manage;
#[cfg(feature = "server")]
mod settings;
pub(crate) mod svid;

use clap::Subcommand;
use cli_common::{Context, Failure};

/// Subcommands of `agent`.
#[derive(Subcommand, Debug)]
pub(crate) enum AgentCommand {
    #[cfg(feature = "server")]
    #[command(flatten)]
    Local(local::LocalCommand),
    #[command(flatten)]
    Manage(manage::ManageCommand),
    /// Get SVIDs for this process from the local agent
    #[command(subcommand)]
    Svid(svid::SvidCommand),
    /// Manage attestors, which let agents join without a join token
    #[command(subcommand)]
    Attestor(attestor::AttestorCommand),
}

/// Runs an `agent` subcommand.
pub(crate) async fn run(command: AgentCommand, context: &Context) -> Result<(), Failure> {
    match command {
        #[cfg(feature = "server")]
        AgentCommand::Local(command) => local::run(command, context).await,
        AgentCommand::Manage(command) => manage::run(command, context).await,
        AgentCommand::Attestor(command) => attestor::run(command, context).await,
        AgentCommand::Svid(command) => svid::run(command, context).await,
    }
}
