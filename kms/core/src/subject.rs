//! Keys of data subjects (`docs/spec/subjects.md`): the keyed hash that stands for a subject ID, and the wrapping of a
//! subject's key. [`encrypt`](crate::encrypt) and [`decrypt`](crate::decrypt) take the unwrapped key like any other.

use crypto::{Secret, entropy, kdf, mac, wrap};
use serde::{Deserialize, Serialize};
use types::{KeyId, NamespaceName, Refusal, SubjectHash};

use crate::limits::SUBJECT_ID_BYTES_MAX;
use crate::wrapping::{length_prefixed, split_key_set, wrap_secret};
use crate::{Algorithm, KeyMaterial, KeyUnwrapError};

/// The key version in the header of a subject's ciphertexts. Subject keys do not rotate.
pub const SUBJECT_KEY_VERSION: u32 = 1;

const HASH_KEY_LABEL: &[u8] = b"chancery subject hash v1";
const SUBJECT_KEY_LABEL: &[u8] = b"chancery subject key v1";

/// Hashes the subject IDs of one namespace.
#[derive(Debug)]
pub struct SubjectHasher(Secret<32>);

impl SubjectHasher {
    /// Derives the hashing key from the namespace's key-encryption key.
    #[must_use]
    pub fn new(kek: &[u8; 32]) -> Self {
        Self(kdf::extract_sha512(&[], kek).expand(&[HASH_KEY_LABEL]))
    }

    /// Returns the hash that stands for a subject ID. IDs are compared byte by byte.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the ID is empty or too long. The message does not contain the ID.
    pub fn hash(&self, id: &str) -> Result<SubjectHash, Refusal> {
        if !(1..=SUBJECT_ID_BYTES_MAX).contains(&id.len()) {
            let message = format!("a subject ID must have 1 to {SUBJECT_ID_BYTES_MAX} bytes, got {}", id.len());
            return Err(Refusal::invalid(message));
        }
        let mut hash = [0; 16];
        for (byte, tag_byte) in hash.iter_mut().zip(mac::hmac_sha256(self.0.expose(), &[id.as_bytes()])) {
            *byte = tag_byte;
        }
        Ok(SubjectHash(hash))
    }
}

/// A subject's AES-256-GCM key, wrapped under its namespace's key-encryption key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SubjectKey {
    /// The random ID in the subject's ciphertexts.
    pub id: KeyId,
    /// The wrapped secret.
    pub wrapped: Vec<u8>,
}

impl SubjectKey {
    /// Generates and wraps a key for a subject. This uses randomness, so `apply` must never call it.
    #[must_use]
    pub fn generate(kek: &[u8; 32], namespace: &NamespaceName, subject: SubjectHash) -> Self {
        let id = KeyId(entropy::array());
        let secret = entropy::secret::<32>();
        Self { id, wrapped: wrap_secret(kek, entropy::array(), &aad(namespace, subject, id), secret.expose()) }
    }

    /// Unwraps the key into locked memory.
    ///
    /// # Errors
    /// Returns an error if the key was wrapped for another subject or namespace, or no memory can be locked.
    pub fn unwrap_material(
        &self,
        kek: &[u8; 32],
        namespace: &NamespaceName,
        subject: SubjectHash,
    ) -> Result<KeyMaterial, KeyUnwrapError> {
        let secret = wrap::unwrap(kek, &aad(namespace, subject, self.id), split_key_set(&self.wrapped).1)?;
        KeyMaterial::new(self.id, SUBJECT_KEY_VERSION, Algorithm::Aes256Gcm, secret.expose())
    }
}

fn aad(namespace: &NamespaceName, subject: SubjectHash, id: KeyId) -> Vec<u8> {
    [SUBJECT_KEY_LABEL, &length_prefixed(namespace), &subject.0, &id.0].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEK: [u8; 32] = [1; 32];

    #[test]
    fn hash_matches_spec_and_depends_on_namespace_key() {
        let hash = |kek, id| SubjectHasher::new(kek).hash(id).expect("valid ID").to_hex();
        assert_eq!(hash(&KEK, "alice@example.com"), "5130fbe7fbd62ade7977757ecc6e26f8");
        assert_ne!(hash(&KEK, "alice@example.com"), hash(&[2; 32], "alice@example.com"));
    }

    #[test]
    fn invalid_id_is_refused_without_quoting_it() {
        let hasher = SubjectHasher::new(&KEK);
        assert!(hasher.hash("").is_err() && hasher.hash(&"z".repeat(SUBJECT_ID_BYTES_MAX)).is_ok());
        let refusal = hasher.hash(&"z".repeat(SUBJECT_ID_BYTES_MAX + 1)).expect_err("too long");
        assert!(!refusal.message.contains('z'), "{refusal}");
    }

    #[test]
    fn key_unwraps_only_for_its_subject() {
        let namespace = NamespaceName::default_namespace();
        let subject = SubjectHash([3; 16]);
        let key = SubjectKey::generate(&KEK, &namespace, subject);
        assert_eq!(key.unwrap_material(&KEK, &namespace, subject).expect("unwraps").key_id(), key.id);
        assert!(key.unwrap_material(&[2; 32], &namespace, subject).is_err());
        assert!(key.unwrap_material(&KEK, &NamespaceName::parse("other").expect("valid name"), subject).is_err());
        assert!(key.unwrap_material(&KEK, &namespace, SubjectHash([4; 16])).is_err());
        assert!(SubjectKey { id: KeyId([5; 16]), ..key }.unwrap_material(&KEK, &namespace, subject).is_err());
    }
}
