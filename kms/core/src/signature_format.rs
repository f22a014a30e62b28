//! The two encodings of ECDSA signatures.

use crypto::asymmetric::SignatureScheme;
use crypto::jws::{ecdsa_der_to_raw, ecdsa_raw_to_der};
use types::{Reason, Refusal};

use crate::Algorithm;

/// The signature encoding requested by the caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SignatureFormat {
    /// The algorithm's usual encoding: DER for ECDSA. Other signatures have only one encoding.
    Default,
    /// ASN.1 DER (RFC 3279 section 2.2.3). ECDSA only.
    Der,
    /// The encoding of JWS (RFC 7518 section 3) and PKCS#11: `r ‖ s` for ECDSA. For other algorithms, it is the same
    /// as the default.
    Raw,
}

impl SignatureFormat {
    /// Checks that the algorithm supports this format.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for DER without ECDSA, and `WrongPurpose` if the algorithm does not sign.
    pub fn check(self, algorithm: Algorithm) -> Result<(), Refusal> {
        self.raw_field_bytes(algorithm).map(drop)
    }

    /// Converts the output of [`sign`](crate::sign) to this format.
    ///
    /// # Errors
    /// Fails like [`check`](Self::check).
    pub fn encode(self, algorithm: Algorithm, signature: Vec<u8>) -> Result<Vec<u8>, Refusal> {
        let Some(field_bytes) = self.raw_field_bytes(algorithm)? else { return Ok(signature) };
        ecdsa_der_to_raw(&signature, field_bytes)
            .ok_or_else(|| Refusal::new(Reason::Internal, "the signature could not be encoded"))
    }

    /// Converts a signature in this format to the input of [`verify`](crate::verify).
    ///
    /// # Errors
    /// Returns `InvalidSignature` if a raw ECDSA signature has the wrong length. Otherwise fails like
    /// [`check`](Self::check).
    pub fn decode(self, algorithm: Algorithm, signature: &[u8]) -> Result<Vec<u8>, Refusal> {
        let Some(field_bytes) = self.raw_field_bytes(algorithm)? else { return Ok(signature.to_vec()) };
        ecdsa_raw_to_der(signature, field_bytes).ok_or_else(|| {
            let expected = 2 * field_bytes;
            let actual = signature.len();
            let message = format!("a raw {algorithm} signature has {expected} bytes, but this one has {actual}");
            Refusal::new(Reason::InvalidSignature, message)
        })
    }

    /// Returns the length of `r` and `s`, or `None` if no conversion is needed.
    fn raw_field_bytes(self, algorithm: Algorithm) -> Result<Option<usize>, Refusal> {
        match (self, algorithm.signature_scheme()?) {
            (Self::Raw, SignatureScheme::EcdsaP256) => Ok(Some(32)),
            (Self::Raw, SignatureScheme::EcdsaP384) => Ok(Some(48)),
            (Self::Raw, SignatureScheme::EcdsaP521) => Ok(Some(66)),
            (Self::Der, SignatureScheme::EcdsaP256 | SignatureScheme::EcdsaP384 | SignatureScheme::EcdsaP521)
            | (Self::Default | Self::Raw, _) => Ok(None),
            (Self::Der, _) => {
                Err(Refusal::invalid(format!("{algorithm} signatures have no DER format; omit the signature format")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crypto::jws;

    use super::*;
    use crate::{KeyMaterial, MessageOrDigest, NewMaterial, sign, verify};

    #[test]
    fn raw_ecdsa_signatures_are_valid_jws_signatures() {
        let message = MessageOrDigest::Message(b"message");
        for algorithm in [Algorithm::EcdsaP256Sha256, Algorithm::EcdsaP384Sha384] {
            let NewMaterial { secret, public, .. } = NewMaterial::generate(algorithm).expect("generates");
            let material = KeyMaterial::new(types::KeyId([1; 16]), 1, algorithm, secret.expose()).expect("locks");
            let (key, name) = match algorithm {
                Algorithm::EcdsaP256Sha256 => (jws::PublicKey::P256(public[26..].to_vec()), jws::Algorithm::Es256),
                _ => (jws::PublicKey::P384(public[23..].to_vec()), jws::Algorithm::Es384),
            };
            // Enough signatures to include numbers with a leading zero byte.
            for _ in 0..400 {
                let der = sign(&material, message).expect("signs");
                let raw = SignatureFormat::Raw.encode(algorithm, der.clone()).expect("encodes");
                assert_eq!(key.verify(name, b"message", &raw), Ok(()));
                assert_eq!(SignatureFormat::Raw.decode(algorithm, &raw).as_ref(), Ok(&der));
                assert!(verify(algorithm, &public, message, &raw).is_err(), "the format is never guessed");
            }
        }
    }

    #[test]
    fn only_ecdsa_supports_der_format() {
        assert_eq!(SignatureFormat::Der.check(Algorithm::EcdsaP256Sha256), Ok(()));
        assert_eq!(SignatureFormat::Raw.encode(Algorithm::Ed25519, vec![7; 64]), Ok(vec![7; 64]));
        assert_eq!(SignatureFormat::Der.check(Algorithm::Ed25519).expect_err("no DER").reason, Reason::InvalidArgument);
    }

    #[test]
    fn pss_signatures_with_max_salt_verify() {
        let public = crypto::pki_file::public_key(include_bytes!("../../../tests/fixtures/openssl/rsa2048.pub"));
        let signature = include_bytes!("../../../tests/fixtures/openssl/rsa2048-pss-max-salt.sig");
        let public = public.expect("reads");
        let check =
            |message: &[u8]| verify(Algorithm::RsaPss2048Sha256, &public, MessageOrDigest::Message(message), signature);
        assert_eq!(check(b"message"), Ok(()));
        assert!(check(b"another").is_err());
    }
}
