//! The public keys that sign ACME requests, as JSON Web Keys (RFC 7517), and their thumbprints (RFC 7638).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::jws::{Algorithm, PublicKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use types::Refusal;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::ProblemType;

/// The longest RSA exponent that signature verification accepts.
const RSA_EXPONENT_BYTES_MAX: usize = 5;

/// A public key, stored as the canonical JWK that its thumbprint hashes. Equal keys therefore have equal text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AccountKey(String);

/// The SHA-256 thumbprint of a JWK. `Display` writes it in base64url.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Thumbprint(pub [u8; 32]);

impl AccountKey {
    /// Reads a JWK. Members other than those of the public key are dropped.
    ///
    /// # Errors
    /// Returns `badPublicKey` if the key is malformed, or of an unsupported type or size.
    pub fn from_jwk(jwk: &Value) -> Result<Self, Refusal> {
        let detail =
            "the JWK is malformed or unsupported: use RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519";
        decode(jwk).map(|(_, canonical)| Self(canonical)).ok_or_else(|| ProblemType::BadPublicKey.refusal(detail))
    }

    /// Returns the key's thumbprint.
    #[must_use]
    pub fn thumbprint(&self) -> Thumbprint {
        Thumbprint(crypto::hash::sha256(self.0.as_bytes()))
    }

    /// Returns whether a DER SubjectPublicKeyInfo contains this key.
    #[must_use]
    pub fn matches_spki(&self, der: &[u8]) -> bool {
        let (Some(key), Ok((_, spki))) = (self.public_key(), SubjectPublicKeyInfo::from_der(der)) else { return false };
        match key {
            PublicKey::P256(bytes) | PublicKey::P384(bytes) | PublicKey::P521(bytes) | PublicKey::Ed25519(bytes) => {
                *spki.subject_public_key.data == *bytes
            }
            PublicKey::Rsa { modulus, exponent } => {
                let Ok(x509_parser::public_key::PublicKey::RSA(rsa)) = spki.parsed() else { return false };
                let is_equal =
                    |integer: &[u8], expected: &[u8]| integer.iter().skip_while(|byte| **byte == 0).eq(expected);
                is_equal(rsa.modulus, &modulus) && is_equal(rsa.exponent, &exponent)
            }
        }
    }

    /// Returns whether `signature` is valid. An algorithm that does not fit the key is never valid.
    pub(super) fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        self.public_key().is_some_and(|key| key.verify(algorithm, message, signature).is_ok())
    }

    fn public_key(&self) -> Option<PublicKey> {
        decode(&serde_json::from_str(&self.0).ok()?).map(|(key, _)| key)
    }
}

impl std::fmt::Display for Thumbprint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.0))
    }
}

/// Returns the key and its canonical JWK. Only minimal encodings are accepted, so that a key has one thumbprint.
fn decode(jwk: &Value) -> Option<(PublicKey, String)> {
    let text = |name: &str| jwk.get(name).and_then(Value::as_str);
    let bytes = |name: &str| URL_SAFE_NO_PAD.decode(text(name)?).ok();
    let coordinate = |name: &str, length: usize| bytes(name).filter(|value| value.len() == length);
    let integer = |name: &str| bytes(name).filter(|value| value.first().is_some_and(|first| *first != 0));
    match text("kty")? {
        "RSA" => {
            let exponent = integer("e").filter(|exponent| exponent.len() <= RSA_EXPONENT_BYTES_MAX)?;
            let key =
                Some(PublicKey::Rsa { modulus: integer("n")?, exponent }).filter(PublicKey::has_supported_size)?;
            Some((key, format!(r#"{{"e":"{}","kty":"RSA","n":"{}"}}"#, text("e")?, text("n")?)))
        }
        "EC" => {
            let point = |length| Some([vec![4_u8], coordinate("x", length)?, coordinate("y", length)?].concat());
            let curve = text("crv")?;
            let key = match curve {
                "P-256" => PublicKey::P256(point(32)?),
                "P-384" => PublicKey::P384(point(48)?),
                "P-521" => PublicKey::P521(point(66)?),
                _ => return None,
            };
            Some((key, format!(r#"{{"crv":"{curve}","kty":"EC","x":"{}","y":"{}"}}"#, text("x")?, text("y")?)))
        }
        "OKP" if text("crv") == Some("Ed25519") => {
            let key = PublicKey::Ed25519(coordinate("x", 32)?);
            Some((key, format!(r#"{{"crv":"Ed25519","kty":"OKP","x":"{}"}}"#, text("x")?)))
        }
        _ => None,
    }
}
