//! The names from when an identity provider was called an issuer (`docs/spec/compatibility.md`).
//!
//! The API does not accept them. They remain in text that is never rewritten: audit records, revocation journals, and
//! the policies and detection rules in a backup.

use std::borrow::Cow;

/// The former and the current name of each renamed service and method.
const ACTIONS: [(&str, &str); 5] = [
    ("IssuerService", "IdentityProviderService"),
    ("SetIssuer", "SetIdentityProvider"),
    ("DeleteIssuer", "DeleteIdentityProvider"),
    ("ListIssuers", "ListIdentityProviders"),
    ("UpdateIssuerKeys", "UpdateIdentityProviderKeys"),
];

/// Returns the current form of a service, a method, a principal or a resource name. Other text is unchanged.
#[must_use]
pub fn current(name: &str) -> Cow<'_, str> {
    match name.strip_prefix("issuers/") {
        Some(rest) => format!("identityProviders/{rest}").into(),
        None => ACTIONS.iter().find(|(former, _)| *former == name).map_or(name, |(_, current)| *current).into(),
    }
}

/// Applies [`current`] to each word of a text, such as `Service.Method` or a Sigma rule. Slashes do not end a word.
#[must_use]
pub fn update_words(text: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && !matches!(c, '/' | '_' | '-');
    let mut updated = String::with_capacity(text.len());
    for part in text.split_inclusive(is_separator) {
        let (word, separator) = part.split_at(part.trim_end_matches(is_separator).len());
        updated.extend([&*current(word), separator]);
    }
    updated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_former_names_change() {
        let former = "[IssuerService.SetIssuer, 'issuers/corp/*', UpdateIssuerKeys]";
        let expected = "[IdentityProviderService.SetIdentityProvider, 'identityProviders/corp/*', \
                        UpdateIdentityProviderKeys]";
        assert_eq!(update_words(former), expected);
        let other = "PkiService.DeleteCertificateIssuer certificateIssuers/corp users/corp/issuers/a – issuers";
        assert_eq!(update_words(other), other);
    }
}
