//! `chancery ca certificate`: lists, exports and revokes the certificates in the inventory.

use std::path::{Path, PathBuf};

use chancery_client::api::Pki;
use chancery_client::proto::ca::v1::{
    Certificate, GetCertificateRequest, ListCertificatesRequest, RevocationReason, RevokeCertificateRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::times::{TimeArg, parse_future_time};
use cli_common::input::values::{Choices, choice_parser, to_wire_duration};
use cli_common::output::fields::to_pem;
use cli_common::output::{note, printable};
use cli_common::{Context, Failure, ResultExt as _, cluster_time};
use transport::pki_file::PkiFile;
use types::Reason;

use super::issue;
use super::views::{CERTIFICATE_COLUMNS, certificate_text};
use crate::shared::pem_files::print_or_write;

const LIST_HINT: &str =
    "pass the certificate's --namespace, or run `chancery ca certificate list --namespace NAMESPACE`";

/// Subcommands of `ca certificate`.
#[derive(Subcommand, Debug)]
pub(crate) enum CertificateCommand {
    /// List the certificates of a namespace, those that expire first at the top
    List {
        /// Only list valid certificates that expire within this time, for example 30d or "this month"
        #[arg(long, value_name = "TIME", value_parser = parse_future_time)]
        expires_within: Option<TimeArg>,
        #[command(flatten)]
        filter: FilterArgs,
    },
    /// Show a certificate
    Describe {
        /// Serial number in hexadecimal, with or without colons
        #[arg(value_parser = parse_serial)]
        serial: String,
    },
    /// Print a certificate and its intermediate CAs as PEM
    Export {
        /// Serial number in hexadecimal, with or without colons
        #[arg(value_parser = parse_serial)]
        serial: String,
        /// Write to this file instead of stdout
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Revoke a certificate permanently, and add it to its issuer's CRL
    Revoke(RevokeArgs),
}

/// Arguments of `ca certificate revoke`.
#[derive(Args, Debug)]
pub(crate) struct RevokeArgs {
    /// Serial number in hexadecimal, with or without colons
    #[arg(value_parser = parse_serial, required_unless_present = "file", conflicts_with = "file")]
    serial: Option<String>,
    /// Revoke the first certificate in this file (PEM or DER), even if a restore removed it from the inventory
    #[arg(long, short = 'f', value_name = "FILE")]
    file: Option<PathBuf>,
    /// Reason to put on the CRL
    #[arg(long, value_name = "REASON", default_value = "unspecified", value_parser = choice_parser(REASONS))]
    reason: RevocationReason,
}

const REASONS: Choices<RevocationReason> = &[
    (&["unspecified"], RevocationReason::Unspecified),
    (&["key-compromise"], RevocationReason::KeyCompromise),
    (&["affiliation-changed"], RevocationReason::AffiliationChanged),
    (&["superseded"], RevocationReason::Superseded),
    (&["cessation-of-operation"], RevocationReason::CessationOfOperation),
    (&["privilege-withdrawn"], RevocationReason::PrivilegeWithdrawn),
];

/// Runs a `ca certificate` subcommand.
pub(super) async fn run(command: CertificateCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let pki = client.pki();
    match command {
        CertificateCommand::List { expires_within, filter } => {
            let expires_within = match expires_within {
                Some(within) => Some(cluster_time::fetch(&client).await.map(|now| within.end(now).since(now))?),
                None => None,
            };
            let request = ListCertificatesRequest {
                parent: context.parent(),
                filter: filter.filter,
                expires_within: expires_within.map(to_wire_duration),
                ..Default::default()
            };
            context.print_messages(fetch_all(request, &pki).await?, CERTIFICATE_COLUMNS)
        }
        CertificateCommand::Describe { serial } => {
            context.print_message(&get(&serial, &pki, context).await?, certificate_text)
        }
        CertificateCommand::Export { serial, out } => {
            let certificate = get(&serial, &pki, context).await?;
            print_or_write("the certificate", &issue::full_chain(&certificate), out.as_deref(), context)
        }
        CertificateCommand::Revoke(args) => revoke(args, &pki, context).await,
    }
}

async fn get(serial: &str, pki: &Pki, context: &Context) -> Result<Certificate, Failure> {
    let request = GetCertificateRequest { name: format!("{}/certificates/{serial}", context.parent()) };
    pki.get_certificate(request).await.hint_for(Reason::NotFound, LIST_HINT)
}

async fn revoke(args: RevokeArgs, pki: &Pki, context: &Context) -> Result<(), Failure> {
    let request = RevokeCertificateRequest {
        parent: context.parent(),
        serial: args.serial.unwrap_or_default(),
        certificate: args.file.as_deref().map(read_first_certificate).transpose()?.unwrap_or_default(),
        reason: args.reason.into(),
        validate_only: context.dry_run(),
        request_id: String::new(),
    };
    let revoked = pki.revoke_certificate(request).await.hint_for(Reason::NotFound, LIST_HINT)?;
    if revoked.revocation_reason() != args.reason {
        note("warning: the certificate was already revoked with another reason, which cannot be changed");
    }
    let summary = format!("revoked certificate {} ({})", revoked.serial, printable(&revoked.names.join(", ")));
    context.print_message_as(&revoked, &summary)
}

/// Returns only the certificate, because the file may also hold the private key.
fn read_first_certificate(path: &Path) -> Result<Vec<u8>, Failure> {
    let certificates = PkiFile::open(path)?.parse(crypto::pki_file::certificates)?;
    Ok(to_pem("CERTIFICATE", certificates.first()).into_bytes())
}

/// Parses a serial number as `openssl x509` prints it with `-serial` or `-text`.
fn parse_serial(text: &str) -> Result<String, String> {
    let digits = text.trim().trim_start_matches("serial=").replace(':', "").to_ascii_lowercase();
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err("a serial number is hexadecimal, with or without colons".to_owned());
    }
    Ok(digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_serials_as_openssl_prints_them() {
        for text in ["4a0bff", "serial=4A0BFF", "  4a:0b:ff\n"] {
            assert_eq!(parse_serial(text).as_deref(), Ok("4a0bff"), "{text}");
        }
        for text in ["", "serial=", "cert.pem"] {
            assert!(parse_serial(text).is_err(), "{text}");
        }
    }
}
