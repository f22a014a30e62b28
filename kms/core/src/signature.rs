//! Signing, signature verification and asymmetric decryption.

use crypto::SecretBytes;
use crypto::asymmetric::{self, SignatureInput};
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;
use types::{Reason, Refusal};

use crate::{Algorithm, KeyMaterial, Primitive, Purpose, refusals};

/// The data to sign: a message of at most 64 KiB, or the digest of a message of any length.
#[derive(Clone, Copy, Debug)]
pub enum MessageOrDigest<'a> {
    /// The full message.
    Message(&'a [u8]),
    /// The message's digest, computed with the algorithm's hash function.
    Digest(&'a [u8]),
}

/// Signs a message or digest.
///
/// # Errors
/// - `LimitExceeded` if the message is too long.
/// - `InvalidArgument` if the digest has the wrong length or the algorithm does not sign digests.
/// - `WrongPurpose` if the key is not a signing key.
/// - `Internal` if the stored key cannot be parsed.
pub fn sign(material: &KeyMaterial, input: MessageOrDigest<'_>) -> Result<Vec<u8>, Refusal> {
    let scheme = material.algorithm().signature_scheme()?;
    let validated = validate_input(material.algorithm(), input)?;
    scheme.sign(material.expose(), validated).map_err(|_| refusals::unusable_key())
}

/// Verifies a signature against a public key, given as a DER SubjectPublicKeyInfo.
///
/// # Errors
/// Returns `InvalidSignature` if the signature does not match. Otherwise fails like [`sign`].
pub fn verify(
    algorithm: Algorithm,
    public: &[u8],
    input: MessageOrDigest<'_>,
    signature: &[u8],
) -> Result<(), Refusal> {
    let scheme = algorithm.signature_scheme()?;
    let verified = scheme.verify_interoperable(public, validate_input(algorithm, input)?, signature);
    verified.map_err(|_| {
        Refusal::new(Reason::InvalidSignature, "the signature is not valid for this message and key version")
    })
}

/// Decrypts an RSAES-OAEP ciphertext that uses SHA-256, MGF1-SHA-256 and an empty label, which are the usual client
/// defaults.
///
/// # Errors
/// Returns `InvalidCiphertext` if decryption fails, and `WrongPurpose` if the key is not an asymmetric decryption key.
pub fn asymmetric_decrypt(material: &KeyMaterial, ciphertext: &[u8]) -> Result<SecretBytes, Refusal> {
    let Primitive::Oaep(_) = material.algorithm().primitive() else {
        return Err(material.algorithm().wrong_purpose(Purpose::AsymmetricDecrypt));
    };
    asymmetric::oaep_decrypt(material.expose(), &[], ciphertext).map_err(|_| refusals::invalid_ciphertext())
}

/// Checks that the algorithm can sign this input.
///
/// # Errors
/// Fails like [`sign`], except that it never returns `Internal`.
pub fn check_signing_input(algorithm: Algorithm, input: MessageOrDigest<'_>) -> Result<(), Refusal> {
    validate_input(algorithm, input).map(drop)
}

fn validate_input<'a>(algorithm: Algorithm, input: MessageOrDigest<'a>) -> Result<SignatureInput<'a>, Refusal> {
    let hash = algorithm.signature_scheme()?.hash();
    match (input, hash) {
        (MessageOrDigest::Message(message), _) if message.len() > UNARY_PLAINTEXT_BYTES_MAX => Err(Refusal::new(
            Reason::LimitExceeded,
            match hash {
                Some(_) => {
                    format!("the message is longer than {UNARY_PLAINTEXT_BYTES_MAX} bytes: sign its digest instead")
                }
                None => format!(
                    "the message is longer than {UNARY_PLAINTEXT_BYTES_MAX} bytes, and {algorithm} cannot sign a digest"
                ),
            },
        )),
        (MessageOrDigest::Message(message), _) => Ok(SignatureInput::Message(message)),
        (MessageOrDigest::Digest(digest), Some(hash)) if digest.len() == hash.output_len() => {
            Ok(SignatureInput::Digest(digest))
        }
        (MessageOrDigest::Digest(digest), Some(hash)) => Err(refusals::invalid_argument(format!(
            "a digest for {algorithm} must be {} bytes long, got {}",
            hash.output_len(),
            digest.len()
        ))),
        (MessageOrDigest::Digest(_), None) => {
            Err(refusals::invalid_argument(format!("{algorithm} cannot sign a digest: send the message instead")))
        }
    }
}

#[cfg(test)]
mod tests {
    use crypto::asymmetric::MessageHasher;
    use crypto::{LockedBytes, wrap};
    use types::{KeyId, NamespaceName};

    use super::*;
    use crate::NewMaterial;
    use crate::wrapping::{MaterialWrapContext, unwrap_material, wrap_material};

    /// Generates, wraps and unwraps key material the same way that a node does.
    fn generate_material(algorithm: Algorithm) -> (KeyMaterial, Vec<u8>) {
        let namespace = NamespaceName::default_namespace();
        let wrap_context = MaterialWrapContext { namespace: &namespace, key_id: KeyId([7; 16]), version: 1, algorithm };
        let NewMaterial { secret, public, .. } =
            NewMaterial::generate(algorithm).expect("key generation should succeed");
        let wrapped = wrap_material(&[1; 32], wrap_context, [2; 32], secret.expose());
        assert!(wrapped.len() <= LockedBytes::BYTES_MAX + wrap::OVERHEAD_BYTES, "{algorithm}: {}", wrapped.len());
        assert!(public.len() <= crate::public_key::max_bytes(algorithm), "{algorithm}: {}", public.len());
        let material = unwrap_material(&[1; 32], wrap_context, &wrapped).expect("opens");
        assert!(material.matches_public_key(&public), "{algorithm}");
        (material, public)
    }

    #[test]
    fn each_algorithm_supports_only_its_purpose() {
        let message = b"a message".as_slice();
        let is_wrong_purpose = |refusal: Refusal| refusal.reason == Reason::WrongPurpose;
        for algorithm in Algorithm::ALL.iter().copied() {
            let (material, public) = generate_material(algorithm);
            let purpose = algorithm.purpose();
            if purpose == Purpose::SignVerify {
                let signature = sign(&material, MessageOrDigest::Message(message)).expect("signs");
                assert_eq!(
                    verify(algorithm, &public, MessageOrDigest::Message(message), &signature),
                    Ok(()),
                    "{algorithm}"
                );
                let refusal = verify(algorithm, &public, MessageOrDigest::Message(b"another"), &signature)
                    .expect_err("verify should fail");
                assert_eq!(refusal.reason, Reason::InvalidSignature, "{algorithm}");
                if let Some(hash) = algorithm.signature_scheme().expect("signs").hash() {
                    let mut hasher = MessageHasher::new(hash);
                    hasher.update(message);
                    let digest = hasher.finish();
                    let signature = sign(&material, MessageOrDigest::Digest(&digest)).expect("signs");
                    assert_eq!(
                        verify(algorithm, &public, MessageOrDigest::Message(message), &signature),
                        Ok(()),
                        "{algorithm}"
                    );
                }
            } else {
                assert!(sign(&material, MessageOrDigest::Message(message)).is_err_and(is_wrong_purpose), "{algorithm}");
                let result = verify(algorithm, &public, MessageOrDigest::Message(message), message);
                assert!(result.is_err_and(is_wrong_purpose), "{algorithm}");
            }
            if purpose == Purpose::AsymmetricDecrypt {
                let ciphertext = asymmetric::oaep_encrypt(&public, &[], message).expect("encrypts");
                assert_eq!(asymmetric_decrypt(&material, &ciphertext).expect("opens").expose(), message, "{algorithm}");
            } else {
                assert!(asymmetric_decrypt(&material, message).is_err_and(is_wrong_purpose), "{algorithm}");
            }
            let mac = crate::generate_mac(&material, message);
            assert_eq!(mac.is_ok(), purpose == Purpose::Mac, "{algorithm}");
            let namespace = NamespaceName::default_namespace();
            let context = crate::EncryptionContext::EMPTY;
            let binding = crate::Binding::new(&namespace, &context, &[]).expect("valid binding");
            let ciphertext = crate::encrypt(&material, &binding, [3; 32], message);
            assert_eq!(ciphertext.is_ok(), purpose == Purpose::EncryptDecrypt, "{algorithm}");
        }
    }
}
