//! What the session of a login link may do, whatever its roles are (`docs/spec/authentication.md` §6.1).
//!
//! A browser's session is easier to steal than the key that created the link. The API enforces these limits, and the
//! console reads them to decide which forms to offer.

use types::action::Oversight;
use types::{Action, Role, Scope};

/// Tells the user how to make a change that the session may not make.
pub const ADVICE: &str = "use the CLI, or log in to the console with single sign-on";

/// Returns whether the session may take `action`. A change that declares no oversight in `actions.toml` is refused.
#[must_use]
pub const fn allows(action: Action) -> bool {
    match action {
        // Adding a `permit` or removing a `forbid` can give more access than any role that the session may grant.
        Action::ApplyPolicies => false,
        // A thief could avoid the keys in the list.
        Action::ListCanaries => false,
        // Neither gives access, and a key can be restored during its waiting period.
        Action::DestroyKey | Action::RevokeAccessTokens => true,
        _ => matches!(action.oversight(), Oversight::Exempt | Oversight::Delegable | Oversight::Grant),
    }
}

/// Returns whether the session may grant or revoke `role` in `scope`.
///
/// The holder of a refused role could do what the session may not: change policies, obtain any SPIFFE ID of a
/// namespace, or relabel its keys.
#[must_use]
pub const fn allows_binding(role: Role, scope: &Scope) -> bool {
    !matches!(scope, Scope::Cluster)
        && !matches!(role, Role::PolicyAdmin | Role::EntryAdmin | Role::Deliverer | Role::KeyAdmin)
}
