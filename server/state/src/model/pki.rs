//! Certificate issuers, certificate profiles and the inventory of certificates (`docs/spec/pki.md`).
//!
//! The leader validates chains and signs certificates before it proposes a command. `apply` reads only the fields
//! below, and never parses DER.

use std::collections::BTreeMap;

use ca::Serial;
use ca::pki::{CertificateName, Chain, IssuerKeyType, Profile, RevocationReason, Subject};
use serde::{Deserialize, Serialize, Serializer};
use types::{
    AgentName, CertificateIssuerName, CertificateProfileName, Millis, Moment, NamespaceName, Principal, Revision,
    SpkiHash, Time,
};

/// A change to a certificate issuer. `Create`, `Renew` and `Import` reply with the number of the affected version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CertificateIssuerCommand {
    /// Creates an issuer with its first version.
    Create {
        /// Issuer name.
        name: CertificateIssuerName,
        /// The subject of its certificate requests.
        subject: Subject,
        /// Initial settings.
        settings: CertificateIssuerSettings,
        /// The key of version 1.
        key: Box<CertificateIssuerKey>,
        /// A self-signed root, which makes the version active. Without one, the version is pending.
        chain: Option<Box<Chain>>,
        /// Set if the key and `chain` are those of an existing CA: the entries of its CRL.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        imported_crl: Option<ImportedCrl>,
    },
    /// Replaces an issuer's settings.
    Update {
        /// Issuer name.
        name: CertificateIssuerName,
        /// The complete new settings.
        settings: CertificateIssuerSettings,
    },
    /// Adds a version, and removes the pending version if there is one.
    Renew {
        /// Issuer name.
        name: CertificateIssuerName,
        /// The key of the new version.
        key: Box<CertificateIssuerKey>,
        /// A self-signed root, which makes the version active. Without one, the version is pending.
        chain: Option<Box<Chain>>,
    },
    /// Activates the pending version, or replaces the chain of the active version.
    Import {
        /// Issuer name.
        name: CertificateIssuerName,
        /// The ID of the key that the chain certifies.
        key: SpkiHash,
        /// The chain, which the leader has validated.
        chain: Box<Chain>,
    },
    /// Deletes an issuer with all its keys.
    Delete {
        /// Issuer name.
        name: CertificateIssuerName,
        /// Delete it even if it has unexpired certificates or profiles. The profiles are deleted too.
        force: bool,
    },
}

/// A change to a certificate profile.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CertificateProfileCommand {
    /// Creates or replaces a profile.
    Set {
        /// Namespace name.
        namespace: NamespaceName,
        /// Profile name.
        name: CertificateProfileName,
        /// The issuer that signs the profile's certificates.
        issuer: CertificateIssuerName,
        /// What the profile allows.
        spec: Box<Profile>,
    },
    /// Deletes a profile. Its certificates stay valid.
    Delete {
        /// Namespace name.
        namespace: NamespaceName,
        /// Profile name.
        name: CertificateProfileName,
    },
}

/// A change to the inventory of certificates. `Create` and `Revoke` reply with the serial number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CertificateCommand {
    /// Adds a certificate that the leader has signed. It must not leave the leader unless this command is accepted.
    Create {
        /// Namespace name.
        namespace: NamespaceName,
        /// The profile under which it was signed.
        profile: CertificateProfileName,
        /// The certificate.
        certificate: Box<SignedCertificate>,
    },
    /// Revokes a certificate permanently. A second revocation changes nothing.
    Revoke {
        /// Namespace name.
        namespace: NamespaceName,
        /// Serial number.
        serial: Serial,
        /// The reason for the CRL.
        reason: RevocationReason,
        /// The certificate, if the caller presented it and the leader has verified its signature. It is used only if
        /// the inventory lacks the serial number.
        presented: Option<Box<SignedCertificate>>,
    },
    /// Revokes one batch of a destroyed namespace's unexpired certificates. Proposed by the leader.
    RevokeDestroyed {
        /// Namespace name.
        namespace: NamespaceName,
    },
    /// Removes one batch of certificates, and the retired issuer versions, that expired long ago. Proposed by the
    /// leader.
    Prune,
    /// Like `Create`, for a subordinate CA.
    CreateSubordinate {
        /// Namespace name.
        namespace: NamespaceName,
        /// The CA profile under which it was signed.
        profile: CertificateProfileName,
        /// That profile's revision at the time.
        revision: Revision,
        /// The certificate.
        certificate: Box<SignedCertificate>,
        /// If the profile is for an issuer, the ID of that issuer's key and its new chain, which the leader validated.
        chain: Option<(SpkiHash, Box<Chain>)>,
    },
}

/// A CA outside the SPIFFE bundle that signs ordinary certificates.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateIssuer {
    /// The subject of its certificate requests. The upstream CA may put another subject in the certificate.
    pub subject: Subject,
    /// Mutable settings.
    pub settings: CertificateIssuerSettings,
    /// The versions by number. At most one is pending and at most one is active. The newest is never removed.
    pub versions: BTreeMap<u32, CertificateIssuerVersion>,
    /// When the issuer was created.
    pub created: Time,
    /// Last change to its settings, versions or chains. Revocations do not change it.
    pub revision: Revision,
}

/// The mutable settings of a certificate issuer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateIssuerSettings {
    /// The base URL of the CRL and the CA certificate, without a final slash.
    pub url: Option<String>,
    /// The time between a CRL's `thisUpdate` and `nextUpdate`.
    pub crl_lifetime: Millis,
}

/// One key of a certificate issuer, with its chain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateIssuerVersion {
    /// The key.
    pub key: CertificateIssuerKey,
    /// What the key may sign.
    pub state: CertificateIssuerState,
    /// `None` exactly while the version is pending.
    pub chain: Option<Chain>,
    /// When the version was created.
    pub created: Moment,
    /// The number of certificates of this version that were ever revoked. It never decreases, so a cached CRL is
    /// current while these numbers of all versions and the issuer's revision are unchanged.
    pub revocation_count: u64,
    /// The time of the latest of those revocations.
    pub last_revoked: Option<Time>,
}

types::named_enum! {
    /// The state of an issuer version.
    #[derive(Serialize, Deserialize)]
    pub enum CertificateIssuerState {
        /// It waits for its chain, and signs nothing.
        Pending = "pending",
        /// It signs certificates and its CRL.
        Active = "active",
        /// It signs only its CRL.
        Retired = "retired",
    }
}

/// The key pair of an issuer version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateIssuerKey {
    /// SHA-256 of `spki`. Unlike names and version numbers, it is never reused.
    pub id: SpkiHash,
    /// The algorithm and size.
    pub key_type: IssuerKeyType,
    /// The public key, as a DER SubjectPublicKeyInfo.
    pub spki: Vec<u8>,
    /// The private key (PKCS#8), wrapped as in `docs/spec/wrapping.md`. With `hsm_key`, the plaintext is empty, and
    /// this only records the key set, so that a recovery knows which keys a compromised node could use.
    pub key_wrapped: Vec<u8>,
    /// The certificate request for the upstream CA (PKCS#10, DER).
    pub csr: Vec<u8>,
    /// The label of the private key, if it is in the nodes' HSM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hsm_key: Option<String>,
}

/// The rules under which a namespace gets certificates from an issuer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateProfile {
    /// The issuer that signs the certificates. It always exists.
    pub issuer: CertificateIssuerName,
    /// What the profile allows.
    pub spec: Profile,
    /// When the profile was created.
    pub created: Time,
    /// Last change to the profile.
    pub revision: Revision,
}

/// A certificate with the fields that `apply` checks. The leader guarantees that they match `der`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SignedCertificate {
    /// Serial number.
    pub serial: Serial,
    /// The ID of the issuer key that signed it.
    pub issuer_key: SpkiHash,
    /// Its subject alternative names.
    pub names: Vec<CertificateName>,
    /// Start of validity.
    pub not_before: Time,
    /// End of validity.
    pub not_after: Time,
    /// The certificate.
    pub der: Vec<u8>,
    /// The agent that delivered the requester's SVID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<AgentName>,
}

/// A certificate in the inventory, keyed by its serial number.
///
/// A revocation may add a certificate that was issued after the backup from which the cluster was restored. Such a row
/// has no profile or requester.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Certificate {
    /// The namespace that owns it.
    pub namespace: NamespaceName,
    /// The issuer, which may have been deleted since.
    pub issuer: CertificateIssuerName,
    /// The number of the issuer version that signed it.
    pub issuer_version: u32,
    /// The ID of that version's key.
    pub issuer_key: SpkiHash,
    /// The profile under which it was issued.
    pub profile: Option<CertificateProfileName>,
    /// The principal that requested it.
    pub requester: Option<Principal>,
    /// Whether it has a name that the profile filled in for that caller. It is then revoked with that identity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub identifies_requester: bool,
    /// The agent that delivered the requester's SVID. Banning it revokes the certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<AgentName>,
    /// Its subject alternative names.
    pub names: Vec<CertificateName>,
    /// Start of validity.
    pub not_before: Time,
    /// End of validity.
    pub not_after: Time,
    /// The certificate.
    #[serde(serialize_with = "serialize_at_once")]
    pub der: Vec<u8>,
    /// When the row was added.
    pub created: Moment,
    /// Set once it is revoked.
    pub revocation: Option<CertificateRevocation>,
    /// The entry that issued or revoked it.
    pub revision: Revision,
}

/// The revocation of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateRevocation {
    /// The time of the revocation.
    pub at: Time,
    /// The reason for the CRL.
    pub reason: RevocationReason,
}

/// The certificates that a CA revoked before its key was imported. Their expiry is unknown, so they are kept as long as
/// the key.
pub type ImportedCrl = ca::pki::RevocationList;

impl Certificate {
    /// Returns whether the certificate expired at least `period` ago, in both wall time and running time. Unlike a
    /// `LaterDeadline`, this waits for wall time without limit, because verifiers go by the dates in the certificate.
    #[must_use]
    pub fn has_expired_for(&self, period: Millis, now: Moment) -> bool {
        let end = self.not_after.after(period);
        end <= now.wall && self.created.until(end).has_passed_for_good(now)
    }

    /// Returns whether the certificate has not expired, or has only expired by clocks that may be ahead.
    #[must_use]
    pub fn may_be_valid(&self, now: Moment) -> bool {
        !self.has_expired_for(Millis(1), now)
    }
}

impl CertificateIssuer {
    /// Returns the version that signs certificates, with its number.
    #[must_use]
    pub fn active(&self) -> Option<(u32, &CertificateIssuerVersion)> {
        self.find(|version| version.state == CertificateIssuerState::Active)
    }

    /// Returns the chain of the active version.
    #[must_use]
    pub fn active_chain(&self) -> Option<&Chain> {
        self.active()?.1.chain.as_ref()
    }

    /// Returns the path length that the newest version requests. This parses DER, so it is not for `apply`.
    #[must_use]
    pub fn path_length(&self) -> u8 {
        self.versions.last_key_value().map_or(0, |(_, version)| ca::pki::requested_path_length(&version.key.csr))
    }

    /// Returns the version that waits for its chain, with its number.
    #[must_use]
    pub fn pending(&self) -> Option<(u32, &CertificateIssuerVersion)> {
        self.find(|version| version.state == CertificateIssuerState::Pending)
    }

    /// Returns whether the key of any version is in the HSM.
    #[must_use]
    pub fn uses_hsm(&self) -> bool {
        self.versions.values().any(|version| version.key.hsm_key.is_some())
    }

    /// Returns the version whose key has the given ID, with its number.
    #[must_use]
    pub fn version_with_key(&self, key: &SpkiHash) -> Option<(u32, &CertificateIssuerVersion)> {
        self.find(|version| version.key.id == *key)
    }

    fn find(&self, matches: impl Fn(&CertificateIssuerVersion) -> bool) -> Option<(u32, &CertificateIssuerVersion)> {
        self.versions.iter().find(|(_, version)| matches(version)).map(|(number, version)| (*number, version))
    }
}

/// Produces the same encoding as a plain `Vec<u8>`, which is written one byte at a time.
fn serialize_at_once<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    // An empty vector is stored as an array, not as a byte string.
    if bytes.is_empty() { serializer.collect_seq(bytes) } else { serializer.serialize_bytes(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    #[test]
    fn bytes_written_at_once_are_encoded_like_a_vector() {
        #[derive(Serialize)]
        struct AtOnce(#[serde(serialize_with = "serialize_at_once")] Vec<u8>);

        for length in [0, 1, 255, 256, 65_536] {
            let bytes = vec![0x80_u8; length];
            assert_eq!(encode(&AtOnce(bytes.clone())), encode(&bytes), "{length} bytes");
        }
    }
}
