//! The interface through which each streaming RPC builds its messages, and the digest that detects changes in them.

use std::collections::BTreeMap;

use crypto::hash::Sha256;
use tonic::Status;

use crate::endpoints::matching::MatchedEntry;
use crate::manager::view::View;
use crate::upstream::{Snapshot, Workload};

/// Builds the messages of one streaming RPC.
pub(crate) trait ResponseBuilder: Send + 'static {
    /// The message type of the stream.
    type Message: Send + 'static;
    /// Whether the messages contain X.509-SVIDs, which the cluster must sign first.
    const NEEDS_CERTIFICATES: bool;
    /// Whether a process that matches no entry is refused.
    const NEEDS_IDENTITY: bool = true;

    /// Returns the certificates from profiles that the messages contain.
    fn profile_certificates(&self, _matched: &[MatchedEntry<'_>]) -> Vec<Workload> {
        Vec::new()
    }

    /// Builds a message with the full state for a process.
    ///
    /// # Errors
    /// Returns the status with which to close the stream.
    fn build(
        &self,
        matched: &[MatchedEntry<'_>],
        view: &View,
        snapshot: &Snapshot,
    ) -> Result<BuildResult<Self::Message>, Status>;
}

/// The result of [`ResponseBuilder::build`].
pub(crate) enum BuildResult<M> {
    /// An SVID is still being issued.
    Pending,
    /// The message, and a digest for detecting changes.
    Ready { message: M, digest: [u8; 32] },
}

/// A hash of a message, used to detect changes. Private keys need not be hashed, because the certificate contains the
/// public key.
pub(crate) struct MessageDigest(Sha256);

impl MessageDigest {
    pub(crate) fn new() -> Self {
        Self(Sha256::new())
    }

    /// Adds a length-prefixed field, so that field boundaries are unambiguous.
    pub(crate) fn add_field(&mut self, bytes: &[u8]) {
        self.0.update(&u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_be_bytes());
        self.0.update(bytes);
    }

    /// Adds every key and value of the map.
    pub(crate) fn add_map(&mut self, map: &BTreeMap<String, Vec<u8>>) {
        for (name, content) in map {
            self.add_field(name.as_bytes());
            self.add_field(content);
        }
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        self.0.finish()
    }
}
