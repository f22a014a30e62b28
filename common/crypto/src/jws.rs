//! JSON Web Signature algorithms (RFC 7518 §3). ECDSA signatures are encoded as `r ‖ s`, each padded to the curve's
//! field size.

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ECDSA_P521_SHA512_FIXED, ED25519, EcdsaVerificationAlgorithm,
    ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512,
    RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaParameters,
    RsaPublicKeyComponents, UnparsedPublicKey,
};

use crate::VerificationError;
use crate::sign::P256Signer;

/// A public-key signature algorithm from RFC 7518 §3.1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Algorithm {
    /// ECDSA with P-256 and SHA-256.
    Es256,
    /// ECDSA with P-384 and SHA-384.
    Es384,
    /// ECDSA with P-521 and SHA-512.
    Es512,
    /// RSASSA-PKCS1-v1_5 with SHA-256.
    Rs256,
    /// RSASSA-PKCS1-v1_5 with SHA-384.
    Rs384,
    /// RSASSA-PKCS1-v1_5 with SHA-512.
    Rs512,
    /// RSASSA-PSS with SHA-256.
    Ps256,
    /// RSASSA-PSS with SHA-384.
    Ps384,
    /// RSASSA-PSS with SHA-512.
    Ps512,
    /// Ed25519 (RFC 8037). JWT-SVIDs may not use it, so [`Algorithm::parse`] does not return it.
    EdDsa,
}

/// A public key, represented by its JSON Web Key components.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PublicKey {
    /// A P-256 point: `04 ‖ x ‖ y`.
    P256(Vec<u8>),
    /// A P-384 point: `04 ‖ x ‖ y`.
    P384(Vec<u8>),
    /// A P-521 point: `04 ‖ x ‖ y`.
    P521(Vec<u8>),
    /// The 32 bytes of an Ed25519 key.
    Ed25519(Vec<u8>),
    /// An RSA key. Both numbers are big-endian, without leading zeros.
    Rsa {
        /// The modulus.
        modulus: Vec<u8>,
        /// The exponent.
        exponent: Vec<u8>,
    },
}

impl Algorithm {
    /// Parses an `alg` value. Returns `None` for unsupported algorithms, including `none` and the HMAC ones.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "ES256" => Self::Es256,
            "ES384" => Self::Es384,
            "ES512" => Self::Es512,
            "RS256" => Self::Rs256,
            "RS384" => Self::Rs384,
            "RS512" => Self::Rs512,
            "PS256" => Self::Ps256,
            "PS384" => Self::Ps384,
            "PS512" => Self::Ps512,
            _ => return None,
        })
    }
}

impl PublicKey {
    /// Whether the key has a size that [`verify`](Self::verify) accepts: 2,048 to 8,192 bits for RSA.
    #[must_use]
    pub fn has_supported_size(&self) -> bool {
        match self {
            Self::Rsa { modulus, .. } => (256..=1_024).contains(&modulus.len()),
            _ => true,
        }
    }

    /// Whether the key has a supported size and, for ECDSA, is a point on its curve.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self {
            Self::P256(point) => ParsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).is_ok(),
            Self::P384(point) => ParsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point).is_ok(),
            Self::P521(point) => ParsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point).is_ok(),
            Self::Ed25519(_) => true,
            Self::Rsa { exponent, .. } => self.has_supported_size() && (1..=4).contains(&exponent.len()),
        }
    }

    /// Verifies a signature. ECDSA signatures are malleable, so never use one as an identifier.
    ///
    /// # Errors
    /// Fails if the key is invalid, does not match the algorithm or is an RSA key under 2,048 bits, or if the signature
    /// is invalid.
    pub fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> Result<(), VerificationError> {
        match (self, algorithm) {
            (Self::P256(point), Algorithm::Es256) => verify_ecdsa(&ECDSA_P256_SHA256_FIXED, point, message, signature),
            (Self::P384(point), Algorithm::Es384) => verify_ecdsa(&ECDSA_P384_SHA384_FIXED, point, message, signature),
            (Self::P521(point), Algorithm::Es512) => verify_ecdsa(&ECDSA_P521_SHA512_FIXED, point, message, signature),
            (Self::Ed25519(key), Algorithm::EdDsa) => {
                UnparsedPublicKey::new(&ED25519, key).verify(message, signature).map_err(|_| VerificationError)
            }
            (Self::Rsa { modulus, exponent }, algorithm) => {
                let parameters = rsa_parameters(algorithm).ok_or(VerificationError)?;
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(parameters, message, signature).map_err(|_| VerificationError)
            }
            _ => Err(VerificationError),
        }
    }
}

fn verify_ecdsa(
    algorithm: &'static EcdsaVerificationAlgorithm,
    point: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Result<(), VerificationError> {
    UnparsedPublicKey::new(algorithm, point).verify(message, signature).map_err(|_| VerificationError)
}

fn rsa_parameters(algorithm: Algorithm) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        Algorithm::Rs256 => &RSA_PKCS1_2048_8192_SHA256,
        Algorithm::Rs384 => &RSA_PKCS1_2048_8192_SHA384,
        Algorithm::Rs512 => &RSA_PKCS1_2048_8192_SHA512,
        Algorithm::Ps256 => &RSA_PSS_2048_8192_SHA256,
        Algorithm::Ps384 => &RSA_PSS_2048_8192_SHA384,
        Algorithm::Ps512 => &RSA_PSS_2048_8192_SHA512,
        Algorithm::Es256 | Algorithm::Es384 | Algorithm::Es512 | Algorithm::EdDsa => return None,
    })
}

/// Signs a message with ES256.
///
/// # Panics
/// Panics in the same cases as [`P256Signer::sign`].
#[must_use]
#[expect(clippy::expect_used, reason = "ring always encodes signatures as specified in RFC 3279 §2.2.3")]
pub fn sign_es256(signer: &P256Signer, message: &[u8]) -> [u8; 64] {
    p256_der_to_raw(&signer.sign(message)).expect("ring produces valid DER signatures")
}

/// Converts an ECDSA signature from ASN.1 DER to `r ‖ s`, each padded to `field_bytes` (at most 66).
///
/// The encoding is not validated: use this only for signatures that this crate has made.
#[must_use]
pub fn ecdsa_der_to_raw(der: &[u8], field_bytes: usize) -> Option<Vec<u8>> {
    let header_bytes = if der.get(1) == Some(&LONG_LENGTH) { 3 } else { 2 };
    let mut signature = Vec::with_capacity(2 * field_bytes);
    let mut rest = der.get(header_bytes..)?;
    for _ in 0..2 {
        let (&[_integer, length], after) = rest.split_first_chunk::<2>()?;
        let (number, after) = after.split_at_checked(usize::from(length))?;
        let digits = number.strip_prefix(&[0]).unwrap_or(number);
        signature.extend(std::iter::repeat_n(0, field_bytes.checked_sub(digits.len())?));
        signature.extend_from_slice(digits);
        rest = after;
    }
    Some(signature)
}

/// Converts an ECDSA signature from `r ‖ s`, each `field_bytes` long (at most 66), to ASN.1 DER.
///
/// Returns `None` if the signature has another length.
#[must_use]
pub fn ecdsa_raw_to_der(raw: &[u8], field_bytes: usize) -> Option<Vec<u8>> {
    let (r, s) = raw.split_at_checked(field_bytes).filter(|(_, s)| s.len() == field_bytes)?;
    let value = |tag: u8, content: &[u8]| match u8::try_from(content.len()).ok()? {
        length @ ..0x80 => Some([&[tag, length], content].concat()),
        length => Some([&[tag, LONG_LENGTH, length], content].concat()),
    };
    let integer = |number: &[u8]| {
        let mut digits: Vec<u8> = number.iter().copied().skip_while(|digit| *digit == 0).collect();
        if digits.first().is_none_or(|first| *first >= 0x80) {
            digits.insert(0, 0);
        }
        value(0x02, &digits)
    };
    value(0x30, &[integer(r)?, integer(s)?].concat())
}

/// In DER, this precedes a length of 128 to 255, which a P-521 signature has.
const LONG_LENGTH: u8 = 0x81;

fn p256_der_to_raw(der: &[u8]) -> Option<[u8; 64]> {
    ecdsa_der_to_raw(der, 32)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::asymmetric::{KeyType, SignatureInput, SignatureScheme, rsa_components};
    use crate::hash::HashFunction;

    #[test]
    fn es256_signatures_verify() {
        let signer = P256Signer::generate();
        let key = PublicKey::P256(signer.public_point());
        // Use enough iterations that some r or s has leading zeros.
        for number in 0..2_000_u32 {
            let message = number.to_be_bytes();
            assert_eq!(key.verify(Algorithm::Es256, &message, &sign_es256(&signer, &message)), Ok(()), "{number}");
        }
        let signature = sign_es256(&signer, b"message");
        let other = PublicKey::P256(P256Signer::generate().public_point());
        assert!(key.verify(Algorithm::Es256, b"massage", &signature).is_err());
        assert!(other.verify(Algorithm::Es256, b"message", &signature).is_err());
        assert!(key.verify(Algorithm::Es384, b"message", &signature).is_err());
        assert!(
            key.verify(Algorithm::Es256, b"message", &signer.sign(b"message")).is_err(),
            "a DER signature must be rejected"
        );
    }

    #[test]
    fn short_integers_are_zero_padded() {
        let der = [0x30, 8, 2, 2, 0, 0x80, 2, 2, 1, 2];
        let signature = p256_der_to_raw(&der).expect("valid DER signature");
        assert_eq!((signature[30..32].to_vec(), signature[62..].to_vec()), (vec![0, 0x80], vec![1, 2]));
        assert_eq!(signature.iter().map(|byte| u32::from(*byte)).sum::<u32>(), 0x83);
        assert_eq!(ecdsa_raw_to_der(&signature, 32), Some(der.to_vec()));
        assert_eq!(ecdsa_raw_to_der(&signature[1..], 32), None);
        assert_eq!((p256_der_to_raw(&der[..9]), p256_der_to_raw(&[])), (None, None));
    }

    #[test]
    fn rsa_verifies_only_with_matching_algorithm() {
        let pair = KeyType::Rsa2048.generate().expect("generates");
        let (modulus, exponent) = rsa_components(&pair.public).expect("valid RSA key");
        let key = PublicKey::Rsa { modulus, exponent };
        let sha384 = HashFunction::Sha384;
        for (scheme, matching) in
            [(SignatureScheme::RsaPkcs1(sha384), Algorithm::Rs384), (SignatureScheme::RsaPss(sha384), Algorithm::Ps384)]
        {
            let signature = scheme.sign(pair.private.expose(), SignatureInput::Message(b"m")).expect("signs");
            for name in ["ES256", "ES384", "ES512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512"] {
                let algorithm = Algorithm::parse(name).expect("supported algorithm");
                assert_eq!(key.verify(algorithm, b"m", &signature).is_ok(), algorithm == matching, "{name}");
            }
        }
        for name in ["none", "HS256", "EdDSA", "es256", ""] {
            assert_eq!(Algorithm::parse(name), None, "{name}");
        }
    }
}
