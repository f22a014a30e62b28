//! The voters' signing authorities.

use ca::Serial;
use serde::{Deserialize, Serialize};
use types::{CertificateIssuerName, LaterDeadline, NodeId, SpkiHash, Time};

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
    /// Chooses the certificate issuer that certifies the authorities, or none.
    SetIssuer(Option<CertificateIssuerName>),
    /// Stores that issuer's certificate for an authority.
    Certify {
        /// The voter that owns the authority.
        node: NodeId,
        /// The certificate.
        certificate: Box<AuthorityCertificate>,
    },
}

/// The lasting root of SVIDs (`docs/spec/identities.md` §16).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SvidRoot {
    /// The issuer that certifies the authorities. It exists, but may still wait for its first chain.
    pub issuer: Option<CertificateIssuerName>,
    /// The certificates that this issuer and earlier ones have signed, oldest first, until a while after they expire.
    pub certificates: Vec<AuthorityCertificate>,
    /// When the last certificate of a compromised authority expires. The bundle omits the root while this is set.
    pub withheld_until: Option<LaterDeadline>,
    /// Whether the bundle omits the root until an admin chooses it again.
    pub is_unconfirmed: bool,
}

/// A certificate issuer's certificate for the key and the subject of an authority.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuthorityCertificate {
    /// SHA-256 of the authority's public key.
    pub authority: SpkiHash,
    /// The ID of the issuer key that signed it.
    pub issuer_key: SpkiHash,
    /// Serial number.
    pub serial: Serial,
    /// End of validity.
    pub not_after: Time,
    /// The certificate. Empty once it is revoked.
    pub der: Vec<u8>,
    /// The authority's own CRL, which lists nothing, in DER. Empty once the certificate is revoked.
    pub crl: Vec<u8>,
    /// When the authority left the bundle.
    pub revoked: Option<Time>,
    /// Whether the authority was tainted before that.
    pub is_compromised: bool,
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
