//! The protected index: the last entry that would survive the loss of a site (`docs/spec/continuous-backup.md`).
//!
//! Key material above that index is listed here, and produces no output until it leaves the list (invariant 16).

use std::collections::{BTreeMap, BTreeSet};

use kms::{Key, VersionState};
use types::{Action, KeyId, NodeId, Reason, Refusal, Revision};

use super::context::{ApplyContext, HandlerResult, refuse};
use super::description::{Actor, Description, Impact, Target};
use crate::model::{
    Ancestry, Cut, GenerationMarker, LogHistory, LogPosition, MaterialId, Placement, Protection, ProtectionCommand,
    Reply, SegmentHead, StoredSegment, UnprotectedMaterial,
};
use crate::store::State;

/// Where the entries of the log are stored, as the leader sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Copies {
    /// The voters of the Raft membership. Empty while they are changing, which makes every site critical.
    pub voters: BTreeSet<NodeId>,
    /// Index of the last committed entry.
    pub committed: u64,
    /// Index of the last entry that each node has synced, including the leader.
    pub synced: BTreeMap<NodeId, u64>,
    /// Index of the last entry in the destination.
    pub stored: u64,
    /// Whether to wait for the destination even if the other sites have an entry.
    pub waits_for_destination: bool,
}

impl State {
    /// Returns the protected index and the position of the backup log.
    #[must_use]
    pub fn protection(&self) -> Protection {
        self.protection_row().get(&()).copied().unwrap_or_default()
    }

    /// Returns which objects of the backup log this state descends from.
    #[must_use]
    pub fn log_history(&self) -> LogHistory {
        self.log_history_row().get(&()).cloned().unwrap_or_default()
    }

    /// Returns the random ID that tells this generation from that of another restore of the same backup. The first
    /// generation has none, nor has one that version 0.2.0 started.
    #[must_use]
    pub fn generation_id(&self) -> Option<u64> {
        self.log_history_row().get(&()).and_then(|history| history.generation_id)
    }

    /// Whether this state has every entry of the segment at `position`.
    #[must_use]
    pub fn descends_from(&self, position: LogPosition) -> bool {
        // A state from version 0.2.0 has no ancestry.
        let Protection { head, cut, .. } = self.protection();
        head.is_some_and(|head| head.position() == position)
            || cut.is_some_and(|cut| cut.position() == position)
            || self.log_history().ancestry.contains(position)
    }

    /// Whether the history `other` has the entries up to this state's head, and every change that was acknowledged
    /// after it. Nothing that a caller relies on is then lost if `other` replaces this state.
    #[must_use]
    pub fn is_contained_in(&self, other: &Ancestry) -> bool {
        let protection = self.protection();
        let Some(head) = protection.head else { return false };
        let own = self.log_history().ancestry;
        let has_head = other.contains(head.position());
        match protection.acknowledged_after_head() {
            Some(index) => has_head && other.shares_entries(&own, index),
            None => has_head || (head.is_marker() && other.has_origin_of(&own, head.position().writer)),
        }
    }

    /// Whether the entry at `revision` is protected, or the cluster has no protected index.
    #[must_use]
    pub fn is_protected(&self, revision: Revision) -> bool {
        self.protection_row().get(&()).and_then(|row| row.index).is_none_or(|protected| revision <= protected)
    }

    /// Whether any key material is above the protected index.
    #[must_use]
    pub fn has_unprotected_material(&self) -> bool {
        self.unprotected_table().len() > 0
    }

    /// Whether the entry at `revision` added key material that is above the protected index. This reads all of it.
    #[must_use]
    pub fn has_unprotected_material_from(&self, revision: Revision) -> bool {
        self.unprotected_table().iter().any(|(_, row)| row.added == revision)
    }

    /// Checks that key material may produce output.
    ///
    /// # Errors
    /// Returns [`Reason::ProtectionPending`] if it is above the protected index.
    pub fn check_protected(&self, material: MaterialId) -> Result<(), Refusal> {
        if self.has_unprotected_material() && self.unprotected_table().contains(&material) {
            return refuse(
                Reason::ProtectionPending,
                "this key is new and cannot be used until it is backed up: try again",
            );
        }
        Ok(())
    }

    /// Returns the sites of the nodes.
    #[must_use]
    pub fn sites(&self) -> BTreeSet<&str> {
        self.placements().map(|(_, placement)| placement.site.as_str()).collect()
    }

    /// Returns the sites without which `voters` have no majority.
    #[must_use]
    pub fn critical_sites(&self, voters: &BTreeSet<NodeId>) -> BTreeSet<&str> {
        let remaining = |site| self.nodes_outside(site).filter(|node| voters.contains(node)).count();
        self.sites().into_iter().filter(|site| remaining(site) <= voters.len() / 2).collect()
    }

    /// Whether any node has a backup destination.
    #[must_use]
    pub fn has_destination(&self) -> bool {
        self.placements().any(|(_, placement)| placement.destination_site.is_some())
    }

    /// Whether there is a backup destination that survives the loss of `site`.
    #[must_use]
    pub fn is_destination_outside(&self, site: &str) -> bool {
        self.has_destination()
            && self.placements().all(|(_, placement)| placement.destination_site.as_deref() != Some(site))
    }

    /// Returns the last entry that `copies` protect against the loss of any one site.
    #[must_use]
    pub fn protectable_index(&self, copies: &Copies) -> Revision {
        let surviving = |site: &str| {
            // Any of these nodes may be promoted, so the one that is furthest behind counts.
            let synced = self.nodes_outside(site).map(|node| copies.synced.get(&node).copied().unwrap_or(0)).min();
            match synced {
                Some(synced) if self.is_destination_outside(site) => synced.max(copies.stored),
                Some(synced) => synced,
                None => copies.stored,
            }
        };
        let by_sites = self.critical_sites(&copies.voters).into_iter().map(surviving);
        let by_destination = copies.waits_for_destination.then_some(copies.stored);
        Revision(by_sites.chain(by_destination).fold(copies.committed, u64::min))
    }

    /// Whether `node` must have every protected entry, because nothing else would survive the loss of a critical site.
    #[must_use]
    pub fn holds_protected_entries(&self, node: NodeId) -> bool {
        let depends_on_node =
            |site: &str| !self.is_destination_outside(site) && self.nodes_outside(site).any(|other| other == node);
        self.critical_sites(&self.voters()).into_iter().any(depends_on_node)
    }

    /// Whether a version of the key is waiting to become the primary.
    pub(crate) fn has_pending_primary(&self, key: KeyId) -> bool {
        let versions = MaterialId::KeyVersion(key, 0)..=MaterialId::KeyVersion(key, u32::MAX);
        self.unprotected_table().range(versions).any(|(_, row)| row.becomes_primary)
    }

    /// Returns the keys that have such a version.
    pub(crate) fn keys_with_pending_primary(&self) -> impl Iterator<Item = &Key> {
        self.unprotected_table().iter().filter_map(|(material, row)| match material {
            MaterialId::KeyVersion(id, _) if row.becomes_primary => Some(self.key_by_id(id)?.2),
            _ => None,
        })
    }

    /// Records that a response waits for the entry at `revision`. A cluster that has given up its destination records
    /// it too, so that its old log does not seem to have every change.
    pub(crate) fn await_protection(&mut self, revision: Revision) {
        let protection = self.protection();
        if protection.index.is_some() || protection.head.is_some() {
            self.put_protection(Protection { awaited: revision, ..protection });
        }
    }

    fn placements(&self) -> impl Iterator<Item = (NodeId, &Placement)> {
        self.nodes().filter_map(|(id, node)| Some((id, node.placement.as_ref()?)))
    }

    fn nodes_outside<'a>(&'a self, site: &'a str) -> impl Iterator<Item = NodeId> + 'a {
        self.placements().filter(move |(_, placement)| placement.site != site).map(|(id, _)| id)
    }
}

pub(crate) fn describe(_: &ProtectionCommand) -> Description<'_> {
    Description::new(Action::CreateBackup, Target::cluster(), Actor::AnyNode, Impact::NONE)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ProtectionCommand) -> HandlerResult {
    match *command {
        ProtectionCommand::Cut { sequence, id } => cut(ctx, sequence, id),
        ProtectionCommand::Advance { stored, protected } => advance(ctx, stored, protected),
    }
}

/// Records key material that this entry adds.
pub(crate) fn add_material(ctx: &mut ApplyContext<'_>, material: MaterialId) {
    if !ctx.state.is_protected(ctx.revision) {
        ctx.state.put_unprotected(material, UnprotectedMaterial { added: ctx.revision, becomes_primary: false });
    }
}

/// Keeps a changed key on its stored primary version until the new one is protected.
pub(crate) fn defer_primary(ctx: &mut ApplyContext<'_>, key: &mut Key) {
    let material = MaterialId::KeyVersion(key.id, key.primary);
    let Some(row) = ctx.state.unprotected_table().get(&material).copied() else { return };
    let previous = ctx.state.key_by_id(&key.id).map(|(_, _, stored)| stored.primary);
    if let Some(previous) = previous.filter(|previous| *previous != key.primary) {
        key.primary = previous;
        ctx.state.put_unprotected(material, UnprotectedMaterial { becomes_primary: true, ..row });
    }
}

/// Starts or drops the protected index after a change to the nodes.
pub(crate) fn reconcile_index(ctx: &mut ApplyContext<'_>) {
    let protection = ctx.state.protection();
    let is_needed = ctx.state.has_destination() || ctx.state.sites().len() > 1;
    if is_needed != protection.index.is_some() {
        ctx.audit_flag_change("protected", !is_needed, is_needed);
        ctx.state.put_protection(Protection { index: is_needed.then_some(ctx.revision), ..protection });
        release_material(ctx);
    }
}

/// Continues the log after the new generation's `marker`, or starts a new log. All material becomes usable, because the
/// previous generation may have protected and used it in entries that were lost.
pub(crate) fn reset(ctx: &mut ApplyContext<'_>, marker: Option<GenerationMarker>) {
    let mut history = ctx.state.log_history();
    ctx.state.remove_protection();
    if let Some(GenerationMarker { writer, sequence, sha256, abandons_changes }) = marker {
        // No keys are recorded, so the leader writes a full backup before the first segment.
        let segment = StoredSegment { cut_id: writer.cut_id(0), sha256, keys_sha256: [0; 32] };
        let head = SegmentHead { sequence, index: ctx.revision.0.saturating_sub(1), segment };
        ctx.state.put_protection(Protection { head: Some(head), ..Protection::default() });
        history.ancestry = history.ancestry.branched_at(head.position());
        if abandons_changes {
            history.first_own_sequence = sequence;
        }
    } else {
        history.first_own_sequence = 0;
    }
    ctx.state.put_log_history(history);
    release_material(ctx);
}

fn cut(ctx: &mut ApplyContext<'_>, sequence: u64, id: [u8; 16]) -> HandlerResult {
    let protection = ctx.state.protection();
    let last = protection.cut.map(|cut| cut.sequence).or(protection.head.map(|head| head.sequence));
    if Some(sequence) <= last {
        return refuse(Reason::NotDue, format!("segment {sequence} of the backup log was already cut"));
    }
    let cut = Cut { sequence, id, index: ctx.revision.0, root_epoch: ctx.state.root_epoch() };
    ctx.state.put_protection(Protection { cut: Some(cut), ..protection });
    let history = ctx.state.log_history();
    ctx.state.put_log_history(LogHistory { ancestry: history.ancestry.followed_by(cut.position()), ..history });
    Ok(Reply::Done)
}

fn advance(ctx: &mut ApplyContext<'_>, stored: Option<StoredSegment>, protected: Revision) -> HandlerResult {
    let mut protection = ctx.state.protection();
    if let Some(segment) = stored {
        let Some(cut) = protection.cut.take().filter(|cut| cut.id == segment.cut_id) else {
            return refuse(Reason::NotDue, "the segment does not end at the pending cut");
        };
        protection.head = Some(SegmentHead { sequence: cut.sequence, index: cut.index, segment });
    }
    protection.index = protection.index.map(|current| current.max(protected.min(ctx.revision)));
    ctx.state.put_protection(protection);
    release_material(ctx);
    Ok(Reply::Done)
}

/// Lets the material that is now protected produce output.
fn release_material(ctx: &mut ApplyContext<'_>) {
    let released = ctx.state.unprotected_table().iter().filter(|(_, row)| ctx.state.is_protected(row.added));
    let released: Vec<_> = released.map(|(material, row)| (*material, row.becomes_primary)).collect();
    for (material, becomes_primary) in released {
        ctx.state.remove_unprotected(&material);
        if let (MaterialId::KeyVersion(key, version), true) = (material, becomes_primary) {
            make_primary(ctx, key, version);
        }
    }
}

/// Makes a version the primary, unless it has been overtaken or its destruction was requested meanwhile.
fn make_primary(ctx: &mut ApplyContext<'_>, id: KeyId, version: u32) {
    let Some(((namespace, name, key), row)) = ctx.state.key_by_id(&id).zip(ctx.state.key_version(&id, version)) else {
        return;
    };
    if version > key.primary && matches!(row.state, VersionState::Enabled | VersionState::Disabled) {
        let namespace = namespace.clone();
        let name = name.clone();
        let key = Key { primary: version, revision: ctx.revision, ..key.clone() };
        ctx.state.put_key(namespace, name, key);
    }
}
