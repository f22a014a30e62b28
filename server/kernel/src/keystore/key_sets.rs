//! Generates the key set that a compromise recovery switches to, and unwraps previous cluster keys
//! (`docs/spec/compromise-recovery.md`).
//!
//! Each replaced key is wrapped under its successor, so a root key rotation rewraps only the current keys. Previous
//! keys may be used to unwrap what they wrapped, but never to wrap.

use crypto::sign::P256Signer;
use crypto::{Secret, SecretBytes, entropy, kdf, wrap};
use kms::wrapping;
use state::rows::PreviousClusterKey;
use state::{KeyReplacement, ReplacedKey, State};
use types::{Refusal, Revision};

use crate::common::errors::{internal, log_internal};
use crate::keystore::api_root;
use crate::keystore::keyring::{Keyring, namespace_kek};

/// The wrapped cluster keys of all key sets.
#[derive(Clone, Copy, Debug)]
pub struct ClusterKeys<'a> {
    /// Epoch of the root key that wraps `current`.
    pub epoch: u32,
    /// The wrapped cluster key.
    pub current: &'a [u8],
    /// The cluster keys that a compromise recovery has replaced.
    pub previous: &'a [PreviousClusterKey],
}

impl<'a> ClusterKeys<'a> {
    /// Returns the cluster keys of `state`.
    ///
    /// # Errors
    /// Fails if the cluster is not initialized.
    pub fn of(state: &'a State) -> Result<Self, Refusal> {
        let row = state.require_cluster()?;
        Ok(Self { epoch: state.root_epoch(), current: &row.key_wrapped, previous: state.previous_cluster_keys() })
    }
}

impl Keyring {
    /// Unwraps the cluster key (PKCS#8) of a key set: [`State::key_set`] for the current key, or a position in
    /// [`State::previous_cluster_keys`].
    ///
    /// # Errors
    /// Fails if there is no such key set or a key cannot be unwrapped.
    pub fn cluster_key_of(&self, keys: ClusterKeys<'_>, key_set: u32) -> Result<SecretBytes, Refusal> {
        let to_unwrap = keys.previous.get(key_set as usize..).ok_or_else(|| log_internal("unknown key set"))?;
        let mut key = self.cluster_key(keys.epoch, keys.current)?;
        for previous in to_unwrap.iter().rev() {
            let wrapping_key = previous_key_wrapping_key(&key);
            key = wrap::unwrap(wrapping_key.expose(), &associated_data(&previous.spki), &previous.key_wrapped)
                .map_err(log_internal)?;
        }
        Ok(key)
    }
}

/// Derives from a cluster key (PKCS#8) the key for the purpose that `info` names.
pub(crate) fn derive(cluster_key: &SecretBytes, info: &[&[u8]]) -> Secret<32> {
    kdf::extract_sha512(b"chancery cluster key v1", cluster_key.expose()).expand(info)
}

/// Generates the next key set and API root for the recovery that started at the entry `recovery`. There may be
/// thousands of namespaces, so call this on a blocking thread.
///
/// # Errors
/// Fails if a current key cannot be unwrapped.
pub fn generate_replacement(keyring: &Keyring, state: &State, recovery: Revision) -> Result<KeyReplacement, Refusal> {
    let root_epoch = state.root_epoch();
    let key_set = state.key_set();
    let namespace_keys = state.undestroyed_namespaces().map(|(name, row)| {
        let old = keyring.unwrap_namespace_key(name, namespace_kek(state, row))?;
        let new = entropy::secret::<32>();
        let wrapped = keyring.wrap_namespace_key(root_epoch, name, new.expose())?;
        let previous_wrapped =
            wrapping::wrap_previous_namespace_key(new.expose(), name, key_set, entropy::array(), old.expose());
        Ok((name.clone(), ReplacedKey { wrapped, previous_wrapped }))
    });
    let namespace_keys = namespace_keys.collect::<Result<Vec<_>, Refusal>>()?;

    let cluster = state.cluster().ok_or_else(|| internal("the cluster is not initialized"))?;
    let signer = P256Signer::generate();
    let old = keyring.cluster_key(root_epoch, &cluster.key_wrapped)?;
    let new = signer.to_pkcs8();
    Ok(KeyReplacement {
        recovery,
        root_epoch,
        cluster_spki: signer.spki_der(),
        cluster_key: ReplacedKey {
            wrapped: keyring.wrap_cluster_key(root_epoch, &new)?,
            previous_wrapped: wrap_previous(&new, &cluster.spki, &old)?,
        },
        namespace_keys,
        api_root: api_root::generate_under(&new, key_set.saturating_add(1))?,
    })
}

/// Wraps the cluster key `previous`, whose public key is `spki`, under its successor. Both are PKCS#8.
pub(super) fn wrap_previous(successor: &SecretBytes, spki: &[u8], previous: &SecretBytes) -> Result<Vec<u8>, Refusal> {
    let wrapping_key = previous_key_wrapping_key(successor);
    wrap::wrap(wrapping_key.expose(), entropy::array(), &associated_data(spki), previous.expose()).map_err(internal)
}

fn previous_key_wrapping_key(successor: &SecretBytes) -> Secret<32> {
    derive(successor, &[b"previous cluster key"])
}

fn associated_data(spki: &[u8]) -> Vec<u8> {
    [b"chancery previous cluster key v1".as_slice(), &ca::spki_hash(spki).0].concat()
}
