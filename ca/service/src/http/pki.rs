//! Serves the CRLs and CA certificates of the certificate issuers under `/pki/`, on the API port and on the optional
//! plain HTTP listener. All content is public and signed, and clients are not authenticated (`docs/spec/pki.md`).

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State as Shared};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use kernel::common::clock::ClockReading;
use kernel::node::Node;
use types::{CertificateIssuerName, Reason, Refusal, ResourceKind};

use crate::crls::{self, SharedFile};
use crate::metrics::pki::PkiMetrics;

const PEM: &str = "application/x-pem-file";

/// Returns the routes.
pub fn router(node: &Arc<Node>) -> Router {
    Router::new().route("/pki/{issuer}/{file}", get(serve_file)).with_state(Arc::clone(node))
}

/// Returns the CRL of one version of an issuer as PEM or DER, for another protocol that serves it without
/// authentication.
///
/// # Errors
/// Returns `NotFound` if there is no such CRL, and fails if this node has no lease.
pub async fn read_crl(
    node: Arc<Node>,
    name: CertificateIssuerName,
    version: u32,
    is_pem: bool,
) -> Result<Vec<u8>, Refusal> {
    let crls = crls::current(&*node.unsealed()?, &name, Some(version)).await?;
    Ok(crls.first().map(|crl| if is_pem { crl.pem.to_vec() } else { crl.der.to_vec() }).unwrap_or_default())
}

/// A file of one issuer. The numbers are versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum File {
    CrlDer(u32),
    /// The CRL of one version, or the CRLs of all versions.
    CrlPem(Option<u32>),
    Certificate(u32),
    /// The chain of the active version.
    Chain,
}

impl File {
    fn parse(name: &str) -> Option<Self> {
        let (stem, extension) = name.split_once('.')?;
        let version = stem.parse::<u32>().ok().filter(|version| version.to_string() == stem);
        match (stem, extension) {
            ("crls", "pem") => Some(Self::CrlPem(None)),
            ("chain", "pem") => Some(Self::Chain),
            (_, "crl") => version.map(Self::CrlDer),
            (_, "crl.pem") => version.map(|version| Self::CrlPem(Some(version))),
            (_, "crt") => version.map(Self::Certificate),
            _ => None,
        }
    }

    /// Returns the media type (RFC 2585 §4 for the DER files).
    const fn content_type(self) -> &'static str {
        match self {
            Self::CrlDer(_) => "application/pkix-crl",
            Self::Certificate(_) => "application/pkix-cert",
            Self::CrlPem(_) | Self::Chain => PEM,
        }
    }
}

async fn serve_file(Shared(node): Shared<Arc<Node>>, Path((issuer, file)): Path<(String, String)>) -> Response {
    let not_found = || (StatusCode::NOT_FOUND, "there is no such certificate issuer or file\n").into_response();
    let (Ok(issuer), Some(file)) = (CertificateIssuerName::parse(&issuer), File::parse(&file)) else {
        return not_found();
    };
    node.await_lease().await;
    let result = read(&node, &issuer, file).await;
    if matches!(file, File::CrlDer(_) | File::CrlPem(_)) {
        node.local::<PkiMetrics>().count_crl_request(match &result {
            Ok(_) => "served",
            Err(refusal) if refusal.reason == Reason::NotFound => "not_found",
            Err(_) => "unavailable",
        });
    }
    let (size, body) = match result {
        Ok(found) => found,
        Err(refusal) if refusal.reason == Reason::NotFound => return not_found(),
        Err(_) => {
            let message = "this node cannot serve a current file: try another node\n";
            return (StatusCode::SERVICE_UNAVAILABLE, message).into_response();
        }
    };
    let headers = [
        (header::CONTENT_TYPE, file.content_type().to_owned()),
        (header::CONTENT_LENGTH, size.to_string()),
        (header::CACHE_CONTROL, "no-cache".to_owned()),
    ];
    (headers, body).into_response()
}

/// Returns the size and the content of a file.
async fn read(node: &Node, name: &CertificateIssuerName, file: File) -> Result<(usize, Body), Refusal> {
    let unsealed = node.unsealed()?;
    unsealed.check_alive()?;
    node.check_not_removed(&unsealed)?;
    let chain = |version: Option<u32>| -> Result<ca::pki::Chain, Refusal> {
        unsealed.lease.check(ClockReading::now())?;
        let state = unsealed.state();
        let row = state.certificate_issuer(name).and_then(|issuer| match version {
            Some(version) => issuer.versions.get(&version),
            None => issuer.active().map(|(_, row)| row),
        });
        row.and_then(|row| row.chain.clone()).ok_or_else(|| Refusal::not_found(ResourceKind::CertificateIssuer, name))
    };
    let whole = |bytes: Vec<u8>| (bytes.len(), Body::from(bytes));
    Ok(match file {
        File::CrlDer(version) => {
            stream(crls::current(&unsealed, name, Some(version)).await?.iter().map(|crl| &crl.der))
        }
        File::CrlPem(version) => stream(crls::current(&unsealed, name, version).await?.iter().map(|crl| &crl.pem)),
        File::Certificate(version) => whole(chain(Some(version))?.certificate().to_vec()),
        File::Chain => whole(chain(None)?.to_pem().into_bytes()),
    })
}

/// Returns the total size of the files, and a body that sends them in order.
fn stream<'a>(files: impl Iterator<Item = &'a SharedFile>) -> (usize, Body) {
    let (sizes, downloads): (Vec<usize>, Vec<_>) = files.map(|file| (file.size(), file.download())).unzip();
    (sizes.into_iter().sum(), Body::from_stream(futures::stream::iter(downloads.into_iter().flatten())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_match_the_urls_in_certificates() {
        let urls = ca::pki::IssuerUrls::new("http://pki.example.org", "corp", 12);
        let parse = |url: &str| File::parse(url.strip_prefix("http://pki.example.org/pki/corp/")?);
        assert_eq!(parse(&urls.crl), Some(File::CrlDer(12)));
        assert_eq!(parse(&urls.certificate), Some(File::Certificate(12)));
        assert_eq!(File::parse("1.crl.pem"), Some(File::CrlPem(Some(1))));
        assert_eq!(File::parse("crls.pem"), Some(File::CrlPem(None)));
        assert_eq!(File::parse("chain.pem"), Some(File::Chain));
        for other in ["", "1", "01.crl", "+1.crl", "x.crl", "x.crl.pem", "1.pem", "chain.crt", "4294967296.crl"] {
            assert_eq!(File::parse(other), None, "{other}");
        }
    }
}
