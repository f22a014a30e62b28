//! Resolves the name in a path to a native key.

use kms::Algorithm;
use kms::vault::{self, Derivation, VaultName};
use proto::kms::v1 as wire;
use state::State;
use state::rows::Mount;
use types::{Action, KeyId, Reason, Refusal};

use crate::call::Call;
use crate::reply::Error;

/// A key's name in a mount, whether or not the key exists.
pub(super) struct KeyPath<'a> {
    pub(super) mount: &'a Mount,
    pub(super) name: VaultName,
}

/// What a handler needs to know about a key before the caller is authorized.
pub(super) struct Key {
    /// `namespaces/{ns}/keys/{key}`.
    pub(super) name: String,
    pub(super) id: KeyId,
    pub(super) algorithm: Algorithm,
    pub(super) is_derived: bool,
}

impl<'a> KeyPath<'a> {
    pub(super) fn new(mount_path: &str, mount: &'a Mount, name: &str) -> Result<Self, Error> {
        vault::check_key_name(name)?;
        Ok(Self { mount, name: VaultName { mount: mount.id, path: [mount_path, name].join("/") } })
    }

    /// Returns the key. If there is none, fails with `NOT_FOUND` only for a caller that may know that.
    pub(super) async fn find(&self, call: &Call<'_>) -> Result<Key, Error> {
        if let Some(key) = self.resolve(&*call.state()?) {
            return Ok(key);
        }
        // This read is linearizable, so it also catches up with a key that was just created through another node.
        let name = format!("{}/keys/{}", parent(self.mount), vault::native_name(self.name.key_name()));
        let read = Box::pin(call.invoke::<wire::Key>(Action::GetKey, wire::GetKeyRequest { name })).await;
        match (self.resolve(&*call.state()?), read) {
            (Some(key), _) => Ok(key),
            (None, Err(refusal)) if refusal.reason != Reason::NotFound => Err(refusal.into()),
            (None, _) => Err(Refusal::new(Reason::NotFound, "encryption key not found").into()),
        }
    }

    fn resolve(&self, state: &State) -> Option<Key> {
        let (namespace, name) = (&self.mount.namespace, self.name.key_name());
        let named = state.key_by_vault_name(&self.name).map(|(name, key)| (name.clone(), key));
        let (name, key) = named.or_else(|| state.key_by_native_name(namespace, name))?;
        Some(Key {
            name: format!("namespaces/{namespace}/keys/{name}"),
            id: key.id,
            algorithm: key.algorithm,
            is_derived: key.derivation() != Derivation::None,
        })
    }
}

impl Key {
    /// Returns `namespaces/{ns}`.
    pub(super) fn parent(&self) -> String {
        self.name.rsplit_once("/keys/").map_or("", |(parent, _)| parent).to_owned()
    }
}

/// Returns the resource name of a mount's namespace.
pub(super) fn parent(mount: &Mount) -> String {
    format!("namespaces/{}", mount.namespace)
}
