//! Attestation with existing machine certificates, such as those from a corporate CA, a configuration management system
//! or TPM enrollment.

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use serde::{Deserialize, Serialize};
use types::id::to_hex;
use types::{ClusterId, Refusal, SpkiHash, Time};
use webpki::{EndEntityCert, KeyUsage};

use super::{AgentCandidate, Attributes, Evidence, EvidenceVerifier, check_size};
use crate::limits::PEER_CHAIN_MAX;
use crate::parsed::{AltName, ParsedCertificate, parse_x509};

/// The root CAs to which machine certificates must chain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachineRoots {
    /// The root certificates in DER.
    pub roots: Vec<Vec<u8>>,
}

/// Returns the message that a machine signs with its certificate's key. It binds the signature to one agent key in one
/// cluster.
#[must_use]
pub fn proof_bytes(cluster: ClusterId, spki: SpkiHash) -> Vec<u8> {
    [b"chancery agent attestation v1\0".as_slice(), &cluster.0, &spki.0].concat()
}

impl EvidenceVerifier for MachineRoots {
    fn verify(&self, evidence: &Evidence<'_>, candidate: &AgentCandidate, now: Time) -> Result<Attributes, String> {
        let Evidence::Machine { chain, signature } = evidence else {
            return Err("this attestor requires a certificate".to_owned());
        };
        if chain.len() > PEER_CHAIN_MAX {
            return Err(format!("the chain has more than {PEER_CHAIN_MAX} certificates"));
        }
        let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
        let (leaf_der, intermediates) = chain.split_first().ok_or("the certificate chain is empty")?;
        let leaf = EndEntityCert::try_from(leaf_der).map_err(|error| error.to_string())?;
        let roots: Vec<_> = self.roots.iter().map(|root| CertificateDer::from(root.as_slice())).collect();
        let anchors: Vec<TrustAnchor<'_>> =
            roots.iter().filter_map(|root| webpki::anchor_from_trusted_cert(root).ok()).collect();
        let verify_time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now.as_unix_seconds()));
        let client_auth = KeyUsage::client_auth();
        leaf.verify_for_usage(
            webpki::ALL_VERIFICATION_ALGS,
            &anchors,
            intermediates,
            verify_time,
            client_auth,
            None,
            None,
        )
        .map_err(|error| format!("the certificate does not chain to a trusted root: {error}"))?;
        let proof = proof_bytes(candidate.cluster, candidate.spki);
        let verifies = |algorithm: &&dyn rustls::pki_types::SignatureVerificationAlgorithm| {
            leaf.verify_signature(*algorithm, &proof, signature).is_ok()
        };
        if !webpki::ALL_VERIFICATION_ALGS.iter().any(verifies) {
            return Err("the proof of possession is not signed by the certificate's key".to_owned());
        }
        leaf_attributes(leaf_der)
    }

    fn issue_time(&self, _attributes: &Attributes) -> Result<Option<Time>, String> {
        Ok(None)
    }

    fn check(&self) -> Result<(), Refusal> {
        check_size("the machine root certificates", self.roots.iter().map(Vec::len).sum())?;
        let is_root = |root: &Vec<u8>| webpki::anchor_from_trusted_cert(&CertificateDer::from(root.as_slice())).is_ok();
        if !self.roots.is_empty() && self.roots.iter().all(is_root) {
            return Ok(());
        }
        Err(Refusal::invalid("provide valid certificates for the CAs that issue the machine certificates"))
    }
}

/// Extracts the `cn`, `dns`, `uri`, `serial` and `sha256` attributes from a leaf certificate.
fn leaf_attributes(leaf: &[u8]) -> Result<Attributes, String> {
    let parsed = ParsedCertificate::parse(leaf)?;
    let certificate = parse_x509(leaf)?;
    let common_names =
        certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok()).map(str::to_owned);
    let mut attributes = Attributes::from([
        ("cn".to_owned(), common_names.collect()),
        ("serial".to_owned(), [to_hex(&parsed.serial)].into()),
        ("sha256".to_owned(), [to_hex(&crypto::hash::sha256(leaf))].into()),
    ]);
    if !parsed.names.is_empty() {
        let dns_name =
            |name: &AltName| if let AltName::Dns(name) = name { Some(name.to_ascii_lowercase()) } else { None };
        attributes.insert("dns".to_owned(), parsed.names.iter().filter_map(dns_name).collect());
        attributes.insert("uri".to_owned(), parsed.uris().into_iter().map(str::to_owned).collect());
    }
    Ok(attributes)
}
