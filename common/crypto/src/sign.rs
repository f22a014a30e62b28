//! ECDSA P-256 with SHA-256 (FIPS 186-5), used for the keys of nodes, operators, agents, authorities and SVIDs.
//!
//! All relevant peers (Envoy, browsers, Go, OpenSSL) accept P-256 leaf keys, whereas some reject Ed25519. Signatures
//! are ASN.1 DER.

use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _, UnparsedPublicKey,
};

use crate::{SecretBytes, VerificationError, entropy};

/// Length in bytes of an uncompressed point: `04 | x | y`.
pub const POINT_BYTES: usize = 65;

/// The DER bytes that precede the point in a SubjectPublicKeyInfo (RFC 5480 §2: id-ecPublicKey, prime256v1, 66-byte bit
/// string).
const SPKI_PREFIX: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce,
    0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

/// A P-256 signing key.
pub struct P256Signer {
    pair: EcdsaKeyPair,
    pkcs8: SecretBytes,
}

impl P256Signer {
    /// Generates a new key.
    ///
    /// # Panics
    /// Panics if the kernel provides no random bytes, like [`entropy::fill`].
    #[must_use]
    #[expect(clippy::expect_used, reason = "fails only without random bytes, and ring can parse its own output")]
    pub fn generate() -> Self {
        let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &entropy::system_rng())
            .expect("the kernel provides random bytes");
        Self::from_pkcs8(document.as_ref()).expect("ring parses the key that it generated")
    }

    /// Parses a PKCS#8 v1 document (RFC 5208) that includes the public key, as written by OpenSSL, rcgen and ring.
    ///
    /// # Errors
    /// Fails if the document is malformed, uses another curve, or its public and private keys do not match.
    pub fn from_pkcs8(document: &[u8]) -> Result<Self, VerificationError> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, document, &entropy::system_rng())
            .map_err(|_| VerificationError)?;
        Ok(Self { pair, pkcs8: SecretBytes::from_vec(document.to_vec()) })
    }

    /// Returns the private key as PKCS#8. Store it encrypted, or in a file with mode 0600.
    #[must_use]
    pub fn to_pkcs8(&self) -> SecretBytes {
        SecretBytes::from_vec(self.pkcs8.expose().to_vec())
    }

    /// Returns a DER signature of at most 72 bytes. The nonce is derived from random bytes, the key and the message, so
    /// a weak random source alone does not leak the key.
    ///
    /// # Panics
    /// Panics if the kernel provides no random bytes, like [`entropy::fill`].
    #[must_use]
    #[expect(clippy::expect_used, reason = "fails only without random bytes")]
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.pair.sign(&entropy::system_rng(), message).expect("the kernel provides random bytes").as_ref().to_vec()
    }

    /// Returns the public key as a 65-byte uncompressed point.
    #[must_use]
    pub fn public_point(&self) -> Vec<u8> {
        self.pair.public_key().as_ref().to_vec()
    }

    /// Returns the public key as a 91-byte DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn spki_der(&self) -> Vec<u8> {
        p256_spki(self.pair.public_key().as_ref())
    }
}

impl std::fmt::Debug for P256Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("P256Signer(redacted)")
    }
}

/// Returns the DER SubjectPublicKeyInfo of an uncompressed P-256 point.
#[must_use]
pub fn p256_spki(point: &[u8]) -> Vec<u8> {
    [&SPKI_PREFIX, point].concat()
}

/// Verifies a DER signature against a DER SubjectPublicKeyInfo. ECDSA signatures are malleable, so never use one as an
/// identifier.
///
/// # Errors
/// Fails if the key is not a canonically encoded, uncompressed P-256 point, or the signature is invalid.
pub fn verify_p256_spki(spki_der: &[u8], message: &[u8], signature: &[u8]) -> Result<(), VerificationError> {
    let point = point_from_spki(spki_der).ok_or(VerificationError)?;
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point).verify(message, signature).map_err(|_| VerificationError)
}

/// Extracts the uncompressed point from a P-256 DER SubjectPublicKeyInfo, or returns `None` for any other encoding.
/// This does not check that the point is on the curve.
#[must_use]
pub fn point_from_spki(spki_der: &[u8]) -> Option<&[u8; POINT_BYTES]> {
    let point: &[u8; POINT_BYTES] = spki_der.strip_prefix(&SPKI_PREFIX)?.try_into().ok()?;
    (point.first() == Some(&4)).then_some(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_verifies_with_own_spki() {
        let signer = P256Signer::generate();
        let signature = signer.sign(b"message");
        let spki = signer.spki_der();
        assert_eq!(spki.len(), 91);
        assert_eq!(point_from_spki(&spki).map(|point| point.to_vec()), Some(signer.public_point()));
        assert_eq!(verify_p256_spki(&spki, b"message", &signature), Ok(()));
        assert_eq!(verify_p256_spki(&spki, b"massage", &signature), Err(VerificationError));
        assert_eq!(
            verify_p256_spki(&P256Signer::generate().spki_der(), b"message", &signature),
            Err(VerificationError)
        );
    }

    #[test]
    fn pkcs8_round_trips() {
        let signer = P256Signer::generate();
        let decoded = P256Signer::from_pkcs8(signer.to_pkcs8().expose()).expect("reads");
        assert_eq!(decoded.spki_der(), signer.spki_der());
        assert_eq!(format!("{decoded:?}"), "P256Signer(redacted)");
        assert!(P256Signer::from_pkcs8(b"not a key").is_err());
    }

    #[test]
    fn modified_spki_is_rejected() {
        let signer = P256Signer::generate();
        let spki = signer.spki_der();
        let signature = signer.sign(b"m");
        for at in 0..spki.len() {
            let mut bad = spki.clone();
            bad[at] ^= 1;
            assert!(verify_p256_spki(&bad, b"m", &signature).is_err(), "byte {at}");
        }
        assert!(verify_p256_spki(&[&spki[..], &[0]].concat(), b"m", &signature).is_err());
    }
}
