//! Mounts, which map the paths of the Vault-compatible API to namespaces.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use types::{CertificateIssuerName, Millis, NamespaceName, Revision, Time};

/// A change to a mount.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MountCommand {
    /// Creates a mount.
    Create {
        /// A random ID. Without one, the entry's index is the ID, which the steps of a plan would share.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<Revision>,
        /// The path, without slashes at its ends.
        path: String,
        /// The namespace whose keys or certificate profiles the mount serves.
        namespace: NamespaceName,
        /// The secrets engine.
        kind: MountKind,
        /// Initial settings.
        settings: MountSettings,
    },
    /// Replaces a mount's settings.
    Update {
        /// The path.
        path: String,
        /// The complete new settings.
        settings: MountSettings,
    },
    /// Deletes a mount.
    Delete {
        /// The path.
        path: String,
    },
}

/// A path of the Vault-compatible API.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mount {
    /// A unique ID. Keys refer to the mount by this, so a later mount at the same path starts empty.
    pub id: Revision,
    /// The namespace whose keys or certificate profiles the mount serves.
    pub namespace: NamespaceName,
    /// The secrets engine.
    pub kind: MountKind,
    /// Mutable settings.
    pub settings: MountSettings,
    /// When the mount was created.
    pub created: Time,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// The secrets engine that a mount serves.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MountKind {
    /// Transit.
    Transit,
    /// PKI with this certificate issuer, which need not exist.
    Pki(CertificateIssuerName),
}

/// The mutable settings of a mount.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MountSettings {
    /// Whether encrypting with an unknown key creates it.
    pub create_on_encrypt: bool,
    /// Free text.
    pub description: String,
    /// The lifetime of a certificate if neither the request nor the profile sets one.
    pub default_ttl: Option<Millis>,
    /// The longest lifetime of a certificate.
    pub max_ttl: Option<Millis>,
    /// The JSON that Vault's tools read back, by path. It is shared, because every request copies its mount.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vault_options: Arc<BTreeMap<String, String>>,
}
