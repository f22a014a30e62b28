//! Sites, the protected index and the position of the backup log (`docs/spec/continuous-backup.md`).

use serde::{Deserialize, Serialize};
use types::{KeyId, Revision, SpkiHash};

use super::{LogPosition, WriterId};

/// A step of the leader in protecting the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProtectionCommand {
    /// Ends the next segment of the backup log at this entry. It replaces a pending cut only if `sequence` is higher.
    Cut {
        /// The segment's sequence number.
        sequence: u64,
        /// A random ID, which no other history of the cluster has. It starts with the leader's [`WriterId`].
        id: [u8; 16],
    },
    /// Records which entries would survive the loss of a site.
    Advance {
        /// The pending cut's segment, if it is now in the destination.
        stored: Option<StoredSegment>,
        /// The new protected index. Ignored unless it is higher than the current one.
        protected: Revision,
    },
}

/// The sites that a node depends on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Placement {
    /// The node's own site.
    pub site: String,
    /// The site of its backup destination, or `None` if it has no destination.
    pub destination_site: Option<String>,
    /// The site of the service that its seal needs, if any.
    pub seal_site: Option<String>,
}

/// How much of the log would survive the loss of a site.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Protection {
    /// The protected index. `None` if the cluster has one site and no destination, in which case nothing waits.
    pub index: Option<Revision>,
    /// The last entry for whose protection a response waits.
    pub awaited: Revision,
    /// The last segment that is known to be in the destination, or the marker of a generation that has none yet.
    pub head: Option<SegmentHead>,
    /// The end of the segment that the leader is writing.
    pub cut: Option<Cut>,
}

/// The end of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cut {
    /// The segment's sequence number.
    pub sequence: u64,
    /// The random ID in the segment's header.
    pub id: [u8; 16],
    /// Log index of the cut, which is the segment's last entry.
    pub index: u64,
    /// Epoch of the root key that is needed to restore up to that entry.
    pub root_epoch: u32,
}

/// A segment that the leader has written to the destination, or found there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredSegment {
    /// The ID of its cut.
    pub cut_id: [u8; 16],
    /// SHA-256 of the object.
    pub sha256: [u8; 32],
    /// A hash of the cluster key that signed it and the recipients that it is encrypted to.
    pub keys_sha256: [u8; 32],
}

/// The last segment of the backup log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SegmentHead {
    /// Its sequence number.
    pub sequence: u64,
    /// Log index of its last entry.
    pub index: u64,
    /// Its hashes.
    pub segment: StoredSegment,
}

/// Identifies key material.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum MaterialId {
    /// A version of a key.
    KeyVersion(KeyId, u32),
    /// The key of a data subject.
    SubjectKey(KeyId),
    /// A key of a certificate issuer.
    IssuerKey(SpkiHash),
}

/// Key material above the protected index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct UnprotectedMaterial {
    /// The entry that added it, or activated it.
    pub(crate) added: Revision,
    /// Whether it is a key version that becomes the primary once it is protected.
    pub(crate) becomes_primary: bool,
}

/// Whether the response to an accepted entry waits until the entry is protected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// It does not wait.
    Routine,
    /// It waits briefly, and succeeds in any case.
    Preferred,
    /// It succeeds only once the entry is protected.
    Required,
}

impl Cut {
    /// Returns the position of the segment that ends here.
    #[must_use]
    pub const fn position(&self) -> LogPosition {
        LogPosition { writer: WriterId::of_cut(self.id), sequence: self.sequence, index: self.index }
    }
}

impl SegmentHead {
    /// Returns the segment's position.
    #[must_use]
    pub const fn position(&self) -> LogPosition {
        LogPosition { writer: WriterId::of_cut(self.segment.cut_id), sequence: self.sequence, index: self.index }
    }

    /// Whether this is a generation marker, which names no keys.
    #[must_use]
    pub fn is_marker(&self) -> bool {
        self.segment.keys_sha256 == [0; 32]
    }
}

impl Protection {
    /// Returns the index of the last change that was acknowledged although the backup log lacks it, if there is any.
    /// Either the sites protected it, or the cluster had no destination at the time.
    #[must_use]
    pub fn acknowledged_after_head(&self) -> Option<u64> {
        let acknowledged = self.index.map_or(self.awaited, |protected| protected.min(self.awaited)).0;
        (acknowledged > self.head.map_or(0, |head| head.index)).then_some(acknowledged)
    }

    /// Returns the sequence number of the first segment that has entries after this state's, if it is known.
    #[must_use]
    pub fn next_sequence(&self) -> Option<u64> {
        self.cut.map(|cut| cut.sequence).or_else(|| self.head.map(|head| head.sequence.saturating_add(1)))
    }
}
