//! `chancery ca issuer`: creates, renews and deletes certificate issuers, and imports their chains.

use std::path::{Path, PathBuf};

use chancery_client::CertificateKeyType;
use chancery_client::api::Pki;
use chancery_client::proto::ca::v1::{
    CertificateIssuer, CertificateIssuerVersion, CertificateIssuerVersionState as VersionState,
    CreateCertificateIssuerRequest, DeleteCertificateIssuerRequest, GetCertificateIssuerRequest,
    ImportCertificateChainRequest, ListCertificateIssuersRequest, RenewCertificateIssuerRequest,
    UpdateCertificateIssuerRequest,
};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{choice_parser, parse_duration, parse_issuer, short_name, to_wire_duration};
use cli_common::output::fields::{table_date, to_pem};
use cli_common::output::{note, printable};
use cli_common::{Context, Exit, Failure};
use transport::pki_file::PkiFile;
use types::{Millis, Reason};

use super::issuer_import::ImportArgs;
use super::key_types::{KEY_TYPES, to_wire_key_type};
use super::views::{ISSUER_COLUMNS, issuer_text};
use crate::shared::pem_files::{check_output, print_or_write, write_public};

/// Subcommands of `ca issuer`.
#[derive(Subcommand, Debug)]
pub(crate) enum IssuerCommand {
    /// Create an issuer, and print the certificate request (CSR) for your company's CA to sign; or, with
    /// --private-key, import an existing CA
    Create(CreateArgs),
    /// Print the CSR of the pending version or, to renew without a new key, of the active version
    Csr(ExportArgs),
    /// Import the signed CA certificate and its chain, and start signing with it
    Import {
        #[command(flatten)]
        issuer: NameArg,
        /// Files with the issuer's certificate, the root and any between them (PEM, DER or PKCS#7), in any order
        #[arg(long, short = 'f', value_name = "FILE", required = true, num_args = 1..)]
        file: Vec<PathBuf>,
    },
    /// Generate the issuer's next key and print its CSR; the current key signs until the new chain is imported
    Renew {
        #[command(flatten)]
        issuer: NameArg,
        #[command(flatten)]
        key: KeyArgs,
    },
    /// Change an issuer's URL or CRL lifetime
    Update(UpdateArgs),
    /// List the issuers, and warn about those that expire soon
    List(FilterArgs),
    /// Show an issuer and its versions
    Describe(NameArg),
    /// Print the active version's chain as PEM, from its own certificate to the root
    Chain(ExportArgs),
    /// Delete an issuer and its keys permanently, except those in the HSM; its CRLs are no longer served
    Delete {
        #[command(flatten)]
        issuer: NameArg,
        /// Delete the issuer even if it has profiles or unexpired certificates
        #[arg(long)]
        force: bool,
    },
}

/// The issuer that a command acts on.
#[derive(Args, Debug)]
pub(crate) struct NameArg {
    /// Certificate issuer
    #[arg(value_parser = parse_issuer)]
    name: String,
}

/// Arguments of `ca issuer create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    issuer: NameArg,
    /// Subject of the CA certificate, such as 'CN=Example Issuing CA,O=Example'
    #[arg(long, value_name = "NAME", required_unless_present = "private_key")]
    subject: Option<String>,
    /// Base URL at which clients reach the nodes' /pki/ paths; certificates name their CRL and OCSP under it
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// How long a CRL or OCSP response is valid, from 1h to 30d [default: 3d]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    crl_lifetime: Option<Millis>,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    import: ImportArgs,
}

/// Options for a new version of an issuer.
#[derive(Args, Debug)]
pub(crate) struct KeyArgs {
    /// Type of the key [default: that of the newest version, or ecdsa-p256]
    #[arg(long, value_name = "TYPE", value_parser = choice_parser(KEY_TYPES))]
    key_type: Option<CertificateKeyType>,
    /// Keep the key in the nodes' HSM under this label, which must start with chancery-; an existing key is reused
    #[arg(long, value_name = "LABEL", value_parser = NonEmptyStringValueParser::new())]
    hsm_key: Option<String>,
    /// Number of CAs allowed below it; 1 for SVIDs or subordinate CAs [default: that of the newest version, or 0]
    #[arg(long, value_name = "COUNT")]
    path_length: Option<u32>,
    /// Make a self-signed root that signs at once, if you have no company CA
    #[arg(long, conflicts_with = "out")]
    self_signed: bool,
    /// Lifetime of the self-signed root [default: 3650d]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "self_signed")]
    ttl: Option<Millis>,
    /// Write the CSR to this file instead of stdout
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Arguments of `ca issuer update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    issuer: NameArg,
    /// Base URL for new certificates; those already issued keep the old one
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Put no URLs in new certificates
    #[arg(long, conflicts_with = "url")]
    no_url: bool,
    /// How long a CRL or OCSP response is valid, from 1h to 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    crl_lifetime: Option<Millis>,
}

/// Arguments of `ca issuer csr` and `ca issuer chain`.
#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    issuer: NameArg,
    /// Write to this file instead of stdout
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Runs a `ca issuer` subcommand.
pub(super) async fn run(command: IssuerCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let generates_key = matches!(command, IssuerCommand::Create(_) | IssuerCommand::Renew { .. });
    let pki = if generates_key { client.with_timeout(context.rsa_timeout()) } else { client }.pki();
    let result = match command {
        IssuerCommand::Create(args) => create(args, &pki, context).await,
        IssuerCommand::Renew { issuer, key } => renew(issuer.name, &key, &pki, context).await,
        IssuerCommand::Import { issuer, file } => import(issuer.name, &file, &pki, context).await,
        IssuerCommand::Update(args) => update(args, &pki, context).await,
        IssuerCommand::Csr(args) => print_csr(args, &pki, context).await,
        IssuerCommand::Chain(args) => print_chain(args, &pki, context).await,
        IssuerCommand::List(args) => list(&args, &pki, context).await,
        IssuerCommand::Describe(NameArg { name }) => describe(name, &pki, context).await,
        IssuerCommand::Delete { issuer, force } => delete(issuer.name, force, &pki, context).await,
    };
    result.map_err(|failure| failure.or_hint_for(Reason::NotFound, "chancery ca issuer list"))
}

async fn create(args: CreateArgs, pki: &Pki, context: &Context) -> Result<(), Failure> {
    args.key.out.as_deref().map(check_output).transpose()?;
    let (imported_type, import) = args.import.read(&args.issuer.name, context).await?.unzip();
    let (imported, pending) = import.unzip();
    let wrapped = imported.as_ref().and_then(|imported| imported.private_key.clone());
    let issuer = CertificateIssuer {
        name: args.issuer.name,
        subject: args.subject.unwrap_or_default(),
        key_type: to_wire_key_type(imported_type.or(args.key.key_type)).into(),
        hsm_key: args.key.hsm_key.unwrap_or_default(),
        path_length: args.key.path_length.unwrap_or(0),
        url: args.url.unwrap_or_default(),
        crl_lifetime: args.crl_lifetime.map(to_wire_duration),
        ..CertificateIssuer::default()
    };
    let request = CreateCertificateIssuerRequest {
        issuer: Some(issuer),
        self_signed: args.key.self_signed,
        ttl: args.key.ttl.map(to_wire_duration),
        validate_only: context.dry_run(),
        request_id: String::new(),
        imported,
    };
    let result = pki.create_issuer(request).await;
    if let Some((pending, wrapped)) = pending.zip(wrapped).filter(|_| !context.dry_run()) {
        pending.update(&wrapped.wrapped_key, std::slice::from_ref(&result))?;
    }
    let issuer = result?;
    if imported_type.is_none() {
        return print_new_version("created", issuer, args.key.out.as_deref(), context);
    }
    let name = short_name(&issuer.name);
    let expiry = table_date(issuer.expire_time.as_ref());
    let summary = format!("imported certificate issuer {name} with its key and its CRL: it is active until {expiry}");
    context.print_message_as(&issuer, &summary)
}

async fn renew(name: String, key: &KeyArgs, pki: &Pki, context: &Context) -> Result<(), Failure> {
    key.out.as_deref().map(check_output).transpose()?;
    let request = RenewCertificateIssuerRequest {
        name,
        key_type: to_wire_key_type(key.key_type).into(),
        hsm_key: key.hsm_key.clone().unwrap_or_default(),
        path_length: key.path_length,
        self_signed: key.self_signed,
        ttl: key.ttl.map(to_wire_duration),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    print_new_version("renewed", pki.renew_issuer(request).await?, key.out.as_deref(), context)
}

/// Prints the result of `create` or `renew`. Without `out`, stdout has only the CSR, so that it can be redirected.
fn print_new_version(
    verb: &str,
    issuer: CertificateIssuer,
    out: Option<&Path>,
    context: &Context,
) -> Result<(), Failure> {
    let name = short_name(&issuer.name).to_owned();
    let version = issuer.versions.last().cloned().unwrap_or_default();
    let summary = format!("{verb} certificate issuer {name}: version {}", version.version);
    if version.state() != VersionState::Pending {
        let expiry = table_date(version.expire_time.as_ref());
        return context.print_message_as(&issuer, &format!("{summary} is a self-signed root, valid until {expiry}"));
    }
    let summary = format!("{summary} is pending");
    if context.dry_run() {
        return context.print_message_as(&issuer, &summary);
    }
    let csr = to_pem("CERTIFICATE REQUEST", [&version.csr]);
    if let Some(path) = out {
        let hint = format!("the key was generated; get its CSR with `chancery ca issuer csr {name}`");
        write_public(path, &csr).map_err(|failure| failure.hint(hint))?;
        context.print_message_as(&issuer, &format!("{summary}, CSR → {}", path.display()))?;
    } else {
        note(&summary);
        context.print_message_as(&issuer, &csr)?;
    }
    note(&format!("next: have your CA sign the CSR, then run `chancery ca issuer import {name} --file CERT ROOT`"));
    Ok(())
}

async fn import(name: String, paths: &[PathBuf], pki: &Pki, context: &Context) -> Result<(), Failure> {
    let files = paths.iter().map(PathBuf::as_path).map(read_chain_file).collect::<Result<Vec<_>, _>>()?;
    let request = ImportCertificateChainRequest { name, files, validate_only: context.dry_run(), ..Default::default() };
    let issuer = pki.import_chain(request).await?;
    let summary = format!(
        "imported the chain of {}: version {} is active until {}",
        short_name(&issuer.name),
        issuer.active_version,
        table_date(issuer.expire_time.as_ref())
    );
    let warnings = [still_pending_warning(&issuer), warning(&issuer)];
    context.print_message_as(&issuer, &summary)?;
    warnings.iter().flatten().for_each(|warning| note(warning));
    Ok(())
}

/// Warns after an import that did not complete a renewal, which usually means that the old certificate was passed.
fn still_pending_warning(issuer: &CertificateIssuer) -> Option<String> {
    let name = short_name(&issuer.name);
    let pending = find_version(issuer, VersionState::Pending)?.version;
    Some(format!(
        "warning: version {pending} is still pending, because this chain is for the current key: have the output of \
         `chancery ca issuer csr {name}` signed"
    ))
}

/// Reads a file of certificates. A private key in the same file, such as the root's, must not leave this machine.
pub(super) fn read_chain_file(path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(to_pem("CERTIFICATE", &PkiFile::open(path)?.parse(crypto::pki_file::certificates)?).into_bytes())
}

async fn update(args: UpdateArgs, pki: &Pki, context: &Context) -> Result<(), Failure> {
    let fields = [("url", args.url.is_some() || args.no_url), ("crl_lifetime", args.crl_lifetime.is_some())];
    let summary = format!("updated certificate issuer {}", short_name(&args.issuer.name));
    let request = UpdateCertificateIssuerRequest {
        update_mask: Some(Failure::require_update_mask(&fields, "ca issuer update")?),
        issuer: Some(CertificateIssuer {
            name: args.issuer.name,
            url: args.url.unwrap_or_default(),
            crl_lifetime: args.crl_lifetime.map(to_wire_duration),
            ..CertificateIssuer::default()
        }),
        validate_only: context.dry_run(),
        request_id: String::new(),
    };
    context.print_message_as(&pki.update_issuer(request).await?, &summary)
}

async fn print_csr(args: ExportArgs, pki: &Pki, context: &Context) -> Result<(), Failure> {
    let issuer = pki.get_issuer(GetCertificateIssuerRequest { name: args.issuer.name }).await?;
    let version = find_version(&issuer, VersionState::Pending).or_else(|| find_version(&issuer, VersionState::Active));
    let version = version.filter(|version| !version.csr.is_empty()).ok_or_else(|| {
        let name = short_name(&issuer.name);
        Failure::new(Exit::Conflict, format!("`{name}` has no CSR")).hint(format!("chancery ca issuer renew {name}"))
    })?;
    let what = format!("the CSR of version {}", version.version);
    print_or_write(&what, &to_pem("CERTIFICATE REQUEST", [&version.csr]), args.out.as_deref(), context)
}

async fn print_chain(args: ExportArgs, pki: &Pki, context: &Context) -> Result<(), Failure> {
    let issuer = pki.get_issuer(GetCertificateIssuerRequest { name: args.issuer.name }).await?;
    let version = find_version(&issuer, VersionState::Active).ok_or_else(|| {
        let name = short_name(&issuer.name);
        Failure::new(Exit::Conflict, format!("`{name}` has no chain yet"))
            .hint(format!("chancery ca issuer import {name} --file CERT ROOT"))
    })?;
    let what = format!("the chain of version {}", version.version);
    print_or_write(&what, &to_pem("CERTIFICATE", &version.chain), args.out.as_deref(), context)
}

async fn list(args: &FilterArgs, pki: &Pki, context: &Context) -> Result<(), Failure> {
    let request = ListCertificateIssuersRequest { filter: args.filter.clone(), ..Default::default() };
    let issuers = fetch_all(request, pki).await?;
    let warnings: Vec<String> = issuers.iter().filter_map(warning).collect();
    context.print_messages(issuers, ISSUER_COLUMNS)?;
    warnings.iter().for_each(|warning| note(warning));
    Ok(())
}

async fn describe(name: String, pki: &Pki, context: &Context) -> Result<(), Failure> {
    let issuer = pki.get_issuer(GetCertificateIssuerRequest { name }).await?;
    context.print_message(&issuer, issuer_text)?;
    warning(&issuer).iter().for_each(|warning| note(warning));
    Ok(())
}

async fn delete(name: String, force: bool, pki: &Pki, context: &Context) -> Result<(), Failure> {
    let request = DeleteCertificateIssuerRequest {
        name: name.clone(),
        force,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    pki.delete_issuer(request).await?;
    context.print_removed(&name, &format!("deleted certificate issuer {}", short_name(&name)))
}

fn find_version(issuer: &CertificateIssuer, state: VersionState) -> Option<&CertificateIssuerVersion> {
    issuer.versions.iter().find(|version| version.state() == state)
}

fn warning(issuer: &CertificateIssuer) -> Option<String> {
    let name = short_name(&issuer.name);
    (!issuer.warning.is_empty()).then(|| format!("warning: {name}: {}", printable(&issuer.warning)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_warns_if_a_renewal_is_still_pending() {
        let version = |version: u32, state: VersionState| CertificateIssuerVersion {
            version,
            state: state.into(),
            ..CertificateIssuerVersion::default()
        };
        let mut issuer =
            CertificateIssuer { versions: vec![version(1, VersionState::Active)], ..CertificateIssuer::default() };
        assert_eq!(still_pending_warning(&issuer), None);
        issuer.versions.push(version(2, VersionState::Pending));
        assert!(still_pending_warning(&issuer).is_some_and(|text| text.contains("version 2 is still pending")));
    }
}
