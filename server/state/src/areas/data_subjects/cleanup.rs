//! Removes old tombstones with their receipts, and the subjects of destroyed namespaces (`docs/spec/subjects.md` §6).

use std::collections::BTreeSet;

use types::{KeyId, Moment, NamespaceName, Reason, Revision, SubjectHash};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::keys::erasure::ErasureStatus;
use crate::limits::SUBJECTS_REMOVED_MAX;
use crate::model::{Namespace, Reply};
use crate::store::State;

impl State {
    /// Returns the destroyed namespaces whose subjects the leader should remove.
    pub fn subject_prunes_due(&self) -> impl Iterator<Item = &NamespaceName> {
        self.namespaces().filter(|(_, row)| self.is_prune_due(row)).map(|(name, _)| name)
    }

    /// Whether a namespace is destroyed, every node has erased its KEK, and it still has subjects or their receipts.
    fn is_prune_due(&self, row: &Namespace) -> bool {
        let Some((_, destroyed_by)) = row.lifecycle.destruction() else { return false };
        (self.subjects_after(row.id, None).next().is_some() || self.subject_erasures(row).next().is_some())
            && self.nodes().all(|(node, _)| self.erased_through(node) >= Some(destroyed_by))
    }

    /// Returns the entries that erased subjects of a namespace, oldest first. Their `Destruction` rows have the
    /// namespace's ID, as does the row for the destruction of the namespace itself.
    fn subject_erasures(&self, row: &Namespace) -> impl Iterator<Item = Revision> {
        let own = row.lifecycle.destruction().map(|(_, destroyed_by)| destroyed_by);
        let all = self.indexes().receipts.range((row.id, Revision::NONE)..=(row.id, Revision(u64::MAX)));
        all.map(|(_, revision)| *revision).filter(move |revision| Some(*revision) != own)
    }

    /// Returns the oldest erasures that are past their retention, each with all its tombstones.
    fn purge_batch(&self, row: &Namespace, now: Moment) -> Batch {
        let mut batch = Batch { subjects: Vec::new(), receipts: Vec::new() };
        for revision in self.subject_erasures(row).take(SUBJECTS_REMOVED_MAX) {
            let destruction = self.destruction_table().get(&revision);
            let is_removable = destruction.is_some_and(|row| self.is_tombstone_removable((row.at, revision), now));
            if !is_removable || batch.subjects.len() >= SUBJECTS_REMOVED_MAX {
                break;
            }
            let all = (row.id, revision, SubjectHash([0; 16]))..=(row.id, revision, SubjectHash([0xff; 16]));
            batch.subjects.extend(self.indexes().subjects.tombstones.range(all).map(|(_, _, subject)| *subject));
            batch.receipts.push(revision);
        }
        batch
    }
}

/// The rows that one entry removes.
struct Batch {
    subjects: Vec<SubjectHash>,
    receipts: Vec<Revision>,
}

pub(super) fn purge(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName) -> HandlerResult {
    let row = ctx.state.find_namespace(namespace)?;
    let id = row.id;
    let batch = ctx.state.purge_batch(row, ctx.now);
    Ok(Reply::Count(remove(ctx, id, batch)))
}

pub(super) fn prune(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName) -> HandlerResult {
    let Some(row) = ctx.state.namespace(namespace).filter(|row| ctx.state.is_prune_due(row)) else {
        return refuse(Reason::NotDue, format!("the subjects of `{namespace}` are not due for removal"));
    };
    let id = row.id;
    let subjects = ctx.state.subjects_after(id, None).map(|(subject, _)| subject);
    let subjects: Vec<SubjectHash> = subjects.take(SUBJECTS_REMOVED_MAX).collect();
    // Receipts go last, so that every tombstone has one.
    let receipts = ctx.state.subject_erasures(row).take(SUBJECTS_REMOVED_MAX.saturating_sub(subjects.len())).collect();
    Ok(Reply::Count(remove(ctx, id, Batch { subjects, receipts })))
}

/// Removes a batch, and returns the number of subjects in it.
fn remove(ctx: &mut ApplyContext<'_>, id: KeyId, Batch { subjects, receipts }: Batch) -> u64 {
    // The receipts are about to be removed, so record which nodes' disks may still hold the keys.
    let nodes = receipts.iter().filter_map(|revision| ctx.state.receipt(*revision)).flat_map(|receipt| receipt.nodes);
    let unerased: BTreeSet<_> =
        nodes.filter(|(_, status)| *status == ErasureStatus::Removed).map(|(node, _)| node).collect();
    let unerased: Vec<String> = unerased.into_iter().map(|node| format!("nodes/{}", node.0)).collect();
    ctx.audit_long_text(&["not_erased_by"], &unerased.join(" "));
    let count = subjects.len() as u64;
    ctx.audit_count("subjects_removed", count);
    subjects.into_iter().for_each(|subject| ctx.state.remove_subject(&(id, subject)));
    receipts.into_iter().for_each(|revision| ctx.state.remove_destruction(revision));
    count
}
