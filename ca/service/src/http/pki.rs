//! Serves the CRLs, OCSP responses and CA certificates of the certificate issuers under `/pki/`, on the API port and on
//! the optional plain HTTP listener. All content is public, and clients are not authenticated (`docs/spec/pki.md`).

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State as Shared};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use kernel::http::{ApiConnection, HttpApi};
use kernel::node::Node;
use types::{CertificateIssuerName, Reason, Refusal, ResourceKind};

use crate::limits::REQUEST_TIMEOUT;
use crate::metrics::pki::PkiMetrics;
use crate::{crls, ocsp};

const PEM: &str = "application/x-pem-file";

/// Returns the routes.
pub fn router(http: HttpApi) -> Router {
    Router::new()
        .route("/pki/{issuer}/{file}", get(serve_file))
        .route("/pki/{issuer}/ocsp", post(serve_ocsp))
        .route("/pki/{issuer}/ocsp/{*request}", get(serve_ocsp))
        .with_state(Arc::new(http))
}

/// Answers the OCSP request in the path of a GET or in the body of a POST (RFC 6960 appendix A).
async fn serve_ocsp(Shared(http): Shared<Arc<HttpApi>>, Path(path): Path<Vec<String>>, request: Request) -> Response {
    let Some(Ok(issuer)) = path.first().map(|name| CertificateIssuerName::parse(name)) else { return not_found() };
    let source = ApiConnection::source(request.extensions());
    let body = tokio::time::timeout(REQUEST_TIMEOUT.to_std(), http.read_body(request.into_body(), source, || None));
    let body = body.await.ok().and_then(Result::ok).unwrap_or_default();
    let request = path.get(1).map_or(body.as_slice(), String::as_bytes);
    let (cache_control, der) = match ocsp::respond(&http.node, &issuer, source, request).await {
        Ok(der) => ("max-age=60, public, no-transform, must-revalidate", der),
        Err(error) => ("no-store", error.to_der().into()),
    };
    ([(header::CONTENT_TYPE, "application/ocsp-response"), (header::CACHE_CONTROL, cache_control)], der).into_response()
}

fn not_found() -> Response {
    (StatusCode::NOT_FOUND, "there is no such certificate issuer or file\n").into_response()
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

async fn serve_file(Shared(http): Shared<Arc<HttpApi>>, Path((issuer, file)): Path<(String, String)>) -> Response {
    let (Ok(issuer), Some(file)) = (CertificateIssuerName::parse(&issuer), File::parse(&file)) else {
        return not_found();
    };
    let result = read(&http.node, &issuer, file).await;
    if matches!(file, File::CrlDer(_) | File::CrlPem(_)) {
        http.node.local::<PkiMetrics>().count_crl_request(match &result {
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
    let (version, is_pem) = match file {
        File::CrlDer(version) | File::Certificate(version) => (Some(version), false),
        File::CrlPem(version) => (version, true),
        File::Chain => (None, true),
    };
    if matches!(file, File::CrlDer(_) | File::CrlPem(_)) {
        let (size, chunks) = crls::download(node, name, version, is_pem).await?;
        return Ok((size, Body::from_stream(futures::stream::iter(chunks))));
    }
    let state = crls::serving_node(node).await?.state();
    let row = state.certificate_issuer(name).and_then(|issuer| match version {
        Some(version) => issuer.versions.get(&version),
        None => state.signing_version(name).map(|(_, row)| row),
    });
    let chain = row.and_then(|row| row.chain.as_ref());
    let chain = chain.ok_or_else(|| Refusal::not_found(ResourceKind::CertificateIssuer, name))?;
    let bytes = if is_pem { chain.to_pem().into_bytes() } else { chain.certificate().to_vec() };
    Ok((bytes.len(), bytes.into()))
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
        assert_eq!(urls.ocsp, "http://pki.example.org/pki/corp/ocsp");
        assert_eq!(File::parse("1.crl.pem"), Some(File::CrlPem(Some(1))));
        assert_eq!(File::parse("crls.pem"), Some(File::CrlPem(None)));
        assert_eq!(File::parse("chain.pem"), Some(File::Chain));
        for other in ["", "1", "01.crl", "+1.crl", "x.crl", "x.crl.pem", "1.pem", "chain.crt", "4294967296.crl"] {
            assert_eq!(File::parse(other), None, "{other}");
        }
    }
}
