//! Commands that grant and revoke role bindings.

use serde::{Deserialize, Serialize};
use types::{Binding, Budget, EarlierDeadline, Moment, Revision, Time};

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
    /// Grants a role, and sets or removes its plaintext budget. The other commands keep a binding's budget.
    GrantWithBudget {
        /// The binding, which may exist.
        binding: Binding,
        /// The new expiry, or `None` if the binding is permanent.
        expires: Option<Time>,
        /// The new budget, if any.
        budget: Option<Budget>,
    },
}

/// Metadata of a role binding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleGrant {
    /// When the role was granted.
    pub at: Time,
    /// When the binding expires, or `None` if it is permanent.
    pub expires: Option<EarlierDeadline>,
    /// The entry that granted the role.
    pub revision: Revision,
    /// The plaintext budget of each caller that holds the binding, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<Budget>,
}

impl RoleGrant {
    /// Whether the binding no longer has any effect at `now`.
    #[must_use]
    pub fn has_expired(&self, now: Moment) -> bool {
        self.expires.is_some_and(|expires| expires.has_passed(now))
    }
}
