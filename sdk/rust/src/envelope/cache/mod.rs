//! Data key caching, which lets one request to the service cover many encryptions or decryptions.
//!
//! The semantics match the AWS Encryption SDK's caching materials manager. Reuse does not weaken the encryption: each
//! message gets its own key, derived from the data key and 32 fresh random bytes (`docs/spec/ciphertext.md`).
//! [`CachingKeyProvider`] describes the trade-offs.

mod limits;
mod lru;

use std::sync::Arc;
use std::time::Duration;

use crypto::hash::Sha512;
use crypto::{LockedSecret, Secret, SecretBytes};
use futures::FutureExt as _;
use kms::CiphertextKind;
use kms::envelope::DATA_KEY_BYTES;
use parking_lot::Mutex;
use types::Refusal;

use super::value::{decrypt_in_memory, encrypt_in_memory};
use super::{AssociatedData, DataKey, DecryptOutput, EnvelopeError, KeyProvider, UsageMeter, invalid_ciphertext};
use crate::{Error, clock};

pub use limits::CacheLimits;

use lru::{CacheKey, Clock, LruCache};

/// A [`KeyProvider`] that caches the data keys of another provider. Clones share the cache, so create one per key and
/// reuse it.
///
/// **Encryption** reuses one data key for all messages with the same namespace, context and AAD, until it reaches
/// [`CacheLimits::max_messages`], [`CacheLimits::max_bytes`] or [`CacheLimits::max_age`]. All data is encrypted
/// locally, so even a one-byte message becomes an envelope file with 248 bytes of overhead. Use a context that many
/// messages share, such as the tenant or table. A unique context per message needs a data key per message and defeats
/// the cache.
///
/// **Decryption** reuses a decrypted data key for every envelope file that it protects, until it reaches
/// [`CacheLimits::max_age`]. Unary ciphertexts have no data key, so they always go to the service.
///
/// # Trade-offs
///
/// For up to `max_age`:
///
/// - Cached data keys keep working after the key is **disabled or destroyed**, or **access is revoked**. Call
///   [`CachingKeyProvider::clear`] to stop sooner, or use [`super::KmsKeyProvider`] directly, for which these take
///   effect immediately.
/// - After a **rotation**, messages are still encrypted with the previous version. They decrypt normally, but are lost
///   if that version is destroyed.
/// - If the **cluster is unreachable**, cached data keys keep working. After they expire, calls fail, and all callers
///   waiting for the same data key get the same error. An expired data key is never used as a fallback.
/// - The service **counts and audits** data keys, not messages. The audit log shows who got a data key, but not how
///   often it was used.
///
/// Cached keys are held in locked memory, zeroized on eviction, and left out of `Debug` output. Expired keys are
/// evicted on the next use of the cache, so call `clear` if a long-running program stops using it.
pub struct CachingKeyProvider<K>(Arc<Inner<K>>);

struct Inner<K> {
    keys: K,
    limits: CacheLimits,
    encrypt_cache: Arc<LruCache<EncryptionEntry>>,
    decrypt_cache: Arc<LruCache<DecryptionEntry>>,
}

struct EncryptionEntry {
    plaintext: LockedSecret,
    wrapped: Vec<u8>,
    version: u32,
    usage: Arc<Mutex<DataKeyUsage>>,
}

struct DecryptionEntry {
    plaintext: LockedSecret,
    key: String,
    version: u32,
}

/// How much a data key has encrypted so far.
#[derive(Default, Debug)]
pub(super) struct DataKeyUsage {
    messages: u64,
    pub(super) bytes: u64,
}

impl<K: KeyProvider + Send + Sync + 'static> CachingKeyProvider<K> {
    /// Creates an empty cache around `keys`. Age is measured with a monotonic clock that includes time spent suspended.
    ///
    /// # Errors
    /// Returns `InvalidArgument` or `LimitExceeded` if a limit is out of range.
    pub fn new(keys: K, limits: CacheLimits) -> Result<Self, Refusal> {
        Self::with_clock(keys, limits, clock::since_boot)
    }

    /// Like [`CachingKeyProvider::new`], with a custom clock that returns the time since a fixed instant.
    ///
    /// # Errors
    /// Returns `InvalidArgument` or `LimitExceeded` if a limit is out of range.
    pub fn with_clock(
        keys: K,
        limits: CacheLimits,
        clock: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> Result<Self, Refusal> {
        limits.validate()?;
        let clock: Clock = Arc::new(clock);
        let encrypt_cache = LruCache::new(limits.capacity, limits.max_age, Arc::clone(&clock));
        let decrypt_cache = LruCache::new(limits.capacity, limits.max_age, clock);
        Ok(Self(Arc::new(Inner { keys, limits, encrypt_cache, decrypt_cache })))
    }

    /// Evicts and zeroizes all cached data keys. The next encryption and decryption call the service again.
    pub fn clear(&self) {
        self.0.encrypt_cache.clear();
        self.0.decrypt_cache.clear();
    }

    /// Returns a data key for one message of `bytes` bytes. Pass 0 if the length is not known yet.
    async fn data_key_for(&self, associated_data: &AssociatedData, bytes: u64) -> Result<DataKey, EnvelopeError> {
        let limits = self.0.limits;
        let try_use = move |key: &EncryptionEntry| key.try_use(&limits, bytes);
        let load = || {
            let inner = Arc::clone(&self.0);
            let associated_data = associated_data.clone();
            async move { EncryptionEntry::new(inner.keys.generate_data_key(&associated_data).await?) }.boxed()
        };
        self.0.encrypt_cache.get(cache_key(associated_data, &[]), try_use, load).await
    }
}

impl<K: KeyProvider + Send + Sync + 'static> KeyProvider for CachingKeyProvider<K> {
    /// Encrypts locally to an envelope file, regardless of length.
    async fn encrypt(
        &self,
        plaintext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<(Vec<u8>, u32), EnvelopeError> {
        let data_key = self.data_key_for(associated_data, plaintext.len() as u64).await?;
        Ok((encrypt_in_memory(&data_key, plaintext)?, data_key.version))
    }

    async fn generate_data_key(&self, associated_data: &AssociatedData) -> Result<DataKey, EnvelopeError> {
        self.data_key_for(associated_data, 0).await
    }

    async fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<DecryptOutput, EnvelopeError> {
        match super::kind_of(ciphertext)? {
            CiphertextKind::EnvelopeFile(_) => decrypt_in_memory(self, associated_data, ciphertext).await,
            CiphertextKind::Unary | CiphertextKind::Stream => self.0.keys.decrypt(ciphertext, associated_data).await,
        }
    }

    async fn decrypt_data_key(
        &self,
        wrapped: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<DecryptOutput, EnvelopeError> {
        let load = || {
            let inner = Arc::clone(&self.0);
            let wrapped = wrapped.to_vec();
            let associated_data = associated_data.clone();
            async move { DecryptionEntry::new(inner.keys.decrypt_data_key(&wrapped, &associated_data).await?) }.boxed()
        };
        self.0.decrypt_cache.get(cache_key(associated_data, wrapped), |key| Some(key.to_output()), load).await
    }
}

impl EncryptionEntry {
    fn new(key: DataKey) -> Result<Self, EnvelopeError> {
        let DataKey { plaintext, wrapped, version, meter: _ } = key;
        Ok(Self { plaintext: lock_key(plaintext.expose())?, wrapped, version, usage: Arc::default() })
    }

    /// Records one more message and returns the data key, or `None` if that would exceed a limit. The first message
    /// always succeeds, regardless of size.
    fn try_use(&self, limits: &CacheLimits, bytes: u64) -> Option<DataKey> {
        let mut usage = self.usage.lock();
        let total_bytes = usage.bytes.saturating_add(bytes);
        let exhausted =
            usage.messages >= limits.max_messages || usage.bytes >= limits.max_bytes || total_bytes > limits.max_bytes;
        if usage.messages > 0 && exhausted {
            return None;
        }
        *usage = DataKeyUsage { messages: usage.messages + 1, bytes: total_bytes };
        Some(DataKey {
            plaintext: Secret::from_slice(self.plaintext.expose())?,
            wrapped: self.wrapped.clone(),
            version: self.version,
            meter: UsageMeter(Some(Arc::clone(&self.usage))),
        })
    }
}

impl DecryptionEntry {
    fn new(decrypted: DecryptOutput) -> Result<Self, EnvelopeError> {
        let DecryptOutput { plaintext, key, version } = decrypted;
        let plaintext: &[u8; DATA_KEY_BYTES] = plaintext.expose().try_into().map_err(|_| invalid_ciphertext())?;
        Ok(Self { plaintext: lock_key(plaintext)?, key, version })
    }

    fn to_output(&self) -> DecryptOutput {
        let mut plaintext = SecretBytes::with_capacity(DATA_KEY_BYTES);
        plaintext.extend_from_slice(self.plaintext.expose());
        DecryptOutput { plaintext, key: self.key.clone(), version: self.version }
    }
}

fn lock_key(key: &[u8; DATA_KEY_BYTES]) -> Result<LockedSecret, EnvelopeError> {
    LockedSecret::new(key).map_err(|error| Error::Setup(error.to_string()).into())
}

/// Computes the cache key. Each part is length-prefixed and the context pairs come last, so the encoding is
/// unambiguous.
fn cache_key(associated_data: &AssociatedData, wrapped: &[u8]) -> CacheKey {
    let mut hash = Sha512::new();
    let mut append = |part: &[u8]| {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    };
    let AssociatedData { namespace, context, aad } = associated_data;
    append(namespace.as_str().as_bytes());
    append(aad);
    append(wrapped);
    for (key, value) in context.iter() {
        append(key.as_bytes());
        append(value.as_bytes());
    }
    hash.finish()
}

impl<K> Clone for CachingKeyProvider<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K> std::fmt::Debug for CachingKeyProvider<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Inner { keys: _, limits, encrypt_cache: to_encrypt, decrypt_cache: to_decrypt } = &*self.0;
        let to_encrypt = to_encrypt.len();
        let to_decrypt = to_decrypt.len();
        write!(f, "CachingKeyProvider({to_encrypt} to encrypt, {to_decrypt} to decrypt, {limits:?})")
    }
}

#[cfg(test)]
mod tests;
