//! Encryption interface for everything this crate writes to disk. The server supplies the implementation.
//!
//! This module defines the additional authenticated data (AAD), which prevents a record from being moved to another
//! position, node, cluster or kind of file. Keys, nonces and algorithms are up to the implementation.

use types::{ClusterId, NodeId};

/// The kind of file that an encrypted record belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileKind {
    /// A payload in the Raft log.
    Log,
    /// A record of a snapshot file.
    Snapshot,
    /// The durable watermark file, which stores the vote and the highest synced log position.
    Watermark,
}

/// A record failed authentication because it was modified, moved, or encrypted with a different key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot decrypt the record: it is corrupt, was moved from elsewhere, or was encrypted with a different key")]
pub struct RecordAuthError;

/// Encrypts and decrypts stored records. Implementations must use authenticated encryption, because the tag is the only
/// integrity check on a snapshot record.
pub trait RecordCipher: Send + Sync + 'static {
    /// Encrypts `plaintext` and authenticates `aad`. The result does not contain `aad`.
    fn encrypt(&self, kind: FileKind, aad: &[u8], plaintext: &[u8]) -> Vec<u8>;

    /// Decrypts the output of [`RecordCipher::encrypt`] for the same `kind` and `aad`.
    ///
    /// # Errors
    /// Returns [`RecordAuthError`] if the record fails authentication.
    fn decrypt(&self, kind: FileKind, aad: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, RecordAuthError>;
}

impl FileKind {
    /// Returns the byte that identifies this kind in the AAD. Values must never be reused.
    const fn to_byte(self) -> u8 {
        match self {
            Self::Log => 1,
            Self::Snapshot => 2,
            Self::Watermark => 3,
        }
    }
}

/// The cluster and node that this process runs as. Both IDs are part of every record's AAD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LocalNode {
    /// Cluster ID.
    pub(crate) cluster: ClusterId,
    /// Node ID.
    pub(crate) node: NodeId,
}

impl LocalNode {
    /// Builds the AAD: `kind(1) | cluster(16) | node(u64 BE) | position…`, where each element of `position` is a u64
    /// BE.
    pub(crate) fn aad(&self, kind: FileKind, position: &[u64]) -> Vec<u8> {
        let mut aad = Vec::with_capacity(25 + 8 * position.len());
        aad.push(kind.to_byte());
        aad.extend_from_slice(&self.cluster.0);
        aad.extend_from_slice(&self.node.0.to_be_bytes());
        for part in position {
            aad.extend_from_slice(&part.to_be_bytes());
        }
        aad
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aad_binds_kind_cluster_node_and_position() {
        let local_node = LocalNode { cluster: ClusterId([7; 16]), node: NodeId(2) };
        let mut expected = vec![1];
        expected.extend_from_slice(&[7; 16]);
        expected.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 2]);
        expected.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 1, 0]);
        assert_eq!(local_node.aad(FileKind::Log, &[3, 256]), expected);
    }
}
