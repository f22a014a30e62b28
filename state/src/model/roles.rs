//! Commands that grant and revoke role bindings.

use serde::{Deserialize, Serialize};
use types::{Binding, Revision, Time};

/// A change to a role binding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RoleCommand {
    /// Grants a role.
    Grant(Binding),
    /// Revokes a role. The last admin cannot lose the admin role.
    Revoke(Binding),
}

/// Metadata of a role binding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleGrant {
    /// When the role was granted.
    pub at: Time,
    /// The entry that granted the role.
    pub revision: Revision,
}
