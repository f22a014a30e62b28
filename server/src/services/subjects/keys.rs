//! Hashes subject IDs, and generates and unwraps the keys of subjects. Unwrapped keys are never cached.

use std::sync::Arc;

use ::kms::KeyMaterial;
use ::kms::subject::{SubjectHasher, SubjectKey};
use crypto::LockedSecret;
use state::State;
use types::{NamespaceName, Refusal, SubjectHash};

use crate::keystore::keyring::{Keyring, namespace_kek, unwrap_failure};

/// The secrets of one namespace that a call about its subjects needs.
pub(super) struct SubjectKeys {
    namespace: NamespaceName,
    kek: Arc<LockedSecret>,
    hasher: SubjectHasher,
}

impl SubjectKeys {
    /// Unwraps the namespace's key-encryption key. Fails if the namespace is missing or destroyed.
    pub(super) fn open(keyring: &Keyring, state: &State, namespace: &NamespaceName) -> Result<Self, Refusal> {
        let row = state.namespace(namespace).ok_or_else(|| Refusal::not_found("namespace", namespace))?;
        // A namespace that is only scheduled for destruction still has its key, and its subjects can still be held.
        if row.kek_wrapped.is_empty() {
            state.check_not_closed(namespace)?;
        }
        let kek = keyring.namespace_key(namespace, namespace_kek(state, row))?;
        Ok(Self { namespace: namespace.clone(), hasher: SubjectHasher::new(kek.expose()), kek })
    }

    pub(super) fn hash(&self, subject_id: &str) -> Result<SubjectHash, Refusal> {
        self.hasher.hash(subject_id)
    }

    /// Generates and wraps a key for each subject.
    pub(super) fn generate(&self, subjects: impl IntoIterator<Item = SubjectHash>) -> Vec<(SubjectHash, SubjectKey)> {
        let generate = |subject| (subject, SubjectKey::generate(self.kek.expose(), &self.namespace, subject));
        subjects.into_iter().map(generate).collect()
    }

    /// Returns the key that `state` has for a subject, or `None` if the subject does not exist. Fails if it was erased.
    pub(super) fn material(&self, state: &State, subject: SubjectHash) -> Result<Option<KeyMaterial>, Refusal> {
        let key = state.subject_key(&self.namespace, subject)?;
        let material = key.map(|key| key.unwrap_material(self.kek.expose(), &self.namespace, subject));
        material.transpose().map_err(|fault| unwrap_failure(&fault))
    }
}
