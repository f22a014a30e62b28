//! What a request needs permission for. Most requests need one [`Access`]; a batch or a re-encryption needs several.

use std::collections::BTreeMap;

use kms::{Algorithm, RecipientPublicKey};
use policy::{Resource, Settings};
use state::State;
use types::{Action, KeyName, NamespaceName};

use super::target::Target;
use crate::limits::{CONTEXT_PAIRS_MAX, VAULT_MESSAGE_BYTES_MAX};

/// An action on a target, with the parts of the request that policies can read.
#[derive(Clone, Debug)]
pub struct Access {
    /// What the caller wants to do.
    pub action: Action,
    /// The resource that it acts on.
    pub target: Target,
    /// The request's encryption context. Empty if it has none.
    pub encryption_context: BTreeMap<String, String>,
    /// The key that the response's plaintext is encrypted to.
    pub recipient: Option<RecipientPublicKey>,
    /// The settings that the request would leave on the target.
    pub settings: Settings,
    /// The algorithm of a key that the request creates.
    pub new_algorithm: Option<Algorithm>,
}

impl Access {
    /// Creates an access that has no attributes of the request.
    pub fn new(action: Action, target: &Target) -> Self {
        let encryption_context = BTreeMap::new();
        let settings = Settings::default();
        Self { action, target: target.clone(), encryption_context, recipient: None, settings, new_algorithm: None }
    }

    /// Adds the encryption context. One that is too large is left out, because the handler rejects it.
    pub fn with_context(mut self, pairs: &BTreeMap<String, String>) -> Self {
        let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        if pairs.len() <= CONTEXT_PAIRS_MAX && bytes <= VAULT_MESSAGE_BYTES_MAX {
            self.encryption_context = pairs.clone();
        }
        self
    }

    /// Adds the request's `recipient_public_key`. A malformed one is left out, because the handler rejects it.
    pub fn with_recipient(mut self, public_key: &[u8]) -> Self {
        if !public_key.is_empty() {
            self.recipient = RecipientPublicKey::parse(public_key).ok();
        }
        self
    }

    /// Like [`Self::with_recipient`], for each access of a batch.
    pub fn all_with_recipient(accesses: Vec<Self>, public_key: &[u8]) -> Vec<Self> {
        accesses.into_iter().map(|access| access.with_recipient(public_key)).collect()
    }

    /// Adds the settings that the request would leave on the target.
    pub fn with_settings(self, settings: Settings) -> Self {
        Self { settings, ..self }
    }

    /// Returns one access per encryption context of a batch. An empty batch gets one too, so that it is authorized.
    pub fn for_contexts<'a>(
        action: Action,
        target: &Target,
        contexts: impl Iterator<Item = &'a BTreeMap<String, String>>,
    ) -> Vec<Self> {
        let mut contexts: Vec<_> = contexts.collect();
        contexts.dedup();
        if contexts.is_empty() {
            return vec![Self::new(action, target)];
        }
        contexts.into_iter().map(|pairs| Self::new(action, target).with_context(pairs)).collect()
    }

    /// Returns the target as policies see it. A key or entry that is being created has the requested attributes, so
    /// that the decision does not reveal whether the name is taken.
    pub fn resource(&self, state: &State) -> Resource {
        let new_labels = || self.settings.labels.clone().unwrap_or_default();
        let key_resource = |namespace: &NamespaceName, name: KeyName, key: Option<&kms::Key>| {
            let (labels, algorithm) = match self.action {
                Action::CreateKey | Action::ImportKey => (new_labels(), self.new_algorithm),
                _ => (key.map(|key| key.labels.clone()).unwrap_or_default(), key.map(|key| key.algorithm)),
            };
            let algorithm = algorithm.map(algorithm_name).unwrap_or_default();
            Resource::Key { namespace: namespace.clone(), name, labels, algorithm }
        };
        match &self.target {
            Target::Cluster
            | Target::Agent(_)
            | Target::Operator(_)
            | Target::IdentityProvider(_)
            | Target::Named(_) => Resource::Cluster,
            Target::Namespace(ns) => Resource::Namespace(ns.clone()),
            Target::Key(ns, key) | Target::Aliased(ns, _, Some(key)) | Target::Ciphertext(ns, Some(key)) => {
                key_resource(ns, key.clone(), state.key(ns, key))
            }
            Target::Aliased(ns, _, None) | Target::Ciphertext(ns, None) => KeyName::parse("unknown")
                .map_or_else(|_| Resource::Namespace(ns.clone()), |key| key_resource(ns, key, None)),
            Target::Alias(ns, alias) => Resource::Alias(ns.clone(), alias.clone()),
            Target::Entry(ns, name) => {
                let labels = match self.action {
                    Action::CreateEntry => new_labels(),
                    _ => state.entry(ns, name).map(|entry| entry.spec().labels.clone()).unwrap_or_default(),
                };
                Resource::Entry { namespace: ns.clone(), name: name.clone(), labels }
            }
        }
    }
}

/// Returns the algorithm as the CLI spells it, such as `aes-256-gcm`.
fn algorithm_name(algorithm: Algorithm) -> String {
    algorithm.as_str().chars().map(|c| if c == '_' { '-' } else { c.to_ascii_lowercase() }).collect()
}
