//! Indexes of data subjects. A subject with a key takes no space here, because there may be millions.

use imbl::{OrdMap, OrdSet};
use types::{KeyId, Revision, SubjectHash};

use super::edit::{count, set_item};
use crate::model::{Destruction, Subject};

/// The subjects of each namespace, by namespace ID.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct SubjectIndex {
    /// Number of subjects that have a key.
    pub(crate) active_counts: OrdMap<KeyId, u64>,
    /// Number of tombstones.
    pub(crate) erased_counts: OrdMap<KeyId, u64>,
    /// Number of erasure receipts that name no key versions, as those of subjects do.
    pub(crate) receipt_counts: OrdMap<KeyId, u64>,
    /// Tombstones, ordered by the entry that erased the key.
    pub(crate) tombstones: OrdSet<(KeyId, Revision, SubjectHash)>,
}

impl SubjectIndex {
    /// Adds or removes a subject's row.
    pub(in crate::store) fn set(
        &mut self,
        &(namespace, subject): &(KeyId, SubjectHash),
        row: &Subject,
        is_present: bool,
    ) {
        let counts = match row.erased_by() {
            None => &mut self.active_counts,
            Some(revision) => {
                set_item(&mut self.tombstones, (namespace, revision, subject), is_present);
                &mut self.erased_counts
            }
        };
        count(counts, &namespace, is_present);
    }

    /// Adds or removes an erasure receipt.
    pub(in crate::store) fn set_receipt(&mut self, row: &Destruction, is_present: bool) {
        if row.versions.is_empty() {
            count(&mut self.receipt_counts, &row.key, is_present);
        }
    }
}
