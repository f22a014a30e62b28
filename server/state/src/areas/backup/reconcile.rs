//! Reconciles a backup with revocation journals (docs/spec/revocation-journal.md §4). This runs during a restore,
//! before the new generation starts. Every change it makes gets a log index of the new generation.

use std::collections::BTreeSet;

use audit::{ErasedSubject, JournalError, JournalEvent, JournalLine, VerifiedJournal};
use ca::{Authority, AuthorityState, RevocationTarget};
use kms::key::ChangeStamp;
use kms::{ScheduledDestruction, VersionState};
use types::limits::SVID_TTL_MAX;
use types::{
    AgentName, Binding, EntryName, Generation, KeyId, KeyName, NamespaceName, OperatorName, Principal, Profile, Reason,
    Refusal, Revision, Scope, SpkiHash, Time,
};

use crate::model::{
    Agent, Destruction, Namespace, NamespaceLifecycle, Operator, QuarantineReason, RevokedItem, SvidRevocation,
    VERSION_JOURNAL_INTERVAL,
};
use crate::store::State;

/// The result of replaying revocation journals onto a backup.
#[derive(Clone, Debug)]
pub struct ReconciledBackup {
    /// The backup's state, with later destructions and revocations applied.
    pub state: State,
    /// Reason to quarantine all namespaces and identity providers, or `None` if a journal covers everything after the
    /// backup. Replay may still have quarantined some.
    pub quarantine: Option<QuarantineReason>,
    /// Latest generation that appears in the backup or in any journal.
    pub latest_generation: Generation,
    /// Number of journal records that changed the state.
    pub replayed_count: u64,
    /// Whether a node was compromised after the backup. The new generation must then start as compromised.
    pub is_exposed: bool,
}

impl State {
    /// Replays revocation journals onto a copy of this state, which was read from a backup. Each element of `journals`
    /// holds the records that verified, and the error that stopped verification, if any.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if a journal belongs to another cluster.
    pub fn reconcile_with_journals(
        &self,
        journals: &[(VerifiedJournal, Option<JournalError>)],
    ) -> Result<ReconciledBackup, Refusal> {
        let cluster_id = self.cluster().map(|cluster| cluster.id);
        let lines = || journals.iter().flat_map(|(journal, _)| &journal.lines);
        if lines().any(|line| Some(line.cluster) != cluster_id) {
            let message = "the revocation journal belongs to another cluster: use the journal of the cluster that the backup came from";
            return Err(Refusal::new(Reason::PreconditionFailed, message));
        }
        let backup_end = (self.generation(), self.index());
        let mut reconciler =
            Reconciler { state: self.clone(), backup_end, replayed_count: 0, erasures: BTreeSet::new() };
        reconciler.state.record_generation_end(backup_end.0, Revision(backup_end.1));
        let (mut latest_generation, mut time) = (backup_end.0, self.time());
        for line in lines() {
            (latest_generation, time) = (latest_generation.max(line.generation), time.max(line.at));
            reconciler.replay(line);
        }
        let Reconciler { mut state, replayed_count, .. } = reconciler;
        state.progress_mut().time = time;
        let quarantine = quarantine(journals, backup_end);
        let mut reconciled =
            ReconciledBackup { state, quarantine, latest_generation, replayed_count, is_exposed: false };
        if lines().any(|line| line.event == JournalEvent::RecoveryStarted && (line.generation, line.index) > backup_end)
        {
            reconciled.is_exposed = true;
        }
        Ok(reconciled)
    }
}

/// Returns `None` if some journal covers everything after the backup. Otherwise each journal yields a quarantine
/// reason, and this returns the one that sorts first.
fn quarantine(
    journals: &[(VerifiedJournal, Option<JournalError>)],
    backup_end: (Generation, u64),
) -> Option<QuarantineReason> {
    let reason_for = |(journal, damage): &(VerifiedJournal, Option<JournalError>)| {
        let is_gap = |line: &JournalLine| line.event == JournalEvent::Gap && (line.generation, line.index) > backup_end;
        if damage.is_some() {
            Some(QuarantineReason::JournalCorrupt)
        } else if journal.end.last_mark < backup_end {
            Some(QuarantineReason::JournalBehind)
        } else {
            journal.lines.iter().any(is_gap).then_some(QuarantineReason::JournalGap)
        }
    };
    journals.iter().map(reason_for).min().unwrap_or(Some(QuarantineReason::NoJournal))
}

/// A backup that is being reconciled.
struct Reconciler {
    state: State,
    /// Generation and log index of the last entry in the backup.
    backup_end: (Generation, u64),
    replayed_count: u64,
    /// The erasures of data subjects that were replayed. Several journals and generations may record the same one.
    erasures: BTreeSet<ErasedSubject>,
}

impl Reconciler {
    /// Applies one journal record under a new log index, because the lost generation's indexes are meaningless here.
    fn replay(&mut self, line: &JournalLine) {
        let at = ChangeStamp { now: line.at, revision: Revision(self.state.index().saturating_add(1)) };
        // Records of reversible changes, such as disabling a key, are skipped if they predate the end of the backup.
        // The backup already shows whether they were undone.
        let is_after_backup = (line.generation, line.index) > self.backup_end;
        let state = &mut self.state;
        let change = match &line.event {
            JournalEvent::Start(_)
            | JournalEvent::Generation(_)
            | JournalEvent::Gap
            | JournalEvent::Mark
            | JournalEvent::KeyReplaced(_)
            | JournalEvent::RecoveryStarted => None,
            JournalEvent::Destroyed { key_id, versions, whole: whole_key, .. } => {
                state.replay_key_destruction(key_id, versions, *whole_key, at)
            }
            JournalEvent::HighestVersion { key_id, last } => state.replay_last_version(key_id, *last, at.revision),
            JournalEvent::OperatorRevoked { name, spki } => state.replay_operator_revocation(name, *spki, at),
            JournalEvent::AgentRevoked { name, spki } => state.replay_agent_ban(name, *spki, at),
            JournalEvent::AgentReplaced { name, spki } => state.replay_agent_key_replacement(name, *spki, at),
            JournalEvent::AuthorityTainted { spki } => state.replay_authority_taint(spki),
            JournalEvent::NamespaceClosed { namespace, namespace_id, destroyed: true } => {
                state.replay_namespace_destruction(namespace, namespace_id, at)
            }
            JournalEvent::SubjectErased(event) if self.erasures.contains(event) => None,
            JournalEvent::SubjectErased(event) => state.replay_subject_erasure(event, is_after_backup, at),
            JournalEvent::Pki(event) => state.replay_pki_event(event, is_after_backup, at),
            JournalEvent::Disabled { .. }
            | JournalEvent::MinVersionRaised { .. }
            | JournalEvent::NamespaceClosed { .. }
            | JournalEvent::OperatorExpiryShortened { .. }
            | JournalEvent::AgentEvicted { .. }
            | JournalEvent::RoleRevoked(_)
            | JournalEvent::EntryWithdrawn { .. }
            | JournalEvent::SuffixWithdrawn { .. }
            | JournalEvent::PathPrefixChanged { .. }
            | JournalEvent::SelectorRequired { .. }
            | JournalEvent::ProfileDenied { .. }
            | JournalEvent::SvidsRevoked { .. }
            | JournalEvent::Access(_)
            | JournalEvent::HoldPlaced { .. }
                if !is_after_backup =>
            {
                None
            }
            JournalEvent::Disabled { key_id, version, .. } => state.replay_disable(key_id, *version, at.revision),
            JournalEvent::MinVersionRaised { key_id, version, .. } => {
                state.replay_min_version(key_id, *version, at.revision)
            }
            JournalEvent::NamespaceClosed { namespace, namespace_id, destroyed: false } => {
                state.replay_namespace_closure(namespace, namespace_id, at)
            }
            JournalEvent::OperatorExpiryShortened { name, spki, expires } => {
                state.replay_operator_expiry(name, *spki, *expires, at)
            }
            JournalEvent::AgentEvicted { name, spki } => state.replay_agent_eviction(name, *spki, at),
            JournalEvent::RoleRevoked(binding) => state.replay_role_revocation(binding),
            JournalEvent::EntryWithdrawn { namespace, entry } => state.replay_entry_removal(namespace, entry, at.now),
            JournalEvent::PathPrefixChanged { namespace, prefix } => state.replay_path_prefix(namespace, prefix, at),
            JournalEvent::SuffixWithdrawn { namespace, suffix } => {
                state.replay_suffix_removal(namespace, suffix, at.revision)
            }
            JournalEvent::SelectorRequired { namespace, selector } => {
                state.replay_required_selector(namespace, selector, at.revision)
            }
            JournalEvent::ProfileDenied { namespace, profile } => {
                state.replay_denied_profile(namespace, *profile, at.revision)
            }
            JournalEvent::SvidsRevoked { namespace, svids, upto: max_sequence } => {
                state.replay_svid_revocation(namespace, svids, *max_sequence, at)
            }
            JournalEvent::Access(event) => state.replay_access_event(event, at),
            JournalEvent::HoldPlaced { namespace, namespace_id, hold, subject } => {
                state.replay_hold(namespace, *namespace_id, hold, *subject, at)
            }
        };
        if let Some(event) = change {
            if let RevokedItem::SubjectErased(erasure) = &event {
                self.erasures.insert(erasure.clone());
            }
            self.state.add_journal_row(at.revision, at.now, event);
            self.state.progress_mut().index = at.revision.0;
            self.replayed_count = self.replayed_count.saturating_add(1);
        }
    }
}

impl State {
    fn clone_key_by_id(&self, id: &KeyId) -> Option<(NamespaceName, KeyName, kms::Key)> {
        self.key_by_id(id).map(|(namespace, name, key)| (namespace.clone(), name.clone(), key.clone()))
    }

    fn replay_key_destruction(
        &mut self,
        id: &KeyId,
        versions: &[u32],
        whole_key: bool,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        let (namespace, name, mut key) = self.clone_key_by_id(id)?;
        let all_versions = self.key_versions(id, None, usize::MAX).items.into_iter();
        let to_destroy = all_versions.filter(|(number, row)| {
            // Destroying the whole key also covers versions that the record does not list.
            row.state != VersionState::Destroyed && (whole_key || versions.contains(number))
        });
        let to_destroy: Vec<_> = to_destroy.map(|(number, row)| (number, row.clone())).collect();
        let destroys_key = whole_key && key.destroyed.is_none();
        if to_destroy.is_empty() && !destroys_key {
            return None;
        }
        let mut versions: Vec<u32> = to_destroy.iter().map(|(number, _)| *number).collect();
        versions.sort_unstable();
        for (number, mut row) in to_destroy {
            row.destroy(at);
            self.put_version((*id, number), row);
        }
        if destroys_key {
            key.destroy(at);
        }
        key.revision = at.revision;
        self.put_key(namespace.clone(), name.clone(), key);
        // No node has to erase the material: the new node's disk is written without it.
        let root_epoch = self.root_epoch();
        let row = Destruction { key: *id, versions, at: at.now, urgent: false, nodes: Vec::new(), root_epoch };
        self.put_destruction(at.revision, row);
        Some(RevokedItem::KeyDestroyed { namespace, name, key: *id, whole_key })
    }

    fn replay_last_version(&mut self, id: &KeyId, last: u32, revision: Revision) -> Option<RevokedItem> {
        let (namespace, name, mut key) = self.clone_key_by_id(id)?;
        // Up to `VERSION_JOURNAL_INTERVAL` more key versions may have been created since the journal record was
        // written.
        let min_last_version = last.saturating_add(VERSION_JOURNAL_INTERVAL);
        if key.last_version >= min_last_version {
            return None;
        }
        (key.last_version, key.revision) = (min_last_version, revision);
        self.put_key(namespace, name, key);
        Some(RevokedItem::VersionReached { key: *id, last })
    }

    fn replay_disable(&mut self, id: &KeyId, version: Option<u32>, revision: Revision) -> Option<RevokedItem> {
        let (namespace, name, mut key) = self.clone_key_by_id(id)?;
        let changed = match version {
            None => key.set_enabled(false, revision).ok()?,
            Some(number) => {
                let mut row = self.key_version(id, number)?.clone();
                let changed = row.set_enabled(false, revision).ok()?;
                self.put_version((*id, number), row);
                changed
            }
        };
        if !changed {
            return None;
        }
        key.revision = revision;
        self.put_key(namespace, name, key);
        Some(RevokedItem::KeyDisabled { key: *id, version })
    }

    fn replay_min_version(&mut self, id: &KeyId, version: u32, revision: Revision) -> Option<RevokedItem> {
        let (namespace, name, mut key) = self.clone_key_by_id(id).filter(|(_, _, key)| key.min_version < version)?;
        (key.min_version, key.revision) = (version, revision);
        self.put_key(namespace, name, key);
        Some(RevokedItem::MinVersionRaised { key: *id, version })
    }

    fn replay_namespace_destruction(
        &mut self,
        name: &NamespaceName,
        id: &KeyId,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        let row = self.undestroyed_namespaces().find(|(other, row)| *other == name && row.id == *id)?.1.clone();
        let lifecycle = NamespaceLifecycle::Destroyed { at: at.now, revision: at.revision };
        self.cancel_scheduled_destructions(name, at);
        self.remove_holds(name);
        self.remove_certificate_profiles(name);
        self.remove_policy_set(&Scope::Namespace(name.clone()));
        self.put_namespace(
            name.clone(),
            Namespace { lifecycle, kek_wrapped: Vec::new(), previous_keks: Vec::new(), revision: at.revision, ..row },
        );
        let root_epoch = self.root_epoch();
        let (key, versions, nodes) = (*id, Vec::new(), Vec::new());
        let row = Destruction { key, versions, at: at.now, urgent: false, nodes, root_epoch };
        self.put_destruction(at.revision, row);
        Some(RevokedItem::NamespaceClosed { name: name.clone(), destroyed: true })
    }

    /// Replays a namespace's destruction or scheduled destruction. The original deadline is unknown, so the restore
    /// later restarts the full waiting period.
    fn replay_namespace_closure(&mut self, name: &NamespaceName, id: &KeyId, at: ChangeStamp) -> Option<RevokedItem> {
        let row =
            self.namespace(name).filter(|row| row.id == *id && row.lifecycle == NamespaceLifecycle::Active)?.clone();
        let lifecycle = NamespaceLifecycle::DestroyScheduled(ScheduledDestruction { due: at.now, urgent: false });
        self.put_namespace(name.clone(), Namespace { lifecycle, revision: at.revision, ..row });
        Some(RevokedItem::NamespaceClosed { name: name.clone(), destroyed: false })
    }

    fn replay_operator_revocation(
        &mut self,
        name: &OperatorName,
        spki: SpkiHash,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        let principal = Principal::Operator(name.clone());
        let newly_revoked = self.revoke_spki_if_new(spki, &principal);
        let row = self.operator(name).filter(|row| row.spki == spki && row.revoked.is_none()).cloned();
        if let Some(row) = row.clone() {
            let bindings: Vec<Binding> = self.bindings_of(&principal).cloned().collect();
            for binding in &bindings {
                self.remove_binding(binding);
            }
            self.remove_recovery(name);
            self.put_operator(name.clone(), Operator { revoked: Some(at.now), revision: at.revision, ..row });
        }
        (newly_revoked || row.is_some()).then(|| RevokedItem::OperatorRevoked(name.clone(), spki))
    }

    fn replay_operator_expiry(
        &mut self,
        name: &OperatorName,
        spki: SpkiHash,
        expires: Time,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        let row = self.operator(name).filter(|row| row.spki == spki && row.expires > expires)?.clone();
        self.put_operator(name.clone(), Operator { expires, revision: at.revision, ..row });
        Some(RevokedItem::OperatorExpiryShortened(name.clone(), spki, expires))
    }

    fn replay_agent_ban(&mut self, name: &AgentName, spki: SpkiHash, at: ChangeStamp) -> Option<RevokedItem> {
        let newly_revoked = self.revoke_spki_if_new(spki, &Principal::Agent(name.clone()));
        let row = self.agent(name).filter(|row| row.spki == spki && !row.banned).cloned();
        if let Some(row) = row.clone() {
            self.put_agent(name.clone(), Agent { revoked: Some(at.now), banned: true, revision: at.revision, ..row });
            self.remove_posture(name);
        }
        (newly_revoked || row.is_some()).then(|| RevokedItem::AgentBanned(name.clone(), spki))
    }

    /// Evicts the agent. It may rejoin with the same key.
    fn replay_agent_eviction(&mut self, name: &AgentName, spki: SpkiHash, at: ChangeStamp) -> Option<RevokedItem> {
        let row = self.agent(name).filter(|row| row.spki == spki && row.revoked.is_none())?.clone();
        self.put_agent(name.clone(), Agent { revoked: Some(at.now), revision: at.revision, ..row });
        self.remove_posture(name);
        Some(RevokedItem::AgentEvicted(name.clone(), spki))
    }

    /// Revokes the agent's old key. The agent may rejoin with a join token and a new key.
    fn replay_agent_key_replacement(
        &mut self,
        name: &AgentName,
        spki: SpkiHash,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        let newly_revoked = self.revoke_spki_if_new(spki, &Principal::Agent(name.clone()));
        let row = self.agent(name).filter(|row| row.spki == spki && row.expires > at.now).cloned();
        if let Some(row) = row.clone() {
            self.put_agent(name.clone(), Agent { expires: at.now, revision: at.revision, ..row });
            self.remove_posture(name);
        }
        (newly_revoked || row.is_some()).then(|| RevokedItem::AgentKeyReplaced(name.clone(), spki))
    }

    /// Retires a tainted authority immediately. Its SVIDs were replaced in the lost generation, so none has to stay
    /// trusted.
    fn replay_authority_taint(&mut self, key: &SpkiHash) -> Option<RevokedItem> {
        let authority = self.authority(key).filter(|stored| stored.state != AuthorityState::Retired)?.clone();
        self.put_authority(Authority { state: AuthorityState::Retired, ..authority });
        Some(RevokedItem::AuthorityTainted(*key))
    }

    /// Restores an SVID quarantine or revocation. The original actor and reason are only in the lost generation's audit
    /// log.
    fn replay_svid_revocation(
        &mut self,
        name: &NamespaceName,
        svids: &str,
        max_sequence: Option<u64>,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        let target = RevocationTarget::parse(svids).ok().filter(|_| self.namespace(name).is_some())?;
        let expires = max_sequence.map(|_| at.now.after(SVID_TTL_MAX));
        let (since, actor, reason) = (at.now, Principal::LocalAdmin, "replayed from the revocation journal".to_owned());
        let row = SvidRevocation { max_sequence, since, expires, actor, by_admin: true, reason, revision: at.revision };
        self.put_revocation((name.clone(), target.clone()), row);
        Some(RevokedItem::SvidsRevoked(name.clone(), target, max_sequence))
    }

    fn revoke_spki_if_new(&mut self, spki: SpkiHash, holder: &Principal) -> bool {
        let is_new = !self.is_spki_revoked(&spki);
        if is_new {
            self.put_revoked_spki(spki, holder.clone());
        }
        is_new
    }

    fn replay_role_revocation(&mut self, binding: &Binding) -> Option<RevokedItem> {
        self.remove_binding(binding).then(|| RevokedItem::RoleRevoked(binding.clone()))
    }

    fn replay_entry_removal(&mut self, namespace: &NamespaceName, name: &EntryName, now: Time) -> Option<RevokedItem> {
        let ttl = self.entry(namespace, name)?.spec().svid_ttl;
        self.record_previous_ttl(now, ttl);
        self.remove_entry(namespace, name);
        Some(RevokedItem::EntryChanged(namespace.clone(), name.clone()))
    }

    fn replay_suffix_removal(
        &mut self,
        name: &NamespaceName,
        suffix: &String,
        revision: Revision,
    ) -> Option<RevokedItem> {
        let mut row = self.namespace(name).filter(|row| row.settings.dns_suffixes.contains(suffix))?.clone();
        row.settings.dns_suffixes.retain(|existing| existing != suffix);
        self.put_namespace(name.clone(), Namespace { revision, ..row });
        Some(RevokedItem::SuffixRemoved(name.clone(), suffix.clone()))
    }

    fn replay_required_selector(
        &mut self,
        name: &NamespaceName,
        selector: &String,
        revision: Revision,
    ) -> Option<RevokedItem> {
        let mut row = self.namespace(name).filter(|row| !row.settings.selectors.contains(selector))?.clone();
        row.settings.selectors.push(selector.clone());
        self.put_namespace(name.clone(), Namespace { revision, ..row });
        Some(RevokedItem::SelectorRequired(name.clone(), selector.clone()))
    }

    fn replay_denied_profile(
        &mut self,
        name: &NamespaceName,
        profile: Profile,
        revision: Revision,
    ) -> Option<RevokedItem> {
        let mut row = self.namespace(name).filter(|row| !row.settings.denied_profiles.contains(&profile))?.clone();
        row.settings.denied_profiles.insert(profile);
        self.put_namespace(name.clone(), Namespace { revision, ..row });
        Some(RevokedItem::ProfileDenied(name.clone(), profile))
    }
}
