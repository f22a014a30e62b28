//! The voters' signing authorities.

use serde::{Deserialize, Serialize};
use types::{NodeId, SpkiHash, Time};

/// A change to the voters' signing authorities.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AuthorityCommand {
    /// Publishes the certificate of a voter's next authority.
    Publish {
        /// The voter that owns the authority.
        node: NodeId,
        /// The self-signed certificate, DER.
        certificate: Vec<u8>,
        /// The authority's public key for JWT-SVIDs, as an uncompressed P-256 point.
        jwt_key: Vec<u8>,
        /// When the voter generated the authority.
        generated: Time,
        /// The certificate's NotAfter.
        not_after: Time,
    },
    /// Advances an authority to its next state. `apply` checks that the step is allowed and due.
    Advance {
        /// SHA-256 of the authority's public key.
        authority: SpkiHash,
        /// The step to take.
        step: AuthorityStep,
    },
    /// Marks an authority's key as compromised. The authority stops signing, and leaves the bundle once its SVIDs have
    /// been replaced.
    Taint {
        /// SHA-256 of the authority's public key.
        authority: SpkiHash,
        /// If true, the authority leaves the bundle immediately, which invalidates the SVIDs it signed.
        force: bool,
    },
    /// Replaces every active authority as soon as its successor may sign.
    Rotate,
    /// Stops using an authority whose private keys its node has lost. The SVIDs that it signed stay valid.
    Abandon {
        /// The node that generated the authority.
        node: NodeId,
        /// SHA-256 of the authority's public key.
        authority: SpkiHash,
    },
}

/// A step in an authority's lifecycle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum AuthorityStep {
    /// Start signing.
    Activate,
    /// Stop signing, but stay in the bundle.
    Drain,
    /// Leave the bundle.
    Retire,
}
