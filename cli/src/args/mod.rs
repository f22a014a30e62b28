//! Definition of the command line. Parsing, help, completions and man pages are all derived from it.

mod examples;
pub(crate) mod global_flags;

use clap::{Parser, Subcommand};

use crate::commands::crypto::{data_key, decrypt, encrypt, mac, random, recipient, rewrap, sign};
use crate::commands::kubernetes::KubernetesCommand;
use crate::commands::{
    agent, alias, approval, attestor, audit, aws, ca, cluster, completions, entry, federation, group, identity, init,
    issuer, journal, key, login, login_role, man, namespace, operator, policy, role, seal, svid, token,
};
use crate::context::GlobalArgs;
#[cfg(feature = "server")]
use crate::{
    commands::{backup, server},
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
                  7 verification failed, 8 unavailable (retryable), 9 untrusted cluster."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Top-level commands.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Initialize a new cluster on its first node
    Init(init::InitArgs),
    /// Run a node
    #[cfg(feature = "server")]
    Server(server::ServerArgs),
    /// Check this host's node: clock, limits, ports, disk, seals, backups and expiry; reads
    /// /etc/chancery/chancery.toml unless --config or --data-dir is given
    #[cfg(feature = "server")]
    Doctor(crate::commands::doctor::DoctorArgs),
    /// Show the status of the cluster; short for `cluster status`
    Status,
    /// Run the workload agent, or manage the enrolled agents
    #[command(subcommand)]
    Agent(agent::AgentCommand),
    /// Set up a cluster that the Helm chart installed, or run a plugin for Kubernetes
    #[command(subcommand)]
    Kubernetes(KubernetesCommand),
    /// Run a local cluster and a tour of its features; for development only
    #[cfg(feature = "server")]
    Dev(dev::DevArgs),
    /// Run a workload for the `dev` tour; for internal use
    #[cfg(feature = "server")]
    #[command(hide = true)]
    DevWorkload(dev::workload::WorkloadArgs),
    /// Create, rotate, describe and destroy keys
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Manage aliases: alternative key names that can be moved to another key
    #[command(subcommand)]
    Alias(alias::AliasCommand),
    /// Manage the paths of the Vault-compatible API
    #[command(subcommand)]
    Mount(crate::commands::mount::MountCommand),
    /// Get credentials for the AWS KMS API that act as the caller
    ///
    /// Their AWS account is the namespace that --namespace, CHANCERY_NAMESPACE or the context selects. Otherwise it is
    /// a workload's own namespace, or `default`.
    #[command(subcommand)]
    Aws(aws::AwsCommand),
    /// Encrypt a file or stdin
    Encrypt(encrypt::EncryptArgs),
    /// Decrypt a file or stdin
    Decrypt(decrypt::DecryptArgs),
    /// Decrypt a plaintext or data key that was returned encrypted to a recipient; works offline
    DecryptResponse(recipient::DecryptResponseArgs),
    /// Move ciphertexts, files or whole directories to the primary version of a key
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
    /// Mask columns of a CSV or JSON lines file, or one value per line
    Mask(crate::commands::masking::MaskArgs),
    /// Recover masked values
    Unmask(crate::commands::masking::UnmaskArgs),
    /// Convert masked values to other versions of their keys, without revealing them
    Remask(crate::commands::masking::RemaskArgs),
    /// Encrypt each person's data with a separate key, and erase it with a signed receipt
    #[command(subcommand)]
    Subject(crate::commands::subject::SubjectCommand),
    /// Manage legal holds, which block the erasure of subjects
    #[command(subcommand)]
    Hold(crate::commands::hold::HoldCommand),
    /// Move here from Vault, OpenBao or SPIRE
    #[command(subcommand)]
    Migrate(crate::commands::migrate::MigrateCommand),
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
    /// Manage groups of operators, users, workloads and agents
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Show the users that identity providers provision through SCIM
    #[command(subcommand)]
    User(crate::commands::user::UserCommand),
    /// Set risk levels, and show what identity providers have reported about their users
    #[command(subcommand)]
    Risk(crate::commands::risk::RiskCommand),
    /// List and undo automated responses to findings, and turn their enforcement on or off
    #[command(subcommand)]
    Response(crate::commands::response::ResponseCommand),
    /// Test, apply and explain Cedar policies
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Manage changes that need approval from several admins
    #[command(subcommand)]
    Approval(approval::ApprovalCommand),
    /// Seal and unseal nodes
    #[command(subcommand)]
    Seal(seal::SealCommand),
    /// Read and verify the audit logs
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Show the security metrics and the service graph
    #[command(subcommand)]
    Security(crate::commands::security::SecurityCommand),
    /// Manage detection rules, indicator lists, canary keys and maintenance windows
    #[command(subcommand)]
    Detect(crate::commands::detect::DetectCommand),
    /// Check the cluster against PCI DSS, HIPAA, GDPR and NIST SP 800-53, and write signed reports
    #[command(subcommand)]
    Compliance(crate::commands::compliance::ComplianceCommand),
    /// List, describe and resolve what the detectors found
    #[command(subcommand)]
    Finding(crate::commands::finding::FindingCommand),
    /// Back up and restore the cluster
    #[cfg(feature = "server")]
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Verify or compact the revocation journal, which is replayed after a restore
    #[command(subcommand)]
    Journal(journal::JournalCommand),
    /// Manage the certificate authorities that sign SVIDs
    #[command(subcommand)]
    Ca(ca::CaCommand),
    /// Issue ordinary certificates under your company's root, with an inventory, CRLs and ACME
    #[command(subcommand)]
    Pki(crate::commands::pki::PkiCommand),
    /// Show the trust bundle that workloads use to verify SVIDs, and manage its external authorities
    #[command(subcommand)]
    Bundle(ca::BundleCommand),
    /// Manage the identity providers, CI systems and Kubernetes clusters whose JWTs are trusted
    #[command(subcommand)]
    Issuer(issuer::IssuerCommand),
    /// Create, list and revoke short-lived bearer tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage login roles, with which Vault clients log in by AppRole, JWT or a fixed token
    #[command(subcommand)]
    LoginRole(login_role::LoginRoleCommand),
    /// Log in with single sign-on; the first login needs --addr and --cluster-key
    Login(login::LoginArgs),
    /// Revoke and delete the saved login
    Logout,
    /// Open the web console with a one-time link that logs in as the caller
    Console(crate::commands::console::ConsoleArgs),
    /// Switch between clusters and namespaces with named contexts
    #[command(subcommand)]
    Context(crate::commands::context::ContextCommand),
    /// Trust a new cluster key after a compromise recovery
    #[command(subcommand)]
    Pin(crate::commands::pin::PinCommand),
    /// Show the authenticated principal, its groups and its roles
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
        match self {
            #[cfg(feature = "server")]
            Self::Server(_)
            | Self::Agent(agent::AgentCommand::Local(agent::local::LocalCommand::Run(_)))
            | Self::Kubernetes(KubernetesCommand::CsiDriver(_) | KubernetesCommand::KmsPlugin(_))
            | Self::Dev(_) => true,
            Self::Aws(aws::AwsCommand::Exec { .. } | aws::AwsCommand::Serve { .. }) => true,
            command => matches!(command, Self::Svid(svid::SvidCommand::Exec(_))),
        }
    }
}

#[cfg(test)]
mod deploy_tests;
#[cfg(test)]
mod remediation_tests;
#[cfg(test)]
mod tests;
