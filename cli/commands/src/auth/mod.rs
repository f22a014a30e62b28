//! `chancery auth`: logs in, and manages who can authenticate and approve changes.

mod approval;
pub(crate) mod aws;
mod group;
mod identity_provider;
mod kmip;
mod login;
mod login_role;
mod operator;
mod token;
mod user;
mod whoami;

use clap::Subcommand;
use cli_common::{Context, Failure};

/// Subcommands of `auth`.
#[derive(Subcommand, Debug)]
pub(crate) enum AuthCommand {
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
    /// Enroll the databases, storage systems and appliances that use KMIP
    #[command(subcommand)]
    Kmip(kmip::KmipCommand),
}

/// Runs an `auth` subcommand.
pub(crate) async fn run(command: AuthCommand, context: &Context) -> Result<(), Failure> {
    match command {
        AuthCommand::Aws(command) => aws::run(command, context).await,
        AuthCommand::Kmip(command) => kmip::run(command, context).await,
        AuthCommand::Approval(command) => approval::run(command, context).await,
        AuthCommand::Operator(command) => operator::run(command, context).await,
        AuthCommand::Group(command) => group::run(command, context).await,
        AuthCommand::User(command) => user::run(command, context).await,
        AuthCommand::IdentityProvider(command) => identity_provider::run(command, context).await,
        AuthCommand::LoginRole(command) => login_role::run(command, context).await,
        AuthCommand::Token(command) => token::run(command, context).await,
        AuthCommand::Login(args) => login::run(args, context).await,
        AuthCommand::Logout => login::logout(context).await,
        AuthCommand::Whoami => whoami::run(context).await,
    }
}
