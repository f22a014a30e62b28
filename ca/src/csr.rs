//! Certificate signing requests. From one that arrives only the public key is taken, after its own signature has proven
//! that the sender holds the private half; whatever else it asks for is not even read. Names come from the entry.

use std::ops::RangeInclusive;

use crypto::asymmetric::{SignatureScheme, Signed, rsa_numbers};
use crypto::hash::HashFunction;
use crypto::sign::P256Signer;
use rcgen::{CertificateParams, DistinguishedName, KeyUsagePurpose, PublicKeyData, SignatureAlgorithm, SigningKey};
use types::limits::CSR_BYTES_MAX;
use types::{Reason, Refusal};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_RSASSAPSS,
};
use x509_parser::prelude::FromDer;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::AlgorithmIdentifier;

use crate::Fault;
use crate::keys::Signing;
use crate::parsed::{ECDSA_SHA256, Facts, KeyKind, is_wrapped, key_kind, tagged, wrap};

/// Accepted sizes of an RSA modulus.
const RSA_BITS: RangeInclusive<usize> = 2_048..=8_192;

/// A public key whose owner has proven possession: RSA, ECDSA on P-256, P-384 or P-521, or Ed25519.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestedKey {
    kind: KeyKind,
    /// The content of the subjectPublicKey bit string.
    point: Vec<u8>,
    spki: Vec<u8>,
}

impl RequestedKey {
    /// Takes the key out of a request (PKCS#10, DER), whose signature must be by that same key.
    ///
    /// # Errors
    /// `InvalidArgument` when it is not exactly one request, the key is of another kind, or the signature does not hold.
    pub fn from_csr(der: &[u8]) -> Result<Self, Refusal> {
        if der.len() > CSR_BYTES_MAX {
            return Err(refused(&format!("it is longer than {CSR_BYTES_MAX} bytes")));
        }
        let (rest, request) =
            X509CertificationRequest::from_der(der).map_err(|_| refused("it is not PKCS#10 in DER encoding"))?;
        if !rest.is_empty() {
            return Err(refused("bytes follow the request"));
        }
        let info = &request.certification_request_info;
        let key = Self {
            kind: key_kind(&info.subject_pki),
            point: info.subject_pki.subject_public_key.data.to_vec(),
            spki: info.subject_pki.raw.to_vec(),
        };
        if !key.is_supported() {
            return Err(refused(
                "its key must be RSA with 2048 to 8192 bits, ECDSA on the named curve P-256, P-384 or P-521, or Ed25519",
            ));
        }
        let signature: &[u8] = &request.signature_value.data;
        let is_signed = if let Some(hash) = pss_hash(&request.signature_algorithm) {
            SignatureScheme::RsaPss(hash).verify_interoperable(&key.spki, Signed::Message(info.raw), signature).is_ok()
        } else {
            let algorithm = webpki::ALL_VERIFICATION_ALGS.iter().find(|algorithm| {
                Some(algorithm.public_key_alg_id()) == key.kind.algorithm_id()
                    && is_wrapped(der, info.raw, &tagged(0x30, &algorithm.signature_alg_id()), signature)
            });
            let unsupported = || refused("its signature algorithm is not supported; use SHA-256, SHA-384 or SHA-512");
            algorithm.ok_or_else(unsupported)?.verify_signature(&key.point, info.raw, signature).is_ok()
        };
        if !is_signed {
            return Err(refused("its signature is not by its own key"));
        }
        Ok(key)
    }

    /// The key as DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn spki_der(&self) -> &[u8] {
        &self.spki
    }

    pub(crate) fn key_identifier(&self) -> Vec<u8> {
        crate::keys::key_identifier(&self.point)
    }

    /// Encodes and signs a leaf certificate for this key. The issuer's key is P-256.
    pub(crate) fn certify(
        &self,
        mut params: CertificateParams,
        issuer: &rcgen::Issuer<'_, impl SigningKey>,
    ) -> Result<Vec<u8>, Fault> {
        if self.kind == KeyKind::Rsa {
            // TLS 1.2 servers that use RSA key exchange need it (RFC 5246 section 7.4.2).
            params.key_usages.push(KeyUsagePurpose::KeyEncipherment);
        }
        let der = params.signed_by(self, issuer)?.der().to_vec();
        if self.kind != KeyKind::P521 {
            return Ok(der);
        }
        // Without a crypto backend rcgen cannot name P-521, so it wrote P-384, whose identifier has the same length.
        // Replace the key and sign again. The lint checks the result.
        let (mut signed_part, written) =
            (Facts::read(&der).map_err(Fault::Parse)?.signed_part, self.subject_public_key_info());
        let start = signed_part.windows(written.len()).position(|window| window == written);
        let start = start.ok_or_else(|| Fault::Encode("the public key is missing".to_owned()))?;
        signed_part.splice(start..start + written.len(), self.spki.iter().copied());
        Ok(wrap(&signed_part, ECDSA_SHA256, &issuer.key().sign(&signed_part)?))
    }

    fn is_supported(&self) -> bool {
        match self.kind {
            KeyKind::Rsa => rsa_numbers(&self.spki).is_some_and(|(modulus, _)| {
                let unused = modulus.first().map_or(0, |first| first.leading_zeros() as usize);
                RSA_BITS.contains(&(8 * modulus.len() - unused))
            }),
            KeyKind::P256 | KeyKind::P384 | KeyKind::P521 | KeyKind::Ed25519 => true,
            KeyKind::Other => false,
        }
    }
}

impl PublicKeyData for RequestedKey {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self.kind {
            KeyKind::P256 | KeyKind::Other => &rcgen::PKCS_ECDSA_P256_SHA256,
            // For P-521, see `certify`.
            KeyKind::P384 | KeyKind::P521 => &rcgen::PKCS_ECDSA_P384_SHA384,
            KeyKind::Ed25519 => &rcgen::PKCS_ED25519,
            KeyKind::Rsa => &rcgen::PKCS_RSA_SHA256,
        }
    }
}

/// A request (PKCS#10, DER) for that key, with an empty subject and no attributes: the server takes nothing else anyway.
///
/// # Errors
/// [`Fault::Encode`] when the encoder fails.
pub fn certificate_request(signer: &P256Signer) -> Result<Vec<u8>, Fault> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&Signing::new(signer))?.der().to_vec())
}

/// The hash of an RSASSA-PSS algorithm identifier (RFC 4055 section 3.1), if it is one of SHA-2.
fn pss_hash(algorithm: &AlgorithmIdentifier<'_>) -> Option<HashFunction> {
    let parameters = algorithm.parameters.as_ref().filter(|_| algorithm.algorithm == OID_PKCS1_RSASSAPSS)?;
    let parameters = RsaSsaPssParams::try_from(parameters).ok()?;
    let hashes = [
        (OID_NIST_HASH_SHA256, HashFunction::Sha256),
        (OID_NIST_HASH_SHA384, HashFunction::Sha384),
        (OID_NIST_HASH_SHA512, HashFunction::Sha512),
    ];
    let named = &parameters.hash_algorithm()?.algorithm;
    hashes.into_iter().find(|(oid, _)| oid.as_bytes() == named.as_bytes()).map(|(_, hash)| hash)
}

fn refused(why: &str) -> Refusal {
    Refusal::new(Reason::InvalidArgument, format!("the certificate request was refused: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_our_own_request_is_taken() {
        let signer = P256Signer::generate();
        let key = RequestedKey::from_csr(&certificate_request(&signer).expect("encodes")).expect("a good request");
        assert_eq!(key.spki_der(), signer.spki_der());
    }

    #[test]
    fn only_the_key_is_taken() {
        let signer = P256Signer::generate();
        let mut params = CertificateParams::new(["evil.example".to_owned()]).expect("parameters");
        params.distinguished_name.push(rcgen::DnType::CommonName, "root");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let greedy = params.serialize_request(&Signing::new(&signer)).expect("encodes");
        let modest = certificate_request(&signer).expect("encodes");
        assert_eq!(RequestedKey::from_csr(greedy.der()), RequestedKey::from_csr(&modest));
    }

    #[test]
    fn every_flipped_byte_is_noticed() {
        let signer = P256Signer::generate();
        let good = certificate_request(&signer).expect("encodes");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(RequestedKey::from_csr(&bad).is_err(), "byte {at}");
        }
    }

    #[test]
    fn anything_but_exactly_one_request_is_refused() {
        let mut der = certificate_request(&P256Signer::generate()).expect("encodes");
        assert!(RequestedKey::from_csr(b"").is_err());
        assert!(RequestedKey::from_csr(&der[..der.len() - 1]).is_err());
        der.push(0);
        assert!(RequestedKey::from_csr(&der).is_err());
        assert!(RequestedKey::from_csr(&[0x30; CSR_BYTES_MAX + 1]).expect_err("too long").message.contains("4096"));
    }

    fn fixture(name: &str) -> Vec<u8> {
        let file = std::fs::read(format!("{}/../tests/fixtures/openssl/{name}.csr", env!("CARGO_MANIFEST_DIR")));
        crypto::pki_file::certificate_request(&file.expect(name)).expect(name)
    }

    #[test]
    fn p90_common_key_types_and_hashes_are_certified() {
        use crate::testkit::{NOW, Office, only, serial};
        let office = Office::new("example.org");
        let identity = &only(&office.entry(&["db.pay.example"], types::limits::SVID_TTL_DEFAULT));
        let rsa = ["rsa2048", "rsa4096-sha512", "rsa2048-pss", "rsa2048-pss-max-salt"];
        for name in rsa.into_iter().chain(["p256-sha512", "p384", "p521", "ed25519"]) {
            let mut der = fixture(name);
            let key = &RequestedKey::from_csr(&der).expect(name);
            let order = crate::SvidOrder { identity, grant: office.grant(), key, serial: serial(), now: NOW };
            let issued = office.issuer(NOW).svid(&order).expect(name);
            assert_eq!(Facts::read(issued.certificate.der()).expect(name).spki, key.spki_der(), "{name}");
            let chain = [rustls::pki_types::CertificateDer::from(issued.certificate.der())];
            assert_eq!(crate::verify_peer(&chain, &office.bundle().into(), NOW).expect(name), office.id());

            *der.last_mut().expect("a signature") ^= 1;
            assert!(RequestedKey::from_csr(&der).expect_err(name).message.contains("not by its own key"), "{name}");
        }
    }

    #[test]
    fn weak_keys_and_hashes_are_refused() {
        for (name, hint) in [("weak-rsa1024", "2048 to 8192"), ("weak-p192", "P-256"), ("weak-sha1", "SHA-256")] {
            let refusal = RequestedKey::from_csr(&fixture(name)).expect_err(name);
            assert!(refusal.message.contains(hint), "{name}: {refusal}");
        }
    }
}
