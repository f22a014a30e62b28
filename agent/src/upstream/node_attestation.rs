//! Builds node attestation requests from the evidence that the platform provides.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ca::attest::proof_bytes;
use hyper::{Request, StatusCode};
use proto::ca::v1::{AttestRequest, AwsInstance, X509Pop};
use rustls::SignatureScheme as S;
use tokio::net::TcpStream;
use transport::pki_file::{self, PkiFile};
use types::SpkiHash;

use crate::common::local_http;
use crate::config::{Attestation, Evidence};
use crate::error::AgentError;

/// Supported signature schemes, in order of preference.
const SCHEMES: &[S] = &[
    S::ECDSA_NISTP256_SHA256,
    S::ECDSA_NISTP384_SHA384,
    S::ECDSA_NISTP521_SHA512,
    S::ED25519,
    S::RSA_PSS_SHA256,
    S::RSA_PKCS1_SHA256,
];

/// Reads the evidence and builds the attestation request for the agent key `spki`.
///
/// # Errors
/// Fails if the evidence cannot be read or has invalid content.
pub(crate) async fn build_request(attestation: &Attestation, spki: SpkiHash) -> Result<AttestRequest, AgentError> {
    let base = AttestRequest { attestor: format!("attestors/{}", attestation.attestor), ..AttestRequest::default() };
    match &attestation.evidence {
        Evidence::Token(path) => {
            let token = PkiFile::open(path)
                .and_then(|file| file.text())
                .map_err(|error| evidence_error(path, &error.reason))?;
            Ok(AttestRequest { token: token.trim().to_owned(), ..base })
        }
        Evidence::Machine { chain, key } => {
            let certificates = pki_file::certificates(chain).map_err(|error| evidence_error(chain, &error.reason))?;
            let signer = pki_file::signing_key(key).map_err(|error| evidence_error(key, &error.reason))?;
            let signer = signer.choose_scheme(SCHEMES).ok_or_else(|| evidence_error(key, &"unsupported key type"))?;
            let proof = proof_bytes(attestation.cluster_id, spki);
            let signature = signer.sign(&proof).map_err(|error| evidence_error(key, &error))?;
            let chain = certificates.iter().map(|certificate| certificate.to_vec()).collect();
            Ok(AttestRequest { x509_pop: Some(X509Pop { chain, signature }), ..base })
        }
        Evidence::AwsInstance(address) => {
            let instance = aws_instance(address).await;
            let instance =
                instance.map_err(|reason| AgentError::InstanceMetadata { address: address.clone(), reason })?;
            Ok(AttestRequest { aws_instance: Some(instance), ..base })
        }
    }
}

/// Fetches the instance identity document and its signature with version 2 of the metadata protocol (`IMDSv2`).
async fn aws_instance(address: &str) -> Result<AwsInstance, String> {
    let send = |request: hyper::http::request::Builder| async move {
        match local_http::send(TcpStream::connect(address), request.header("host", address)).await? {
            (StatusCode::OK, body) => Ok(body.to_vec()),
            (status, _) => Err(format!("HTTP status {status}")),
        }
    };
    let request = Request::put("/latest/api/token").header("x-aws-ec2-metadata-token-ttl-seconds", "60");
    let token = send(request.header("content-length", "0")).await?;
    let get = |name: &str| {
        let request = Request::get(format!("/latest/dynamic/instance-identity/{name}"));
        send(request.header("x-aws-ec2-metadata-token", token.as_slice()))
    };
    let document = get("document").await?;
    let mut signature = get("rsa2048").await?;
    signature.retain(|byte| !byte.is_ascii_whitespace());
    let signature = STANDARD.decode(signature).map_err(|_| "the signature is not in Base64")?;
    Ok(AwsInstance { document, signature })
}

fn evidence_error(path: &Path, reason: &dyn std::fmt::Display) -> AgentError {
    AgentError::Evidence { path: path.to_owned(), reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ca::attest::MachineRoots;
    use ca::{AgentCandidate, Attestor, Template, TrustSource};
    use crypto::sign::P256Signer;
    use types::{AttestorName, ClusterId};

    use super::*;
    use crate::common::clock;
    use crate::testkit::{Host, answer_http};

    #[tokio::test]
    async fn instance_identity_is_fetched_with_a_session_token() {
        fn respond(request: &str) -> (u16, &'static str) {
            let has_token = request.contains("x-aws-ec2-metadata-token: session\r\n");
            match request.split(" HTTP/").next().unwrap_or_default() {
                "PUT /latest/api/token" if request.contains("x-aws-ec2-metadata-token-ttl-seconds: ") => {
                    (200, "session")
                }
                "GET /latest/dynamic/instance-identity/document" if has_token => (200, "{\n}\n"),
                "GET /latest/dynamic/instance-identity/rsa2048" if has_token => (200, "c2ln\nbmVk"),
                _ => (401, ""),
            }
        }
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let attestation = Attestation {
            attestor: AttestorName::parse("aws").expect("valid name"),
            cluster_id: ClusterId([7; 16]),
            cluster_key_hash: SpkiHash([0; 32]),
            evidence: Evidence::AwsInstance(listener.local_addr().expect("bound").to_string()),
        };
        tokio::spawn(async move {
            answer_http(listener.accept().await.expect("accepts").0, |_| (403, "disabled")).await;
            while let Ok((stream, _)) = listener.accept().await {
                answer_http(stream, respond).await;
            }
        });
        let build = || build_request(&attestation, SpkiHash([9; 32]));
        assert!(build().await.is_err_and(|error| error.to_string().contains("403")));
        let expected = AwsInstance { document: b"{\n}\n".to_vec(), signature: b"signed".to_vec() };
        assert_eq!(build().await.expect("fetches").aws_instance, Some(expected));
    }

    /// Verifies the request with the same code as the cluster.
    #[test]
    fn machine_attestation_requires_certificate_key() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let host = Host::new("web-1.dc.example");
        let chain = dir.path().join("chain.pem");
        let key = dir.path().join("key.pem");
        std::fs::write(&chain, ca::certificate_pem(&host.certificate)).expect("writes");
        let cluster = ClusterId([7; 16]);
        let spki = SpkiHash([9; 32]);
        let attestation = Attestation {
            attestor: AttestorName::parse("machines").expect("valid name"),
            cluster_id: cluster,
            cluster_key_hash: SpkiHash([0; 32]),
            evidence: Evidence::Machine { chain, key: key.clone() },
        };
        let attestor = Attestor {
            trust_source: TrustSource::Roots(MachineRoots { roots: vec![host.root.clone()] }),
            conditions: vec!["dns={host}.dc.example".to_owned()],
            agent: Template::parse("{host}").expect("valid name"),
            allowed_namespaces: BTreeSet::new(),
        };
        let attest_with = |signer: &P256Signer| {
            let text = pem::encode(&pem::Pem::new("PRIVATE KEY", signer.to_pkcs8().expose()));
            transport::private_file::write(&key, text.as_bytes()).expect("writes");
            let proof = futures::executor::block_on(build_request(&attestation, spki))
                .expect("reads")
                .x509_pop
                .expect("machine proof should be set");
            let evidence = ca::Evidence::Machine { chain: &proof.chain, signature: &proof.signature };
            let attested = attestor.attest(&evidence, &AgentCandidate { cluster, spki }, clock::wall());
            attested.map(|attested| attested.agent.to_string())
        };
        assert_eq!(attest_with(&host.key), Ok("web-1".to_owned()));
        assert!(
            attest_with(&P256Signer::generate()).is_err(),
            "the certificate alone should not be accepted without its key"
        );
    }
}
