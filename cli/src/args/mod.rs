//! Definition of the command line. Parsing, help, completions and man pages are all derived from it.

mod examples;
pub(crate) mod global_flags;

use std::path::PathBuf;

use chancery_client::Address;
use chancery_client::freshness::IndexToken;
use clap::{Args, Parser, Subcommand};
use types::{Millis, NamespaceName};

use crate::commands::crypto::{data_key, decrypt, encrypt, mac, random, rewrap, sign};
use crate::commands::{
    agent, alias, approval, attestor, audit, backup, ca, cluster, completions, entry, federation, identity, init,
    journal, key, man, namespace, operator, role, seal, server, svid,
};
use crate::dev;
use crate::input::values;
use crate::output::Format;

/// Key management and SPIFFE certificate authority with a verifiable audit log.
#[derive(Parser, Debug)]
#[command(
    name = "chancery",
    version,
    mut_subcommands = |command| examples::add_to_help(command, "chancery"),
    max_term_width = 100,
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 not found, 4 denied, 5 conflict, 6 invalid value, \
                  7 verification failed, 8 unavailable (retryable), 9 untrusted cluster."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options shared by all commands.
#[derive(Args, Debug, Clone)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalArgs {
    /// Comma-separated API addresses of nodes [default: the addresses saved with the credentials]
    #[arg(long, global = true, env = "CHANCERY_ADDR", value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) addr: Vec<Address>,
    /// Directory of the credentials to authenticate with [default: `chancery/default` in the user's configuration
    /// directory]
    #[arg(long, global = true, env = "CHANCERY_IDENTITY", value_name = "DIR")]
    pub(crate) identity: Option<PathBuf>,
    /// Namespace in which short names are resolved
    #[arg(long, global = true, env = "CHANCERY_NAMESPACE", value_name = "NAME", default_value = "default")]
    pub(crate) namespace: NamespaceName,
    /// Whether `--namespace` was given on the command line, rather than taken from the environment or the default.
    #[arg(skip)]
    pub(crate) namespace_is_explicit: bool,
    /// Output format
    #[arg(short, long, global = true, env = "CHANCERY_OUTPUT", value_name = "FORMAT", default_value = "table")]
    pub(crate) output: Format,
    /// Time limit for a request, including retries [default: 10s, or 1m to create an RSA key]
    #[arg(long, global = true, env = "CHANCERY_TIMEOUT", value_name = "DURATION", value_parser = values::parse_duration)]
    pub(crate) timeout: Option<Millis>,
    /// Validate a change without applying it
    #[arg(long, global = true)]
    pub(crate) dry_run: bool,
    /// Allow reads from a node's local state without contacting the leader; the maximum staleness is printed to stderr
    #[arg(long, global = true, env = "CHANCERY_STALE")]
    pub(crate) stale: bool,
    /// Read from a state that includes the change at this index (see `--show-index`)
    #[arg(long, global = true, value_name = "INDEX")]
    pub(crate) after: Option<IndexToken>,
    /// Print to stderr the log index of a change, or the index that a read observed
    #[arg(long, global = true)]
    pub(crate) show_index: bool,
    /// File whose first line is the passphrase of the credentials' private key; must have mode 0600
    #[arg(long, global = true, env = "CHANCERY_PASSPHRASE_FILE", value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

/// Top-level commands.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Initialize a new cluster on its first node
    Init(init::InitArgs),
    /// Run a node
    Server(server::ServerArgs),
    /// Show the status of the cluster; short for `cluster status`
    Status,
    /// Run the workload agent, or manage the enrolled agents
    #[command(subcommand)]
    Agent(agent::AgentCommand),
    /// Run a local cluster and a tour of its features; for development only
    Dev(dev::DevArgs),
    /// Run a workload for the `dev` tour; for internal use
    #[command(hide = true)]
    DevWorkload(dev::workload::WorkloadArgs),
    /// Create, rotate, describe and destroy keys
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Manage aliases: alternative key names that can be moved to another key
    #[command(subcommand)]
    Alias(alias::AliasCommand),
    /// Encrypt a file or stdin
    Encrypt(encrypt::EncryptArgs),
    /// Decrypt a file or stdin
    Decrypt(decrypt::DecryptArgs),
    /// Re-encrypt a ciphertext under the primary version of a key
    Rewrap(rewrap::RewrapArgs),
    /// Generate a data key
    DataKey(data_key::DataKeyArgs),
    /// Generate random bytes
    Random(random::RandomArgs),
    /// Sign a file or stdin
    Sign(sign::SignArgs),
    /// Verify a signature
    Verify(sign::VerifyArgs),
    /// Compute and verify message authentication codes
    #[command(subcommand)]
    Mac(mac::MacCommand),
    /// Manage namespaces (tenants)
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Manage workload registration entries
    #[command(subcommand)]
    Entry(entry::EntryCommand),
    /// Quarantine, release or revoke workload identities
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    /// Manage federation with other trust domains
    #[command(subcommand)]
    Federation(federation::FederationCommand),
    /// Manage attestors, which let agents join without a join token
    #[command(subcommand)]
    Attestor(attestor::AttestorCommand),
    /// Get SVIDs for this process from the local agent
    #[command(subcommand)]
    Svid(svid::SvidCommand),
    /// Inspect and manage the cluster and its nodes
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Manage operators and their keys
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Grant, revoke and list roles
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Manage changes that need approval from several admins
    #[command(subcommand)]
    Approval(approval::ApprovalCommand),
    /// Seal and unseal nodes
    #[command(subcommand)]
    Seal(seal::SealCommand),
    /// Read and verify the audit logs
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Back up and restore the cluster
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Inspect the revocation journal, which is replayed after a restore
    #[command(subcommand)]
    Journal(journal::JournalCommand),
    /// Manage the certificate authorities that sign SVIDs
    #[command(subcommand)]
    Ca(ca::CaCommand),
    /// Show the trust bundle that workloads use to verify SVIDs
    #[command(subcommand)]
    Bundle(ca::BundleCommand),
    /// Show the authenticated principal and its roles
    Whoami,
    /// Print a shell completion script
    Completions(completions::CompletionsArgs),
    /// Generate man pages
    Man(man::ManArgs),
    /// Print the version of this program
    Version,
}

impl Command {
    /// Returns true if the command handles Ctrl-C itself and shuts down gracefully.
    pub(crate) fn handles_signals(&self) -> bool {
        matches!(
            self,
            Self::Server(_)
                | Self::Agent(agent::AgentCommand::Run(_))
                | Self::Dev(_)
                | Self::Svid(svid::SvidCommand::Exec(_))
        )
    }
}

#[cfg(test)]
mod deploy_tests;
#[cfg(test)]
mod tests;
