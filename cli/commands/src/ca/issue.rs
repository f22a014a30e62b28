//! `chancery ca issue`: issues a TLS certificate for a program that does not use SPIFFE.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use chancery_client::proto::ca::v1::{CertificateProfile, GetBundleRequest, IssueCertificateRequest};
use clap::{Args, ValueEnum};
use cli_common::input::values::{from_wire_time, now, parse_duration, to_wire_duration};
use cli_common::output::fields::{certificates_to_pem, rfc3339};
use cli_common::{Context, Failure};
use crypto::SecretBytes;
use serde_json::json;
use transport::pki_file::{self, PkiFile};
use transport::private_file;
use types::{Cause, Millis};
use zeroize::Zeroizing;

/// Intended use of the certificate.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Profile {
    /// A TLS server
    Server,
    /// A TLS client; the first DNS name is also the common name
    Client,
}

/// Arguments of `ca issue`.
#[derive(Args, Debug)]
pub(crate) struct IssueArgs {
    /// Certificate profile
    profile: Profile,
    /// DNS name under one of the namespace's DNS suffixes; may be repeated
    #[arg(long, value_name = "NAME", value_parser = cli_common::input::values::parse_dns_name)]
    dns: Vec<String>,
    /// IP address (cluster admins only); may be repeated
    #[arg(long, value_name = "ADDRESS")]
    ip: Vec<IpAddr>,
    /// Lifetime of the certificate, up to 28h [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    /// Use the key in this certificate request (PKCS#10, PEM or DER) instead of generating one
    #[arg(long, value_name = "FILE")]
    csr: Option<PathBuf>,
    /// Write cert.pem, bundle.pem and, without --csr, key.pem to this directory
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Requests the certificate and writes it to the output directory.
pub(super) async fn run(args: IssueArgs, context: &Context) -> Result<(), Failure> {
    let csr = args.csr.as_deref().map(read_csr).transpose()?.unwrap_or_default();
    let client = context.client().await?;
    let names: Vec<_> = args.dns.iter().cloned().chain(args.ip.iter().map(ToString::to_string)).collect();
    let request = IssueCertificateRequest {
        parent: format!("namespaces/{}", context.namespace()),
        profile: match args.profile {
            Profile::Server => CertificateProfile::Server,
            Profile::Client => CertificateProfile::Client,
        }
        .into(),
        dns_names: args.dns,
        ip_addresses: args.ip.iter().map(ToString::to_string).collect(),
        ttl: args.ttl.map(to_wire_duration),
        csr,
    };
    let issued = client.svids().issue_certificate(request).await.map_err(|error| {
        let hint =
            format!("chancery namespace update {} --dns-suffix SUFFIX (needs the admin role)", context.namespace());
        Failure::from(error).hint_for_cause(Cause::DnsSuffixNotGranted, hint)
    })?;
    let bundle = client.bundles().get(GetBundleRequest {}).await?;
    std::fs::create_dir_all(&args.out).map_err(|error| Failure::from_file_error("create", &args.out, &error))?;
    if !issued.private_key.is_empty() {
        let key = SecretBytes::from_vec(issued.private_key);
        let text = Zeroizing::new(pem::encode(&pem::Pem::new("PRIVATE KEY", key.expose())));
        private_file::write(&args.out.join("key.pem"), text.as_bytes())?;
    }
    private_file::write(&args.out.join("cert.pem"), certificates_to_pem(&issued.chain).as_bytes())?;
    private_file::write(&args.out.join("bundle.pem"), certificates_to_pem(&bundle.x509_authorities).as_bytes())?;
    let (certificate, key) = (args.out.join("cert.pem"), args.out.join("key.pem"));
    if args.csr.is_some() && key.exists() && pki_file::certified_key(&certificate, &key).is_err() {
        cli_common::output::note(&format!("warning: `{}` is not a usable key for the new certificate", key.display()));
    }
    let remaining = issued.expire_time.as_ref().map(|end| from_wire_time(end).since(now()).to_string());
    let (dir, expire_time) = (args.out.display().to_string(), rfc3339(issued.expire_time.as_ref()));
    let text =
        format!("issued for {}, expires in {} → {dir}/cert.pem", names.join(", "), remaining.unwrap_or_default());
    let view = json!({ "names": names, "serial": issued.serial, "expire_time": expire_time, "written_to": dir });
    context.print_as(&view, &text)
}

fn read_csr(path: &Path) -> Result<Vec<u8>, Failure> {
    // The file may also hold the private key, which must not leave this machine.
    Ok(PkiFile::open(path)?.parse(crypto::pki_file::certificate_request)?)
}
