//! `chancery ca crl`: prints an issuer's certificate revocation lists.

use std::path::PathBuf;

use clap::Args;
use cli_common::input::pagination::fetch_crls;
use cli_common::input::values::{parse_issuer, parse_version};
use cli_common::output::counted;
use cli_common::{Context, Failure};

use crate::shared::pem_files::print_or_write;

/// Arguments of `ca crl`.
#[derive(Args, Debug)]
pub(crate) struct CrlArgs {
    /// Certificate issuer
    #[arg(value_parser = parse_issuer)]
    issuer: String,
    /// Only the CRL of this version of the issuer [default: all versions]
    #[arg(long, value_name = "N", value_parser = parse_version)]
    version: Option<u32>,
    /// Write to this file instead of stdout
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Fetches the CRLs and prints or writes them.
pub(super) async fn run(args: CrlArgs, context: &Context) -> Result<(), Failure> {
    let pem = fetch_crls(&context.client().await?.pki(), args.issuer, args.version.unwrap_or(0)).await?;
    let pem = String::from_utf8_lossy(&pem);
    let count = pem.matches("-----BEGIN").count() as u64;
    print_or_write(&counted(count, "CRL"), &pem, args.out.as_deref(), context)
}
