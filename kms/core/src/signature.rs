//! Signing, signature verification and asymmetric decryption.

use crypto::SecretBytes;
use crypto::any_hash::AnyHash;
use crypto::asymmetric::{self, PssSalt, SignatureInput, SignatureScheme};
use types::{Reason, Refusal};

use crate::limits::UNARY_PLAINTEXT_BYTES_MAX;
use crate::{Algorithm, KeyMaterial, Primitive, Purpose, refusals};

/// The data to sign: a message of at most 64 KiB, or the digest of a message of any length.
#[derive(Clone, Copy, Debug)]
pub enum MessageOrDigest<'a> {
    /// The full message.
    Message(&'a [u8]),
    /// The message's digest, computed with the algorithm's hash function.
    Digest(&'a [u8]),
}

/// The parameters that a request chooses. Only Vault's algorithms accept others than their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SignatureOptions {
    /// The hash function.
    pub hash: Option<AnyHash>,
    /// For RSA, whether the padding is PSS and not PKCS#1 v1.5.
    pub is_pss: Option<bool>,
    /// For PSS, the salt length.
    pub salt: Option<PssSalt>,
}

impl SignatureOptions {
    /// Like [`sign`], with these options.
    ///
    /// # Errors
    /// Also fails like [`Self::check`].
    pub fn sign(self, material: &KeyMaterial, input: MessageOrDigest<'_>) -> Result<Vec<u8>, Refusal> {
        let algorithm = material.algorithm();
        self.check(algorithm, input)?;
        let (scheme, digest) = self.resolve(algorithm, input)?;
        let input = scheme_input(input, digest.as_deref());
        match (scheme, self.salt) {
            (SignatureScheme::RsaPss(hash), Some(salt)) => salt
                .sign(hash, material.expose(), input)
                .map_err(|_| Refusal::invalid("the salt is too long for this key and hash function")),
            _ => scheme.sign(material.expose(), input).map_err(|_| refusals::unusable_key()),
        }
    }

    /// Like [`verify`], with these options.
    ///
    /// # Errors
    /// Also returns `InvalidArgument` if the algorithm does not support the options.
    pub fn verify(
        self,
        algorithm: Algorithm,
        public: &[u8],
        input: MessageOrDigest<'_>,
        signature: &[u8],
    ) -> Result<(), Refusal> {
        let (scheme, digest) = self.resolve(algorithm, input)?;
        let input = scheme_input(input, digest.as_deref());
        let verified = match (scheme, self.salt, input) {
            (SignatureScheme::RsaPss(hash), Some(salt), _) => salt.verify(hash, public, input, signature),
            (SignatureScheme::RsaPkcs1(_), _, SignatureInput::Digest(digest)) if self.hash == Some(AnyHash::Sha1) => {
                asymmetric::verify_pkcs1_sha1(public, digest, signature)
            }
            _ => scheme.verify_interoperable(public, input, signature),
        };
        verified.map_err(|_| {
            Refusal::new(Reason::InvalidSignature, "the signature is not valid for this message and key version")
        })
    }

    /// Checks that the algorithm can sign this input with these options.
    ///
    /// # Errors
    /// Fails like [`sign`], and returns `InvalidArgument` if the algorithm cannot sign with the options.
    pub fn check(self, algorithm: Algorithm, input: MessageOrDigest<'_>) -> Result<(), Refusal> {
        self.scheme(algorithm)?;
        if self.hash == Some(AnyHash::Sha1) {
            return Err(Refusal::invalid("SHA-1 can only verify old signatures: sign with SHA-256"));
        }
        self.check_input(algorithm, input)
    }

    /// Returns the scheme, and the digest to give it if the scheme cannot take the input as it is.
    fn resolve(
        self,
        algorithm: Algorithm,
        input: MessageOrDigest<'_>,
    ) -> Result<(SignatureScheme, Option<Vec<u8>>), Refusal> {
        let scheme = self.scheme(algorithm)?;
        self.check_input(algorithm, input)?;
        let Some(own) = scheme.hash().filter(|_| algorithm.has_signature_options()) else { return Ok((scheme, None)) };
        let mut digest = match input {
            MessageOrDigest::Message(message) => self.hash.unwrap_or(AnyHash::Sha2(own)).digest(message),
            MessageOrDigest::Digest(digest) => digest.to_vec(),
        };
        if !is_rsa(scheme) {
            // ECDSA reads the leftmost bits of a digest as a number, so this gives the same number with the length that
            // the scheme expects (FIPS 186-5 §6.4.1).
            digest.truncate(own.output_len());
            digest.splice(..0, vec![0; own.output_len() - digest.len()]);
        }
        Ok((scheme, Some(digest)))
    }

    /// Returns the scheme that these options select.
    ///
    /// # Errors
    /// Fails if the algorithm can neither sign nor verify with them.
    pub fn scheme(self, algorithm: Algorithm) -> Result<SignatureScheme, Refusal> {
        let own = algorithm.signature_scheme()?;
        let scheme = match (own, self.hash) {
            (SignatureScheme::RsaPss(own_hash) | SignatureScheme::RsaPkcs1(own_hash), hash) => {
                let is_pss = self.is_pss.unwrap_or(matches!(own, SignatureScheme::RsaPss(_)));
                let hash = match hash {
                    Some(AnyHash::Sha2(hash)) => Some(hash),
                    Some(AnyHash::Sha1) if !is_pss => Some(own_hash),
                    Some(_) => None,
                    None => Some(own_hash),
                };
                hash.map(if is_pss { SignatureScheme::RsaPss } else { SignatureScheme::RsaPkcs1 })
            }
            (_, hash) => Some(own).filter(|_| self.is_pss.is_none() && (hash.is_none() || own.hash().is_some())),
        };
        let is_own = |scheme: &SignatureScheme| {
            *scheme == own && self.hash.is_none_or(|hash| Some(hash) == own.hash().map(AnyHash::Sha2))
        };
        scheme
            .filter(|scheme| algorithm.has_signature_options() || is_own(scheme))
            .filter(|scheme| self.salt.is_none() || matches!(scheme, SignatureScheme::RsaPss(_)))
            .ok_or_else(|| refusals::fixed_parameters(algorithm))
    }

    fn check_input(self, algorithm: Algorithm, input: MessageOrDigest<'_>) -> Result<(), Refusal> {
        let scheme = self.scheme(algorithm)?;
        let message = match (input, scheme.hash()) {
            (MessageOrDigest::Message(message), _) if algorithm.is_vault() => {
                return refusals::check_message_len(algorithm, message);
            }
            (MessageOrDigest::Message(message), hash) if message.len() > UNARY_PLAINTEXT_BYTES_MAX => {
                let advice = match hash {
                    Some(_) => ": sign its digest instead".to_owned(),
                    None => format!(", and {algorithm} cannot sign a digest"),
                };
                let message = format!("the message is longer than {UNARY_PLAINTEXT_BYTES_MAX} bytes{advice}");
                return Err(Refusal::new(Reason::LimitExceeded, message));
            }
            (MessageOrDigest::Message(_), _) => return Ok(()),
            // Vault's clients often do not say which hash function they used, which does not matter to ECDSA.
            (MessageOrDigest::Digest(digest), Some(_)) if algorithm.is_vault() && !is_rsa(scheme) => {
                if (20..=64).contains(&digest.len()) {
                    return Ok(());
                }
                format!("a digest for {algorithm} must be 20 to 64 bytes long, got {}", digest.len())
            }
            (MessageOrDigest::Digest(digest), Some(hash)) => {
                let expected = if self.hash == Some(AnyHash::Sha1) { 20 } else { hash.output_len() };
                if digest.len() == expected {
                    return Ok(());
                }
                format!("a digest for {algorithm} must be {expected} bytes long, got {}", digest.len())
            }
            (MessageOrDigest::Digest(_), None) => format!("{algorithm} cannot sign a digest: send the message instead"),
        };
        Err(Refusal::invalid(message))
    }
}

/// Signs a message or digest.
///
/// # Errors
/// - `LimitExceeded` if the message is too long.
/// - `InvalidArgument` if the digest has the wrong length or the algorithm does not sign digests.
/// - `WrongPurpose` if the key is not a signing key.
/// - `Internal` if the stored key cannot be parsed.
pub fn sign(material: &KeyMaterial, input: MessageOrDigest<'_>) -> Result<Vec<u8>, Refusal> {
    SignatureOptions::default().sign(material, input)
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
    SignatureOptions::default().verify(algorithm, public, input, signature)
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

fn scheme_input<'a>(input: MessageOrDigest<'a>, digest: Option<&'a [u8]>) -> SignatureInput<'a> {
    match (input, digest) {
        (_, Some(digest)) | (MessageOrDigest::Digest(digest), None) => SignatureInput::Digest(digest),
        (MessageOrDigest::Message(message), None) => SignatureInput::Message(message),
    }
}

const fn is_rsa(scheme: SignatureScheme) -> bool {
    matches!(scheme, SignatureScheme::RsaPss(_) | SignatureScheme::RsaPkcs1(_))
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
        let NewMaterial { secret, public, .. } = NewMaterial::for_test(algorithm);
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
            let mac = crate::generate_mac(&material, None, message);
            assert_eq!(mac.is_ok(), algorithm.supports(Purpose::Mac), "{algorithm}");
            let namespace = NamespaceName::default_namespace();
            let context = crate::EncryptionContext::EMPTY;
            let binding = crate::Binding::new(&namespace, &context, &[]).expect("valid binding");
            let ciphertext = crate::encrypt(&material, &binding, [3; 32], message);
            assert_eq!(ciphertext.is_ok(), purpose == Purpose::EncryptDecrypt && !algorithm.is_vault(), "{algorithm}");
        }
    }
}
