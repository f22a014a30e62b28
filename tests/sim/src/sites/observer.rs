//! Records what clients were given, as early as the state allows it, and checks it against the recovered state.

use std::collections::{BTreeMap, BTreeSet};

use ca::Serial;
use kms::VersionState;
use state::{Durability, MaterialId, State};
use types::{KeyId, NamespaceName, Revision};

use super::Bug;
use super::cluster::Slot;

type CheckResult = Result<(), String>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Material {
    Listed(MaterialId),
    Subject(KeyId),
}

/// A loss of access that no later request undoes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Revocation {
    DisabledKey(KeyId),
    Certificate(Serial),
    Erased(Material),
}

/// The wrapped secret of key material, and whether it may produce output.
struct Secret<'a> {
    wrapped: &'a [u8],
    is_usable: bool,
}

#[derive(Default)]
pub(super) struct Observer {
    bug: Option<Bug>,
    outputs: BTreeMap<Material, Vec<u8>>,
    /// The newest primary version of each key.
    primaries: BTreeMap<KeyId, u32>,
    /// Material whose erasure was proposed. It may be gone, even if the request failed.
    erasures: BTreeSet<Material>,
    /// Committed revocations whose responses wait for the given entry.
    waiting: Vec<(Revision, Revocation)>,
    acknowledged: BTreeSet<Revocation>,
}

impl Observer {
    pub(super) fn new(bug: Option<Bug>) -> Self {
        Self { bug, ..Self::default() }
    }

    pub(super) fn proposed(&mut self, slot: &Slot) {
        self.erasures.extend(erased(slot));
    }

    /// Uses all material that the state allows after the entry, and sends the responses that no longer wait.
    pub(super) fn committed(&mut self, slot: &Slot) -> CheckResult {
        if !slot.is_accepted {
            return Ok(());
        }
        let state = &*slot.after;
        for (material, secret) in secrets(state) {
            if secret.is_usable || self.bug == Some(Bug::OutputBeforeProtection) {
                let first = self.outputs.entry(material).or_insert_with(|| secret.wrapped.to_vec());
                ensure!(first.as_slice() == secret.wrapped, "{material:?} produced output with two secrets");
            }
        }
        for (_, key) in state.all_keys() {
            let is_protected = |version| state.check_protected(MaterialId::KeyVersion(key.id, version)).is_ok();
            if is_protected(key.primary) {
                self.primaries.insert(key.id, key.primary);
            } else {
                ensure!(!is_protected(1), "a rotation made key {} unusable", key.id);
            }
        }

        let earlier = revocations(&slot.before);
        let added = revocations(state).into_iter().filter(|revocation| !earlier.contains(revocation));
        let waits = slot.entry.proposal.durability() == Durability::Required
            && self.bug != Some(Bug::AcknowledgeBeforeProtection);
        let awaited = if waits { Revision(slot.entry.index) } else { Revision::NONE };
        let added = added.chain(erased(slot).into_iter().map(Revocation::Erased));
        self.waiting.extend(added.map(|revocation| (awaited, revocation)));
        let done = self.waiting.extract_if(.., |(awaited, _)| state.is_protected(*awaited));
        self.acknowledged.extend(done.map(|(_, revocation)| revocation));
        Ok(())
    }

    /// Checks the recovered state, and returns the numbers of outputs and revocations.
    pub(super) fn check(&self, state: &State) -> Result<(usize, usize), String> {
        let secrets = secrets(state);
        let revocations = revocations(state);
        for (material, wrapped) in &self.outputs {
            let is_kept = match secrets.get(material) {
                Some(secret) => secret.is_usable && secret.wrapped == wrapped.as_slice(),
                None => self.erasures.contains(material),
            };
            ensure!(is_kept, "lost output: {material:?} is missing or unusable");
        }
        for (id, primary) in &self.primaries {
            let is_kept = state.key_by_id(id).is_some_and(|(_, _, key)| key.primary >= *primary);
            ensure!(is_kept, "lost rotation: key {id} no longer uses version {primary}");
        }
        for revocation in &self.acknowledged {
            let holds = match revocation {
                Revocation::Erased(material) => !secrets.contains_key(material),
                Revocation::DisabledKey(_) | Revocation::Certificate(_) => revocations.contains(revocation),
            };
            ensure!(holds, "lost revocation: {revocation:?} was undone");
        }
        Ok((self.outputs.len(), self.acknowledged.len()))
    }
}

fn secrets(state: &State) -> BTreeMap<Material, Secret<'_>> {
    let mut secrets = BTreeMap::new();
    for (_, key) in state.all_keys() {
        for (number, row) in state.all_versions(&key.id) {
            let id = MaterialId::KeyVersion(key.id, number);
            let is_usable = state.check_protected(id).is_ok() && row.state != VersionState::PreActive;
            secrets.insert(Material::Listed(id), Secret { wrapped: &row.wrapped, is_usable });
        }
    }
    for version in state.certificate_issuers().flat_map(|(_, issuer)| issuer.versions.values()) {
        let id = MaterialId::IssuerKey(version.key.id);
        let is_usable = state.check_protected(id).is_ok();
        secrets.insert(Material::Listed(id), Secret { wrapped: &version.key.key_wrapped, is_usable });
    }
    for (_, row) in state.subjects(&NamespaceName::default_namespace(), None, usize::MAX).items {
        if let Some(key) = row.key() {
            let is_usable = state.check_protected(MaterialId::SubjectKey(key.id)).is_ok();
            secrets.insert(Material::Subject(key.id), Secret { wrapped: &key.wrapped, is_usable });
        }
    }
    secrets
}

/// Returns the disabled keys and the revoked certificates.
fn revocations(state: &State) -> BTreeSet<Revocation> {
    let keys = state.all_keys().filter(|(_, key)| !key.enabled).map(|(_, key)| Revocation::DisabledKey(key.id));
    let certificates = state.certificates_by_expiry(None, None).filter(|(_, row)| row.revocation.is_some());
    keys.chain(certificates.map(|(serial, _)| Revocation::Certificate(serial))).collect()
}

/// Returns the material that the entry removed from the state.
fn erased(slot: &Slot) -> Vec<Material> {
    let kept = secrets(&slot.after);
    secrets(&slot.before).into_keys().filter(|material| !kept.contains_key(material)).collect()
}
