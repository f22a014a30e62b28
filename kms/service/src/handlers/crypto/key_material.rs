//! Checks whether key versions are usable and unwraps their material for cryptographic operations.

use std::sync::Arc;

use ::kms::wrapping::MaterialWrapContext;
use ::kms::{Key, KeyMaterial, KeyVersion, Origin, VersionState, invalid_ciphertext};
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::query::QueryContext;
use kernel::pipeline::target::Target;
use state::{MaterialId, State};
use types::{KeyId, KeyName, NamespaceName, Reason, Refusal};

use crate::handlers::keys::find_key;

/// A per-call cache of one key's material. A version is checked and unwrapped once for consecutive items.
pub(crate) struct MaterialCache<'a> {
    context: &'a QueryContext<'a>,
    namespace: &'a NamespaceName,
    key: &'a KeyName,
    /// `None` if the key does not exist.
    id: Option<KeyId>,
    last: Option<(u32, Result<Arc<KeyMaterial>, Refusal>)>,
}

impl<'a> MaterialCache<'a> {
    pub(crate) fn new(context: &'a QueryContext<'a>, (namespace, key): (&'a NamespaceName, &'a KeyName)) -> Self {
        let id = context.state.key(namespace, key).map(|key| key.id);
        Self { context, namespace, key, id, last: None }
    }

    /// Checks that `id`, taken from a ciphertext, is the ID of this key.
    pub(crate) fn check_key_id(&self, id: KeyId) -> Result<(), Refusal> {
        if self.id == Some(id) { Ok(()) } else { Err(invalid_ciphertext()) }
    }

    /// Returns the material of a version, if that version is currently usable. Only the last version is kept, because
    /// it is in locked memory, which all tenants share.
    pub(crate) fn get(&mut self, version: u32) -> Result<Arc<KeyMaterial>, Refusal> {
        let last = self.last.take().filter(|(last, _)| *last == version);
        let last = last.unwrap_or_else(|| (version, self.get_uncached(version)));
        self.last.insert(last).1.clone()
    }

    /// Like [`Self::get`], for a call that must hold no material while it waits for its next turn.
    pub(crate) fn get_uncached(&self, version: u32) -> Result<Arc<KeyMaterial>, Refusal> {
        material(self.context, self.namespace, self.key, version)
    }

    /// Like [`Self::get`], for the key version that a ciphertext or MAC names. If that version is not usable and
    /// `is_authentic` confirms that it produced the input, adds a denied use to the audit record.
    pub(crate) fn get_for_input(
        &mut self,
        version: u32,
        is_authentic: impl FnOnce(&KeyMaterial) -> bool,
    ) -> Result<Arc<KeyMaterial>, Refusal> {
        self.get(version).inspect_err(|refusal| {
            if self.denied_material(version, refusal).is_some_and(|material| is_authentic(&material)) {
                self.record_denied(version);
            }
        })
    }

    /// Returns the material of a denied version that has not been destroyed. Use the material only to check whether the
    /// client's input is authentic. Never return data computed with it to the client.
    pub(crate) fn denied_material(&self, version: u32, refusal: &Refusal) -> Option<Arc<KeyMaterial>> {
        let Self { context, namespace: ns, key, .. } = *self;
        let (key, row) = denied_version(context, (ns, key), version, refusal)?;
        unwrap_material(context.unsealed, &context.state, (ns, key), (version, row)).ok()
    }

    /// Records that the call needed a version that was denied.
    pub(crate) fn record_denied(&self, version: u32) {
        self.context.denied_versions.add(self.namespace, self.key, version, 1);
    }
}

/// Returns the material of a version, if that version is currently usable.
pub(crate) fn material(
    context: &QueryContext<'_>,
    ns: &NamespaceName,
    key_name: &KeyName,
    number: u32,
) -> Result<Arc<KeyMaterial>, Refusal> {
    material_in(context.unsealed, &context.state, ns, key_name, number)
}

/// Like [`material`], for callers without a query context.
pub(crate) fn material_in(
    unsealed: &UnsealedNode,
    state: &State,
    ns: &NamespaceName,
    key_name: &KeyName,
    number: u32,
) -> Result<Arc<KeyMaterial>, Refusal> {
    let (key, row) = usable_version(state, ns, key_name, number)?;
    unwrap_material(unsealed, state, (ns, key), (number, row))
}

/// Unwraps a version's material without checking that the version is usable.
fn unwrap_material(
    unsealed: &UnsealedNode,
    state: &State,
    (ns, key): (&NamespaceName, &Key),
    (number, row): (u32, &KeyVersion),
) -> Result<Arc<KeyMaterial>, Refusal> {
    let binding = MaterialWrapContext { namespace: ns, key_id: key.id, version: number, algorithm: key.algorithm };
    unsealed.keyring.material(state, binding, &row.wrapped)
}

/// Returns the key and version if `refusal` means that the version is not usable.
///
/// The caller should verify the input against this version before recording a denied use. Otherwise any user of the key
/// could forge input to make a version look in use, which blocks its destruction.
///
/// A destroyed version has no material to verify against, and no destruction left to block. For such a version, this
/// function records the denied use itself and returns `None`.
pub(crate) fn denied_version<'a>(
    context: &'a QueryContext<'_>,
    (ns, name): (&NamespaceName, &KeyName),
    number: u32,
    refusal: &Refusal,
) -> Option<(&'a Key, &'a KeyVersion)> {
    let key = context.state.key(ns, name).filter(|_| refusal.reason.is_version_unusable())?;
    let row = context.state.key_version(&key.id, number)?;
    if row.state == VersionState::Destroyed {
        context.denied_versions.add(ns, name, number, 1);
        return None;
    }
    Some((key, row))
}

/// Like [`usable_version`], but records a denied use if the version is not usable. Use it when the input has already
/// been verified, or the request is for the version itself.
pub(crate) fn require_version<'a>(
    context: &'a QueryContext<'_>,
    ns: &NamespaceName,
    key: &KeyName,
    number: u32,
) -> Result<(&'a Key, &'a KeyVersion), Refusal> {
    usable_version(&context.state, ns, key, number).inspect_err(|refusal| {
        if denied_version(context, (ns, key), number, refusal).is_some() {
            context.denied_versions.add(ns, key, number, 1);
        }
    })
}

/// Returns the key and version, if that version is usable in `state`.
pub(crate) fn usable_version<'a>(
    state: &'a State,
    ns: &NamespaceName,
    key_name: &KeyName,
    number: u32,
) -> Result<(&'a Key, &'a KeyVersion), Refusal> {
    let key = find_key(state, ns, key_name)?;
    state.check_usable(ns)?;
    let Some(row) = state.key_version(&key.id, number) else {
        // Check the key first, so that a disabled key does not reveal which versions exist.
        key.check_usable()?;
        return Err(unknown_version(number));
    };
    key.check_version_usable(number, row)?;
    // The keyring checks this before it unwraps, but may have cached the version while it was pre-active.
    state.check_protected(MaterialId::KeyVersion(key.id, number))?;
    Ok((key, row))
}

/// Returns the error for input that names a version that the key does not have. Only a caller that may use the key gets
/// this far.
fn unknown_version(number: u32) -> Refusal {
    let text = format!(
        "the key has no version {number}: the input is damaged, or the cluster was restored to an earlier time"
    );
    Refusal::new(Reason::InvalidCiphertext, text)
}

/// Returns true if the version is unknown, pre-active or unprotected here, in which case a node with a newer state may
/// already have used it.
pub(crate) fn may_be_lagging(state: &State, key: KeyId, number: u32) -> bool {
    state.key_version(&key, number).is_none_or(|row| row.state == VersionState::PreActive)
        || is_unprotected(state, key, number)
}

/// Returns whether converting data from one version of a key to another could disclose it. Someone outside the cluster
/// may have an imported or exportable version, and an older one may have been replaced because it leaked.
pub(crate) fn may_expose(state: &State, key: &Key, from: u32, to: u32) -> bool {
    let is_imported = || state.key_version(&key.id, to).is_some_and(|row| row.origin != Origin::Generated);
    to != from && (to < from || key.exportable || is_imported())
}

/// Returns true if the version is above this node's protected index.
pub(crate) fn is_unprotected(state: &State, key: KeyId, number: u32) -> bool {
    state.check_protected(MaterialId::KeyVersion(key, number)).is_err()
}

/// Returns true if the key or alias is unknown or unprotected here. It may just have been created through another node.
pub(crate) fn is_key_missing(state: &StateView, full_name: &str) -> bool {
    let is_missing = |(ns, name)| state.key(&ns, &name).is_none_or(|key| is_unprotected(state, key.id, key.primary));
    Target::resolve_key(state, full_name).is_ok_and(|target| target.key().map_or(true, is_missing))
}
