//! Commands that grant and revoke role bindings.

use serde::{Deserialize, Serialize};
use types::{Binding, Revision, Time};

/// A change to a role binding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RoleCommand {
    /// Grants a role permanently. If the binding exists, it no longer expires.
    Grant(Binding),
    /// Revokes a role. The last admin cannot lose the admin role.
    Revoke(Binding),
    /// Grants a role for a limited time. If the binding exists, its expiry is replaced.
    GrantUntil(Binding, Time),
    /// Removes a binding that has expired.
    Prune(Binding),
}

/// Metadata of a role binding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleGrant {
    /// When the role was granted.
    pub at: Time,
    /// When the binding expires, or `None` if it is permanent.
    pub expires: Option<Time>,
    /// The entry that granted the role.
    pub revision: Revision,
}

impl RoleGrant {
    /// Whether the binding no longer has any effect at `now`.
    #[must_use]
    pub fn has_expired(&self, now: Time) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}
