//! `chancery ca issue`: a certificate for a program that knows nothing of SPIFFE.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use chancery_client::pki_file::{self, PkiFile};
use chancery_client::private_file;
use chancery_client::proto::ca::v1::{CertificateProfile, GetBundleRequest, IssueCertificateRequest};
use clap::{Args, ValueEnum};
use crypto::SecretBytes;
use serde::Serialize;
use types::{Millis, Reason};
use zeroize::Zeroizing;

use crate::commands::svid::certificates;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Show;
use crate::values::{duration, from_wire_time, now, to_wire_duration};
use crate::views::rfc3339;

/// What it is for.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Profile {
    /// A TLS server
    Server,
    /// A TLS client; its first DNS name is the common name too
    Client,
}

/// Arguments of `ca issue`.
#[derive(Args, Debug)]
pub(crate) struct IssueArgs {
    /// What it is for
    profile: Profile,
    /// A name under a DNS suffix of the namespace; may be repeated
    #[arg(long, value_name = "NAME", value_parser = crate::values::lowercase)]
    dns: Vec<String>,
    /// An address, for admins of the whole cluster; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    ip: Vec<IpAddr>,
    /// How long it lives, up to 28h [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<Millis>,
    /// Certify the key of this request (PKCS#10, PEM or DER) instead of a new one
    #[arg(long, value_name = "FILE")]
    csr: Option<PathBuf>,
    /// Write cert.pem, bundle.pem and, without --csr, key.pem into this folder
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

#[derive(Serialize)]
struct IssuedView {
    names: Vec<String>,
    serial: String,
    expire_time: Option<String>,
    written_to: PathBuf,
    #[serde(skip)]
    left: String,
}

impl Show for IssuedView {
    fn text(&self) -> String {
        format!("issued for {}, {} left → {}/cert.pem", self.names.join(", "), self.left, self.written_to.display())
    }
}

/// Asks for it and writes it.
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
        let grant =
            format!("chancery namespace update {} --dns-suffix SUFFIX (needs the admin role)", context.namespace());
        Failure::from(error).hint_for(Reason::OutsideNamespace, grant)
    })?;
    let bundle = client.bundles().get(GetBundleRequest {}).await?;
    std::fs::create_dir_all(&args.out)
        .map_err(|error| Failure::new(Exit::Failed, format!("`{}` could not be made: {error}", args.out.display())))?;
    if !issued.private_key.is_empty() {
        let key = SecretBytes::from_vec(issued.private_key);
        let text = Zeroizing::new(pem::encode(&pem::Pem::new("PRIVATE KEY", key.expose())));
        private_file::write(&args.out.join("key.pem"), text.as_bytes())?;
    }
    private_file::write(&args.out.join("cert.pem"), certificates(&issued.chain).as_bytes())?;
    private_file::write(&args.out.join("bundle.pem"), certificates(&bundle.x509_authorities).as_bytes())?;
    let (certificate, key) = (args.out.join("cert.pem"), args.out.join("key.pem"));
    if args.csr.is_some() && key.exists() && pki_file::certified_key(&certificate, &key).is_err() {
        crate::output::note(&format!("warning: `{}` is not a usable key for the new certificate", key.display()));
    }
    let left = issued.expire_time.as_ref().map(|end| from_wire_time(end).since(now()).to_string());
    context.print(&IssuedView {
        names,
        serial: issued.serial,
        expire_time: rfc3339(issued.expire_time.as_ref()),
        written_to: args.out,
        left: left.unwrap_or_default(),
    })
}

fn read_csr(path: &Path) -> Result<Vec<u8>, Failure> {
    // The file may also hold the private key, which must not leave this machine.
    Ok(PkiFile::open(path)?.parse(crypto::pki_file::certificate_request)?)
}
