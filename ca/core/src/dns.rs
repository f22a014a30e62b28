//! DNS names allowed in certificates: lowercase host names that have no wildcard and cannot be mistaken for an IP
//! address.

use serde::{Deserialize, Serialize};
use types::{Refusal, host_name};

/// The TLS server name (SNI) that makes a node present its X.509-SVID instead of its certificate under the API root.
pub const SPIFFE_SERVER_NAME: &str = "spiffe.chancery.internal";

/// A host name in canonical form: labels of at most 63 lowercase letters, digits and hyphens (RFC 1035 §2.3.1).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DnsName(String);

impl DnsName {
    /// Parses a name and converts it to lowercase, since DNS names are case-insensitive (RFC 4343).
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the text is not a host name.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        Self::parse_canonical(&text.to_ascii_lowercase())
    }

    /// Parses a name from a request, which may also have a final dot. `apply` and stored rows use [`Self::parse`].
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the text is not a host name.
    pub fn parse_input(text: &str) -> Result<Self, Refusal> {
        Self::parse_canonical(&host_name::normalize(text))
    }

    /// Parses a name that must already be lowercase.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the text is not a lowercase host name.
    pub fn parse_canonical(text: &str) -> Result<Self, Refusal> {
        if host_name::is_canonical(text) {
            return Ok(Self(text.to_owned()));
        }
        let excerpt: String = text.chars().take(80).collect();
        Err(Refusal::invalid(format!(
            "invalid DNS name `{excerpt}`: use labels of lowercase letters, digits and hyphens, without wildcards"
        )))
    }

    /// Returns the name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns true if this name equals `suffix` or is a subdomain of it. For example, `api.pay.example` is under
    /// `pay.example`, but `repay.example` is not.
    #[must_use]
    pub fn is_under(&self, suffix: &Self) -> bool {
        self.0.strip_suffix(suffix.as_str()).is_some_and(|head| head.is_empty() || head.ends_with('.'))
    }
}

impl std::fmt::Display for DnsName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::fmt::Debug for DnsName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

types::string_conversions!(DnsName, Refusal);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_names_are_lowercase_host_names() {
        for good in ["a", "localhost", "db.internal", "x-1.y", "1a.b", &format!("{}.a", "b".repeat(63))] {
            assert!(DnsName::parse(good).is_ok(), "{good}");
        }
        let long = vec!["a".repeat(50); 6].join(".");
        for bad in [
            "",
            ".",
            "a.",
            ".a",
            "a..b",
            "A.b",
            "*.a",
            "a_b",
            "-a",
            "a-",
            "10.0.0.1",
            "1",
            "ä.b",
            "a b",
            "[::1]",
            "a:1",
            &"a".repeat(64),
            &long,
        ] {
            assert!(DnsName::parse_canonical(bad).is_err(), "{bad}");
        }
        assert_eq!(DnsName::parse("DB.Example.org").expect("valid DNS name").as_str(), "db.example.org");
    }

    #[test]
    fn suffix_matches_at_label_boundary() {
        let name = |text: &str| DnsName::parse(text).expect("valid DNS name");
        assert!(name("pay.example").is_under(&name("pay.example")));
        assert!(name("a.b.pay.example").is_under(&name("pay.example")));
        assert!(!name("repay.example").is_under(&name("pay.example")));
        assert!(!name("example").is_under(&name("pay.example")));
    }
}
