//! Key settings that an administrator can choose and update.

use serde::{Deserialize, Serialize};
use types::{Budget, Labels, Millis};

use crate::kmip::KmipObject;
use crate::masking::MaskingSettings;
use crate::vault::{VaultName, VaultSettings};
use crate::{UsageChange, UsagePolicy};

/// The settings that a key is created with.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeySettings {
    /// The rotation period, or `None` to disable scheduled rotation.
    pub rotation_period: Option<Millis>,
    /// User-defined labels, which can be used in list filters.
    pub labels: Labels,
    /// If true, neither the key nor its versions can be destroyed.
    pub deletion_protection: bool,
    /// Delay between a destruction request and the destruction. Defaults to 30 days or the namespace minimum, whichever
    /// is longer.
    pub waiting_period: Option<Millis>,
    /// Maximum time by which a scheduled rotation is brought forward.
    pub rotation_jitter: Millis,
    /// Usage limits that apply to each version.
    pub usage: UsagePolicy,
    /// Whether versions may be exported in wrapped form. This cannot be changed later, so [`KeyChange`] has no such
    /// field.
    pub exportable: bool,
    /// How a masking key masks values, or `None` for the defaults. This cannot be changed later either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub masking: Option<MaskingSettings>,
    /// The settings for Vault's clients, or `None` for the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vault: Option<Box<VaultSettings>>,
    /// Free text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The plaintext budget of each caller, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<Budget>,
    /// The budget of all callers together, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_budget: Option<Budget>,
    /// The key policy that AWS's clients stored, or empty. It has no effect: see [`crate::aws::check_key_policy`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub aws_key_policy: String,
    /// The KMIP object that the key holds. Set exactly if its purpose is KMIP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kmip: Option<Box<KmipObject>>,
}

/// An update to a key's settings. Fields that are `None` are left unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyChange {
    /// The new rotation period. `Some(None)` disables scheduled rotation.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::nested_option::deserialize")]
    pub rotation_period: Option<Option<Millis>>,
    /// Replaces all labels.
    pub labels: Option<Labels>,
    /// Turns deletion protection on or off.
    pub deletion_protection: Option<bool>,
    /// The new waiting period, which applies only to future destruction requests.
    pub waiting_period: Option<Millis>,
    /// The new lowest usable version.
    pub min_version: Option<u32>,
    /// Raises `min_version` even if a version below it is still in use.
    pub force: bool,
    /// The new rotation jitter.
    pub rotation_jitter: Option<Millis>,
    /// Changes to the usage limits.
    pub usage: UsageChange,
    /// The new name in a mount. `Some(None)` removes it.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::nested_option::deserialize")]
    pub vault_name: Option<Option<VaultName>>,
    /// The new lowest version that a request may choose to protect data with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_encryption_version: Option<u32>,
    /// Pauses or resumes rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation_paused: Option<bool>,
    /// The new description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The new plaintext budget. `Some(None)` removes it.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::nested_option::deserialize")]
    pub budget: Option<Option<Budget>>,
    /// The new budget of all callers together. `Some(None)` removes it.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::nested_option::deserialize")]
    pub shared_budget: Option<Option<Budget>>,
    /// The new key policy for AWS's clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_key_policy: Option<String>,
}

/// A namespace's minimum periods, which apply to all of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MinPeriods {
    /// Minimum rotation period.
    pub rotation: Millis,
    /// Minimum waiting period before destruction.
    pub waiting_period: Millis,
}

impl KeySettings {
    /// Returns default settings with the given rotation period.
    #[must_use]
    pub fn with_rotation_period(rotation_period: Option<Millis>) -> Self {
        Self { rotation_period, ..Self::default() }
    }
}

impl KeyChange {
    /// Returns whether the update may restrict use of the key, by changing a minimum version, a usage limit, its
    /// budget or its name in a mount. Changes to the rotation schedule never restrict use.
    #[must_use]
    pub const fn may_restrict_use(&self) -> bool {
        self.min_version.is_some()
            || self.budget.is_some()
            || self.shared_budget.is_some()
            || self.usage.changes_usage_limit()
            || self.vault_name.is_some()
            || self.min_encryption_version.is_some()
            || self.rotation_paused.is_some()
    }

    /// Returns an update that changes only the rotation period.
    #[must_use]
    pub fn with_rotation_period(rotation_period: Option<Millis>) -> Self {
        Self { rotation_period: Some(rotation_period), ..Self::default() }
    }
}
