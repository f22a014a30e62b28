//! The trust document, a list of the cluster's nodes and authorities signed by the cluster key. Clients need to pin
//! only that key's hash.
//!
//! A client fetches the document from a server that it does not yet trust, verifies it, and then accepts only the
//! servers that it lists (docs/spec/membership.md, pinning). This module signs, verifies and compares documents, and
//! does no networking.

mod cache;
mod statement;

use crypto::sign::{P256Signer, verify_p256_spki};
use proto::cluster::v1 as wire;
use types::{ClusterId, SpkiHash};

pub use cache::TrustCache;
pub use statement::{TrustStatement, TrustedNode};

use crate::private_file::FileError;

/// Maximum size of an encoded statement. Far more than 16 nodes and 16 authorities need.
const MAX_STATEMENT_BYTES: usize = 256 * 1_024;

/// An error from verifying or caching a trust document.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The document is not signed by the pinned key.
    #[error(
        "the trust document is signed by key {found}, but these credentials belong to the cluster with key {pinned}"
    )]
    WrongCluster {
        /// The hash of the key in the document.
        found: SpkiHash,
        /// The pinned hash.
        pinned: SpkiHash,
    },
    /// A new pin belongs to another cluster than the credentials.
    #[error("this key belongs to cluster {found}, but these credentials belong to cluster {expected}")]
    WrongClusterId {
        /// The cluster in the document.
        found: ClusterId,
        /// The cluster of the credentials.
        expected: ClusterId,
    },
    /// A new pin is one that the credentials have already replaced, so an attacker may have its key.
    #[error(
        "cluster key {key} was pinned before and then replaced, so an attacker may have it: use the current hash, or \
         delete `{}` if `chancery cluster recovery show-pins` on a node prints this one",
        path.display()
    )]
    ReplacedPin {
        /// The rejected hash.
        key: SpkiHash,
        /// The file that lists it.
        path: std::path::PathBuf,
    },
    /// The signature is invalid.
    #[error("the trust document's signature does not verify")]
    BadSignature,
    /// The statement is too large or not well formed.
    #[error("the trust document is malformed: {0}")]
    Malformed(String),
    /// The document is older than one seen before. The server is lagging, was superseded or is replaying an old
    /// document, or the client has connected to a restore that was only a rehearsal.
    #[error(
        "the trust document is older (generation {}, sequence {}) than the one seen before ({}, {}): this node is \
         behind or was replaced, or this client has connected to another restore of the cluster, such as a rehearsal. \
         In that last case, if this address is the real cluster's, stop the rehearsal, delete `trust.json` in the \
         client's credentials or data directory, and restart the client",
        .offered.0, .offered.1, .seen.0, .seen.1
    )]
    Outdated {
        /// Generation (which increases with each restore) and sequence number of the rejected document.
        offered: (u64, u64),
        /// Generation (which increases with each restore) and sequence number of the last known document.
        seen: (u64, u64),
    },
    /// The document does not list the server that returned it.
    #[error("the server's key {0} is not in the cluster's trust document")]
    ServerNotListed(SpkiHash),
    /// The cache file could not be read or written.
    #[error(transparent)]
    Cache(#[from] FileError),
}

/// A well-formed trust document whose signature has been verified against the pinned cluster key.
#[derive(Clone, Debug)]
pub struct TrustDocument {
    statement: TrustStatement,
    wire: wire::TrustDocument,
}

/// Signs a statement with the cluster key.
#[must_use]
pub fn sign(statement: &TrustStatement, cluster_key: &P256Signer) -> wire::TrustDocument {
    let statement = statement.encode();
    let signature = cluster_key.sign(&statement);
    wire::TrustDocument { statement, signature, cluster_spki: cluster_key.spki_der() }
}

impl TrustDocument {
    /// Verifies a document against the pinned hash of the cluster key.
    ///
    /// # Errors
    /// Fails if the document belongs to another cluster, has an invalid signature, or is malformed.
    pub fn verify(wire: wire::TrustDocument, pinned: SpkiHash) -> Result<Self, TrustError> {
        if wire.statement.len() > MAX_STATEMENT_BYTES {
            return Err(TrustError::Malformed(format!("it is longer than {MAX_STATEMENT_BYTES} bytes")));
        }
        let found = ca::spki_hash(&wire.cluster_spki);
        if found != pinned {
            return Err(TrustError::WrongCluster { found, pinned });
        }
        verify_p256_spki(&wire.cluster_spki, &wire.statement, &wire.signature).map_err(|_| TrustError::BadSignature)?;
        // Parse only after verifying the signature.
        let statement = TrustStatement::decode(&wire.statement)?;
        Ok(Self { statement, wire })
    }

    /// Returns the signed statement.
    #[must_use]
    pub fn statement(&self) -> &TrustStatement {
        &self.statement
    }

    /// Returns the document in its wire format.
    #[must_use]
    pub fn wire(&self) -> &wire::TrustDocument {
        &self.wire
    }

    /// Checks that this document is at least as new as `last_known`.
    ///
    /// # Errors
    /// Returns [`TrustError::Outdated`] if it is older.
    pub fn check_not_older_than(&self, last_known: &Self) -> Result<(), TrustError> {
        let offered = self.statement.version();
        let last_known = last_known.statement.version();
        if offered < last_known { Err(TrustError::Outdated { offered, seen: last_known }) } else { Ok(()) }
    }

    /// Checks that the document lists the key `server`.
    ///
    /// # Errors
    /// Returns [`TrustError::ServerNotListed`] if it does not.
    pub fn check_server_listed(&self, server: SpkiHash) -> Result<(), TrustError> {
        if self.statement.nodes.iter().any(|node| node.spki == server) {
            Ok(())
        } else {
            Err(TrustError::ServerNotListed(server))
        }
    }

    /// Returns the key hashes of all nodes, for pinning.
    pub fn pins(&self) -> impl Iterator<Item = SpkiHash> + '_ {
        self.statement.nodes.iter().map(|node| node.spki)
    }
}

#[cfg(test)]
mod tests;
