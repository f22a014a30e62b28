//! The Cedar policies of the cluster and of each namespace. The state stores their text; the leader validates it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{NamespaceName, PolicyName, Principal, Revision, Time};

/// A change to policies.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PolicyCommand {
    /// Creates, replaces and deletes policies of one parent atomically.
    Apply {
        /// The namespace, or `None` for the cluster's policies.
        namespace: Option<NamespaceName>,
        /// The Cedar text of each policy to create or replace.
        set: BTreeMap<PolicyName, String>,
        /// The policies to delete.
        delete: BTreeSet<PolicyName>,
    },
}

/// The policies of the cluster or of one namespace.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PolicySet {
    /// The policies by name.
    pub documents: BTreeMap<PolicyName, PolicyDocument>,
    /// The entry that last changed any of them.
    pub revision: Revision,
}

/// One Cedar file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PolicyDocument {
    /// The Cedar text.
    pub text: String,
    /// Has no effect, and is `None` in new rows. Older backups have this field, and their hash covers it.
    #[serde(default, rename = "is_outdated", skip_serializing_if = "Option::is_none")]
    pub retired: Option<bool>,
    /// When the policy was last applied.
    pub updated: Time,
    /// Who last applied it.
    pub updated_by: Principal,
    /// The entry that last applied it.
    pub revision: Revision,
}
