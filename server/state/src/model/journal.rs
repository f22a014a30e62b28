//! Rows from which the revocation journal is derived.

use audit::{AccessEvent, ErasedSubject, PkiEvent};
use serde::{Deserialize, Serialize};
use types::{
    AgentName, Binding, EntryName, Generation, HoldName, KeyId, KeyName, NamespaceName, OperatorName, Profile,
    Revision, SpkiHash, SubjectHash, Time,
};

/// A key's highest version number is written to the revocation journal whenever it is a multiple of this interval. The
/// interval is less than the number of versions that a restore skips.
pub(crate) const VERSION_JOURNAL_INTERVAL: u32 = types::limits::KEY_VERSION_STEP / 4;

/// A change that must be written to the revocation journal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JournalRow {
    /// Cluster time of the change.
    pub at: Time,
    /// The change.
    pub event: RevokedItem,
}

/// A change that restoring an older backup must not undo.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RevokedItem {
    /// Key versions were destroyed. The `Destruction` row of the same log entry lists the versions until that row is
    /// removed.
    KeyDestroyed {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name, stored here because the tombstone may be gone when the journal is written.
        name: KeyName,
        /// Key ID.
        key: KeyId,
        /// Whether the whole key was destroyed.
        whole_key: bool,
    },
    /// A key or key version was disabled.
    KeyDisabled {
        /// Key ID.
        key: KeyId,
        /// The version, or `None` for the whole key.
        version: Option<u32>,
    },
    /// A key reached a version number that must not be assigned again after a restore.
    VersionReached {
        /// Key ID.
        key: KeyId,
        /// The key's highest version.
        last: u32,
    },
    /// An operator's key was revoked or replaced.
    OperatorRevoked(OperatorName, SpkiHash),
    /// An operator's enrollment was shortened.
    OperatorExpiryShortened(OperatorName, SpkiHash, Time),
    /// An agent was banned and its key revoked.
    AgentBanned(AgentName, SpkiHash),
    /// An agent's key was replaced.
    AgentKeyReplaced(AgentName, SpkiHash),
    /// An agent was evicted and must rejoin.
    AgentEvicted(AgentName, SpkiHash),
    /// A role was revoked.
    RoleRevoked(Binding),
    /// A registration entry was changed or deleted.
    EntryChanged(NamespaceName, EntryName),
    /// A DNS suffix was removed from a namespace.
    SuffixRemoved(NamespaceName, String),
    /// A key's minimum version was raised.
    MinVersionRaised {
        /// Key ID.
        key: KeyId,
        /// The lowest version that may be used.
        version: u32,
    },
    /// A namespace was destroyed or scheduled for destruction.
    NamespaceClosed {
        /// Namespace name.
        name: NamespaceName,
        /// Whether its key-encryption key is already destroyed.
        destroyed: bool,
    },
    /// A required selector was added to a namespace.
    SelectorRequired(NamespaceName, String),
    /// An authority's key may be compromised.
    AuthorityTainted(SpkiHash),
    /// SVIDs of a namespace were revoked up to the given sequence number, or quarantined if it is `None`.
    SvidsRevoked(NamespaceName, ca::RevocationTarget, Option<u64>),
    /// A profile was denied in a namespace.
    ProfileDenied(NamespaceName, Profile),
    /// A change to users, groups, identity providers or policies.
    Access(AccessEvent),
    /// A data subject's key was erased.
    SubjectErased(ErasedSubject),
    /// A legal hold was placed.
    HoldPlaced {
        /// Namespace name.
        namespace: NamespaceName,
        /// Namespace ID.
        namespace_id: KeyId,
        /// Hold name.
        hold: HoldName,
        /// The subject, or `None` for every subject of the namespace.
        subject: Option<SubjectHash>,
    },
    /// A certificate was revoked, or a certificate profile or issuer was withdrawn.
    Pki(PkiEvent),
    /// A path prefix was assigned to a namespace or removed from it.
    PathPrefixChanged(NamespaceName, String),
    /// A compromise recovery started.
    RecoveryStarted,
}

impl From<AccessEvent> for RevokedItem {
    fn from(event: AccessEvent) -> Self {
        Self::Access(event)
    }
}

/// The earlier generations that this state descends from (each restore starts a new one), and the log index up to which
/// journal rows may be missing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GenerationHistory {
    /// Each earlier generation, with the index of its last log entry in the backup, in ascending order.
    pub previous: Vec<(Generation, Revision)>,
    /// Some [`JournalRow`]s up to this log index are missing.
    pub incomplete_through: Revision,
}
