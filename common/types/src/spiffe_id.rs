//! Validated SPIFFE IDs and trust domains (SPIFFE-ID §2).

use serde::{Deserialize, Serialize};

use crate::NamespaceName;
use crate::limits::{SPIFFE_ID_BYTES_MAX, TRUST_DOMAIN_BYTES_MAX};

/// The rule of SPIFFE-ID §2 that an input violates.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SpiffeIdError {
    /// The ID is longer than 2,048 bytes, or the trust domain is longer than 255.
    #[error("a SPIFFE ID must be at most 2048 bytes long, and a trust domain at most 255")]
    TooLong,
    /// The scheme is not `spiffe`.
    #[error("a SPIFFE ID must start with `spiffe://`")]
    WrongScheme,
    /// The trust domain is empty.
    #[error("the trust domain is missing")]
    MissingTrustDomain,
    /// The trust domain contains something other than lowercase letters, digits, dots, hyphens and underscores, such as
    /// userinfo, a port or an escape.
    #[error("a trust domain may contain only lowercase letters, digits, dots, hyphens and underscores")]
    BadTrustDomainCharacter,
    /// A path segment contains something other than letters, digits, dots, hyphens and underscores, such as an escape,
    /// query or fragment.
    #[error("a path may contain only letters, digits, dots, hyphens and underscores between its slashes")]
    BadPathCharacter,
    /// A path segment is empty, or the path has a trailing slash.
    #[error("a path segment is empty, or the path ends with a slash")]
    EmptySegment,
    /// A segment is `.` or `..`.
    #[error("a path segment may not be `.` or `..`")]
    DotSegment,
    /// A workload ID has no path.
    #[error("the SPIFFE ID of a workload needs a path")]
    MissingPath,
}

/// The name of a trust domain: lowercase, at most 255 bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TrustDomain(std::sync::Arc<str>);

/// A SPIFFE ID, with or without a path: `spiffe://{trust domain}{path}`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SpiffeId {
    domain: TrustDomain,
    /// Empty, or `/a/b`.
    path: std::sync::Arc<str>,
}

impl TrustDomain {
    /// Parses a bare trust domain name such as `example.org`. Uppercase letters are converted to lowercase (§2.4).
    ///
    /// # Errors
    /// Returns the rule that the text violates.
    pub fn parse(text: &str) -> Result<Self, SpiffeIdError> {
        if text.is_empty() {
            return Err(SpiffeIdError::MissingTrustDomain);
        }
        if text.len() > TRUST_DOMAIN_BYTES_MAX {
            return Err(SpiffeIdError::TooLong);
        }
        let lowercase = text.to_ascii_lowercase();
        let is_allowed = |b: u8| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_');
        if !lowercase.bytes().all(is_allowed) {
            return Err(SpiffeIdError::BadTrustDomainCharacter);
        }
        Ok(Self(lowercase.into()))
    }

    /// Returns the name, without the `spiffe://` scheme.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the trust domain's own SPIFFE ID, which has no path. Authority certificates contain it (X509-SVID §3.1).
    #[must_use]
    pub fn id(&self) -> SpiffeId {
        SpiffeId { domain: self.clone(), path: "".into() }
    }

    /// Returns the ID of the workload with the given path in this trust domain.
    ///
    /// # Errors
    /// Fails if the path is invalid or empty, or the resulting ID is too long.
    pub fn workload(&self, path: &str) -> Result<SpiffeId, SpiffeIdError> {
        check_path(path)?;
        if path.is_empty() {
            return Err(SpiffeIdError::MissingPath);
        }
        let id = SpiffeId { domain: self.clone(), path: path.into() };
        if id.to_string().len() > SPIFFE_ID_BYTES_MAX {
            return Err(SpiffeIdError::TooLong);
        }
        Ok(id)
    }
}

impl SpiffeId {
    /// Parses `spiffe://{trust domain}{path}`. The scheme and trust domain are converted to lowercase.
    ///
    /// # Errors
    /// Returns the first rule of SPIFFE-ID §2 that the text violates.
    pub fn parse(text: &str) -> Result<Self, SpiffeIdError> {
        if text.len() > SPIFFE_ID_BYTES_MAX {
            return Err(SpiffeIdError::TooLong);
        }
        let scheme = text.get(.."spiffe://".len()).ok_or(SpiffeIdError::WrongScheme)?;
        if !scheme.eq_ignore_ascii_case("spiffe://") {
            return Err(SpiffeIdError::WrongScheme);
        }
        let rest = text.get("spiffe://".len()..).unwrap_or_default();
        let slash = rest.find('/').unwrap_or(rest.len());
        let (domain, path) = rest.split_at(slash);
        let domain = TrustDomain::parse(domain)?;
        check_path(path)?;
        Ok(Self { domain, path: path.into() })
    }

    /// Returns the ID's trust domain.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.domain
    }

    /// Returns the path, which is empty or starts with a slash.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns whether the path is strictly under `/ns/{ns}/`. To check ownership, use [`crate::PathPrefixes::owns`].
    #[must_use]
    pub fn is_under_namespace_path(&self, ns: &NamespaceName) -> bool {
        self.path
            .strip_prefix("/ns/")
            .and_then(|rest| rest.strip_prefix(ns.as_str()))
            .and_then(|rest| rest.strip_prefix('/'))
            .is_some_and(|rest| !rest.is_empty())
    }

    /// Returns the namespace if the path has the form `/ns/{ns}/…`. To find the owner of any ID, use
    /// [`crate::PathPrefixes::owner`].
    #[must_use]
    pub fn namespace_in_path(&self) -> Option<NamespaceName> {
        let (ns, rest) = self.path.strip_prefix("/ns/")?.split_once('/')?;
        (!rest.is_empty()).then(|| NamespaceName::parse(ns).ok())?
    }

    /// Returns the namespace and the name if the path has the form `/ns/{ns}/login/{name}`. Such an ID is reserved for
    /// a login role, even while that role does not exist: no SVID can have it.
    #[must_use]
    pub fn login_role(&self) -> Option<(&str, &str)> {
        let (namespace, rest) = self.path.strip_prefix("/ns/")?.split_once('/')?;
        rest.strip_prefix("login/").filter(|name| !name.contains('/')).map(|name| (namespace, name))
    }
}

/// Validates a path (SPIFFE-ID §2.2). Segments consist of `[a-zA-Z0-9._-]` and must not be empty, `.` or `..`.
pub(crate) fn check_path(path: &str) -> Result<(), SpiffeIdError> {
    if path.is_empty() {
        return Ok(());
    }
    let Some(rest) = path.strip_prefix('/') else {
        return Err(SpiffeIdError::BadPathCharacter);
    };
    for segment in rest.split('/') {
        match segment {
            "" => return Err(SpiffeIdError::EmptySegment),
            "." | ".." => return Err(SpiffeIdError::DotSegment),
            _ => {}
        }
        if !segment.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_')) {
            return Err(SpiffeIdError::BadPathCharacter);
        }
    }
    Ok(())
}

impl std::fmt::Display for TrustDomain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::fmt::Debug for TrustDomain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "spiffe://{}{}", self.domain, self.path)
    }
}

impl std::fmt::Debug for SpiffeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

crate::string_conversions!(TrustDomain, SpiffeIdError);
crate::string_conversions!(SpiffeId, SpiffeIdError);

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_rejected(text: &str, expected: SpiffeIdError) {
        assert_eq!(SpiffeId::parse(text), Err(expected), "{text}");
    }

    #[test]
    fn p01_scheme_must_be_spiffe() {
        for text in ["http://td/a", "spiffe:/td/a", "spiffe", "", "spiffé://td/a"] {
            assert_rejected(text, SpiffeIdError::WrongScheme);
        }
    }

    #[test]
    fn p02_the_trust_domain_is_not_empty() {
        assert_rejected("spiffe:///a", SpiffeIdError::MissingTrustDomain);
        assert_rejected("spiffe://", SpiffeIdError::MissingTrustDomain);
    }

    #[test]
    fn p03_no_query_and_no_fragment_even_when_empty() {
        for text in ["spiffe://td/a?", "spiffe://td/a#", "spiffe://td/a?b=c", "spiffe://td/a#b"] {
            assert_rejected(text, SpiffeIdError::BadPathCharacter);
        }
        assert_rejected("spiffe://td?", SpiffeIdError::BadTrustDomainCharacter);
    }

    #[test]
    fn p04_no_user_and_no_port() {
        for text in ["spiffe://u@td/x", "spiffe://td:80/x", "spiffe://td:/x"] {
            assert_rejected(text, SpiffeIdError::BadTrustDomainCharacter);
        }
    }

    #[test]
    fn p05_p06_the_host_is_plain_text() {
        assert_rejected("spiffe://t%64/x", SpiffeIdError::BadTrustDomainCharacter);
        assert_rejected("spiffe://[::1]/x", SpiffeIdError::BadTrustDomainCharacter);
        assert!(SpiffeId::parse("spiffe://10.0.0.1/x").is_ok());
        assert!(SpiffeId::parse("spiffe://a_b-c.d/x").is_ok());
    }

    #[test]
    fn p07_p10_segments_are_plain_text_and_case_sensitive() {
        assert_rejected("spiffe://td/a%41", SpiffeIdError::BadPathCharacter);
        assert_rejected("spiffe://td/a b", SpiffeIdError::BadPathCharacter);
        assert_rejected("spiffe://td/ä", SpiffeIdError::BadPathCharacter);
        assert_ne!(SpiffeId::parse("spiffe://td/a"), SpiffeId::parse("spiffe://td/A"));
    }

    #[test]
    fn p08_p09_no_empty_dot_or_trailing_segment() {
        assert_rejected("spiffe://td//a", SpiffeIdError::EmptySegment);
        assert_rejected("spiffe://td/a/", SpiffeIdError::EmptySegment);
        assert_rejected("spiffe://td/", SpiffeIdError::EmptySegment);
        assert_rejected("spiffe://td/./a", SpiffeIdError::DotSegment);
        assert_rejected("spiffe://td/a/..", SpiffeIdError::DotSegment);
        assert!(SpiffeId::parse("spiffe://td/.../a").is_ok());
    }

    #[test]
    fn p11_scheme_and_domain_fold_to_lowercase() {
        let id = SpiffeId::parse("SPIFFE://Example.ORG/A").expect("parses");
        assert_eq!(id.to_string(), "spiffe://example.org/A");
    }

    #[test]
    fn p12_bounds() {
        let longest = format!("spiffe://td/{}", "a".repeat(2_048 - "spiffe://td/".len()));
        assert!(SpiffeId::parse(&longest).is_ok());
        assert_rejected(&format!("{longest}a"), SpiffeIdError::TooLong);
        assert!(TrustDomain::parse(&"a".repeat(255)).is_ok());
        assert_eq!(TrustDomain::parse(&"a".repeat(256)), Err(SpiffeIdError::TooLong));
    }

    #[test]
    fn namespace_owns_only_ids_under_its_path() {
        let ns = NamespaceName::parse("pay").expect("valid name");
        let owned = |path: &str| {
            SpiffeId::parse(&format!("spiffe://td{path}")).expect("valid SPIFFE ID").is_under_namespace_path(&ns)
        };
        assert!(owned("/ns/pay/api"));
        for path in ["", "/ns/pay", "/ns/payx/api", "/ns/other/api", "/chancery/node", "/NS/pay/api"] {
            assert!(!owned(path), "{path}");
        }
    }
}
