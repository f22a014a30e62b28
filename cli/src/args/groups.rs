//! The top-level commands whose subcommands come from several modules. Each lists its everyday subcommands first.
#![allow(clippy::large_enum_variant, reason = "the program holds one command")]

use clap::Subcommand;

use crate::commands::crypto::{data_key, mac, random, recipient, rewrap, sign};
use crate::commands::{
    agent, alias, approval, attestor, aws, ca, cluster, compliance, context, detect, federation, finding, group, hold,
    identity, identity_provider, journal, key, login, login_role, masking, mount, operator, pin, response, risk,
    security, subject, svid, token, user,
};

/// Subcommands of `key`.
#[derive(Subcommand, Debug)]
pub(crate) enum Key {
    #[command(flatten)]
    Own(key::KeyCommand),
    /// Manage aliases: alternative key names that can be moved to another key
    #[command(subcommand)]
    Alias(alias::AliasCommand),
}

/// Subcommands of `crypto`.
#[derive(Subcommand, Debug)]
pub(crate) enum Crypto {
    /// Sign a file or stdin
    Sign(sign::SignArgs),
    /// Verify a signature
    Verify(sign::VerifyArgs),
    /// Compute and verify message authentication codes
    #[command(subcommand)]
    Mac(mac::MacCommand),
    /// Move ciphertexts, files or whole directories to the primary version of a key
    Rewrap(rewrap::RewrapArgs),
    /// Generate a data key
    DataKey(data_key::DataKeyArgs),
    /// Generate random bytes
    Random(random::RandomArgs),
    /// Decrypt a plaintext or data key that was returned encrypted to a recipient; works offline
    DecryptResponse(recipient::DecryptResponseArgs),
}

/// Subcommands of `privacy`.
#[derive(Subcommand, Debug)]
pub(crate) enum Privacy {
    /// Mask columns of a CSV or JSON lines file, or one value per line
    Mask(masking::MaskArgs),
    /// Recover masked values
    Unmask(masking::UnmaskArgs),
    /// Convert masked values to other versions of their keys, without revealing them
    Remask(masking::RemaskArgs),
    /// Encrypt each person's data with a separate key, and erase it with a signed receipt
    #[command(subcommand)]
    Subject(subject::SubjectCommand),
    /// Manage legal holds, which block the erasure of subjects
    #[command(subcommand)]
    Hold(hold::HoldCommand),
}

/// Subcommands of `agent`.
#[derive(Subcommand, Debug)]
pub(crate) enum Agent {
    #[command(flatten)]
    Own(agent::AgentCommand),
    /// Get SVIDs for this process from the local agent
    #[command(subcommand)]
    Svid(svid::SvidCommand),
    /// Manage attestors, which let agents join without a join token
    #[command(subcommand)]
    Attestor(attestor::AttestorCommand),
}

/// Subcommands of `ca`.
#[derive(Subcommand, Debug)]
pub(crate) enum Ca {
    #[command(flatten)]
    Own(ca::CaCommand),
    /// Show the trust bundle that verifies SVIDs, and manage its external authorities
    #[command(subcommand)]
    Bundle(ca::BundleCommand),
    /// Manage federation with other trust domains
    #[command(subcommand)]
    Federation(federation::FederationCommand),
}

/// Subcommands of `auth`.
#[derive(Subcommand, Debug)]
pub(crate) enum Auth {
    /// Log in with single sign-on; the first login needs --addr and --cluster-key
    Login(login::LoginArgs),
    /// Revoke and delete the saved login
    Logout,
    /// Show the authenticated principal, its groups and its roles
    Whoami,
    /// Create, list and revoke short-lived bearer tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage operators and their keys
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Manage groups of operators, users, workloads and agents
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Manage changes that need approval from several admins
    #[command(subcommand)]
    Approval(approval::ApprovalCommand),
    /// Trust the JWTs of identity providers, CI systems and Kubernetes clusters
    #[command(subcommand)]
    IdentityProvider(identity_provider::IdentityProviderCommand),
    /// Show the users that identity providers provision through SCIM
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage the roles with which Vault clients log in by AppRole, JWT or a fixed token
    #[command(subcommand)]
    LoginRole(login_role::LoginRoleCommand),
    /// Get credentials for the AWS KMS API that act as the caller
    ///
    /// Their AWS account is the namespace that --namespace, CHANCERY_NAMESPACE or the context selects. Otherwise it is
    /// a workload's own namespace, or `default`.
    #[command(subcommand)]
    Aws(aws::AwsCommand),
}

/// Subcommands of `security`.
#[derive(Subcommand, Debug)]
pub(crate) enum Security {
    #[command(flatten)]
    Own(security::SecurityCommand),
    /// List, describe and resolve what the detectors found
    #[command(subcommand)]
    Finding(finding::FindingCommand),
    /// List and undo automated responses to findings, and turn their enforcement on or off
    #[command(subcommand)]
    Response(response::ResponseCommand),
    /// Quarantine, release or revoke workload identities
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    /// Check and report on PCI DSS, HIPAA, GDPR and NIST SP 800-53
    #[command(subcommand)]
    Compliance(compliance::ComplianceCommand),
    /// Set risk levels, and show what identity providers have reported about their users
    #[command(subcommand)]
    Risk(risk::RiskCommand),
    #[command(flatten)]
    Detect(detect::DetectCommand),
}

/// Subcommands of `cluster`.
#[derive(Subcommand, Debug)]
pub(crate) enum Cluster {
    #[command(flatten)]
    Own(cluster::ClusterCommand),
    /// Manage the paths of the Vault-compatible API
    #[command(subcommand)]
    Mount(mount::MountCommand),
}

/// Subcommands of `backup`.
#[derive(Subcommand, Debug)]
pub(crate) enum Backup {
    #[cfg(feature = "server")]
    #[command(flatten)]
    Own(crate::commands::backup::BackupCommand),
    /// Verify or compact the revocation journal, which is replayed after a restore
    #[command(subcommand)]
    Journal(journal::JournalCommand),
}

/// Subcommands of `context`.
#[derive(Subcommand, Debug)]
pub(crate) enum Context {
    #[command(flatten)]
    Own(context::ContextCommand),
    /// Trust a new cluster key after a compromise recovery
    #[command(subcommand)]
    Pin(pin::PinCommand),
}
