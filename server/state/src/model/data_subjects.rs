//! Data subjects, whose personal data is encrypted under a key of their own, and the legal holds that block its
//! erasure (`docs/spec/subjects.md`).

use kms::subject::SubjectKey;
use serde::{Deserialize, Serialize};
use types::{Generation, HoldName, NamespaceName, Principal, Revision, SubjectHash, Time};

/// A change to the data subjects of a namespace. Each replies with the number of subjects that it changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SubjectCommand {
    /// Stores keys for the subjects that have no row, and skips the others. A node proposes this after it has
    /// authorized an encryption, and then reads the keys from the state, because a concurrent call may have won.
    CreateOnFirstUse {
        /// Namespace name.
        namespace: NamespaceName,
        /// A new key for each subject.
        keys: Vec<(SubjectHash, SubjectKey)>,
    },
    /// Stores keys for the subjects that have none.
    Create {
        /// Namespace name.
        namespace: NamespaceName,
        /// A new key for each subject.
        keys: Vec<(SubjectHash, SubjectKey)>,
        /// If false, an erased subject makes the command fail.
        recreate: bool,
    },
    /// Replaces the subjects' keys with tombstones, all or none.
    Erase {
        /// Namespace name.
        namespace: NamespaceName,
        /// The subjects. Those that are already erased keep their tombstone.
        subjects: Vec<SubjectHash>,
        /// If true, nodes erase the keys from their disks now instead of within a day.
        urgent: bool,
    },
    /// Removes one batch of old tombstones.
    Purge {
        /// Namespace name.
        namespace: NamespaceName,
    },
    /// Removes one batch of a destroyed namespace's subjects. Proposed by the leader.
    Prune {
        /// Namespace name.
        namespace: NamespaceName,
    },
}

/// A change to a legal hold.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HoldCommand {
    /// Places a hold.
    Create {
        /// Namespace name.
        namespace: NamespaceName,
        /// Hold name.
        name: HoldName,
        /// The subject, which must have a key, or `None` for every subject of the namespace.
        subject: Option<SubjectHash>,
        /// Why the data must be kept.
        reason: String,
    },
    /// Releases a hold.
    Delete {
        /// Namespace name.
        namespace: NamespaceName,
        /// Hold name.
        name: HoldName,
    },
}

/// A data subject: a key, or the tombstone of an erased key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Subject {
    /// When the subject's first key was created. Backups from then on may hold one of its keys.
    pub created: Time,
    /// The generation in which the first key was created.
    pub generation: Generation,
    /// The entry of that generation that created the first key.
    pub revision: Revision,
    /// Whether the key still exists.
    pub state: SubjectState,
}

/// Whether a subject's key still exists.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SubjectState {
    /// The key is in use.
    Active(SubjectKey),
    /// The key was erased. Its ID is gone too, so old ciphertexts cannot be linked to the subject.
    Erased {
        /// The time of the erasure.
        at: Time,
        /// The entry that erased the key, for [`State::receipt`](crate::State::receipt).
        revision: Revision,
    },
}

impl Subject {
    /// Returns the key, unless it was erased.
    #[must_use]
    pub const fn key(&self) -> Option<&SubjectKey> {
        match &self.state {
            SubjectState::Active(key) => Some(key),
            SubjectState::Erased { .. } => None,
        }
    }

    /// Returns the entry that erased the key, if it was erased.
    #[must_use]
    pub const fn erased_by(&self) -> Option<Revision> {
        match self.state {
            SubjectState::Active(_) => None,
            SubjectState::Erased { revision, .. } => Some(revision),
        }
    }
}

/// A legal hold. It blocks the erasure of its subjects and the destruction of their namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hold {
    /// The subject, or `None` for every subject of the namespace.
    pub subject: Option<SubjectHash>,
    /// Why the data must be kept.
    pub reason: String,
    /// The principal that placed the hold.
    pub actor: Principal,
    /// When the hold was placed.
    pub created: Time,
    /// The entry that placed the hold.
    pub revision: Revision,
}
