//! Creates and erases the keys of data subjects (`docs/spec/subjects.md`). The state knows a subject only by the keyed
//! hash of its ID.

mod cleanup;
pub(crate) mod holds;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kms::subject::SubjectKey;
use types::{Action, KeyId, NamespaceName, Reason, Refusal, ResourceKind, SubjectHash};

use super::checks;
use super::context::{ApplyContext, HandlerResult, refuse};
use super::description::{Actor, Description, Impact, Target};
use super::keys::erasure::begin_receipt;
use crate::areas::protection;
use crate::limits::{BATCH_ITEMS_MAX, ERASED_SUBJECT_ROWS_MIN, SUBJECT_ROWS_MAX, SUBJECTS_QUOTA_DEFAULT};
use crate::model::MaterialId;
use crate::model::{Destruction, Reply, Subject, SubjectCommand, SubjectState};
use crate::queries::page::{Page, page};
use crate::store::State;

/// The audit details that list erased and recreated subjects. Four fields hold the hashes of a full batch.
const ERASED_FIELDS: [&str; 4] = ["erased", "erased_2", "erased_3", "erased_4"];
const RECREATED_FIELDS: [&str; 4] = ["recreated", "recreated_2", "recreated_3", "recreated_4"];

pub(crate) fn describe(command: &SubjectCommand) -> Description<'_> {
    match command {
        SubjectCommand::CreateOnFirstUse { namespace, .. } => {
            let target = Target::namespace(namespace);
            Description::new(Action::CreateSubjects, target, Actor::AnyNode, Impact::GROWS)
        }
        SubjectCommand::Create { namespace, .. } => {
            let target = Target::namespace(namespace).in_namespace(namespace);
            Description::new(Action::CreateSubjects, target, Actor::Caller, Impact::GROWS)
        }
        SubjectCommand::Erase { namespace, .. } => {
            let target = Target::namespace(namespace).in_namespace(namespace);
            Description::new(Action::EraseSubjects, target, Actor::Caller, Impact::REVOKES)
        }
        SubjectCommand::Purge { namespace } => {
            let target = Target::namespace(namespace).in_namespace(namespace);
            Description::new(Action::PurgeSubjects, target, Actor::Caller, Impact::NONE)
        }
        SubjectCommand::Prune { namespace } => {
            let target = Target::namespace(namespace);
            Description::new(Action::PurgeSubjects, target, Actor::AnyNode, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &SubjectCommand) -> HandlerResult {
    match command {
        SubjectCommand::CreateOnFirstUse { namespace, keys } => create(ctx, namespace, keys, IfErased::Skip),
        SubjectCommand::Create { namespace, keys, recreate } => {
            create(ctx, namespace, keys, if *recreate { IfErased::Recreate } else { IfErased::Refuse })
        }
        SubjectCommand::Erase { namespace, subjects, urgent } => erase(ctx, namespace, subjects, *urgent),
        SubjectCommand::Purge { namespace } => cleanup::purge(ctx, namespace),
        SubjectCommand::Prune { namespace } => cleanup::prune(ctx, namespace),
    }
}

impl State {
    /// Returns the keys of the subjects in the namespace with the ID `namespace`.
    pub fn subject_keys(&self, namespace: KeyId) -> impl Iterator<Item = (SubjectHash, &SubjectKey)> {
        self.subjects_after(namespace, None).filter_map(|(subject, row)| Some((subject, row.key()?)))
    }

    /// Returns a subject's key or tombstone.
    #[must_use]
    pub fn subject(&self, namespace: &NamespaceName, subject: SubjectHash) -> Option<&Subject> {
        self.subject_table().get(&(self.namespace(namespace)?.id, subject))
    }

    /// Returns a subject's key, or `None` if the subject has no row. Call [`State::check_usable`] first.
    ///
    /// # Errors
    /// Returns `SubjectErased` if the subject has a tombstone.
    pub fn subject_key(&self, namespace: &NamespaceName, subject: SubjectHash) -> Result<Option<&SubjectKey>, Refusal> {
        let row = self.subject(namespace, subject);
        row.map(|row| row.key().ok_or_else(|| erased_error(subject))).transpose()
    }

    /// Returns a page of a namespace's subjects after `after`, including tombstones, ordered by hash.
    #[must_use]
    pub fn subjects(
        &self,
        namespace: &NamespaceName,
        after: Option<SubjectHash>,
        size: usize,
    ) -> Page<(SubjectHash, &Subject), SubjectHash> {
        let rows = self.namespace(namespace).map(|row| self.subjects_after(row.id, after));
        page(rows.into_iter().flatten(), size, |(subject, _)| *subject)
    }

    /// Returns the number of subjects that have a key, and the number of tombstones, in a namespace.
    #[must_use]
    pub fn subject_counts(&self, namespace: &NamespaceName) -> (u64, u64) {
        let Some(row) = self.namespace(namespace) else { return (0, 0) };
        let index = &self.indexes().subjects;
        (index.active_counts.get(&row.id).copied().unwrap_or(0), index.erased_counts.get(&row.id).copied().unwrap_or(0))
    }

    fn subjects_after(&self, id: KeyId, after: Option<SubjectHash>) -> impl Iterator<Item = (SubjectHash, &Subject)> {
        let first = after.map_or(Bound::Included((id, SubjectHash([0; 16]))), |after| Bound::Excluded((id, after)));
        let rows = self.subject_table().range((first, Bound::Unbounded));
        rows.take_while(move |((other, _), _)| *other == id).map(|((_, subject), row)| (*subject, row))
    }
}

/// What a creation does with a subject that has a tombstone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfErased {
    Skip,
    Refuse,
    Recreate,
}

fn create(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    keys: &[(SubjectHash, SubjectKey)],
    if_erased: IfErased,
) -> HandlerResult {
    let id = ctx.state.find_namespace(namespace)?.id;
    ctx.state.check_usable(namespace)?;
    check_batch_size(keys.len())?;
    let mut new_keys: BTreeMap<SubjectHash, &SubjectKey> = BTreeMap::new();
    let mut recreated = BTreeSet::new();
    for (subject, key) in keys {
        checks::wrapped(&key.wrapped)?;
        match (ctx.state.subject_table().get(&(id, *subject)).map(Subject::key), if_erased) {
            (Some(Some(_)), _) | (Some(None), IfErased::Skip) => continue,
            (Some(None), IfErased::Refuse) => return Err(erased_error(*subject)),
            (Some(None), IfErased::Recreate) => {
                recreated.insert(*subject);
            }
            (None, _) => {}
        }
        new_keys.entry(*subject).or_insert(key);
    }
    let count = new_keys.len() as u64;
    check_capacity(ctx.state, namespace, new_keys.len(), SUBJECT_ROWS_MAX)?;
    let created = ctx.now.wall;
    let generation = ctx.state.generation();
    let revision = ctx.revision;
    for (subject, key) in new_keys {
        let state = SubjectState::Active(key.clone());
        // Keep the first creation, or recreating and erasing again would yield a receipt without the earlier backups.
        let row = match ctx.state.subject_table().get(&(id, subject)) {
            Some(tombstone) => Subject { state, ..*tombstone },
            None => Subject { created, generation, revision, state },
        };
        ctx.state.put_subject((id, subject), row);
        protection::add_material(ctx, MaterialId::SubjectKey(key.id));
    }
    ctx.audit_count("subjects", count);
    ctx.audit_long_text(&RECREATED_FIELDS, &join(recreated.iter()));
    Ok(Reply::Count(count))
}

fn erase(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    subjects: &[SubjectHash],
    urgent: bool,
) -> HandlerResult {
    let id = ctx.state.find_namespace(namespace)?.id;
    ctx.state.check_not_destroyed(namespace)?;
    // A quarantined namespace may have lost holds that were placed after its backup.
    ctx.state.check_not_quarantined(namespace)?;
    check_batch_size(subjects.len())?;
    let mut tombstones = BTreeMap::new();
    let mut earlier_erasures = BTreeSet::new();
    for subject in subjects {
        let row = ctx
            .state
            .subject_table()
            .get(&(id, *subject))
            .ok_or_else(|| Refusal::not_found(ResourceKind::Subject, subject))?;
        if let Some(revision) = row.erased_by() {
            earlier_erasures.insert(revision);
        } else {
            let state = SubjectState::Erased { at: ctx.now.wall, revision: ctx.revision };
            tombstones.insert(*subject, Subject { state, ..*row });
        }
    }
    let count = tombstones.len() as u64;
    if count > 0 {
        holds::check_not_held(ctx.state, namespace, |held| tombstones.contains_key(held))?;
        begin_receipt(ctx, id, Vec::new(), urgent);
    }
    // A repeated request can make an erasure urgent.
    for revision in earlier_erasures {
        if let Some(row) = ctx.state.destruction_table().get(&revision).filter(|row| urgent && !row.urgent).cloned() {
            ctx.state.put_destruction(revision, Destruction { urgent, ..row });
        }
    }
    ctx.audit_count("subjects", count);
    ctx.audit_count("urgent", u64::from(urgent));
    ctx.audit_long_text(&ERASED_FIELDS, &join(tombstones.keys()));
    for (subject, row) in tombstones {
        ctx.state.put_subject((id, subject), row);
    }
    Ok(Reply::Count(count))
}

/// Checks that `count` more keys fit into the namespace's quota and the cluster's limit.
fn check_capacity(state: &State, namespace: &NamespaceName, count: usize, rows_max: usize) -> Result<(), Refusal> {
    if count == 0 {
        return Ok(());
    }
    let quota = state.namespace(namespace).and_then(|row| row.settings.subjects_max).unwrap_or(SUBJECTS_QUOTA_DEFAULT);
    let (active, erased) = state.subject_counts(namespace);
    if active.saturating_add(count as u64) > u64::from(quota) {
        let message = format!(
            "namespace `{namespace}` has no room for {count} more in its quota of subjects ({active} of {quota}): a \
             cluster admin can raise it with `chancery namespace update {namespace} --max-subjects`"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    // Erasure is never refused for lack of room. Its rows count here instead, or one namespace could fill the cluster
    // by creating and erasing subjects.
    let receipts = state.namespace(namespace).and_then(|row| state.indexes().subjects.receipt_counts.get(&row.id));
    let erased_max = quota.max(ERASED_SUBJECT_ROWS_MIN);
    if erased.saturating_add(receipts.copied().unwrap_or(0)) >= u64::from(erased_max) {
        let message = format!(
            "namespace `{namespace}` has reached its limit of {erased_max} erased subjects and erasure receipts: \
             remove old ones with `chancery privacy subject purge`, or ask a cluster admin to raise `--max-subjects`"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    let free = rows_max.saturating_sub(state.subject_table().len().saturating_add(state.destruction_table().len()));
    if count > free {
        let message = format!(
            "the cluster has reached its limit of {rows_max} subjects, including erased subjects and erasure receipts: \
             remove old ones with `chancery privacy subject purge`"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    let used = usize::try_from(active.saturating_add(erased)).unwrap_or(usize::MAX);
    checks::fair_share("subjects", used, free)?;
    state.check_memory(namespace)
}

fn check_batch_size(count: usize) -> Result<(), Refusal> {
    match count {
        0 => refuse(Reason::InvalidArgument, "the request has no subjects: name at least one"),
        1..=BATCH_ITEMS_MAX => Ok(()),
        _ => refuse(Reason::LimitExceeded, format!("a request can have at most {BATCH_ITEMS_MAX} subjects: split it")),
    }
}

fn erased_error(subject: SubjectHash) -> Refusal {
    let message = format!(
        "subject `{subject}` was erased, and its data cannot be decrypted: to encrypt new data for it, run `chancery \
         privacy subject create --recreate` first"
    );
    Refusal::new(Reason::SubjectErased, message)
}

fn join<'a>(subjects: impl Iterator<Item = &'a SubjectHash>) -> String {
    subjects.map(|subject| subject.to_hex()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use types::{Generation, Revision, Time};

    use super::*;

    #[test]
    fn cluster_limit_counts_tombstones_and_receipts() {
        let mut state = State::new();
        let namespace = NamespaceName::default_namespace();
        let key = KeyId([1; 16]);
        let at = Time(0);
        let revision = Revision(1);
        let erased = SubjectState::Erased { at, revision };
        let tombstone = Subject { created: at, generation: Generation::FIRST, revision, state: erased };
        state.put_subject((key, SubjectHash([1; 16])), tombstone);
        let receipt = Destruction {
            key,
            versions: Vec::new(),
            at: types::Moment::start(at),
            urgent: false,
            nodes: Vec::new(),
            root_epoch: 1,
        };
        state.put_destruction(revision, receipt);
        let check = |count| check_capacity(&state, &namespace, count, 3).map_err(|refusal| refusal.reason);
        assert_eq!((check(1), check(2)), (Ok(()), Err(Reason::LimitExceeded)));
    }
}
