//! Commands and rows for key aliases.

use serde::{Deserialize, Serialize};
use types::{AliasName, KeyName, NamespaceName, Revision, Time};

/// A change to a key alias.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AliasCommand {
    /// Creates an alias for a key.
    Create {
        /// Namespace of the alias and the key.
        namespace: NamespaceName,
        /// Alias name.
        name: AliasName,
        /// The key that the alias points to.
        key: KeyName,
    },
    /// Atomically points an alias at another key.
    Update {
        /// Namespace of the alias and the key.
        namespace: NamespaceName,
        /// Alias name.
        name: AliasName,
        /// The new target key.
        key: KeyName,
    },
    /// Deletes an alias.
    Delete {
        /// Namespace of the alias.
        namespace: NamespaceName,
        /// Alias name.
        name: AliasName,
    },
}

/// An alternative name for a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alias {
    /// The target key, in the same namespace.
    pub key: KeyName,
    /// When the alias was created.
    pub created: Time,
    /// The entry that last changed this row.
    pub revision: Revision,
    /// The time of the last update, even one that kept the key. `None` if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated: Option<Time>,
}
