//! Certificate signing requests (CSRs).
//!
//! Only the public key is taken from an incoming CSR, after its signature has proven possession of the private key.
//! Everything else in the CSR is ignored, because names come from the registration entry.

use std::ops::RangeInclusive;

use crypto::asymmetric::{SignatureInput, SignatureScheme, rsa_components};
use crypto::sign::P256Signer;
use rcgen::{CertificateParams, DistinguishedName};
use rustls::pki_types::alg_id;
use types::Refusal;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use crate::CaError;
use crate::der::{encode_signed, encode_tlv};
use crate::keys::RcgenKey;
use crate::limits::CSR_BYTES_MAX;
use crate::parsed::{KeyKind, is_canonical_signed, key_kind, parse_x509, pss_hash};

/// Accepted RSA modulus sizes in bits.
const RSA_BITS: RangeInclusive<usize> = 2_048..=8_192;

/// A public key from a CSR whose signature proved possession: RSA, ECDSA on P-256, P-384 or P-521, Ed25519 or ML-DSA.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestedKey {
    kind: KeyKind,
    /// The content of the subjectPublicKey bit string.
    point: Vec<u8>,
    spki: Vec<u8>,
}

impl RequestedKey {
    /// Extracts the public key from a CSR (PKCS#10, DER) and verifies that the CSR is signed with that key.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the input is not exactly one CSR, the key type is unsupported, or the signature is
    /// invalid.
    pub fn from_csr(der: &[u8]) -> Result<Self, Refusal> {
        let key = Self::from_request(der, &parse(der)?)?;
        if matches!(key.kind, KeyKind::MlDsa(_)) {
            return Err(invalid_csr("an ML-DSA key needs a certificate profile, because most peers cannot use it"));
        }
        Ok(key)
    }

    /// Like [`Self::from_csr`], for the result of [`parse`]. It also accepts an ML-DSA key.
    pub(crate) fn from_request(der: &[u8], request: &X509CertificationRequest<'_>) -> Result<Self, Refusal> {
        let info = &request.certification_request_info;
        let key = Self::new(&info.subject_pki);
        if !key.is_supported() {
            return Err(invalid_csr(
                "its key must be RSA with 2048 to 8192 bits, ECDSA on the named curve P-256, P-384 or P-521, or Ed25519",
            ));
        }
        let is_signed = key
            .verify(der, info.raw, &request.signature_algorithm, &request.signature_value.data)
            .ok_or_else(|| invalid_csr("its signature algorithm is not supported; use SHA-256, SHA-384 or SHA-512"))?;
        if !is_signed {
            return Err(invalid_csr("its signature does not match its public key"));
        }
        Ok(key)
    }

    /// Wraps a public key that needs no proof of possession, such as that of a key pair that the caller generated.
    ///
    /// # Errors
    /// Fails if `spki` is not a DER SubjectPublicKeyInfo.
    pub fn from_spki(spki: &[u8]) -> Result<Self, CaError> {
        let (_, spki) = SubjectPublicKeyInfo::from_der(spki).map_err(|error| CaError::Parse(error.to_string()))?;
        Ok(Self::new(&spki))
    }

    /// Returns the key as a DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn spki_der(&self) -> &[u8] {
        &self.spki
    }

    /// Wraps a public key without proof of possession, to verify signatures with it.
    pub(crate) fn new(spki: &SubjectPublicKeyInfo<'_>) -> Self {
        Self { kind: key_kind(spki), point: spki.subject_public_key.data.to_vec(), spki: spki.raw.to_vec() }
    }

    /// Returns whether this key signed a DER certificate, or `None` if the algorithm is not supported for this key.
    pub(crate) fn has_signed(&self, der: &[u8]) -> Option<bool> {
        let Ok(certificate) = parse_x509(der) else { return Some(false) };
        let X509Certificate { tbs_certificate, signature_algorithm, signature_value, .. } = &certificate;
        let is_valid = self.verify(der, tbs_certificate.as_ref(), signature_algorithm, &signature_value.data)?;
        Some(is_valid && tbs_certificate.signature.algorithm == signature_algorithm.algorithm)
    }

    /// Returns whether this key signed `der`, a CSR or certificate with the given parts. Returns `None` if the
    /// algorithm is not supported for this key.
    pub(crate) fn verify(
        &self,
        der: &[u8],
        signed_part: &[u8],
        algorithm: &AlgorithmIdentifier<'_>,
        signature: &[u8],
    ) -> Option<bool> {
        if let Some(hash) = pss_hash(algorithm) {
            let input = SignatureInput::Message(signed_part);
            return Some(
                SignatureScheme::RsaPss(hash).verify_interoperable(&self.plain_spki(), input, signature).is_ok(),
            );
        }
        let algorithm = webpki::ALL_VERIFICATION_ALGS.iter().find(|algorithm| {
            Some(algorithm.public_key_alg_id()) == self.kind.algorithm_id()
                && is_canonical_signed(der, signed_part, &encode_tlv(0x30, &algorithm.signature_alg_id()), signature)
        })?;
        Some(algorithm.verify_signature(&self.point, signed_part, signature).is_ok())
    }

    pub(crate) const fn kind(&self) -> KeyKind {
        self.kind
    }

    pub(crate) fn key_identifier(&self) -> Vec<u8> {
        crate::keys::key_identifier(&self.point)
    }

    /// Returns the SubjectPublicKeyInfo, with an RSA-PSS key as the plain RSA key that `crypto` reads.
    fn plain_spki(&self) -> Vec<u8> {
        match self.kind {
            KeyKind::RsaPss => encode_signed(&[], &encode_tlv(0x30, &alg_id::RSA_ENCRYPTION), &self.point),
            _ => self.spki.clone(),
        }
    }

    /// Returns whether we issue certificates for keys of this type and size.
    #[must_use]
    pub fn is_supported(&self) -> bool {
        match self.kind {
            KeyKind::Rsa | KeyKind::RsaPss => RSA_BITS.contains(&self.bits()),
            KeyKind::P256 | KeyKind::P384 | KeyKind::P521 | KeyKind::Ed25519 | KeyKind::MlDsa(_) => true,
            KeyKind::Other => false,
        }
    }

    /// Returns the size of the RSA modulus or of the curve, or 0 if the key has neither.
    pub(crate) fn bits(&self) -> usize {
        match self.kind {
            KeyKind::Rsa | KeyKind::RsaPss => rsa_components(&self.plain_spki()).map_or(0, |(modulus, _)| {
                8 * modulus.len() - modulus.first().map_or(0, |first| first.leading_zeros() as usize)
            }),
            KeyKind::P256 | KeyKind::Ed25519 => 256,
            KeyKind::P384 => 384,
            KeyKind::P521 => 521,
            KeyKind::MlDsa(_) | KeyKind::Other => 0,
        }
    }
}

/// Creates a CSR (PKCS#10, DER) for the key. The subject and attributes are empty, because the server ignores them.
///
/// # Errors
/// Returns [`CaError::Encode`] if encoding fails.
pub fn certificate_request(signer: &P256Signer) -> Result<Vec<u8>, CaError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&RcgenKey::new(signer))?.der().to_vec())
}

/// Parses exactly one CSR (PKCS#10, DER), without verifying it.
pub(crate) fn parse(der: &[u8]) -> Result<X509CertificationRequest<'_>, Refusal> {
    if der.len() > CSR_BYTES_MAX {
        return Err(invalid_csr(&format!("it is longer than {CSR_BYTES_MAX} bytes")));
    }
    match X509CertificationRequest::from_der(der) {
        Ok(([], request)) => Ok(request),
        Ok(_) => Err(invalid_csr("it has trailing bytes")),
        Err(_) => Err(invalid_csr("it is not PKCS#10 in DER encoding")),
    }
}

pub(crate) fn invalid_csr(reason: &str) -> Refusal {
    Refusal::invalid(format!("invalid certificate request: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_csr_yields_its_public_key() {
        let signer = P256Signer::generate();
        let key = RequestedKey::from_csr(&certificate_request(&signer).expect("encodes")).expect("valid CSR");
        assert_eq!(key.spki_der(), signer.spki_der());
    }

    #[test]
    fn requested_names_and_extensions_are_ignored() {
        let signer = P256Signer::generate();
        let mut params = CertificateParams::new(["evil.example".to_owned()]).expect("parameters");
        params.distinguished_name.push(rcgen::DnType::CommonName, "root");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let with_extensions = params.serialize_request(&RcgenKey::new(&signer)).expect("encodes");
        let plain = certificate_request(&signer).expect("encodes");
        assert_eq!(RequestedKey::from_csr(with_extensions.der()), RequestedKey::from_csr(&plain));
    }

    #[test]
    fn any_flipped_byte_is_rejected() {
        let signer = P256Signer::generate();
        let good = certificate_request(&signer).expect("encodes");
        for index in 0..good.len() {
            let mut bad = good.clone();
            bad[index] ^= 1;
            assert!(RequestedKey::from_csr(&bad).is_err(), "byte {index}");
        }
    }

    #[test]
    fn input_must_be_exactly_one_csr() {
        let mut der = certificate_request(&P256Signer::generate()).expect("encodes");
        assert!(RequestedKey::from_csr(b"").is_err());
        assert!(RequestedKey::from_csr(&der[..der.len() - 1]).is_err());
        der.push(0);
        assert!(RequestedKey::from_csr(&der).is_err());
        assert!(RequestedKey::from_csr(&[0x30; CSR_BYTES_MAX + 1]).expect_err("too long").message.contains("12288"));
    }

    fn fixture(name: &str) -> Vec<u8> {
        let file = std::fs::read(format!("{}/../../tests/fixtures/openssl/{name}.csr", env!("CARGO_MANIFEST_DIR")));
        crypto::pki_file::certificate_request(&file.expect(name)).expect(name)
    }

    #[test]
    fn p90_common_key_types_and_hashes_are_certified() {
        use crate::testkit::{NOW, TestCa, serial, sole_identity};
        let test_ca = TestCa::new("example.org");
        let identity = &sole_identity(&test_ca.entry(&["db.pay.example"], crate::limits::SVID_TTL_DEFAULT));
        let rsa = ["rsa2048", "rsa4096-sha512", "rsa2048-pss", "rsa2048-pss-max-salt", "pss-key", "pss-key-sha256"];
        for name in rsa.into_iter().chain(["p256-sha512", "p384", "p521", "ed25519"]) {
            let mut der = fixture(name);
            let key = &RequestedKey::from_csr(&der).expect(name);
            let request = crate::SvidSigningRequest {
                identity,
                agent: None,
                grant: test_ca.grant(),
                key,
                serial: serial(),
                now: NOW,
            };
            let issued = test_ca.issuer(NOW).issue_svid(&request).expect(name);
            assert_eq!(parse_x509(issued.certificate.der()).expect(name).public_key().raw, key.spki_der(), "{name}");
            let chain = [rustls::pki_types::CertificateDer::from(issued.certificate.der())];
            assert_eq!(crate::verify_peer(&chain, &test_ca.bundle().into(), NOW).expect(name), test_ca.id());

            *der.last_mut().expect("CSR is not empty") ^= 1;
            assert!(
                RequestedKey::from_csr(&der).expect_err(name).message.contains("does not match its public key"),
                "{name}"
            );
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
