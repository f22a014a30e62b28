//! Journal events about certificate issuers, profiles and certificates.

use serde::{Deserialize, Serialize};
use types::{CertificateIssuerName, CertificateProfileName, NamespaceName};

/// A revocation, or a change that restricts issuance. The replicated state stores it in the same form.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum PkiEvent {
    /// A certificate was revoked. The fields are enough to list it on a CRL even if the backup lacks it.
    CertificateRevoked {
        /// The certificate's namespace.
        namespace: NamespaceName,
        /// Its serial number, in hex.
        serial: String,
        /// Its issuer.
        issuer: CertificateIssuerName,
        /// The issuer version that signed it.
        version: u32,
        /// SHA-256 of that version's SubjectPublicKeyInfo, in hex.
        spki: String,
        /// When the certificate expires, in Unix milliseconds.
        not_after_ms: u64,
        /// When it was revoked, in Unix milliseconds.
        time_ms: u64,
        /// The reason, such as `key-compromise`.
        reason: String,
    },
    /// A certificate profile was deleted, or no longer allows something that it allowed.
    ProfileWithdrawn {
        /// The profile's namespace.
        namespace: NamespaceName,
        /// The profile.
        profile: CertificateProfileName,
    },
    /// A certificate issuer was deleted with its profiles.
    IssuerDeleted {
        /// The issuer.
        issuer: CertificateIssuerName,
    },
}
