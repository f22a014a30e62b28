//! The names in leaves from when an identity provider was called an issuer (docs/spec/compatibility.md). A leaf cannot
//! change, so a restored log still has them.

use std::borrow::Cow;

use types::Action;

const ACTIONS: [(&str, Action); 5] = [
    ("IssuerService.SetIssuer", Action::SetIdentityProvider),
    ("IssuerService.DeleteIssuer", Action::DeleteIdentityProvider),
    ("IssuerService.ListIssuers", Action::ListIdentityProviders),
    ("IssuerService.CreateScimToken", Action::CreateScimToken),
    ("IssuerService.UpdateIssuerKeys", Action::UpdateIdentityProviderKeys),
];

/// Returns the current name of a leaf's principal.
#[must_use]
pub fn current_principal(name: &str) -> Cow<'_, str> {
    name.strip_prefix("issuers/").map_or(Cow::Borrowed(name), |rest| Cow::Owned(format!("identityProviders/{rest}")))
}

/// Returns the current name of a leaf's action.
#[must_use]
pub fn current_action(name: &str) -> &str {
    ACTIONS.iter().find(|(former, _)| *former == name).map_or(name, |(_, action)| action.as_str())
}

/// Returns the name that an action had.
pub(crate) fn former_action(action: Action) -> &'static str {
    ACTIONS.iter().find(|(_, renamed)| *renamed == action).map_or(action.as_str(), |(former, _)| *former)
}
