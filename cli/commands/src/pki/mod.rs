//! `chancery pki`: manages certificate issuers, profiles, ordinary certificates and their CRLs.

mod acme_account;
mod acme_key;
mod certificate;
mod crl;
mod files;
mod issue;
pub(super) mod issuer;
mod issuer_import;
mod key_types;
mod profile;
mod views;

use clap::Subcommand;
use cli_common::{Context, Failure};

/// Subcommands of `pki`.
#[derive(Subcommand, Debug)]
pub(crate) enum PkiCommand {
    /// Manage certificate issuers: the CAs, usually under your company's root, that sign ordinary certificates
    #[command(subcommand)]
    Issuer(issuer::IssuerCommand),
    /// Manage profiles, which say what certificates a namespace may get from an issuer
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Issue, list and revoke certificates
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
    /// Print an issuer's certificate revocation lists (CRLs) as PEM
    Crl(crl::CrlArgs),
    /// Manage the keys with which ACME clients, such as certbot, register
    #[command(subcommand)]
    AcmeKey(acme_key::AcmeKeyCommand),
    /// List and deactivate the accounts of ACME clients
    #[command(subcommand)]
    AcmeAccount(acme_account::AcmeAccountCommand),
}

/// Runs a `pki` subcommand.
pub(crate) async fn run(command: PkiCommand, context: &Context) -> Result<(), Failure> {
    match command {
        PkiCommand::Issuer(command) => Box::pin(issuer::run(command, context)).await,
        PkiCommand::Profile(command) => Box::pin(profile::run(command, context)).await,
        PkiCommand::Certificate(command) => Box::pin(certificate::run(command, context)).await,
        PkiCommand::AcmeKey(command) => Box::pin(acme_key::run(command, context)).await,
        PkiCommand::AcmeAccount(command) => Box::pin(acme_account::run(command, context)).await,
        PkiCommand::Crl(args) => crl::run(args, context).await,
    }
}
