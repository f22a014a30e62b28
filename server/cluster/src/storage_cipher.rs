//! Encryption of everything that Raft writes to disk (the equivalent of Vault's barrier).
//!
//! Records use AES-256-GCM under a writer key that is specific to one process and one root key. `storage key =
//! HKDF(root, "storage")`. Each process start and each root key change generates a 32-byte salt. The writer key is
//! `HKDF(storage key, salt)`, with the node ID and the file kind in the info, and the nonce is a counter.
//!
//! Each record stores its epoch, salt and counter. A nonce therefore never repeats under a key, even when a torn tail
//! is truncated and rewritten, and the usage limit for random nonces does not apply. Record format:
//! `1 | epoch(u32 BE) | salt(32) | counter(u64 BE) | ciphertext | tag`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crypto::aead::Key;
use crypto::kdf::Prk;
use crypto::locked::LockError;
use crypto::{LockedSecret, kdf};
use kernel::keystore::root_key::Root;
use parking_lot::RwLock;
use raft::{FileKind, RecordAuthError, RecordCipher};
use types::NodeId;

const FORMAT: u8 = 1;
const EPOCH_BYTES: usize = 4;
const SALT_BYTES: usize = 32;
const COUNTER_BYTES: usize = 8;
const HEADER_BYTES: usize = 1 + EPOCH_BYTES + SALT_BYTES + COUNTER_BYTES;
/// Maximum number of cached decryption keys. Each earlier process start with records still on disk needs its own.
const READERS_MAX: usize = 256;

/// Identifies a decryption key by epoch, file kind and the salt of the process that wrote the record.
type ReaderKeyId = (u32, u8, [u8; SALT_BYTES]);

/// Encrypts and decrypts one node's Raft files.
pub(crate) struct StorageCipher {
    node: NodeId,
    /// The storage key of each epoch that can still be read.
    storage_keys: RwLock<BTreeMap<u32, LockedSecret>>,
    writer: RwLock<Arc<Writer>>,
    /// Decryption keys, derived on first use.
    reader_keys: RwLock<BTreeMap<ReaderKeyId, Arc<Key>>>,
    /// Number of records read whose epoch differed from the write epoch.
    old_epoch_reads: AtomicU64,
}

/// The keys and nonce counter used to encrypt new records.
struct Writer {
    epoch: u32,
    salt: [u8; SALT_BYTES],
    keys: [(FileKind, Key); 3],
    counter: AtomicU64,
}

/// This node has no root key for the given epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this node has no root key for epoch {0}")]
pub(crate) struct NoSuchEpoch(pub(crate) u32);

impl StorageCipher {
    /// Creates a cipher that encrypts under `active` and can also decrypt records written under `older`.
    ///
    /// # Errors
    /// Fails if memory for the storage keys cannot be locked.
    pub(crate) fn new(older: &[&Root], active: &Root, node: NodeId) -> Result<Self, LockError> {
        let active_key = storage_key(active)?;
        let writer = Writer::new(active.epoch, &active_key, node);
        let mut storage = older
            .iter()
            .map(|root| Ok((root.epoch, storage_key(root)?)))
            .collect::<Result<BTreeMap<_, _>, LockError>>()?;
        storage.insert(active.epoch, active_key);
        Ok(Self {
            node,
            storage_keys: RwLock::new(storage),
            writer: RwLock::new(Arc::new(writer)),
            reader_keys: RwLock::default(),
            old_epoch_reads: AtomicU64::new(0),
        })
    }

    /// Adds a root key for decryption.
    ///
    /// # Errors
    /// Fails if memory for its storage key cannot be locked.
    pub(crate) fn add_root_key(&self, root: &Root) -> Result<(), LockError> {
        let key = storage_key(root)?;
        self.storage_keys.write().insert(root.epoch, key);
        self.evict_reader_keys(root.epoch);
        Ok(())
    }

    /// Encrypts new records under `epoch`.
    ///
    /// Writes in flight may still use the previous epoch. To find where the new epoch begins, read the end of the log
    /// after this call and wait for one more entry.
    ///
    /// # Errors
    /// Returns [`NoSuchEpoch`] if the root key for `epoch` has not been added.
    pub(crate) fn set_write_epoch(&self, epoch: u32) -> Result<(), NoSuchEpoch> {
        let storage = self.storage_keys.read();
        let key = storage.get(&epoch).ok_or(NoSuchEpoch(epoch))?;
        let mut writer = self.writer.write();
        if writer.epoch != epoch {
            *writer = Arc::new(Writer::new(epoch, key, self.node));
        }
        Ok(())
    }

    /// Wipes the keys of an epoch that has no records left. Does nothing for the write epoch.
    pub(crate) fn remove_epoch(&self, epoch: u32) {
        if self.writer.read().epoch != epoch {
            self.storage_keys.write().remove(&epoch);
            self.evict_reader_keys(epoch);
        }
    }

    /// Returns how many records were read whose epoch differed from the write epoch. If reading all files does not
    /// increase this count, the older keys are no longer needed.
    pub(crate) fn old_epoch_reads(&self) -> u64 {
        self.old_epoch_reads.load(Ordering::Acquire)
    }

    fn evict_reader_keys(&self, epoch: u32) {
        let mut readers = self.reader_keys.write();
        readers.retain(|(key_epoch, _, _), _| *key_epoch != epoch);
    }

    fn reader_key(&self, epoch: u32, kind: FileKind, salt: [u8; SALT_BYTES]) -> Result<Arc<Key>, RecordAuthError> {
        let id = (epoch, kind_byte(kind), salt);
        if let Some(key) = self.reader_keys.read().get(&id) {
            return Ok(Arc::clone(key));
        }
        let storage = self.storage_keys.read();
        let storage_key = storage.get(&epoch).ok_or(RecordAuthError)?;
        let key = Arc::new(derive_file_key(&kdf::extract_sha512(&salt, storage_key.expose()), self.node, kind));
        let mut keys = self.reader_keys.write();
        if keys.len() >= READERS_MAX {
            keys.pop_first();
        }
        keys.insert(id, Arc::clone(&key));
        Ok(key)
    }
}

impl Writer {
    fn new(epoch: u32, storage: &LockedSecret, node: NodeId) -> Self {
        let salt = crypto::entropy::array();
        let prk = kdf::extract_sha512(&salt, storage.expose());
        let keys = [FileKind::Log, FileKind::Snapshot, FileKind::Watermark]
            .map(|kind| (kind, derive_file_key(&prk, node, kind)));
        Self { epoch, salt, keys, counter: AtomicU64::new(0) }
    }
}

impl RecordCipher for StorageCipher {
    #[expect(
        clippy::expect_used,
        reason = "records are far below the 64 GiB limit of AES-GCM, the only way this can fail"
    )]
    fn encrypt(&self, kind: FileKind, aad: &[u8], plain: &[u8]) -> Vec<u8> {
        let writer = Arc::clone(&self.writer.read());
        let counter = writer.counter.fetch_add(1, Ordering::Relaxed);
        let mut body = plain.to_vec();
        let key = writer.keys.iter().find(|(key_kind, _)| *key_kind == kind).map(|(_, key)| key);
        let key = key.expect("every file kind has a writer key");
        key.seal(nonce(counter), aad, &mut body).expect("record is below the AES-GCM size limit");
        let mut record = Vec::with_capacity(HEADER_BYTES + body.len());
        record.push(FORMAT);
        record.extend_from_slice(&writer.epoch.to_be_bytes());
        record.extend_from_slice(&writer.salt);
        record.extend_from_slice(&counter.to_be_bytes());
        record.append(&mut body);
        record
    }

    fn decrypt(&self, kind: FileKind, aad: &[u8], record: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        let (format, rest) = record.split_first().ok_or(RecordAuthError)?;
        let (epoch, rest) = rest.split_first_chunk::<EPOCH_BYTES>().ok_or(RecordAuthError)?;
        let (salt, rest) = rest.split_first_chunk::<SALT_BYTES>().ok_or(RecordAuthError)?;
        let (counter, body) = rest.split_first_chunk::<COUNTER_BYTES>().ok_or(RecordAuthError)?;
        if *format != FORMAT {
            return Err(RecordAuthError);
        }
        let epoch = u32::from_be_bytes(*epoch);
        if epoch != self.writer.read().epoch {
            self.old_epoch_reads.fetch_add(1, Ordering::Release);
        }
        let mut plain = body.to_vec();
        let key = self.reader_key(epoch, kind, *salt)?;
        key.open(nonce(u64::from_be_bytes(*counter)), aad, &mut plain).map_err(|_| RecordAuthError)?;
        Ok(plain)
    }
}

impl std::fmt::Debug for StorageCipher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StorageCipher(redacted)")
    }
}

fn storage_key(root: &Root) -> Result<LockedSecret, LockError> {
    LockedSecret::new(root.derive(&[b"storage"]).expose())
}

const fn kind_byte(kind: FileKind) -> u8 {
    match kind {
        FileKind::Log => 1,
        FileKind::Snapshot => 2,
        FileKind::Watermark => 3,
    }
}

/// Derives the key for one salt, node and file kind.
fn derive_file_key(prk: &Prk, node: NodeId, kind: FileKind) -> Key {
    Key::new(prk.expand(&[b"chancery storage writer v1", &node.0.to_be_bytes(), &[kind_byte(kind)]]).expose())
}

/// Builds the nonce for `counter`. Nonces never repeat under a key, because the counter only grows and each writer has
/// a new salt.
fn nonce(counter: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    if let Some(tail) = nonce.last_chunk_mut::<8>() {
        *tail = counter.to_be_bytes();
    }
    nonce
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope(root: &Root, node: u64) -> StorageCipher {
        StorageCipher::new(&[], root, NodeId(node)).expect("locks")
    }

    #[test]
    fn both_epochs_decrypt_until_older_is_removed() {
        let old = Root::generate(1).expect("locks");
        let new = Root::generate(2).expect("locks");
        let running = envelope(&old, 1);
        let before = running.encrypt(FileKind::Log, b"place", b"before");
        assert_eq!(running.set_write_epoch(2), Err(NoSuchEpoch(2)));
        running.add_root_key(&new).expect("locks");
        let staged = running.encrypt(FileKind::Log, b"place", b"staged");
        running.set_write_epoch(2).expect("epoch 2 was added");
        let after = running.encrypt(FileKind::Log, b"place", b"after");
        let restarted = StorageCipher::new(&[&old], &new, NodeId(1)).expect("locks");
        for node in [&running, &restarted] {
            assert_eq!(node.decrypt(FileKind::Log, b"place", &before).as_deref(), Ok(b"before".as_slice()));
            assert_eq!(node.decrypt(FileKind::Log, b"place", &after).as_deref(), Ok(b"after".as_slice()));
        }
        // Records from before the switch need only the old key, and later records need only the new one.
        assert!(envelope(&old, 1).decrypt(FileKind::Log, b"place", &staged).is_ok());
        assert!(envelope(&old, 1).decrypt(FileKind::Log, b"place", &after).is_err());
        assert!(envelope(&new, 1).decrypt(FileKind::Log, b"place", &after).is_ok());
        running.remove_epoch(2);
        running.remove_epoch(1);
        assert_eq!(running.decrypt(FileKind::Log, b"place", &before), Err(RecordAuthError));
        assert!(running.decrypt(FileKind::Log, b"place", &after).is_ok(), "the write epoch is not removed");
    }

    #[test]
    fn records_survive_restart_and_are_bound_to_context() {
        let root = Root::generate(1).expect("locks");
        let first = envelope(&root, 1);
        let sealed = first.encrypt(FileKind::Log, b"place", b"payload");
        assert_eq!(envelope(&root, 1).decrypt(FileKind::Log, b"place", &sealed).as_deref(), Ok(b"payload".as_slice()));
        assert_eq!(envelope(&root, 2).decrypt(FileKind::Log, b"place", &sealed), Err(RecordAuthError));
        assert_eq!(first.decrypt(FileKind::Snapshot, b"place", &sealed), Err(RecordAuthError));
        assert_eq!(first.decrypt(FileKind::Log, b"other", &sealed), Err(RecordAuthError));
        let other = Root::generate(1).expect("locks");
        assert_eq!(envelope(&other, 1).decrypt(FileKind::Log, b"place", &sealed), Err(RecordAuthError));
    }

    #[test]
    fn modified_or_truncated_records_are_rejected() {
        let root = Root::generate(1).expect("locks");
        let envelope = envelope(&root, 1);
        let sealed = envelope.encrypt(FileKind::Log, b"place", b"payload");
        for bit in 0..sealed.len() * 8 {
            let mut changed = sealed.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(envelope.decrypt(FileKind::Log, b"place", &changed), Err(RecordAuthError), "bit {bit}");
        }
        for length in 0..sealed.len() {
            assert_eq!(envelope.decrypt(FileKind::Log, b"place", &sealed[..length]), Err(RecordAuthError));
        }
    }

    #[test]
    fn no_two_records_share_key_and_nonce() {
        let root = Root::generate(1).expect("locks");
        let first = envelope(&root, 1);
        let second = envelope(&root, 1);
        let salt = |cipher: &StorageCipher| cipher.writer.read().salt;
        assert_ne!(salt(&first), salt(&second));
        let a = first.encrypt(FileKind::Log, b"", b"same");
        let b = first.encrypt(FileKind::Log, b"", b"same");
        assert_ne!(a[37..45], b[37..45]);
    }
}
