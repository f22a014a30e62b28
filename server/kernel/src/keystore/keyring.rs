//! The keys in this node's memory: root keys, namespace keys and key version material.
//!
//! Namespace keys and material are unwrapped on first use, so startup time does not grow with the number of keys. All
//! keys are in locked memory that is wiped when the node is sealed. The keyring does not check whether a key may be
//! used or which root key is active. Callers check the state and policy first.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use crypto::{LockedSecret, Secret, SecretBytes};
use kms::wrapping::{self, MaterialWrapContext, RootWrapContext};
use kms::{Algorithm, KeyMaterial, KeyUnwrapError, NewMaterial, WrappedMaterial};
use parking_lot::RwLock;
use types::{ClusterId, NamespaceName, NodeId, Reason, Refusal, Revision, RootId, TokenId};

use crate::common::fair_semaphore::{FairSemaphore, Turn};
use crate::keystore::hsm::Hsm;
use crate::keystore::key_cache::KeyCache;
use crate::keystore::key_sets;
use crate::keystore::key_sets::ClusterKeys;
use crate::keystore::root_key::Root;
use crate::limits;

/// The keys of an unsealed node.
pub struct Keyring {
    /// The HSM that holds the keys of some certificate issuers.
    pub hsm: Arc<Hsm>,
    cluster: ClusterId,
    roots: RwLock<BTreeMap<u32, Arc<EpochKeys>>>,
    /// The HMAC key for pseudonyms of sensitive values in audit records. Derived on first use.
    pseudonym_key: OnceLock<Secret<32>>,
    fingerprint_key: OnceLock<Secret<32>>,
    unstored_serial_key: OnceLock<Secret<32>>,
    key_cache: Arc<KeyCache>,
    /// Held while generating a key with a slow algorithm, such as RSA. Contains the last generated key if the request
    /// for it was canceled.
    generation_lock: Arc<tokio::sync::Mutex<Option<UnclaimedMaterial>>>,
    /// Lets each namespace, and the cluster, have one call waiting for `generation_lock`.
    generation_turns: FairSemaphore<Option<NamespaceName>>,
    /// Limits concurrent key operations that take milliseconds of CPU time.
    cpu_permits: FairSemaphore<Option<NamespaceName>>,
}

/// Key material that was generated for a request that was then canceled. The next request for the same algorithm gets
/// it immediately.
struct UnclaimedMaterial(Algorithm, Arc<NewMaterial>);

/// A root key, with the derived key that every peer call needs.
struct EpochKeys {
    root: Arc<Root>,
    /// The HMAC key with which nodes prove to each other that they have the root key.
    peer_proof_key: Secret<32>,
}

/// A wrapped namespace key as stored in the state, with the epoch of the root key that wraps it.
#[derive(Clone, Copy, Debug)]
pub struct WrappedKek<'a> {
    /// The epoch of the root key that wraps it.
    pub epoch: u32,
    /// The wrapped key.
    pub bytes: &'a [u8],
    /// The current key set.
    pub key_set: u32,
    /// The namespace's keys of the key sets just before it, oldest first.
    pub previous: &'a [Vec<u8>],
}

impl WrappedKek<'_> {
    /// Returns the key set in which the namespace was created.
    pub fn first_key_set(&self) -> u32 {
        self.key_set.saturating_sub(u32::try_from(self.previous.len()).unwrap_or(u32::MAX))
    }
}

/// Returns a namespace's wrapped key encryption key, with the root key epoch of `state`.
pub fn namespace_kek<'a>(state: &state::State, row: &'a state::rows::Namespace) -> WrappedKek<'a> {
    WrappedKek {
        epoch: state.root_epoch(),
        bytes: &row.kek_wrapped,
        key_set: state.key_set(),
        previous: &row.previous_keks,
    }
}

impl Keyring {
    /// Creates a keyring with the given root keys.
    #[must_use]
    pub fn new(cluster: ClusterId, roots: impl IntoIterator<Item = Root>) -> Self {
        let cores =
            std::thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(u32::MAX));
        let threads = (cores / 2).max(1);
        let keyring = Self {
            hsm: Arc::new(Hsm::new(None)),
            cluster,
            roots: RwLock::default(),
            pseudonym_key: OnceLock::new(),
            fingerprint_key: OnceLock::new(),
            unstored_serial_key: OnceLock::new(),
            key_cache: Arc::default(),
            generation_lock: Arc::default(),
            generation_turns: FairSemaphore::new("key generations", None, 1),
            cpu_permits: FairSemaphore::new("key operations", Some(threads), threads),
        };
        for root in roots {
            keyring.add_root_key(Arc::new(root));
        }
        keyring
    }

    /// Returns this keyring with the node's HSM, if it has one.
    #[must_use]
    pub fn with_hsm(self, config: Option<config::Pkcs11Config>) -> Self {
        Self { hsm: Arc::new(Hsm::new(config)), ..self }
    }

    /// Returns a keyring with the same root keys and its own cache. A dry run must use one if it can create a
    /// namespace, because the cache would keep that namespace's key under its name.
    pub(crate) fn for_dry_run(&self) -> Self {
        Self { roots: RwLock::new(self.roots.read().clone()), ..Self::new(self.cluster, []) }
    }

    /// Returns the cache of unwrapped keys, so that the state machine can wipe destroyed ones.
    #[must_use]
    pub fn key_cache(&self) -> Arc<KeyCache> {
        Arc::clone(&self.key_cache)
    }

    /// Adds a root key, replacing any key of the same epoch that never became active.
    pub fn add_root_key(&self, root: Arc<Root>) {
        let epoch = EpochKeys { peer_proof_key: root.derive(&[b"member"]), root };
        let number = epoch.root.epoch;
        self.roots.write().insert(number, Arc::new(epoch));
    }

    /// Removes a root key that no longer protects any data.
    pub fn remove_root_key(&self, epoch: u32) {
        self.roots.write().remove(&epoch);
    }

    /// Returns the root keys, oldest first.
    #[must_use]
    pub fn roots(&self) -> Vec<Arc<Root>> {
        let roots = self.roots.read();
        roots.values().map(|epoch| Arc::clone(&epoch.root)).collect()
    }

    /// Returns the root key with this epoch and ID, if this node has it.
    #[must_use]
    pub fn find_root_key(&self, number: u32, id: RootId) -> Option<Arc<Root>> {
        let roots = self.roots.read();
        roots.get(&number).filter(|epoch| epoch.root.id == id).map(|epoch| Arc::clone(&epoch.root))
    }

    /// Returns the root key of an epoch without checking its ID.
    ///
    /// # Errors
    /// Returns [`Reason::Internal`] if this node lacks that root key, because the seal used to unseal the node does not
    /// contain the key.
    pub fn root(&self, number: u32) -> Result<Arc<Root>, Refusal> {
        let roots = self.roots.read();
        roots.get(&number).map(|epoch| Arc::clone(&epoch.root)).ok_or_else(|| {
            tracing::error!(epoch = number, "this node has no root key for the requested epoch");
            Refusal::new(Reason::Internal, format!("this node has no root key for epoch {number}"))
        })
    }

    /// Returns a proof for node `to` that node `from` has a root key of this cluster. The proof has one HMAC per root
    /// key, because nodes hold different sets of keys during a rotation.
    #[must_use]
    pub(crate) fn peer_proof(&self, from: NodeId, to: NodeId) -> String {
        let roots = self.roots.read();
        let message = self.peer_proof_message(from, to);
        let encode_mac =
            |epoch: &Arc<EpochKeys>| hex::encode(crypto::mac::hmac_sha256(epoch.peer_proof_key.expose(), &[&message]));
        roots.values().map(encode_mac).collect::<Vec<_>>().join(",")
    }

    /// Returns whether `proof` is valid under any of this node's root keys.
    #[must_use]
    pub(crate) fn verify_peer_proof(&self, from: NodeId, to: NodeId, proof: &str) -> bool {
        let roots = self.roots.read();
        let message = self.peer_proof_message(from, to);
        let given = proof.split(',').take(limits::ROOT_EPOCHS_MAX + 1).filter_map(|text| hex::decode(text).ok());
        let is_valid = |given: &[u8]| {
            roots.values().any(|epoch| crypto::mac::verify(epoch.peer_proof_key.expose(), &[&message], given).is_ok())
        };
        given.into_iter().any(|given| is_valid(&given))
    }

    fn peer_proof_message(&self, from: NodeId, to: NodeId) -> Vec<u8> {
        [self.cluster.0.as_slice(), &from.0.to_be_bytes(), &to.0.to_be_bytes()].concat()
    }

    /// Generates a namespace key and returns it wrapped under the root key of `epoch`.
    ///
    /// # Errors
    /// Fails if this node has no root key for `epoch`.
    pub fn generate_namespace_key(&self, epoch: u32, namespace: &NamespaceName) -> Result<Vec<u8>, Refusal> {
        let kek = crypto::entropy::secret::<32>();
        self.wrap_namespace_key(epoch, namespace, kek.expose())
    }

    /// Generates material for a slow algorithm on a blocking thread, one key at a time. RSA generation can outlast the
    /// caller, so the result of a canceled call is kept for the next one. Namespaces take turns.
    ///
    /// # Errors
    /// Returns `RateLimited` if too many generations are queued, or `Internal` if generation fails.
    pub(crate) async fn generate_slow_material(
        &self,
        namespace: Option<&NamespaceName>,
        algorithm: Algorithm,
    ) -> Result<Arc<NewMaterial>, Refusal> {
        let _turn = self.generation_turns.acquire(namespace.cloned()).await?;
        let mut slot = Arc::clone(&self.generation_lock).lock_owned().await;
        let task = tokio::task::spawn_blocking(move || {
            if slot.as_ref().is_none_or(|UnclaimedMaterial(kept_algorithm, _)| *kept_algorithm != algorithm) {
                *slot = Some(UnclaimedMaterial(algorithm, Arc::new(generate_material(algorithm)?)));
            }
            Ok::<_, Refusal>(slot)
        });
        let failed = || Refusal::new(Reason::Internal, "key generation failed");
        let claimed = task.await.map_err(|_| failed())??.take();
        claimed.map(|UnclaimedMaterial(_, material)| material).ok_or_else(failed)
    }

    /// Waits for a permit to run a CPU-intensive key operation for a namespace or the cluster. They take turns, and the
    /// limit leaves some CPUs for other work. Cancel-safe.
    ///
    /// # Errors
    /// Returns `RateLimited` if too many of the namespace's operations are queued.
    pub async fn acquire_cpu_permit(&self, namespace: Option<&NamespaceName>) -> Result<Turn, Refusal> {
        self.cpu_permits.acquire(namespace.cloned()).await
    }

    /// Runs CPU-intensive work on a blocking thread, under a permit from [`Self::acquire_cpu_permit`].
    ///
    /// # Errors
    /// Returns the error of `work`, or `Internal` if it panics.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        namespace: Option<&NamespaceName>,
        work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        self.run_signing(false, namespace, work).await
    }

    /// Like [`Self::run_blocking`], for work that signs with a certificate issuer. If that uses the HSM, the work waits
    /// in the HSM's queue instead, so that a slow HSM delays nothing else.
    ///
    /// # Errors
    /// Returns the error of `work`, or `Internal` if it panics.
    pub async fn run_signing<T: Send + 'static>(
        &self,
        uses_hsm: bool,
        namespace: Option<&NamespaceName>,
        work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let permit = if uses_hsm { &self.hsm.turns } else { &self.cpu_permits }.acquire(namespace.cloned()).await?;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        task.await.map_err(|_| Refusal::new(Reason::Internal, "a key operation failed: see the node's log"))?
    }

    /// Wraps a key version's material under its namespace key. Uses `pregenerated` if given, and otherwise generates
    /// the material.
    ///
    /// # Errors
    /// Fails if the namespace key cannot be unwrapped. Returns [`Reason::Conflict`] if the algorithm is slow to
    /// generate and `pregenerated` is `None`.
    pub fn wrap_material(
        &self,
        kek: WrappedKek<'_>,
        binding: MaterialWrapContext<'_>,
        pregenerated: Option<&NewMaterial>,
    ) -> Result<WrappedMaterial, Refusal> {
        let key_set = kek.key_set;
        let kek = self.namespace_key(binding.namespace, kek)?;
        let wrap = |material: &NewMaterial| WrappedMaterial {
            wrapped: wrapping::with_key_set(
                key_set,
                wrapping::wrap_material(kek.expose(), binding, crypto::entropy::array(), material.secret.expose()),
            ),
            public: material.public.clone(),
            origin: material.origin,
            check_value: material.check_value(binding.algorithm),
        };
        match pregenerated {
            Some(pregenerated) => Ok(wrap(pregenerated)),
            // Generating here would block other work. The key must have been created or enabled after the request was
            // prepared.
            None if binding.algorithm.is_slow_to_generate() => {
                Err(Refusal::new(Reason::Conflict, "the key changed during the request: try again"))
            }
            None => generate_material(binding.algorithm).map(|pregenerated| wrap(&pregenerated)),
        }
    }

    /// Returns a key version's material, unwrapping and caching it on first use. Material above the protected index is
    /// never unwrapped, so a cached version needs no check (invariant 16).
    ///
    /// # Errors
    /// Returns `ProtectionPending` if the version is not protected yet, and `Internal` if the material is damaged or
    /// the root key is from another cluster. Also fails if the version or its namespace was just destroyed.
    pub fn material(
        &self,
        state: &state::State,
        binding: MaterialWrapContext<'_>,
        wrapped: &[u8],
    ) -> Result<Arc<KeyMaterial>, Refusal> {
        if let Some(cached) = self.key_cache.get((binding.key_id, binding.version)) {
            return Ok(cached);
        }
        state.check_protected(state::MaterialId::KeyVersion(binding.key_id, binding.version))?;
        let row = state.namespace(binding.namespace).ok_or_else(kms::invalid_ciphertext)?;
        self.unwrap_material(namespace_kek(state, row), binding, wrapped)
    }

    fn unwrap_material(
        &self,
        kek: WrappedKek<'_>,
        binding: MaterialWrapContext<'_>,
        wrapped: &[u8],
    ) -> Result<Arc<KeyMaterial>, Refusal> {
        let id = (binding.key_id, binding.version);
        let kek = self.namespace_key_of(binding.namespace, kek, wrapping::split_key_set(wrapped).0)?;
        let material =
            wrapping::unwrap_material(kek.expose(), binding, wrapped).map_err(|fault| unwrap_failure(&fault))?;
        let material = Arc::new(material);
        if !self.key_cache.insert(binding.namespace, id, &material) {
            return Err(Refusal::new(Reason::KeyDestroyed, "this key version was just destroyed"));
        }
        Ok(material)
    }

    /// Rewraps a namespace key under the root key of `new_epoch`. The unwrapped key is not cached, because most
    /// namespaces are idle.
    ///
    /// # Errors
    /// Fails if the key cannot be unwrapped or this node has no root key for `new_epoch`.
    pub fn rewrap_namespace_key(
        &self,
        kek: WrappedKek<'_>,
        namespace: &NamespaceName,
        new_epoch: u32,
    ) -> Result<Vec<u8>, Refusal> {
        let kek = self.unwrap_namespace_key(namespace, kek)?;
        self.wrap_namespace_key(new_epoch, namespace, kek.expose())
    }

    /// Wraps the cluster key for storage in the state.
    ///
    /// # Errors
    /// Fails if this node has no root key for `epoch`.
    pub fn wrap_cluster_key(&self, epoch: u32, pkcs8: &SecretBytes) -> Result<Vec<u8>, Refusal> {
        let root = self.root(epoch)?;
        let salt = crypto::entropy::array();
        Ok(wrapping::wrap_cluster_key(root.dangerous_bytes(), self.root_binding(epoch), salt, pkcs8))
    }

    /// Unwraps the cluster key.
    ///
    /// # Errors
    /// Fails if the key cannot be unwrapped.
    pub fn cluster_key(&self, epoch: u32, wrapped: &[u8]) -> Result<SecretBytes, Refusal> {
        let root = self.root(epoch)?;
        let result = wrapping::unwrap_cluster_key(root.dangerous_bytes(), self.root_binding(epoch), wrapped);
        result.map_err(|fault| unwrap_failure(&fault))
    }

    /// Derives the Ed25519 seed of the key that signs audit checkpoints. `cluster_key` is the wrapped cluster key.
    ///
    /// # Errors
    /// Fails if the cluster key cannot be unwrapped.
    pub fn audit_signing_seed(&self, epoch: u32, cluster_key: &[u8]) -> Result<Secret<32>, Refusal> {
        self.derive_from_cluster_key(epoch, cluster_key, &[b"checkpoint"])
    }

    /// Derives the key that authenticates ACME nonces. `cluster_key` is the wrapped cluster key.
    ///
    /// # Errors
    /// Fails if the cluster key cannot be unwrapped.
    pub fn acme_nonce_key(&self, epoch: u32, cluster_key: &[u8]) -> Result<Secret<32>, Refusal> {
        self.derive_from_cluster_key(epoch, cluster_key, &[b"acme nonce"])
    }

    /// Derives the HMAC secret of an ACME key. `cluster_key` is the wrapped cluster key.
    ///
    /// # Errors
    /// Fails if the cluster key cannot be unwrapped.
    pub fn acme_key_secret(
        &self,
        epoch: u32,
        cluster_key: &[u8],
        namespace: &NamespaceName,
        id: types::AcmeKeyId,
    ) -> Result<Secret<32>, Refusal> {
        let info: [&[u8]; 3] = [b"acme key", &id.0, namespace.as_str().as_bytes()];
        self.derive_from_cluster_key(epoch, cluster_key, &info)
    }

    /// Derives the secret part of a join token or access token. Deriving it lets a retried request return the same
    /// token without storing a secret.
    ///
    /// # Errors
    /// Fails if this node has no root key for `epoch`.
    pub fn token_secret(&self, epoch: u32, id: TokenId) -> Result<Secret<32>, Refusal> {
        Ok(self.root(epoch)?.derive(&[b"join token", &id.0]))
    }

    /// Returns the token secret that matches `hash`, trying every root key that this node still has.
    #[must_use]
    pub fn find_token_secret(&self, id: TokenId, hash: &[u8; 32]) -> Option<Secret<32>> {
        let secrets = self.roots().into_iter().map(|root| root.derive(&[b"join token", &id.0]));
        secrets.into_iter().find(|secret| crypto::hash::sha256(secret.expose()) == *hash)
    }

    /// Returns an HMAC of the concatenated `parts`, for a value that must not appear in an audit record. Equal values
    /// have equal pseudonyms for the lifetime of the cluster.
    ///
    /// # Errors
    /// Fails if the cluster key cannot be unwrapped.
    pub fn pseudonym(&self, keys: ClusterKeys<'_>, parts: &[&[u8]]) -> Result<[u8; 32], Refusal> {
        let key = self.permanent_key(&self.pseudonym_key, keys, b"audit")?;
        Ok(crypto::mac::hmac_sha256(key.expose(), parts))
    }

    /// Returns the key of [`crate::pipeline::pseudonym::fingerprinter`].
    pub(crate) fn fingerprint_key(&self, keys: ClusterKeys<'_>) -> Result<&Secret<32>, Refusal> {
        self.permanent_key(&self.fingerprint_key, keys, b"audit sketch")
    }

    /// Returns the key of the MAC in the serial numbers of certificates that skip the inventory.
    pub(super) fn unstored_serial_key(&self, keys: ClusterKeys<'_>) -> Result<&Secret<32>, Refusal> {
        self.permanent_key(&self.unstored_serial_key, keys, b"unstored serial")
    }

    /// Derives a key from the first cluster key, because a key that changes would make older audit records incomparable.
    /// HKDF separates these uses of the cluster key from signing.
    fn permanent_key<'a>(
        &self,
        cache: &'a OnceLock<Secret<32>>,
        keys: ClusterKeys<'_>,
        purpose: &[u8],
    ) -> Result<&'a Secret<32>, Refusal> {
        if let Some(cached) = cache.get() {
            return Ok(cached);
        }
        let derived = key_sets::derive(&self.cluster_key_of(keys, 0)?, &[purpose]);
        Ok(cache.get_or_init(|| derived))
    }

    /// Returns the secret access key for an encoded session. It survives a root key rotation, but neither a restore
    /// nor a compromise recovery.
    pub(crate) fn aws_secret(&self, state: &state::State, session: &str) -> Result<Secret<32>, Refusal> {
        let ClusterKeys { epoch, current, .. } = ClusterKeys::of(state)?;
        let generation = state.sequence_at(Revision::NONE).to_be_bytes();
        let session_hash = crypto::hash::sha256(session.as_bytes());
        self.derive_from_cluster_key(epoch, current, &[b"aws secret", &generation, &session_hash])
    }

    /// Unwraps `cluster_key`, and derives from it the key for the purpose that `info` names.
    fn derive_from_cluster_key(&self, epoch: u32, cluster_key: &[u8], info: &[&[u8]]) -> Result<Secret<32>, Refusal> {
        Ok(key_sets::derive(&self.cluster_key(epoch, cluster_key)?, info))
    }

    pub(super) fn wrap_namespace_key(
        &self,
        epoch: u32,
        namespace: &NamespaceName,
        kek: &[u8; 32],
    ) -> Result<Vec<u8>, Refusal> {
        let root = self.root(epoch)?;
        let salt = crypto::entropy::array();
        Ok(wrapping::wrap_namespace_key(root.dangerous_bytes(), self.root_binding(epoch), namespace, salt, kek))
    }

    /// Returns the current namespace key, unwrapping and caching it on first use.
    ///
    /// # Errors
    /// Fails if the key cannot be unwrapped or the namespace was just destroyed.
    pub fn namespace_key(&self, namespace: &NamespaceName, kek: WrappedKek<'_>) -> Result<Arc<LockedSecret>, Refusal> {
        self.namespace_key_of(namespace, kek, kek.key_set)
    }

    /// Like [`Self::namespace_key`], for any key set. Never wrap anything under a key of an earlier one.
    ///
    /// # Errors
    /// Also fails if the namespace has no key in `key_set`.
    pub fn namespace_key_of(
        &self,
        namespace: &NamespaceName,
        kek: WrappedKek<'_>,
        key_set: u32,
    ) -> Result<Arc<LockedSecret>, Refusal> {
        if let Some(cached) = self.key_cache.namespace_key(namespace, key_set) {
            return Ok(cached);
        }
        let kek = Arc::new(if key_set == kek.key_set {
            self.unwrap_namespace_key(namespace, kek)?
        } else {
            let position = key_set.checked_sub(kek.first_key_set());
            let wrapped = position.and_then(|position| kek.previous.get(position as usize));
            let wrapped = wrapped.ok_or_else(|| unwrap_failure(&KeyUnwrapError::Invalid))?;
            let successor = self.namespace_key_of(namespace, kek, key_set.saturating_add(1))?;
            wrapping::unwrap_previous_namespace_key(successor.expose(), namespace, key_set, wrapped)
                .map_err(|fault| unwrap_failure(&fault))?
        });
        if !self.key_cache.insert_namespace_key(namespace, key_set, &kek) {
            return Err(Refusal::new(Reason::NamespaceClosed, "this namespace was just destroyed"));
        }
        Ok(kek)
    }

    pub(super) fn unwrap_namespace_key(
        &self,
        namespace: &NamespaceName,
        kek: WrappedKek<'_>,
    ) -> Result<LockedSecret, Refusal> {
        let WrappedKek { epoch, bytes, .. } = kek;
        let root = self.root(epoch)?;
        let result = wrapping::unwrap_namespace_key(root.dangerous_bytes(), self.root_binding(epoch), namespace, bytes);
        result.map_err(|fault| unwrap_failure(&fault))
    }

    const fn root_binding(&self, epoch: u32) -> RootWrapContext {
        RootWrapContext { cluster: self.cluster, epoch }
    }
}

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Keyring(redacted)")
    }
}

fn generate_material(algorithm: Algorithm) -> Result<NewMaterial, Refusal> {
    NewMaterial::generate(algorithm).map_err(|error| {
        tracing::error!(%algorithm, %error, "key generation failed");
        Refusal::new(Reason::Internal, error.to_string())
    })
}

/// Logs the cause of an unwrapping failure and returns an internal error for the caller.
pub fn unwrap_failure(fault: &KeyUnwrapError) -> Refusal {
    tracing::error!(error = %fault, "failed to unwrap a stored key");
    if let KeyUnwrapError::NoLockedMemory(error) = fault {
        return Refusal::new(Reason::Internal, error.to_string());
    }
    Refusal::new(Reason::Internal, "this node cannot unwrap a stored key")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use types::KeyId;

    use super::*;

    fn root(epoch: u32, bytes: &[u8; 32]) -> Root {
        Root::new(epoch, &Secret::from_bytes(*bytes)).expect("locks")
    }

    fn keyring(bytes: &[u8; 32]) -> Keyring {
        Keyring::new(ClusterId([1; 16]), [root(1, bytes)])
    }

    fn place(namespace: &NamespaceName) -> MaterialWrapContext<'_> {
        MaterialWrapContext { namespace, key_id: KeyId([9; 16]), version: 1, algorithm: kms::Algorithm::Aes256Gcm }
    }

    #[test]
    fn material_unwraps_only_under_same_root_key() {
        let namespace = NamespaceName::default_namespace();
        let place = place(&namespace);
        let ours = keyring(&[1; 32]);
        let kek = ours.generate_namespace_key(1, &namespace).expect("generates");
        let kek = WrappedKek { epoch: 1, bytes: &kek, key_set: 0, previous: &[] };
        let wrapped = ours.wrap_material(kek, place, None).expect("generates").wrapped;
        assert!(ours.unwrap_material(kek, place, &wrapped).is_ok());
        assert!(keyring(&[1; 32]).unwrap_material(kek, place, &wrapped).is_ok());
        let reason = |outcome: Result<_, Refusal>| outcome.map(drop).map_err(|refusal| refusal.reason);
        assert_eq!(reason(keyring(&[2; 32]).unwrap_material(kek, place, &wrapped)), Err(Reason::Internal));
        let elsewhere = WrappedKek { epoch: 2, ..kek };
        assert_eq!(reason(keyring(&[1; 32]).unwrap_material(elsewhere, place, &wrapped)), Err(Reason::Internal));
    }

    #[test]
    fn rewrapped_namespace_key_unwraps_existing_material() {
        let namespace = NamespaceName::default_namespace();
        let place = place(&namespace);
        let ours = keyring(&[1; 32]);
        let old = ours.generate_namespace_key(1, &namespace).expect("generates");
        let old = WrappedKek { epoch: 1, bytes: &old, key_set: 0, previous: &[] };
        let wrapped = ours.wrap_material(old, place, None).expect("generates").wrapped;
        assert!(ours.rewrap_namespace_key(old, &namespace, 2).is_err(), "the root key has not been added yet");
        ours.add_root_key(Arc::new(root(2, &[2; 32])));
        let new = ours.rewrap_namespace_key(old, &namespace, 2).expect("wraps");
        let new = WrappedKek { epoch: 2, bytes: &new, key_set: 0, previous: &[] };
        let later = Keyring::new(ClusterId([1; 16]), [root(2, &[2; 32])]);
        assert!(later.unwrap_material(new, place, &wrapped).is_ok());
        assert!(later.unwrap_material(old, place, &wrapped).is_ok(), "the material is cached");
        assert!(Keyring::new(ClusterId([1; 16]), [root(2, &[2; 32])]).unwrap_material(old, place, &wrapped).is_err());
    }

    #[test]
    fn token_secrets_are_deterministic_and_distinct() {
        let ours = keyring(&[1; 32]);
        let secret = |id| *ours.token_secret(1, TokenId([id; 16])).expect("derives").expose();
        assert_eq!(secret(1), secret(1));
        assert_ne!(secret(1), secret(2));
        assert_ne!(*keyring(&[2; 32]).token_secret(1, TokenId([1; 16])).expect("derives").expose(), secret(1));
        // A token from any epoch is found as long as the keyring has that root key.
        let hash = crypto::hash::sha256(&secret(1));
        ours.add_root_key(Arc::new(root(2, &[2; 32])));
        assert!(ours.find_token_secret(TokenId([1; 16]), &hash).is_some());
        ours.remove_root_key(1);
        assert!(ours.find_token_secret(TokenId([1; 16]), &hash).is_none());
    }

    #[test]
    fn pseudonyms_survive_rotation_and_differ_between_clusters() {
        let pseudonym = |keyring: &Keyring, epoch, pkcs8: u8, value: &[u8]| {
            let wrapped = keyring.wrap_cluster_key(epoch, &SecretBytes::from_vec(vec![pkcs8; 138])).expect("wraps");
            keyring.pseudonym(ClusterKeys { epoch, current: &wrapped, previous: &[] }, &[value]).expect("derives")
        };
        let ours = keyring(&[1; 32]);
        let before = pseudonym(&ours, 1, 7, b"acme");
        assert_ne!(pseudonym(&ours, 1, 7, b"other"), before);
        let after_rekey = Keyring::new(ClusterId([1; 16]), [root(2, &[2; 32])]);
        assert_eq!(pseudonym(&after_rekey, 2, 7, b"acme"), before);
        assert_ne!(pseudonym(&keyring(&[1; 32]), 1, 8, b"acme"), before);
    }

    #[tokio::test]
    async fn canceled_generation_result_is_reused_once() {
        let ours = keyring(&[1; 32]);
        let requested = kms::Algorithm::RsaPss2048Sha256;
        let other = kms::Algorithm::RsaOaep2048Sha256;
        assert!(
            ours.generate_slow_material(None, requested).now_or_never().is_none(),
            "generation does not finish immediately"
        );
        let kept = ours
            .generation_lock
            .lock()
            .await
            .as_ref()
            .map(|UnclaimedMaterial(_, material)| Arc::clone(material))
            .expect("the result is kept");
        let next = ours.generate_slow_material(None, requested).await.expect("returns the kept result");
        assert!(Arc::ptr_eq(&next, &kept));
        assert_ne!(ours.generate_slow_material(None, requested).await.expect("generates").public, kept.public);
        assert!(ours.generate_slow_material(None, other).now_or_never().is_none());
        assert!(
            !Arc::ptr_eq(&ours.generate_slow_material(None, requested).await.expect("generates"), &kept),
            "a result for another algorithm is not reused"
        );
    }

    #[tokio::test]
    async fn backlog_of_one_namespace_does_not_delay_key_generation_in_another() {
        let ours = keyring(&[1; 32]);
        let algorithm = kms::Algorithm::RsaPss2048Sha256;
        let [evil, pay] = ["evil", "pay"].map(|name| NamespaceName::parse(name).expect("valid name"));
        let running = ours.generation_lock.lock().await;
        let mut calls: Vec<_> = [&evil; 20]
            .into_iter()
            .chain([&pay])
            .map(|name| Box::pin(ours.generate_slow_material(Some(name), algorithm)))
            .collect();
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
        drop(running);
        let (_, first, calls) = futures::future::select_all(calls).await;
        assert_eq!(first, 0);
        // `select_all` has moved the last call, that of `pay`, to the place of the first.
        let (second, index, _) = futures::future::select_all(calls).await;
        assert_eq!((index, second.is_ok()), (0, true));
    }

    #[test]
    fn debug_output_is_redacted() {
        assert_eq!(format!("{:?}", keyring(&[1; 32])), "Keyring(redacted)");
    }
}
