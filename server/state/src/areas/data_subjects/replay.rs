//! Replays erasures and holds from a revocation journal onto a backup (`docs/spec/subjects.md` §5).

use audit::ErasedSubject;
use kms::key::ChangeStamp;
use types::{HoldName, KeyId, NamespaceName, Principal, SubjectHash};

use crate::model::{Destruction, Hold, RevokedItem, Subject, SubjectState};
use crate::store::State;

impl State {
    /// Erases the subject's key, unless it was created after the key that the event names.
    pub(crate) fn replay_subject_erasure(
        &mut self,
        event: &ErasedSubject,
        is_after_backup: bool,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        let ErasedSubject { namespace_id, subject, created, generation, revision, .. } = *event;
        let state = SubjectState::Erased { at: at.now, revision: at.revision };
        let erased_key = (generation, revision);
        let tombstone = match self.subject_table().get(&(namespace_id, subject)) {
            // An older key was either erased earlier, or belongs to a generation that was lost before the subject got
            // the erased key. The request to erase covers both, so the tombstone spans from that key's creation.
            Some(row) if row.latest_creation() < erased_key && (is_after_backup || row.key().is_some()) => {
                Some(Subject { recreated: Some(erased_key), state, ..*row })
            }
            Some(row) if row.latest_creation() == erased_key && row.key().is_some() => Some(Subject { state, ..*row }),
            // If the erasure precedes the backup, the tombstone was purged.
            None if is_after_backup && self.has_undestroyed(&event.namespace, namespace_id) => {
                Some(Subject { created, generation, revision, recreated: None, state })
            }
            Some(_) | None => None,
        };
        // A journal that is started after this restore needs the event even if it changes nothing here, because a later
        // restore may use another backup.
        if tombstone.is_none() && !is_after_backup {
            return None;
        }
        if let Some(tombstone) = tombstone {
            self.put_subject((namespace_id, subject), tombstone);
            // The receipt lists the backup's nodes, since nothing shows that they erased their disks. It is urgent so
            // that the new node reports at once.
            let (nodes, root_epoch) = (self.nodes().map(|(node, _)| node).collect(), self.root_epoch());
            let row =
                Destruction { key: namespace_id, versions: Vec::new(), at: at.now, urgent: true, nodes, root_epoch };
            self.put_destruction(at.revision, row);
        }
        Some(RevokedItem::SubjectErased(event.clone()))
    }

    /// Places a hold again. Its actor and reason are only in the lost generation's audit log.
    pub(crate) fn replay_hold(
        &mut self,
        namespace: &NamespaceName,
        namespace_id: KeyId,
        name: &HoldName,
        subject: Option<SubjectHash>,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        if !self.has_undestroyed(namespace, namespace_id) {
            return None;
        }
        let subject = match self.hold(namespace, name).map(|hold| hold.subject) {
            None => subject,
            Some(held) if held.is_none() || held == subject => return None,
            // The name was used for two subjects. Covering both does not depend on the order of the journals.
            Some(_) => None,
        };
        let (reason, actor) = ("replayed from the revocation journal".to_owned(), Principal::LocalAdmin);
        let hold = Hold { subject, reason, actor, created: at.now, revision: at.revision };
        self.put_hold((namespace.clone(), name.clone()), hold);
        Some(RevokedItem::HoldPlaced { namespace: namespace.clone(), namespace_id, hold: name.clone(), subject })
    }

    fn has_undestroyed(&self, namespace: &NamespaceName, id: KeyId) -> bool {
        self.namespace(namespace).is_some_and(|row| row.id == id && row.lifecycle.destruction().is_none())
    }
}
