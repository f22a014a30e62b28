//! Hashes subject IDs, and generates and unwraps the keys of subjects. Unwrapped keys are never cached.

use std::sync::Arc;

use ::kms::KeyMaterial;
use ::kms::subject::{SubjectHasher, SubjectKey};
use ::kms::wrapping::{split_key_set, with_key_set};
use crypto::LockedSecret;
use kernel::keystore::keyring::{Keyring, namespace_kek, unwrap_failure};
use state::State;
use types::{NamespaceName, Refusal, ResourceKind, SubjectHash};

/// The secrets of one namespace that a call about its subjects needs.
pub(super) struct SubjectKeys<'a> {
    namespace: NamespaceName,
    keyring: &'a Keyring,
    /// The current key set, and its namespace key.
    key_set: u32,
    kek: Arc<LockedSecret>,
    hasher: SubjectHasher,
}

impl<'a> SubjectKeys<'a> {
    /// Unwraps the namespace's key-encryption key. Fails if the namespace is missing or destroyed.
    pub(super) fn open(keyring: &'a Keyring, state: &State, namespace: &NamespaceName) -> Result<Self, Refusal> {
        let row = state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        // A namespace that is only scheduled for destruction still has its key, and its subjects can still be held.
        if row.kek_wrapped.is_empty() {
            state.check_not_closed(namespace)?;
        }
        let wrapped = namespace_kek(state, row);
        let kek = keyring.namespace_key(namespace, wrapped)?;
        // Subject IDs are not stored, so their hashes cannot be recomputed under a later key.
        let hasher =
            SubjectHasher::new(keyring.namespace_key_of(namespace, wrapped, wrapped.first_key_set())?.expose());
        Ok(Self { namespace: namespace.clone(), keyring, key_set: wrapped.key_set, kek, hasher })
    }

    pub(super) fn hash(&self, subject_id: &str) -> Result<SubjectHash, Refusal> {
        self.hasher.hash(subject_id)
    }

    /// Generates and wraps a key for each subject.
    pub(super) fn generate(&self, subjects: impl IntoIterator<Item = SubjectHash>) -> Vec<(SubjectHash, SubjectKey)> {
        let generate = |subject| {
            let SubjectKey { id, wrapped } = SubjectKey::generate(self.kek.expose(), &self.namespace, subject);
            (subject, SubjectKey { id, wrapped: with_key_set(self.key_set, wrapped) })
        };
        subjects.into_iter().map(generate).collect()
    }

    /// Returns the key that `state` has for a subject, or `None` if the subject does not exist. Fails if it was erased,
    /// or is not protected yet (invariant 16).
    pub(super) fn material(&self, state: &State, subject: SubjectHash) -> Result<Option<KeyMaterial>, Refusal> {
        let namespace = &self.namespace;
        let Some((key, row)) = state.subject_key(namespace, subject)?.zip(state.namespace(namespace)) else {
            return Ok(None);
        };
        state.check_protected(state::MaterialId::SubjectKey(key.id))?;
        let kek = self.keyring.namespace_key_of(namespace, namespace_kek(state, row), split_key_set(&key.wrapped).0)?;
        key.unwrap_material(kek.expose(), namespace, subject).map(Some).map_err(|fault| unwrap_failure(&fault))
    }
}
