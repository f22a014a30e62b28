//! Builds node attestation requests from the files that the platform provides.

use std::path::Path;

use ca::attest::proof_bytes;
use chancery_client::pki_file::{self, PkiFile};
use proto::ca::v1::{AttestRequest, X509Pop};
use rustls::SignatureScheme as S;
use types::SpkiHash;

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
/// Fails if a file cannot be read or has invalid content.
pub(crate) fn build_request(attestation: &Attestation, spki: SpkiHash) -> Result<AttestRequest, AgentError> {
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
    }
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
    use crate::testkit::Host;

    /// Verifies the request with the same code as the cluster.
    #[test]
    fn machine_attestation_requires_certificate_key() {
        let (dir, host) = (tempfile::tempdir().expect("create temp dir"), Host::new("web-1.dc.example"));
        let (chain, key) = (dir.path().join("chain.pem"), dir.path().join("key.pem"));
        std::fs::write(&chain, ca::certificate_pem(&host.certificate)).expect("writes");
        let (cluster, spki) = (ClusterId([7; 16]), SpkiHash([9; 32]));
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
            chancery_client::private_file::write(&key, text.as_bytes()).expect("writes");
            let proof =
                build_request(&attestation, spki).expect("reads").x509_pop.expect("machine proof should be set");
            let evidence = ca::Evidence::Machine { chain: &proof.chain, signature: &proof.signature };
            let attested = attestor.attest(&evidence, &AgentCandidate { cluster, spki }, clock::now());
            attested.map(|attested| attested.agent.to_string())
        };
        assert_eq!(attest_with(&host.key), Ok("web-1".to_owned()));
        assert!(
            attest_with(&P256Signer::generate()).is_err(),
            "the certificate alone should not be accepted without its key"
        );
    }
}
