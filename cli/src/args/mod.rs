//! Definition of the command line. Parsing, help, completions and man pages are all derived from it.

mod examples;
pub(crate) mod global_flags;
mod help;

use clap::{Parser, Subcommand};
use cli_commands::ClientCommand;
use cli_common::context::GlobalArgs;

use crate::agent::AgentCommand;
#[cfg(feature = "server")]
use crate::agent::local::LocalCommand;
use crate::agent::svid::SvidCommand;
use crate::kubernetes::KubernetesCommand;
#[cfg(feature = "server")]
use crate::{backup, doctor, server};
use crate::{cluster, completions, init};

/// Key management and SPIFFE certificate authority with a verifiable audit log.
#[derive(Parser, Debug)]
#[command(
    name = "chancery",
    version,
    mut_subcommands = examples::add_to_help,
    max_term_width = 100,
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 not found, 4 denied, 5 conflict, 6 invalid value, \
                  7 verification failed, 8 unavailable (retryable), 9 untrusted cluster, 10 compliance check failed, \
                  11 the cluster differs from the files."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Top-level commands. `help::HEADINGS` gives their order in the help.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run a local cluster to try Chancery or to test against
    #[cfg(feature = "server")]
    Dev(cli_dev::DevArgs),
    /// Create a cluster on its first node
    ///
    /// Without --data-dir, creates a node for the current user, with a passphrase and backups; `chancery server` then
    /// runs it. In a terminal, asks for what the flags do not give.
    Init(init::InitArgs),
    /// Run a node
    #[cfg(feature = "server")]
    Server(server::ServerArgs),
    /// Show the status of the cluster; short for `cluster status`
    Status,
    /// Check the node on this host for problems
    ///
    /// Checks the clock, limits, ports, disk, seals, backups and expiry. Without --config or --data-dir, reads the
    /// settings that `chancery init` wrote, or else /etc/chancery/chancery.toml.
    #[cfg(feature = "server")]
    Doctor(doctor::DoctorArgs),
    #[command(flatten)]
    Client(ClientCommand),
    /// Run and manage agents, and fetch a workload's SVIDs
    #[command(subcommand)]
    Agent(AgentCommand),
    /// Inspect and manage the cluster and its nodes
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Back up and restore the cluster
    #[cfg(feature = "server")]
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Move here from Vault, OpenBao or SPIRE
    #[command(subcommand)]
    Migrate(cli_migrate::MigrateCommand),
    /// Set up the Helm chart's cluster, or run a Kubernetes plugin
    #[command(subcommand)]
    Kubernetes(KubernetesCommand),
    /// Print a shell completion script, or write man pages
    Completions(completions::CompletionsArgs),
    /// Print the version of this program
    Version,
    /// Run a workload for the `dev` tour; for internal use
    #[cfg(feature = "server")]
    #[command(hide = true)]
    DevWorkload(cli_dev::WorkloadArgs),
}

impl Command {
    /// Returns true if the CLI must not install its default Ctrl-C handler for this command.
    pub(crate) fn handles_signals(&self) -> bool {
        match self {
            #[cfg(feature = "server")]
            Self::Server(_)
            | Self::Agent(AgentCommand::Local(LocalCommand::Run(_)))
            | Self::Kubernetes(KubernetesCommand::CsiDriver(_) | KubernetesCommand::KmsPlugin(_))
            | Self::Dev(_) => true,
            Self::Client(command) => command.handles_signals(),
            // A handler would keep Ctrl-C from interrupting a question.
            Self::Init(_) => true,
            command => matches!(command, Self::Agent(AgentCommand::Svid(SvidCommand::Exec(_)))),
        }
    }
}

#[cfg(test)]
mod deploy_tests;
#[cfg(test)]
mod docs_tests;
#[cfg(test)]
mod remediation_tests;
#[cfg(test)]
mod tests;
