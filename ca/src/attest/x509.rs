//! Certificates that machines have already: of a company's own authority, of a configuration management, of a TPM's enrolment.

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use serde::{Deserialize, Serialize};
use types::limits::PEER_CHAIN_MAX;
use types::{ClusterId, Reason, Refusal, SpkiHash, Time};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{Applicant, Attest, Evidence, Facts, check_size};
use crate::parsed::Facts as Certificate;

/// Roots under which the certificates of machines are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachineRoots {
    /// DER certificates.
    pub roots: Vec<Vec<u8>>,
}

/// What a machine signs with the key of its certificate: it vouches for the key of one agent in one cluster, and for nothing else.
#[must_use]
pub fn proof_bytes(cluster: ClusterId, spki: SpkiHash) -> Vec<u8> {
    [b"chancery agent attestation v1\0".as_slice(), &cluster.0, &spki.0].concat()
}

impl Attest for MachineRoots {
    fn facts(&self, evidence: &Evidence<'_>, applicant: &Applicant, now: Time) -> Result<Facts, String> {
        let Evidence::Machine { chain, signature } = evidence else { return Err("it wants a certificate".to_owned()) };
        if chain.len() > PEER_CHAIN_MAX {
            return Err(format!("the chain has more than {PEER_CHAIN_MAX} certificates"));
        }
        let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
        let (leaf_der, intermediates) = chain.split_first().ok_or("there is no certificate")?;
        let leaf = EndEntityCert::try_from(leaf_der).map_err(|error| error.to_string())?;
        let roots: Vec<_> = self.roots.iter().map(|root| CertificateDer::from(root.as_slice())).collect();
        let anchors: Vec<TrustAnchor<'_>> =
            roots.iter().filter_map(|root| webpki::anchor_from_trusted_cert(root).ok()).collect();
        let at = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now.as_unix_seconds()));
        let client = KeyUsage::client_auth();
        leaf.verify_for_usage(webpki::ALL_VERIFICATION_ALGS, &anchors, intermediates, at, client, None, None)
            .map_err(|error| format!("its certificate is not under the roots: {error}"))?;
        let proof = proof_bytes(applicant.cluster, applicant.spki);
        let signed = |algorithm: &&dyn rustls::pki_types::SignatureVerificationAlgorithm| {
            leaf.verify_signature(*algorithm, &proof, signature).is_ok()
        };
        if !webpki::ALL_VERIFICATION_ALGS.iter().any(signed) {
            return Err("it has not the key of the certificate".to_owned());
        }
        facts(leaf_der)
    }

    fn check(&self) -> Result<(), Refusal> {
        check_size("the roots of machines", self.roots.iter().map(Vec::len).sum())?;
        let is_root = |root: &Vec<u8>| webpki::anchor_from_trusted_cert(&CertificateDer::from(root.as_slice())).is_ok();
        if !self.roots.is_empty() && self.roots.iter().all(is_root) {
            return Ok(());
        }
        Err(Refusal::new(
            Reason::InvalidArgument,
            "give the certificates of the authorities that machines have theirs from",
        ))
    }
}

/// `cn`, `dns`, `uri`, `serial` and `sha256`.
fn facts(leaf: &[u8]) -> Result<Facts, String> {
    let read = Certificate::read(leaf)?;
    let (_, certificate) = X509Certificate::from_der(leaf).map_err(|error| error.to_string())?;
    let hexadecimal = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let common = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok()).map(str::to_owned);
    let mut facts = Facts::from([
        ("cn".to_owned(), common.collect()),
        ("serial".to_owned(), [hexadecimal(&read.serial)].into()),
        ("sha256".to_owned(), [hexadecimal(&crypto::hash::sha256(leaf))].into()),
    ]);
    if let Some(names) = read.names {
        facts.insert("dns".to_owned(), names.dns.iter().map(|name| name.to_ascii_lowercase()).collect());
        facts.insert("uri".to_owned(), names.uris.into_iter().collect());
    }
    Ok(facts)
}
