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
        // The key would keep obtaining certificates after the session has ended.
        Action::CreateAcmeKey => false,
        // Neither gives access, and a key can be restored during its waiting period.
        Action::DestroyKey | Action::RevokeAccessTokens => true,
        _ => matches!(action.oversight(), Oversight::Exempt | Oversight::Delegable | Oversight::Grant),
    }
}

/// Returns whether the session may grant or revoke `role` in `scope`.
#[must_use]
pub const fn allows_binding(role: Role, scope: &Scope) -> bool {
    !matches!(scope, Scope::Cluster) && allows_role(role)
}

/// Returns whether `role` has no action that [`exceeds_limits`].
pub(crate) const fn allows_role(role: Role) -> bool {
    matches!(role, Role::KeyUser | Role::KeyEncrypter | Role::KeyDecrypter | Role::KeySigner | Role::KeyVerifier)
        || matches!(role, Role::Masker | Role::Unmasker | Role::PartialUnmasker | Role::SubjectUser)
        || matches!(role, Role::CertificateRequester | Role::KmipClient | Role::Auditor | Role::Viewer)
}

/// Returns whether another principal could use `action` to do what the session may not.
pub(crate) const fn exceeds_limits(action: Action) -> bool {
    match action {
        // The session may take these only for some roles, SPIFFE IDs and settings.
        Action::GrantRole | Action::RevokeRole | Action::CreateEntry | Action::UpdateEntry | Action::UpdateKey => true,
        // An agent could obtain any SPIFFE ID of a namespace.
        Action::IssueSvid | Action::IssueJwtSvid => true,
        // Every workload may do this without a role or policy.
        Action::CreateAccessToken => false,
        _ => !allows(action),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_exactly_the_roles_within_the_limits() {
        for role in Role::ALL {
            let actions = crate::roles::actions(role);
            assert!(!actions.is_empty(), "{role}");
            assert_eq!(allows_role(role), !actions.into_iter().any(exceeds_limits), "{role}");
            assert!(!allows_binding(role, &Scope::Cluster), "{role}");
        }
    }
}
