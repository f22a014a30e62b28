//! The contents of `seal.json`: the node's seals, and the root keys encrypted to each of them. It holds no plaintext
//! secrets.
//!
//! Each seal has a numbered slot, which holds an encrypted copy of each root key. A staged root key is stored in the
//! same way, but is not used until the cluster activates it. Only the `staged` field marks it as staged.

use std::collections::BTreeSet;

use config::SealKind;
use crypto::{Secret, sealed_box};
use kernel::keystore::root_key;
use kernel::keystore::root_key::Root;
use serde::{Deserialize, Serialize};
use types::{ClusterId, RootId, limits};

use super::SealError;
use super::hex::Hex;
use super::parameters::SealParameters;
use super::shamir::ShamirParams;
use super::slot::{SealContext, SealCredential};

/// The current format version of `seal.json`.
const VERSION: u32 = 1;
/// The number of a node's first slot.
const FIRST_SLOT: u32 = 1;

/// The content of `seal.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SealRecord {
    version: u32,
    cluster: Hex<16>,
    /// The number of the next slot. Numbers are never reused.
    next_slot: u32,
    slots: Vec<Slot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    staged: Option<StagedRoot>,
}

/// One seal and the root keys encrypted to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Slot {
    /// The slot number, unique on this node.
    pub id: u32,
    /// The seal's type and parameters.
    pub parameters: SealParameters,
    /// The root key of each epoch, oldest first.
    roots: Vec<SealedRoot>,
    /// ID of the request that added the seal, which makes retries idempotent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    request: Option<Hex<16>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SealedRoot {
    epoch: u32,
    id: Hex<16>,
    /// The root key in a sealed box, in hexadecimal.
    sealed: String,
}

/// A root key that the cluster has not activated yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StagedRoot {
    epoch: u32,
    id: Hex<16>,
    /// The slot added together with this key. It is kept only if the key is activated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    adds: Option<u32>,
    /// The slots to remove when the key is activated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    drops: Vec<u32>,
}

/// The result of unsealing.
#[derive(Debug)]
pub(crate) struct UnsealedRoots {
    /// The root keys, oldest first, including the staged key if the slot has it.
    pub roots: Vec<Root>,
    /// The type of the seal that was used.
    pub kind: SealKind,
    /// The slot number of that seal.
    pub slot: u32,
}

impl SealRecord {
    /// Creates a record without seals.
    pub fn new(cluster: ClusterId) -> Self {
        Self { version: VERSION, cluster: Hex(cluster.0), next_slot: FIRST_SLOT, slots: Vec::new(), staged: None }
    }

    /// Returns the cluster that the root keys belong to.
    pub fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster.0)
    }

    /// Returns the seals in the order in which they were added.
    pub(crate) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// Returns the parameters of the node's first Shamir seal, if any.
    pub fn quorum(&self) -> Option<&ShamirParams> {
        self.quorums().next()
    }

    /// Returns the parameters of all valid Shamir seals. There are two while shares are being replaced.
    pub(crate) fn quorums(&self) -> impl Iterator<Item = &ShamirParams> {
        self.slots.iter().filter_map(|slot| match &slot.parameters {
            SealParameters::Shamir { quorum } if quorum.is_valid() => Some(quorum),
            _ => None,
        })
    }

    /// Returns true if the node has a seal of this type.
    pub(crate) fn has_kind(&self, kind: SealKind) -> bool {
        self.slots.iter().any(|slot| slot.parameters.kind() == kind)
    }

    /// Returns true if the node has a seal that needs no secret from an operator.
    pub(crate) fn has_automatic_seal(&self) -> bool {
        self.slots.iter().any(|slot| !slot.seal_type().needs_secret())
    }

    /// Returns the types of the node's seals.
    pub(crate) fn seal_kinds(&self) -> BTreeSet<SealKind> {
        self.slots.iter().map(Slot::seal_type).collect()
    }

    /// Returns the distinct seal types as a comma-separated list.
    #[must_use]
    pub(crate) fn kind_names(&self) -> String {
        let mut kinds: Vec<SealKind> = Vec::new();
        for slot in &self.slots {
            let kind = slot.parameters.kind();
            if !kinds.contains(&kind) {
                kinds.push(kind);
            }
        }
        SealKind::list(&kinds)
    }

    /// Returns the epoch that the node encrypts with, which is the newest one that is not staged.
    #[must_use]
    pub fn active_epoch(&self) -> u32 {
        let staged = self.staged.as_ref().map(|staged| staged.epoch);
        let epochs = self.slots.iter().flat_map(|slot| &slot.roots).map(|root| root.epoch);
        epochs.filter(|epoch| Some(*epoch) != staged).max().unwrap_or(root_key::FIRST_EPOCH)
    }

    /// Returns the epochs of the stored root keys, oldest first.
    pub(crate) fn epochs(&self) -> Vec<u32> {
        let mut epochs: Vec<u32> = self.slots.iter().flat_map(|slot| &slot.roots).map(|root| root.epoch).collect();
        epochs.sort_unstable();
        epochs.dedup();
        epochs
    }

    /// Returns the epoch and ID of each stored root key, including the staged one, oldest first.
    pub(crate) fn root_ids(&self) -> BTreeSet<(u32, RootId)> {
        self.slots.iter().flat_map(|slot| &slot.roots).map(|root| (root.epoch, RootId(root.id.0))).collect()
    }

    /// Returns the epoch and ID of the staged root key, if any.
    #[must_use]
    pub(crate) fn staged(&self) -> Option<(u32, RootId)> {
        self.staged.as_ref().map(|staged| (staged.epoch, RootId(staged.id.0)))
    }

    /// Decrypts the root keys with the first seal that accepts `input`.
    ///
    /// # Errors
    /// If no seal does, returns the last error that names a cause, or else [`SealError::UnsealFailed`].
    pub(super) fn unseal(
        &self,
        context: SealContext<'_>,
        input: SealCredential<'_>,
    ) -> Result<UnsealedRoots, SealError> {
        if self.version != VERSION {
            return Err(SealError::UnsealFailed);
        }
        let mut last_error = SealError::UnsealFailed;
        for slot in &self.slots {
            let key = match slot.parameters.private_key(context, input) {
                Ok(Some(key)) => key,
                Ok(None) => continue,
                // Another seal may still succeed.
                Err(SealError::UnsealFailed) => continue,
                Err(error) => {
                    last_error = error;
                    continue;
                }
            };
            let decrypted: Option<Vec<_>> = slot.roots.iter().map(|root| root.decrypt(context.cluster, &key)).collect();
            let Some(decrypted) = decrypted.filter(|roots| !roots.is_empty()) else { continue };
            let roots = decrypted.iter().map(|(epoch, key)| Root::new(*epoch, key)).collect::<Result<Vec<_>, _>>()?;
            // A sealed box does not authenticate its sender, so check each key against its ID. A substituted key could
            // not decrypt the log either.
            if roots.iter().zip(&slot.roots).any(|(root, sealed)| root.id.0 != sealed.id.0) {
                continue;
            }
            return Ok(UnsealedRoots { roots, kind: slot.parameters.kind(), slot: slot.id });
        }
        Err(last_error)
    }

    /// Adds a seal for `roots` and returns its slot number. If the same request has already added a seal, returns that
    /// slot.
    ///
    /// # Errors
    /// Returns [`SealError::RootKeyStaged`] if a root key is staged, [`SealError::RootKeysChanged`] if `roots` differs
    /// from the stored keys, [`SealError::NoRecoveryShares`] or [`SealError::TooManySeals`].
    pub(super) fn add<'a>(
        &mut self,
        parameters: SealParameters,
        roots: impl IntoIterator<Item = &'a Root>,
        request: Option<[u8; 16]>,
    ) -> Result<u32, SealError> {
        if let Some(slot) = request.and_then(|request| self.added_by(request)) {
            return Ok(slot);
        }
        self.check_unstaged()?;
        // A command that failed on another node is repeated with the same shares, but with a new request ID.
        let has_same_shares = |slot: &&Slot| match (&slot.parameters, &parameters) {
            (SealParameters::Shamir { quorum: stored }, SealParameters::Shamir { quorum }) => stored == quorum,
            _ => false,
        };
        if let Some(slot) = self.slots.iter().find(has_same_shares) {
            return Ok(slot.id);
        }
        if matches!(parameters, SealParameters::AwsKms(_)) && self.quorum().is_none() {
            return Err(SealError::NoRecoveryShares);
        }
        let roots: Vec<&Root> = roots.into_iter().collect();
        let given: BTreeSet<_> = roots.iter().map(|root| (root.epoch, root.id)).collect();
        // The new seal must cover exactly the stored root keys. A difference means that a root key rotation happened in
        // between.
        if !self.slots.is_empty() && given != self.root_ids() {
            return Err(SealError::RootKeysChanged);
        }
        self.push(parameters, roots, request)
    }

    /// Returns the slot number of the seal that `request` added, if any.
    pub(crate) fn added_by(&self, request: [u8; 16]) -> Option<u32> {
        self.slots.iter().find(|slot| slot.request == Some(Hex(request))).map(|slot| slot.id)
    }

    /// Removes a seal and returns its parameters, or `None` if it was already removed.
    ///
    /// # Errors
    /// Returns [`SealError::LastSlot`] for the last usable seal, [`SealError::NoSlot`] if the slot never existed,
    /// [`SealError::NoRecoveryShares`] or [`SealError::RootKeyStaged`].
    pub(super) fn drop_slot(&mut self, id: u32) -> Result<Option<SealParameters>, SealError> {
        let Some(position) = self.slots.iter().position(|slot| slot.id == id) else {
            return if (FIRST_SLOT..self.next_slot).contains(&id) { Ok(None) } else { Err(SealError::NoSlot(id)) };
        };
        self.check_unstaged()?;
        let active = self.active_epoch();
        let can_unseal = |slot: &Slot| slot.id != id && slot.roots.iter().any(|root| root.epoch == active);
        if !self.slots.iter().any(can_unseal) {
            return Err(SealError::LastSlot);
        }
        let remains = |kind: SealKind| self.slots.iter().any(|slot| slot.id != id && slot.seal_type() == kind);
        if remains(SealKind::AwsKms) && !remains(SealKind::Shamir) {
            return Err(SealError::NoRecoveryShares);
        }
        Ok(Some(self.slots.remove(position).parameters))
    }

    /// Stages a new root key alongside the existing ones, `current_roots`.
    ///
    /// If `quorum` is given, it describes a new Shamir seal that replaces the existing Shamir seals once the new root
    /// key is active. The old shares can never decrypt the new root key.
    ///
    /// # Errors
    /// Fails if the limit on epochs or seals is reached, or a seal's public key is invalid.
    pub(super) fn stage<'a>(
        &mut self,
        root: &'a Root,
        quorum: Option<ShamirParams>,
        current_roots: impl IntoIterator<Item = &'a Root>,
    ) -> Result<(), SealError> {
        self.unstage();
        if !root_key::can_add_epoch(self.epochs().len()) {
            return Err(SealError::TooManyEpochs);
        }
        let is_shamir = |slot: &&Slot| matches!(slot.parameters, SealParameters::Shamir { .. });
        let old: Vec<u32> = self.slots.iter().filter(is_shamir).map(|slot| slot.id).collect();
        let quorum = quorum.filter(|quorum| quorum.is_valid() && !old.is_empty());
        let drops = if quorum.is_some() { old } else { Vec::new() };
        let cluster = self.cluster();
        for slot in self.slots.iter_mut().filter(|slot| !drops.contains(&slot.id)) {
            slot.add_root(cluster, root)?;
        }
        let adds = match quorum {
            Some(quorum) => {
                let all = current_roots.into_iter().filter(|other| other.epoch < root.epoch).chain([root]);
                Some(self.push(SealParameters::Shamir { quorum }, all, None)?)
            }
            None => None,
        };
        self.staged = Some(StagedRoot { epoch: root.epoch, id: Hex(root.id.0), adds, drops });
        Ok(())
    }

    /// Activates the staged root key, and removes the old Shamir seals if it was staged with a new one.
    pub(super) fn activate(&mut self) {
        if let Some(StagedRoot { drops, .. }) = self.staged.take() {
            self.slots.retain(|slot| !drops.contains(&slot.id));
        }
    }

    /// Discards the staged root key and the seal that was added with it.
    pub(super) fn unstage(&mut self) {
        if let Some(StagedRoot { epoch, adds, .. }) = self.staged.take() {
            self.slots.retain(|slot| Some(slot.id) != adds);
            self.remove_epoch(epoch);
        }
    }

    /// Removes the root key of `epoch`, if it is older than the active one.
    pub fn retire(&mut self, epoch: u32) {
        if epoch < self.active_epoch() {
            self.remove_epoch(epoch);
        }
    }

    fn remove_epoch(&mut self, epoch: u32) {
        for slot in &mut self.slots {
            slot.roots.retain(|root| root.epoch != epoch);
        }
    }

    fn push<'a>(
        &mut self,
        parameters: SealParameters,
        roots: impl IntoIterator<Item = &'a Root>,
        request: Option<[u8; 16]>,
    ) -> Result<u32, SealError> {
        if self.slots.len() >= limits::SEAL_SLOTS_MAX {
            return Err(SealError::TooManySeals);
        }
        let id = self.next_slot;
        let mut slot = Slot { id, parameters, roots: Vec::new(), request: request.map(Hex) };
        for root in roots {
            slot.add_root(self.cluster(), root)?;
        }
        self.slots.push(slot);
        self.next_slot = id.saturating_add(1);
        Ok(id)
    }

    /// Fails if a root key is staged. The seals that protect it are already fixed, so they must not change.
    fn check_unstaged(&self) -> Result<(), SealError> {
        self.staged.as_ref().map_or(Ok(()), |staged| Err(SealError::RootKeyStaged(staged.epoch)))
    }
}

impl Slot {
    /// Returns the seal's type.
    #[must_use]
    pub(crate) fn seal_type(&self) -> SealKind {
        self.parameters.kind()
    }

    /// Returns the ID of an awskms seal's KMS key.
    #[must_use]
    pub(crate) fn kms_key_id(&self) -> Option<&str> {
        match &self.parameters {
            SealParameters::AwsKms(seal) => Some(seal.key_id()),
            _ => None,
        }
    }

    /// Returns the threshold and the number of shares of a Shamir seal.
    #[must_use]
    pub(crate) fn shares(&self) -> Option<(u8, u8)> {
        match &self.parameters {
            SealParameters::Shamir { quorum } => {
                Some((quorum.threshold, u8::try_from(quorum.verifiers.len()).unwrap_or(u8::MAX)))
            }
            _ => None,
        }
    }

    fn add_root(&mut self, cluster: ClusterId, root: &Root) -> Result<(), SealError> {
        let sealed =
            sealed_box::seal(&self.parameters.recipient(), &aad(cluster, root.epoch, root.id), root.dangerous_bytes());
        let sealed = ::hex::encode(sealed.map_err(|_| SealError::UnsealFailed)?);
        self.roots.push(SealedRoot { epoch: root.epoch, id: Hex(root.id.0), sealed });
        Ok(())
    }
}

impl SealedRoot {
    /// Decrypts the root key. Returns `None` if `key` is wrong or the record was modified.
    fn decrypt(&self, cluster: ClusterId, key: &Secret<32>) -> Option<(u32, Secret<32>)> {
        let sealed = ::hex::decode(&self.sealed).ok()?;
        let aad = aad(cluster, self.epoch, RootId(self.id.0));
        let decrypted = sealed_box::open(key, &aad, &sealed).ok()?;
        Some((self.epoch, Secret::from_slice(decrypted.expose())?))
    }
}

/// Returns the associated data that binds an encrypted root key to its cluster, epoch and ID.
fn aad(cluster: ClusterId, epoch: u32, id: RootId) -> Vec<u8> {
    [b"chancery seal v1".as_slice(), &cluster.0, &epoch.to_be_bytes(), &id.0].concat()
}

#[cfg(test)]
mod tests;
