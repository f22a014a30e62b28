//! Storage for the private keys of this node's authorities.
//!
//! Each authority has one key for certificates and one for JWTs. The keys are generated on this node, stored encrypted
//! on its disk, and never written to the Raft log. They survive a restart. If the file is lost or damaged, the
//! affected authorities stop signing but stay in the bundle until their SVIDs expire, and the node generates new ones.
//! The replicated state alone decides when an authority may sign.

use std::collections::BTreeMap;
use std::sync::Arc;

use ca::{Authority, IssueError};
use crypto::Secret;
use crypto::sign::P256Signer;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use types::{ClusterId, NodeId, SpkiHash, Time};
use zeroize::Zeroize;

use crate::common::data_dir::{DataDir, DataDirError};
use crate::keystore::root_key::Root;

const FILE: &str = "authority.sealed";
/// The number of unneeded keys at which they are deleted.
const UNNEEDED_KEYS_MAX: usize = 12;

/// The private keys of this node's authorities.
pub struct CaKeyStore {
    /// The root key epoch and the derived key that encrypts the file.
    wrapping_key: RwLock<(u32, Secret<32>)>,
    aad: Vec<u8>,
    keys: RwLock<BTreeMap<SpkiHash, Arc<P256Signer>>>,
    /// The most recently used issuer. Cached because parsing its certificate takes half as long as signing one.
    issuer: RwLock<Option<Arc<Issuer>>>,
}

/// One of this node's authorities, ready to sign.
pub type Issuer = ca::Issuer<Arc<P256Signer>>;

/// An error loading or saving the authority keys.
#[derive(Debug, thiserror::Error)]
pub enum CaKeyStoreError {
    /// The file was decrypted, so it is authentic, but its contents cannot be parsed.
    #[error("cannot parse the keys in authority.sealed: it may have been written by another version")]
    Malformed,
    /// The keys cannot be encoded or encrypted.
    #[error("cannot encrypt this node's authority keys: {0}")]
    Encrypt(String),
    /// The file cannot be read or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// The plaintext contents of the key file.
#[derive(Serialize, Deserialize)]
struct KeyFile {
    /// PKCS#8 DER of each key.
    keys: Vec<Vec<u8>>,
}

impl CaKeyStore {
    /// Loads the stored keys, which may be encrypted under any of `roots`, and re-encrypts them under `active` if
    /// necessary. A file that cannot be decrypted counts as empty.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read, parsed or rewritten.
    pub fn open(
        data_dir: &DataDir,
        roots: &[Arc<Root>],
        active: &Root,
        cluster: ClusterId,
        node: NodeId,
    ) -> Result<Self, CaKeyStoreError> {
        let aad = [b"chancery authority keys v1".as_slice(), &cluster.0, &node.0.to_be_bytes()].concat();
        let decrypted = data_dir.read_private(FILE)?.and_then(|ciphertext| {
            let decrypted = roots.iter().find_map(|root| {
                let plain = crypto::wrap::unwrap(derive_wrapping_key(root).expose(), &aad, &ciphertext).ok()?;
                Some((root.epoch, plain))
            });
            if decrypted.is_none() {
                tracing::error!("{FILE} is damaged: this node replaces its authorities by itself; check its disk");
            }
            decrypted
        });
        let (epoch, keys) = match decrypted {
            None => (active.epoch, BTreeMap::new()),
            Some((epoch, plain)) => {
                let stored: KeyFile = postcard::from_bytes(plain.expose()).map_err(|_| CaKeyStoreError::Malformed)?;
                (epoch, stored.keys.iter().map(|pkcs8| parse_key(pkcs8)).collect::<Result<_, _>>()?)
            }
        };
        let key_store = Self {
            wrapping_key: RwLock::new((epoch, derive_wrapping_key(active))),
            aad,
            keys: RwLock::new(keys),
            issuer: RwLock::default(),
        };
        key_store.rewrap(data_dir, active)?;
        Ok(key_store)
    }

    /// Re-encrypts the key file under `root`, unless it already uses that epoch.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn rewrap(&self, data_dir: &DataDir, root: &Root) -> Result<(), CaKeyStoreError> {
        let keys = self.keys.write();
        let mut current = self.wrapping_key.write();
        if current.0 == root.epoch {
            return Ok(());
        }
        let key = derive_wrapping_key(root);
        if !keys.is_empty() {
            write_key_file(data_dir, &keys, &key, &self.aad)?;
        }
        *current = (root.epoch, key);
        Ok(())
    }

    /// Returns the signer for a public key hash, if this node has the private key.
    #[must_use]
    pub fn signer(&self, authority: &SpkiHash) -> Option<Arc<P256Signer>> {
        self.keys.read().get(authority).cloned()
    }

    /// Returns the issuer for `authority`, or `None` if this node does not have its key.
    ///
    /// # Errors
    /// Fails if the authority may not sign at `now`.
    pub fn issuer(&self, authority: &Authority, now: Time) -> Result<Option<Arc<Issuer>>, IssueError> {
        let cached = self.issuer.read().clone();
        if let Some(issuer) = cached.filter(|issuer| *issuer.key() == authority.key) {
            return issuer.check(authority, now).map(|()| Some(issuer));
        }
        let Some(signer) = self.signer(&authority.key) else { return Ok(None) };
        let issuer = Arc::new(Issuer::new(authority, signer, now)?);
        *self.issuer.write() = Some(Arc::clone(&issuer));
        Ok(Some(issuer))
    }

    /// Adds the keys of a new authority. They are written to disk first, because a published authority without its keys
    /// could never sign.
    ///
    /// Keys for which `is_needed` returns false are dropped only once there are many. Dropping them at once is
    /// unsafe, because a proposal that appeared to fail may still be committed.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn add(
        &self,
        data_dir: &DataDir,
        new: [P256Signer; 2],
        is_needed: impl Fn(&SpkiHash) -> bool,
    ) -> Result<(), CaKeyStoreError> {
        let mut keys = self.keys.write();
        let mut updated = keys.clone();
        if updated.keys().filter(|key| !is_needed(key)).count() >= UNNEEDED_KEYS_MAX {
            updated.retain(|key, _| is_needed(key));
        }
        updated.extend(new.map(|signer| (ca::spki_hash(&signer.spki_der()), Arc::new(signer))));
        write_key_file(data_dir, &updated, &self.wrapping_key.read().1, &self.aad)?;
        *keys = updated;
        // The cached issuer may use a key that was just dropped.
        *self.issuer.write() = None;
        Ok(())
    }
}

fn derive_wrapping_key(root: &Root) -> Secret<32> {
    root.derive(&[b"authority"])
}

fn write_key_file(
    data_dir: &DataDir,
    keys: &BTreeMap<SpkiHash, Arc<P256Signer>>,
    wrapping_key: &Secret<32>,
    aad: &[u8],
) -> Result<(), CaKeyStoreError> {
    let keys = keys.values().map(|signer| signer.to_pkcs8().expose().to_vec()).collect();
    let plain = postcard::to_stdvec(&KeyFile { keys }).map_err(|error| CaKeyStoreError::Encrypt(error.to_string()))?;
    let plain = crypto::SecretBytes::from_vec(plain);
    let ciphertext = crypto::wrap::wrap(wrapping_key.expose(), crypto::entropy::array(), aad, plain.expose());
    data_dir.write_private(FILE, &ciphertext.map_err(|error| CaKeyStoreError::Encrypt(error.to_string()))?)?;
    Ok(())
}

impl std::fmt::Debug for CaKeyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CaKeyStore(redacted)")
    }
}

impl Drop for KeyFile {
    fn drop(&mut self) {
        self.keys.iter_mut().for_each(Zeroize::zeroize);
    }
}

fn parse_key(pkcs8: &[u8]) -> Result<(SpkiHash, Arc<P256Signer>), CaKeyStoreError> {
    let signer = P256Signer::from_pkcs8(pkcs8).map_err(|_| CaKeyStoreError::Malformed)?;
    Ok((ca::spki_hash(&signer.spki_der()), Arc::new(signer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds the keys of a new authority and returns the hash of the first.
    fn add(
        key_store: &CaKeyStore,
        data_dir: &DataDir,
        is_needed: impl Fn(&SpkiHash) -> bool,
    ) -> Result<SpkiHash, CaKeyStoreError> {
        let keys = [P256Signer::generate(), P256Signer::generate()];
        let id = ca::spki_hash(&keys[0].spki_der());
        key_store.add(data_dir, keys, is_needed).map(|()| id)
    }

    #[test]
    fn keys_survive_restart_and_are_bound_to_node() {
        let temporary = crate::common::data_dir::tests::temporary();
        let data_dir = DataDir::open(temporary.path()).expect("opens");
        let root = |bytes| Arc::new(Root::new(1, &Secret::from_bytes(bytes)).expect("locks"));
        let key_store =
            |bytes, node| CaKeyStore::open(&data_dir, &[root(bytes)], &root(bytes), ClusterId([1; 16]), NodeId(node));
        let first = key_store([7; 32], 1).expect("opens");
        let id = add(&first, &data_dir, |_| false).expect("add should succeed");
        let again = key_store([7; 32], 1).expect("opens");
        assert!(again.signer(&id).is_some());
        assert!(key_store([8; 32], 1).expect("opens").signer(&id).is_none());
        assert!(key_store([7; 32], 2).expect("opens").signer(&id).is_none());
        for _ in 1..UNNEEDED_KEYS_MAX / 2 {
            add(&again, &data_dir, |_| false).expect("add should succeed");
        }
        assert!(again.signer(&id).is_some());
        add(&again, &data_dir, |_| true).expect("needed keys have no limit");
        add(&again, &data_dir, |key| *key == id).expect("drops unneeded keys");
        let last = key_store([7; 32], 1).expect("opens");
        assert!(last.signer(&id).is_some());
        assert_eq!(last.keys.read().len(), 3);
    }

    #[test]
    fn keys_survive_interrupted_root_key_rotation() {
        let temporary = crate::common::data_dir::tests::temporary();
        let data_dir = DataDir::open(temporary.path()).expect("opens");
        let old = Arc::new(Root::generate(1).expect("locks"));
        let new = Arc::new(Root::generate(2).expect("locks"));
        let both = [Arc::clone(&old), Arc::clone(&new)];
        let open =
            |roots: &[Arc<Root>], active| CaKeyStore::open(&data_dir, roots, active, ClusterId([1; 16]), NodeId(1));
        let key_store = open(&both[..1], &old).expect("opens");
        let id = add(&key_store, &data_dir, |_| false).expect("add should succeed");
        // If re-encryption was interrupted, the next start completes it.
        assert!(open(&both, &old).expect("opens").signer(&id).is_some());
        assert!(open(&both, &new).expect("opens").signer(&id).is_some());
        assert!(open(&both[1..], &new).expect("opens with only the new root key").signer(&id).is_some());
        assert!(
            open(&both[..1], &old).expect("opens").signer(&id).is_none(),
            "the old root key no longer decrypts the file"
        );
        let other = add(&key_store, &data_dir, |_| false).expect("stores under the old root key");
        key_store.rewrap(&data_dir, &new).expect("seals");
        assert!(open(&both[1..], &new).expect("opens").signer(&other).is_some());
    }

    #[test]
    fn unparsable_file_is_not_reported_as_undecryptable() {
        let temporary = crate::common::data_dir::tests::temporary();
        let data_dir = DataDir::open(temporary.path()).expect("opens");
        let roots = [Arc::new(Root::generate(1).expect("locks"))];
        let open = || CaKeyStore::open(&data_dir, &roots, &roots[0], ClusterId([1; 16]), NodeId(1));
        let key = derive_wrapping_key(&roots[0]);
        let aad = open().expect("opens").aad;
        let invalid_key = postcard::to_stdvec(&KeyFile { keys: vec![vec![1, 2, 3]] }).expect("encodes");
        for plain in [vec![0xff], invalid_key] {
            let ciphertext = crypto::wrap::wrap(key.expose(), crypto::entropy::array(), &aad, &plain).expect("wraps");
            data_dir.write_private(FILE, &ciphertext).expect("writes");
            assert!(matches!(open(), Err(CaKeyStoreError::Malformed)));
        }
    }
}
