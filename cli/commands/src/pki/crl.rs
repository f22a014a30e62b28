//! `chancery pki crl`: prints an issuer's certificate revocation lists.

use std::path::PathBuf;

use chancery_client::proto::ca::v1::GetCrlRequest;
use clap::Args;
use cli_common::input::values::{parse_issuer, parse_version};
use cli_common::output::counted;
use cli_common::output::fields::to_pem;
use cli_common::{Context, Failure};

use super::files::print_or_write;

/// Arguments of `pki crl`.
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
    let request = GetCrlRequest { name: args.issuer, version: args.version.unwrap_or(0) };
    let crls = context.client().await?.pki().get_crl(request).await?.crls;
    let pem = to_pem("X509 CRL", crls.iter().map(|crl| &crl.der));
    print_or_write(&counted(crls.len() as u64, "CRL"), &pem, args.out.as_deref(), context)
}
