//! Definition of the command line. Parsing, help, completions and man pages are all derived from it.

mod examples;
pub(crate) mod global_flags;
pub(crate) mod groups;
mod help;

use clap::{Parser, Subcommand};

use crate::commands::crypto::{decrypt, encrypt};
use crate::commands::kubernetes::KubernetesCommand;
use crate::commands::{
    audit, aws, completions, console, entry, init, migrate, namespace, pki, policy, role, seal, svid,
};
use crate::context::GlobalArgs;
#[cfg(feature = "server")]
use crate::{
    commands::{agent, doctor, server},
    dev,
};

/// Key management and SPIFFE certificate authority with a verifiable audit log.
#[derive(Parser, Debug)]
#[command(
    name = "chancery",
    version,
    mut_subcommands = examples::add_to_help,
    max_term_width = 100,
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 not found, 4 denied, 5 conflict, 6 invalid value, \
                  7 verification failed, 8 unavailable (retryable), 9 untrusted cluster, 10 compliance check failed."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Top-level commands, in the order of `help::HEADINGS`.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run a local cluster to try Chancery or to test against
    #[cfg(feature = "server")]
    Dev(dev::DevArgs),
    /// Create a cluster on its first node
    ///
    /// Without --data-dir, creates a node for the current user, with a passphrase and hourly backups; `chancery server`
    /// then runs it. In a terminal, asks for what the flags do not give.
    Init(init::InitArgs),
    /// Run a node
    #[cfg(feature = "server")]
    Server(server::ServerArgs),
    /// Show the status of the cluster; short for `cluster status`
    Status,
    /// Open the web console, logged in as the caller
    Console(console::ConsoleArgs),
    /// Check the node on this host for problems
    ///
    /// Checks the clock, limits, ports, disk, seals, backups and expiry. Without --config or --data-dir, reads the
    /// settings that `chancery init` wrote, or else /etc/chancery/chancery.toml.
    #[cfg(feature = "server")]
    Doctor(doctor::DoctorArgs),
    /// Create, rotate, describe and destroy keys
    #[command(subcommand)]
    Key(groups::Key),
    /// Encrypt a file or stdin
    Encrypt(encrypt::EncryptArgs),
    /// Decrypt a file or stdin
    ///
    /// The ciphertext can be binary, base64, or the JSON that `encrypt -o json` or the API returns.
    Decrypt(decrypt::DecryptArgs),
    /// Sign, verify, rewrap, and generate data keys and random bytes
    #[command(subcommand)]
    Crypto(groups::Crypto),
    /// Mask personal data, and erase one person's data with a receipt
    #[command(subcommand)]
    Privacy(groups::Privacy),
    /// Register workloads, so that they get an identity
    #[command(subcommand)]
    Entry(entry::EntryCommand),
    /// Run and manage agents, and fetch a workload's SVIDs
    #[command(subcommand)]
    Agent(groups::Agent),
    /// Manage the SPIFFE authorities, trust bundle and federation
    #[command(subcommand)]
    Ca(groups::Ca),
    /// Issue certificates under your company's root, also with ACME
    #[command(subcommand)]
    Pki(pki::PkiCommand),
    /// Log in, and manage operators, groups, tokens and approvals
    #[command(subcommand)]
    Auth(groups::Auth),
    /// Grant, revoke and list roles
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Test, apply and explain Cedar policies
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Manage namespaces (tenants)
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Read and verify the audit logs
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Detect and contain attacks, and check compliance
    #[command(subcommand)]
    Security(groups::Security),
    /// Inspect and manage the cluster and its nodes
    #[command(subcommand)]
    Cluster(groups::Cluster),
    /// Seal and unseal nodes
    #[command(subcommand)]
    Seal(seal::SealCommand),
    /// Back up and restore the cluster
    #[command(subcommand)]
    Backup(groups::Backup),
    /// Move here from Vault, OpenBao or SPIRE
    #[command(subcommand)]
    Migrate(migrate::MigrateCommand),
    /// Set up the Helm chart's cluster, or run a Kubernetes plugin
    #[command(subcommand)]
    Kubernetes(KubernetesCommand),
    /// Switch between clusters and namespaces
    #[command(subcommand)]
    Context(groups::Context),
    /// Print a shell completion script, or write man pages
    Completions(completions::CompletionsArgs),
    /// Print the version of this program
    Version,
    /// Run a workload for the `dev` tour; for internal use
    #[cfg(feature = "server")]
    #[command(hide = true)]
    DevWorkload(dev::workload::WorkloadArgs),
}

impl Command {
    /// Returns true if the CLI must not install its default Ctrl-C handler for this command.
    pub(crate) fn handles_signals(&self) -> bool {
        match self {
            #[cfg(feature = "server")]
            Self::Server(_)
            | Self::Agent(groups::Agent::Own(agent::AgentCommand::Local(agent::local::LocalCommand::Run(_))))
            | Self::Kubernetes(KubernetesCommand::CsiDriver(_) | KubernetesCommand::KmsPlugin(_))
            | Self::Dev(_) => true,
            Self::Auth(groups::Auth::Aws(aws::AwsCommand::Exec { .. } | aws::AwsCommand::Serve { .. })) => true,
            // A handler would keep Ctrl-C from interrupting a question.
            Self::Init(_) => true,
            command => matches!(command, Self::Agent(groups::Agent::Svid(svid::SvidCommand::Exec(_)))),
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
