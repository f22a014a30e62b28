//! The name patterns of a certificate profile. `*` matches any characters, and a `{variable}` stands for a part of the
//! caller's identity.

use types::wildcard::matches_pattern;
use types::{Cause, Principal, Reason, Refusal};

use super::{CertificateName, Profile, Usage};
use crate::limits::{CERTIFICATE_NAME_BYTES_MAX, PROFILE_RULES_MAX};
use crate::{Template, TemplateValues};

impl Profile {
    /// Returns the profile as it applies to one caller, with that caller's values in place of the variables.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if the caller does not match [`Self::caller`], or a value would add a label.
    pub fn for_caller(&self, caller: &Principal) -> Result<Self, Refusal> {
        let Some(template) = &self.caller else { return Ok(self.clone()) };
        let values = template.values_in(&caller.to_string());
        values.and_then(|values| self.filled(&values)).ok_or_else(|| {
            let message = format!(
                "`{caller}` cannot use this profile: it is for callers that match `{template}`, with no dot in a \
                 variable; use another profile"
            );
            Refusal::new(Reason::PermissionDenied, message).with_cause(Cause::NameNotAllowed)
        })
    }

    /// Returns the names of the certificate for a request. Its common name is also an alternative name if the profile
    /// allows that. A request without names gets the patterns that have no `*`.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for a malformed common name.
    pub fn choose_names(
        &self,
        common_name: Option<&str>,
        mut names: Vec<CertificateName>,
    ) -> Result<Vec<CertificateName>, Refusal> {
        let Some(text) = common_name else { return if names.is_empty() { self.literal_names() } else { Ok(names) } };
        let is_granted = self.allows_common_name(text);
        let alternative = CertificateName::parse_host(text).or_else(|_| CertificateName::parse_email(text)).ok();
        let alternative = alternative.filter(|name| !is_granted || self.problem_with(name).is_none());
        let text = alternative.as_ref().filter(|_| !is_granted).map_or_else(|| text.to_owned(), CertificateName::value);
        let is_implied = alternative.as_ref().is_some_and(|name| name.dns_name().is_some() && name.value() == text);
        let common = (!is_implied).then(|| CertificateName::parse_common(&text)).transpose()?;
        names.retain(|name| Some(name) != alternative.as_ref());
        Ok(common.into_iter().chain(alternative).chain(names).collect())
    }

    /// Returns true if the text matches one of [`Self::common_names`].
    #[must_use]
    pub fn allows_common_name(&self, text: &str) -> bool {
        matches_any(&self.common_names, text)
    }

    /// Returns true if a certificate with these names authenticates `caller` in TLS: a name matches a pattern that has
    /// the caller's values or no `*`.
    #[must_use]
    pub fn identifies(&self, caller: &Principal, names: &[CertificateName]) -> bool {
        let is_for_tls = self.usages.iter().any(|usage| matches!(usage, Usage::Server | Usage::Client));
        let is_personal = is_for_tls && self.caller.is_some() && self.subordinate.is_none();
        let Some(filled) = self.for_caller(caller).ok().filter(|_| is_personal) else { return false };
        let patterns = self.owning_patterns().chain(&self.dns_patterns);
        let patterns = patterns.zip(filled.owning_patterns().chain(&filled.dns_patterns));
        let mut own = patterns.filter(|(stored, _)| stored.contains('{') || !stored.contains('*'));
        own.any(|(_, pattern)| {
            names.iter().any(|name| NameClaim::new(pattern).matches(&name.value().to_ascii_lowercase()))
        })
    }

    /// Returns the patterns that make the profile's namespace the owner of the names that they match.
    pub fn owning_patterns(&self) -> impl Iterator<Item = &String> {
        [&self.common_names, &self.short_names, &self.uris, &self.email_addresses].into_iter().flatten()
    }

    /// Checks the patterns and [`Self::caller`], and returns what is wrong.
    pub(super) fn check_patterns(&self) -> Result<(), String> {
        let mut values = Some(TemplateValues::default());
        if let Some(caller) = &self.caller {
            let sample = caller.fill_all_with("a");
            let is_valid = caller.as_str().len() <= CERTIFICATE_NAME_BYTES_MAX && Principal::parse(&sample).is_some();
            values = caller.values_in(&sample).filter(|_| is_valid && !self.acme);
        }
        let values = values.ok_or(
            "its caller must be a principal with at most one variable in each segment, such as \
             `spiffe://example.org/ns/pay/{service}`, and cannot be combined with ACME",
        )?;
        let lists = [&self.dns_patterns, &self.common_names, &self.short_names, &self.uris, &self.email_addresses];
        if lists.iter().any(|list| list.len() > PROFILE_RULES_MAX || !list.iter().all(|text| is_pattern(text))) {
            return Err(format!(
                "use at most {PROFILE_RULES_MAX} patterns of each kind, of at most {CERTIFICATE_NAME_BYTES_MAX} ASCII \
                 characters, and separate a variable from another or from `*` by a character such as `.`, `:` or `/`"
            ));
        }
        let sample = self.filled(&values).ok_or("every variable in a pattern must be in its caller")?;
        let is_host =
            |text: &String| text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'*'));
        if !sample.dns_patterns.iter().all(is_host)
            || !sample.short_names.iter().all(|text| is_host(text) && !text.contains('.'))
        {
            return Err("use letters, digits, hyphens and `*` in short names, and also dots in DNS patterns".to_owned());
        }
        sample.literal_names().map(drop).map_err(|refusal| refusal.message)
    }

    /// Fills in every pattern, or none: a profile without its DNS patterns would allow more.
    fn filled(&self, values: &TemplateValues) -> Option<Self> {
        let mut filled = Self { caller: None, ..self.clone() };
        let Self { dns_patterns, common_names, short_names, uris, email_addresses, .. } = &mut filled;
        for pattern in [dns_patterns, common_names, short_names, uris, email_addresses].into_iter().flatten() {
            let text = Template::parse(pattern).ok()?.fill(values).ok()?;
            // A dot is a separator, except before the `@` of an email address.
            let is_mailbox =
                pattern.matches('{').count() == 1 && pattern.find('{') < pattern.find('@') && !pattern.contains(':');
            if !is_mailbox && text.matches('.').count() != pattern.matches('.').count() {
                return None;
            }
            *pattern = text;
        }
        Some(filled)
    }

    fn literal_names(&self) -> Result<Vec<CertificateName>, Refusal> {
        type Parse = fn(&str) -> Result<CertificateName, Refusal>;
        let kinds: [(&Vec<String>, Parse); 5] = [
            (&self.common_names, CertificateName::parse_common),
            (&self.dns_patterns, CertificateName::parse_dns),
            (&self.short_names, CertificateName::parse_dns),
            (&self.uris, CertificateName::parse_uri),
            (&self.email_addresses, CertificateName::parse_email),
        ];
        let literals = kinds.into_iter().flat_map(|(list, parse)| {
            list.iter().filter(|pattern| !pattern.contains('*')).map(move |text| parse(text))
        });
        literals.collect()
    }
}

/// A pattern, ranked to decide which namespace owns a name. Case is ignored, because many programs ignore it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NameClaim {
    /// The pattern in lowercase, with `*` for each variable.
    text: String,
    /// Higher for a more specific pattern: the number of literal characters, then no `*`, then no variable.
    rank: (usize, bool, bool),
}

impl NameClaim {
    /// Converts one of [`Profile::owning_patterns`].
    #[must_use]
    pub fn new(pattern: &str) -> Self {
        let text = replace_variables(pattern, "*").to_ascii_lowercase();
        let literals = text.bytes().filter(|byte| *byte != b'*').count();
        Self { text, rank: (literals, !pattern.contains('*'), !pattern.contains('{')) }
    }

    /// Returns true if the patterns are the same and have a variable, so that neither namespace could use them.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self == other && !self.prevails_over(other)
    }

    pub(super) fn matches(&self, lowercase_name: &str) -> bool {
        matches_name(&self.text, lowercase_name)
    }

    /// Returns true if this pattern is more specific, or both are the same and have no variable. Namespaces cannot
    /// share a pattern with a variable, because each chooses its values and could get the other's names.
    pub(super) fn prevails_over(&self, other: &Self) -> bool {
        let (.., has_no_variable) = self.rank;
        self.rank > other.rank || (self == other && has_no_variable)
    }
}

/// Returns true if a name matches a pattern. A `*` in a URI's host matches no part of the path, unless it ends the
/// pattern.
#[must_use]
pub fn matches_name(pattern: &str, name: &str) -> bool {
    match split_at_path(pattern).filter(|(host, path)| !path.is_empty() || !host.ends_with('*')) {
        Some((host, path)) => split_at_path(name)
            .is_some_and(|(name_host, name_path)| matches_pattern(host, name_host) && matches_pattern(path, name_path)),
        None => matches_pattern(pattern, name),
    }
}

pub(super) fn matches_any(patterns: &[String], text: &str) -> bool {
    patterns.iter().any(|pattern| matches_name(pattern, text))
}

/// Splits a URI after its scheme and authority. Returns `None` for text without `://`.
fn split_at_path(uri: &str) -> Option<(&str, &str)> {
    let (_, rest) = uri.split_once("://")?;
    let path = rest.trim_start_matches(|character| !"/?#".contains(character));
    Some((uri.strip_suffix(path)?, path))
}

fn replace_variables(pattern: &str, with: &str) -> String {
    Template::parse(pattern).map_or_else(|_| pattern.to_owned(), |template| template.fill_all_with(with))
}

/// Returns true if the text is a valid pattern. A character that no value contains must separate a variable from
/// another or from `*`: with `{service}-*`, the caller `a` would get the names of `a-b`.
fn is_pattern(text: &str) -> bool {
    let is_separator = |character: char| !character.is_ascii_alphanumeric() && !"-_*{".contains(character);
    let is_ambiguous = |word: &str| word.contains('{') && word.matches(['{', '*']).count() > 1;
    (1..=CERTIFICATE_NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
        && !replace_variables(text, "{").split(is_separator).any(is_ambiguous)
}
