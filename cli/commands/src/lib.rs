//! The commands of `chancery` that only call the API. They do not depend on the server, so they compile beside it.
//!
//! Each top-level command is a module, and its files follow its subcommands. A command does not import another one:
//! what several need is in `shared`, or in `cli_common` if another crate needs it too.

mod apply;
mod audit;
mod auth;
mod ca;
mod console;
mod context;
mod crypto;
mod decrypt;
mod encrypt;
mod entry;
#[doc(hidden)]
pub mod fuzzing;
mod key;
mod namespace;
mod policy;
mod privacy;
mod role;
mod seal;
mod security;
mod shared;

use clap::Subcommand;
use cli_common::{CommandFuture, Context};

use crate::auth::aws::AwsCommand;

/// The top-level commands of this crate.
#[derive(Subcommand, Debug)]
#[expect(private_interfaces, reason = "other crates only parse a command and start it")]
pub enum ClientCommand {
    /// Open the web console, logged in as the caller
    Console(console::ConsoleArgs),
    /// Create, rotate, describe and destroy keys
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Encrypt a file or stdin
    Encrypt(encrypt::EncryptArgs),
    /// Decrypt a file or stdin
    ///
    /// The ciphertext can be binary, base64, or the JSON that `encrypt -o json` or the API returns.
    Decrypt(decrypt::DecryptArgs),
    /// Sign, verify, rewrap, and generate data keys and random bytes
    #[command(subcommand)]
    Crypto(crypto::CryptoCommand),
    /// Mask personal data, and erase one person's data with a receipt
    #[command(subcommand)]
    Privacy(privacy::PrivacyCommand),
    /// Register workloads, so that they get an identity
    #[command(subcommand)]
    Entry(entry::EntryCommand),
    /// Issue certificates, and manage the CA that signs them and SVIDs
    #[command(subcommand)]
    Ca(ca::CaCommand),
    /// Log in, and manage operators, groups, tokens and approvals
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Grant, revoke and list roles
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Test, list and explain Cedar policies
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Make the cluster match configuration files
    ///
    /// Shows the diff, validates every change, and then applies them in order. A field that a file omits gets its
    /// default. If the changes need approval, requests one approval for all of them; repeat the command once it is
    /// approved. Repeating it also resumes an interrupted run. `chancery cluster export` writes the files of an
    /// existing cluster, with their JSON Schema. See docs/operate/gitops.md.
    Apply(apply::ApplyArgs),
    /// Manage namespaces (tenants)
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Read and verify the audit logs
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Detect and contain attacks, and check compliance
    #[command(subcommand)]
    Security(security::SecurityCommand),
    /// Seal and unseal nodes
    #[command(subcommand)]
    Seal(seal::SealCommand),
    /// Switch between clusters and namespaces
    #[command(subcommand)]
    Context(context::ContextCommand),
}

impl ClientCommand {
    /// Returns true if the command handles Ctrl-C itself.
    #[must_use]
    pub fn handles_signals(&self) -> bool {
        matches!(self, Self::Auth(auth::AuthCommand::Aws(AwsCommand::Exec { .. } | AwsCommand::Serve { .. })))
    }

    /// Returns the future that runs the command.
    pub fn start(self, context: &Context) -> CommandFuture<'_> {
        match self {
            Self::Console(args) => Box::pin(console::run(args, context)),
            Self::Key(command) => Box::pin(key::run(command, context)),
            Self::Encrypt(args) => Box::pin(encrypt::run(args, context)),
            Self::Decrypt(args) => Box::pin(decrypt::run(args, context)),
            Self::Crypto(command) => Box::pin(crypto::run(command, context)),
            Self::Privacy(command) => Box::pin(privacy::run(command, context)),
            Self::Entry(command) => Box::pin(entry::run(command, context)),
            Self::Ca(command) => Box::pin(ca::run(command, context)),
            Self::Auth(command) => Box::pin(auth::run(command, context)),
            Self::Role(command) => Box::pin(role::run(command, context)),
            Self::Policy(command) => Box::pin(policy::run(command, context)),
            Self::Apply(args) => Box::pin(apply::run(args, context)),
            Self::Namespace(command) => Box::pin(namespace::run(command, context)),
            Self::Audit(command) => Box::pin(audit::run(command, context)),
            Self::Security(command) => Box::pin(security::run(command, context)),
            Self::Seal(command) => Box::pin(seal::run(command, context)),
            Self::Context(command) => Box::pin(context::run(command, context)),
        }
    }
}
