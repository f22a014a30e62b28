//! Recovery from a compromised node (`docs/spec/compromise-recovery.md`).
//!
//! A *key set* is a cluster key with the namespace keys that were current at the same time. A new cluster has key set
//! 0, and each recovery replaces it with the next one.

use std::collections::BTreeSet;

use ca::pki::Chain;
use serde::{Deserialize, Serialize};
use types::{CertificateIssuerName, Generation, KeyName, NamespaceName, NodeId, Revision, Time};

use super::{ApiRoot, CertificateIssuerKey};

/// A step of a compromise recovery. The leader proposes all except `Start` and `Finish`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CompromiseCommand {
    /// Starts a recovery without removing a node.
    Start,
    /// Starts the root key rotation. The leader has checked that no removed node is a Raft member.
    RotateRootKey {
        /// The [`CompromiseRecovery::revision`] for which the leader checked.
        recovery: Revision,
    },
    /// Replaces the cluster key and every namespace key.
    ReplaceKeys(Box<KeyReplacement>),
    /// Makes the next batch of keys due for rotation.
    MarkKeys,
    /// Adds a version to a certificate issuer whose newest key is exposed.
    RenewIssuer {
        /// Issuer name.
        name: CertificateIssuerName,
        /// The key of the new version.
        key: Box<CertificateIssuerKey>,
        /// A self-signed root, which makes the version active. Without one, the version is pending.
        chain: Option<Box<Chain>>,
    },
    /// Stops using the previous cluster keys and API root.
    Finish {
        /// Finish even if issuers or keys still use exposed material, or a tainted root is in the bundle.
        force: bool,
    },
}

/// The next key set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyReplacement {
    /// The [`CompromiseRecovery::revision`] for which the keys were generated.
    pub recovery: Revision,
    /// Epoch of the root key that wraps the new keys.
    pub root_epoch: u32,
    /// DER SubjectPublicKeyInfo of the new cluster key.
    pub cluster_spki: Vec<u8>,
    /// The new cluster key.
    pub cluster_key: ReplacedKey,
    /// The new key of every namespace that is not destroyed, ordered by name.
    pub namespace_keys: Vec<(NamespaceName, ReplacedKey)>,
    /// The next API root, wrapped under the new cluster key.
    pub api_root: ApiRoot,
}

/// A new key, and the key that it replaces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplacedKey {
    /// The new key, wrapped under the root key.
    pub wrapped: Vec<u8>,
    /// The previous key, wrapped under the new key.
    pub previous_wrapped: Vec<u8>,
}

/// The latest compromise recovery, and the cluster keys that all recoveries have replaced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CompromiseRecovery {
    /// The compromised nodes. Empty if an admin or a restore started the recovery.
    pub nodes: BTreeSet<NodeId>,
    /// When the steps last started.
    pub started: Time,
    /// The entry that last started the steps.
    pub revision: Revision,
    /// The leader's next step.
    pub step: CompromiseStep,
    /// The API root that becomes active when the recovery is finished.
    pub api_root: Option<ApiRoot>,
    /// Number of data subjects that had a key when the namespace keys were replaced.
    pub exposed_subjects: u64,
    /// When an admin finished the recovery. The leader's steps continue after a forced finish.
    pub finished: Option<Time>,
    /// The replaced cluster keys. The position of each is the number of its key set.
    pub previous_keys: Vec<PreviousClusterKey>,
}

/// The leader's steps, in order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CompromiseStep {
    /// A removed node may still receive the Raft log, or become the leader.
    LeavingRaft,
    /// The root key is being rotated.
    RotatingRootKey,
    /// The root key is new, but the cluster key and the namespace keys are not.
    ReplacingKeys,
    /// Keys are being made due for rotation.
    MarkingKeys {
        /// The last key that was visited.
        after: Option<(NamespaceName, KeyName)>,
    },
    /// Only the rotation of keys and the renewal of certificate issuers may remain.
    Marked,
}

/// A cluster key that a recovery replaced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreviousClusterKey {
    /// Its DER SubjectPublicKeyInfo.
    pub spki: Vec<u8>,
    /// The private key, wrapped under the cluster key that replaced it.
    pub key_wrapped: Vec<u8>,
    /// The cluster's generation when it was replaced.
    pub generation: Generation,
    /// The entry that replaced it.
    pub replaced_by: Revision,
    /// When it was replaced.
    pub replaced: Time,
    /// Whether nodes still sign a trust document with it for clients that pin it. False once a recovery is finished.
    pub is_pinnable: bool,
}

impl CompromiseRecovery {
    /// Whether the root key has been replaced since the compromise.
    #[must_use]
    pub const fn has_new_root_key(&self) -> bool {
        !matches!(self.step, CompromiseStep::LeavingRaft | CompromiseStep::RotatingRootKey)
    }

    /// Whether the cluster key and the namespace keys have been replaced since the compromise.
    #[must_use]
    pub const fn has_new_keys(&self) -> bool {
        matches!(self.step, CompromiseStep::MarkingKeys { .. } | CompromiseStep::Marked)
    }
}
