//! What an agent shows that has no join token: files that its platform keeps for it.

use std::path::Path;

use ca::attest::proof_bytes;
use chancery_client::pki_file::{self, PkiFile};
use proto::ca::v1::{AttestRequest, MachineProof};
use rustls::SignatureScheme as S;
use types::SpkiHash;

use crate::config::{Attestation, Evidence};
use crate::error::AgentError;

/// In the order in which they are preferred.
const SCHEMES: &[S] = &[
    S::ECDSA_NISTP256_SHA256,
    S::ECDSA_NISTP384_SHA384,
    S::ECDSA_NISTP521_SHA512,
    S::ED25519,
    S::RSA_PSS_SHA256,
    S::RSA_PKCS1_SHA256,
];

/// The request that an attestor judges.
///
/// # Errors
/// When a file cannot be read, or is not what it should be.
pub(crate) fn request(attestation: &Attestation, spki: SpkiHash) -> Result<AttestRequest, AgentError> {
    let request = AttestRequest { attestor: format!("attestors/{}", attestation.attestor), ..AttestRequest::default() };
    match &attestation.evidence {
        Evidence::Token(path) => {
            let token =
                PkiFile::open(path).and_then(|file| file.text()).map_err(|error| unreadable(path, &error.why))?;
            Ok(AttestRequest { token: token.trim().to_owned(), ..request })
        }
        Evidence::Machine { chain, key } => {
            let certificates = pki_file::certificates(chain).map_err(|error| unreadable(chain, &error.why))?;
            let signer = pki_file::signing_key(key).map_err(|error| unreadable(key, &error.why))?;
            let signer = signer.choose_scheme(SCHEMES).ok_or_else(|| unreadable(key, &"a key of an unknown kind"))?;
            let proof = proof_bytes(attestation.cluster_id, spki);
            let signature = signer.sign(&proof).map_err(|error| unreadable(key, &error))?;
            let chain = certificates.iter().map(|certificate| certificate.to_vec()).collect();
            Ok(AttestRequest { machine: Some(MachineProof { chain, signature }), ..request })
        }
    }
}

fn unreadable(path: &Path, why: &dyn std::fmt::Display) -> AgentError {
    AgentError::Evidence { path: path.to_owned(), why: why.to_string() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ca::attest::MachineRoots;
    use ca::{Applicant, Attestor, Template, Trusted};
    use crypto::sign::P256Signer;
    use types::{AttestorName, ClusterId};

    use super::*;
    use crate::clock;
    use crate::testkit::Host;

    /// Judged as the cluster judges it.
    #[test]
    fn a_machine_vouches_for_its_agent_with_the_key_of_its_certificate() {
        let (folder, host) = (tempfile::tempdir().expect("a folder"), Host::named("web-1.dc.example"));
        let (chain, key) = (folder.path().join("chain.pem"), folder.path().join("key.pem"));
        std::fs::write(&chain, ca::certificate_pem(&host.certificate)).expect("writes");
        let (cluster, spki) = (ClusterId([7; 16]), SpkiHash([9; 32]));
        let attestation = Attestation {
            attestor: AttestorName::parse("machines").expect("a name"),
            cluster_id: cluster,
            cluster_key_hash: SpkiHash([0; 32]),
            evidence: Evidence::Machine { chain, key: key.clone() },
        };
        let attestor = Attestor {
            trusted: Trusted::Roots(MachineRoots { roots: vec![host.root.clone()] }),
            conditions: vec!["dns={host}.dc.example".to_owned()],
            agent: Template::parse("{host}").expect("a name"),
            delivers: BTreeSet::new(),
        };
        let judged = |signer: &P256Signer| {
            let text = pem::encode(&pem::Pem::new("PRIVATE KEY", signer.to_pkcs8().expose()));
            chancery_client::private_file::write(&key, text.as_bytes()).expect("writes");
            let shown = request(&attestation, spki).expect("reads").machine.expect("a proof");
            let evidence = ca::Evidence::Machine { chain: &shown.chain, signature: &shown.signature };
            let attested = attestor.attest(&evidence, &Applicant { cluster, spki }, clock::now());
            attested.map(|attested| attested.agent.to_string())
        };
        assert_eq!(judged(&host.key), Ok("web-1".to_owned()));
        assert!(judged(&P256Signer::generate()).is_err(), "anybody can have the certificate");
    }
}
