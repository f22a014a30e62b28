//! Namespaces, with their settings and restore quarantine.

use std::collections::{BTreeMap, BTreeSet};

use kms::{MinPeriods, ScheduledDestruction};
use serde::{Deserialize, Serialize};
use types::{KeyId, Limit, Millis, Moment, NamespaceName, Profile, Revision, Time};

/// A change to a namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NamespaceCommand {
    /// Creates a namespace.
    Create {
        /// Namespace name.
        name: NamespaceName,
        /// Random, never reused ID that identifies the namespace in ciphertexts.
        id: KeyId,
        /// Initial settings.
        settings: NamespaceSettings,
        /// The namespace's key-encryption key, wrapped under the root key.
        kek_wrapped: Vec<u8>,
    },
    /// Replaces a namespace's settings.
    Update {
        /// Namespace name.
        name: NamespaceName,
        /// The complete new settings.
        settings: NamespaceSettings,
    },
    /// Releases a namespace from restore quarantine.
    Release {
        /// Namespace name.
        name: NamespaceName,
    },
    /// Closes a namespace and destroys its key-encryption key after a waiting period, which destroys every key in it.
    Destroy {
        /// Namespace name.
        name: NamespaceName,
        /// Delay until the destruction. Defaults to 30 days, or the namespace's minimum if that is longer.
        waiting_period: Option<Millis>,
        /// If true, nodes erase the key immediately instead of within a day.
        urgent: bool,
        /// Destroy the namespace even if one of its keys is, or may be, still in use.
        force: bool,
    },
    /// Cancels the scheduled destruction of a namespace.
    Restore {
        /// Namespace name.
        name: NamespaceName,
    },
    /// Executes a namespace destruction whose waiting period has elapsed, removing its wrapped key from the state.
    ExecuteDestruction {
        /// Namespace name.
        name: NamespaceName,
    },
}

/// The restore quarantine of a namespace, which blocks its use until an admin releases it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quarantine {
    /// Reason for the quarantine.
    pub reason: QuarantineReason,
    /// When the quarantine started.
    pub since: Time,
    /// The entry that started the quarantine.
    pub revision: Revision,
}

/// The reason that restored namespaces are quarantined.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum QuarantineReason {
    /// There was no backup log, so destructions and revocations after the backup are unknown.
    NoLog,
    /// The backup log has missing or invalid segments.
    LogIncomplete,
    /// The restore stopped at a requested time, before the end of the backup log.
    PointInTime,
}

impl QuarantineReason {
    /// Returns a description for the admin who decides whether to release the namespace.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoLog => "it was restored without a backup log, so later destructions and revocations are unknown",
            Self::LogIncomplete => {
                "it was restored from an incomplete backup log, so destructions and revocations may be missing"
            }
            Self::PointInTime => "it was restored to a point in time, which undid later destructions and revocations",
        }
    }
}

/// The mutable settings of a namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NamespaceSettings {
    /// Minimum rotation period of the namespace's keys.
    pub min_rotation_period: Millis,
    /// DNS suffixes that the namespace's entries may use.
    pub dns_suffixes: Vec<String>,
    /// Minimum delay between requesting and executing the destruction of a key.
    pub min_waiting_period: Millis,
    /// Maximum number of keys, excluding destroyed ones. Defaults to [`crate::limits::KEYS_QUOTA_DEFAULT`].
    pub keys_max: Option<u32>,
    /// Maximum number of entries. Defaults to [`crate::limits::ENTRIES_QUOTA_DEFAULT`].
    pub entries_max: Option<u32>,
    /// Selectors that workloads must match in addition to those of their entry.
    pub selectors: Vec<String>,
    /// Profiles that may not be issued in the namespace.
    pub denied_profiles: BTreeSet<Profile>,
    /// Maximum number of key versions, excluding first and destroyed ones. Defaults to
    /// [`crate::limits::VERSIONS_QUOTA_DEFAULT`].
    pub versions_max: Option<u32>,
    /// Rate limits that override those in the nodes' configuration. Zero means unlimited.
    pub limits: BTreeMap<Limit, u64>,
    /// Maximum number of data subjects, excluding erased ones. Defaults to [`crate::limits::SUBJECTS_QUOTA_DEFAULT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subjects_max: Option<u32>,
    /// SPIFFE ID path prefixes that the namespace's entries may use in addition to `/ns/{ns}/`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub path_prefixes: Vec<String>,
    /// Maximum estimated memory of keys, entries and data subjects. Defaults to
    /// [`crate::limits::MEMORY_QUOTA_DEFAULT_MIB`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_max_mib: Option<u32>,
    /// Whether the namespace is exempt from the rules that protect the other namespaces of its agents.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trusted_on_shared_agents: bool,
    /// Whether changes by the namespace's own roles also need approval while approval rules are on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_approval: bool,
}

impl Default for NamespaceSettings {
    fn default() -> Self {
        Self {
            min_rotation_period: crate::limits::MIN_ROTATION_PERIOD_DEFAULT,
            dns_suffixes: Vec::new(),
            min_waiting_period: crate::limits::MIN_WAITING_PERIOD_DEFAULT,
            keys_max: None,
            entries_max: None,
            selectors: Vec::new(),
            denied_profiles: BTreeSet::new(),
            versions_max: None,
            limits: BTreeMap::new(),
            subjects_max: None,
            path_prefixes: Vec::new(),
            memory_max_mib: None,
            trusted_on_shared_agents: false,
            require_approval: false,
        }
    }
}

impl NamespaceSettings {
    /// Returns the minimum rotation and waiting periods for the namespace's keys.
    #[must_use]
    pub const fn min_periods(&self) -> MinPeriods {
        MinPeriods { rotation: self.min_rotation_period, waiting_period: self.min_waiting_period }
    }
}

/// A namespace, which holds one tenant's keys and registration entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Namespace {
    /// ID that identifies the namespace in ciphertexts.
    pub id: KeyId,
    /// Mutable settings.
    pub settings: NamespaceSettings,
    /// The key-encryption key, wrapped under the root key. Empty once the namespace is destroyed.
    pub kek_wrapped: Vec<u8>,
    /// When the namespace was created.
    pub created: Moment,
    /// Whether the namespace is active, scheduled for destruction, or destroyed.
    pub lifecycle: NamespaceLifecycle,
    /// Last change to the namespace's settings, role bindings or policies.
    pub revision: Revision,
    /// Last change to its settings or lifecycle, if that is known. Etags and plans use it, because a tenant cannot
    /// change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_revision: Option<Revision>,
    /// Path prefixes that were removed but not released yet, each with the time of its removal.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed_path_prefixes: BTreeMap<String, Moment>,
    /// The key-encryption keys that compromise recoveries replaced, oldest first. Each is wrapped under the next, and
    /// the last under the current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub previous_keks: Vec<Vec<u8>>,
}

impl Namespace {
    /// Creates an active namespace.
    pub(crate) fn new(
        id: KeyId,
        settings: NamespaceSettings,
        kek_wrapped: Vec<u8>,
        created: Moment,
        revision: Revision,
    ) -> Self {
        Self {
            id,
            settings,
            kek_wrapped,
            created,
            lifecycle: NamespaceLifecycle::Active,
            revision,
            settings_revision: Some(revision),
            removed_path_prefixes: BTreeMap::new(),
            previous_keks: Vec::new(),
        }
    }

    /// Returns the path prefixes whose IDs the namespace owns: the current and the removed ones.
    pub(crate) fn owned_path_prefixes(&self) -> impl Iterator<Item = &String> {
        self.settings.path_prefixes.iter().chain(self.removed_path_prefixes.keys())
    }
}

/// The lifecycle state of a namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum NamespaceLifecycle {
    /// The namespace is in service.
    #[default]
    Active,
    /// The namespace is unusable, and will be destroyed when the waiting period ends.
    DestroyScheduled(ScheduledDestruction),
    /// The key-encryption key is destroyed, and with it every key in the namespace. The name cannot be reused.
    Destroyed {
        /// When it was destroyed.
        at: Moment,
        /// The entry that destroyed the namespace.
        revision: Revision,
    },
}

impl NamespaceLifecycle {
    /// Returns the time and the entry of the namespace's destruction, if it was destroyed.
    pub(crate) const fn destruction(self) -> Option<(Moment, Revision)> {
        match self {
            Self::Destroyed { at, revision: destroyed_by } => Some((at, destroyed_by)),
            Self::Active | Self::DestroyScheduled(_) => None,
        }
    }
}
