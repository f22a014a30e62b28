//! Keys and key versions.

use kms::{Algorithm, ImportedMaterial, RotationCause};
use serde::{Deserialize, Serialize};
use types::{KeyId, KeyName, Moment, NamespaceName, NodeId, Time};

/// A change to a key or key version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyCommand {
    /// Creates a key with version 1.
    Create {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// ID that identifies the key in ciphertexts.
        id: KeyId,
        /// The key's algorithm.
        algorithm: Algorithm,
        /// Settings that can be changed later.
        settings: kms::KeySettings,
        /// Material of version 1, with the secret wrapped under the namespace's key.
        material: kms::WrappedMaterial,
    },
    /// Updates a key's settings.
    Update {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The settings to change.
        change: kms::KeyChange,
    },
    /// Adds a version, which becomes the primary as soon as it is protected (invariant 4).
    AddVersion {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The last version that the proposer saw; the new version is the next one. This prevents duplicate rotations.
        expected_last_version: u32,
        /// What triggered the rotation.
        cause: RotationCause,
        /// Material of the new version, with the secret wrapped under the namespace's key.
        material: kms::WrappedMaterial,
    },
    /// Adds a version that is not used until it is activated.
    AddPreActiveVersion {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// As in [`Self::AddVersion`].
        expected_last_version: u32,
        /// Material of the new version, with the secret wrapped under the namespace's key.
        material: kms::WrappedMaterial,
    },
    /// Makes a pre-active version the primary one.
    ActivateVersion {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The version to activate.
        version: u32,
    },
    /// Enables or disables a key, or one version of it.
    SetEnabled {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The version, or `None` for the whole key.
        version: Option<u32>,
        /// Whether the key or version may be used.
        enabled: bool,
    },
    /// Destroys one key version, or a key with all its versions. If the key has a waiting period, the destruction is
    /// scheduled and the key or version is unusable until then. Otherwise this entry destroys it.
    Destroy {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The version, or `None` for the whole key.
        version: Option<u32>,
        /// If true, nodes erase the material immediately instead of within a day.
        urgent: bool,
        /// Destroy it even if it is still in use.
        force: bool,
    },
    /// Cancels the scheduled destruction of a key or key version.
    Restore {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The version, or `None` for the whole key.
        version: Option<u32>,
    },
    /// Executes a destruction whose waiting period has elapsed, removing the wrapped material from the state. For a key
    /// that was destroyed long ago, removes its tombstone instead.
    ExecuteDestruction {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The version, or `None` for the whole key.
        version: Option<u32>,
    },
    /// Creates a key from imported versions, which keep their numbers.
    Import {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// ID of the key.
        id: KeyId,
        /// The key's algorithm.
        algorithm: Algorithm,
        /// Settings that can be changed later.
        settings: kms::KeySettings,
        /// The versions, in ascending order.
        versions: Vec<ImportedMaterial>,
    },
    /// Adds imported versions under their own numbers. The last becomes the primary.
    ImportVersions {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The versions, in ascending order.
        versions: Vec<ImportedMaterial>,
    },
    /// Disables a key and schedules its destruction, even if it is in use.
    DisableAndDestroy {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
    },
    /// Changes the KMIP object that a key holds.
    ChangeKmip {
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// The change.
        change: kms::kmip::KmipChange,
    },
}

/// Records what one log entry destroyed and which nodes held that material, for the erasure receipt. This row is
/// removed together with the key's tombstone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Destruction {
    /// ID of the key or namespace. For erased data subjects, the ID of their namespace. A fixed value for the keys of
    /// certificate issuers.
    pub key: KeyId,
    /// The destroyed key versions. Empty for a namespace and for data subjects.
    pub versions: Vec<u32>,
    /// When they were destroyed.
    pub at: Moment,
    /// Whether nodes must erase the material immediately instead of within [`crate::limits::ERASURE_DEADLINE`].
    pub urgent: bool,
    /// The nodes that had the wrapped material on disk.
    pub nodes: Vec<NodeId>,
    /// Epoch of the root key that was active at the time of the destruction. Any remaining copy of the material is
    /// protected by this root key or an older one.
    pub root_epoch: u32,
}

/// A node's report that it has erased its log and snapshot data up to a given log index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ErasureReport {
    /// The time of the report.
    pub at: Time,
}

/// Table key of a key version. It uses the key's ID instead of its name, so listing keys never scans versions.
pub(crate) type VersionKey = (KeyId, u32);
