//! The lookup from a SPIFFE ID to the namespace that owns it (invariant 13, ADR 0035).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::limits::PATH_PREFIX_BYTES_MAX;
use crate::spiffe_id::check_path;
use crate::{NamespaceName, Refusal, SpiffeId};

/// The paths that cannot be assigned: those of namespaces, of Chancery itself, and of SPIRE's servers and agents.
const RESERVED: [&str; 3] = ["/ns", "/chancery", "/spire"];

/// The path prefixes that admins have assigned, each with its namespace. Cloning is O(1).
///
/// Lookups ignore the trust domain, so check it first if an ID may be foreign.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, NamespaceName>", into = "BTreeMap<String, NamespaceName>")]
pub struct PathPrefixes(Option<Arc<BTreeMap<String, NamespaceName>>>);

impl PathPrefixes {
    /// Returns the namespace that owns an ID: `ns` for a path under `/ns/{ns}/`, or else the one with a prefix of it.
    #[must_use]
    pub fn owner(&self, id: &SpiffeId) -> Option<NamespaceName> {
        id.namespace_in_path().or_else(|| self.assignee(id.path()).cloned())
    }

    /// Returns whether `namespace` is the [owner](Self::owner) of an ID.
    #[must_use]
    pub fn owns(&self, namespace: &NamespaceName, id: &SpiffeId) -> bool {
        id.is_under_namespace_path(namespace) || self.assignee(id.path()) == Some(namespace)
    }

    /// Returns the namespace that was assigned a prefix of `path`. The path may be a template: a segment that has a
    /// variable matches no prefix, so the result holds for all values.
    #[must_use]
    pub fn assignee(&self, path: &str) -> Option<&NamespaceName> {
        self.find(path).map(|(_, namespace)| namespace)
    }

    /// Returns the assigned prefix of `path`.
    #[must_use]
    pub fn prefix_of(&self, path: &str) -> Option<&String> {
        self.find(path).map(|(prefix, _)| prefix)
    }

    fn find(&self, path: &str) -> Option<(&String, &NamespaceName)> {
        let owners = self.0.as_ref()?;
        let ends = path.match_indices('/').map(|(end, _)| end).skip(1).chain([path.len()]);
        ends.take_while(|end| *end <= PATH_PREFIX_BYTES_MAX).find_map(|end| owners.get_key_value(path.get(..end)?))
    }

    /// Iterates over the prefixes and their namespaces, ordered by prefix.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &NamespaceName)> {
        self.0.iter().flat_map(|owners| owners.iter())
    }

    /// Returns whether both are clones of one value. Unlike `==`, this takes constant time.
    #[must_use]
    pub fn is_clone_of(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }
}

impl From<BTreeMap<String, NamespaceName>> for PathPrefixes {
    fn from(owners: BTreeMap<String, NamespaceName>) -> Self {
        Self((!owners.is_empty()).then(|| Arc::new(owners)))
    }
}

impl From<PathPrefixes> for BTreeMap<String, NamespaceName> {
    fn from(prefixes: PathPrefixes) -> Self {
        prefixes.0.map(Arc::unwrap_or_clone).unwrap_or_default()
    }
}

impl FromIterator<(String, NamespaceName)> for PathPrefixes {
    fn from_iter<I: IntoIterator<Item = (String, NamespaceName)>>(owners: I) -> Self {
        Self::from(BTreeMap::from_iter(owners))
    }
}

/// Checks that a prefix, such as `/billing`, can be assigned to a namespace.
///
/// # Errors
/// Returns `InvalidArgument` if it is not the path of a SPIFFE ID, is too long, or is reserved.
pub fn check_prefix(prefix: &str) -> Result<(), Refusal> {
    let problem = if !prefix.starts_with('/') {
        "it must start with `/`, as in /billing".to_owned()
    } else if prefix.len() > PATH_PREFIX_BYTES_MAX {
        format!("it must be at most {PATH_PREFIX_BYTES_MAX} bytes long")
    } else if let Err(error) = check_path(prefix) {
        error.to_string()
    } else if is_reserved(prefix) {
        format!("{} are reserved, so choose another", RESERVED.join(", "))
    } else {
        return Ok(());
    };
    let excerpt: String = prefix.chars().take(80).collect();
    Err(Refusal::invalid(format!("invalid path prefix `{excerpt}`: {problem}")))
}

/// Returns whether no prefix of `path` can be assigned to a namespace.
#[must_use]
pub fn is_reserved(path: &str) -> bool {
    path.is_empty() || RESERVED.iter().any(|reserved| is_under(path, reserved))
}

/// Returns whether `path` equals `prefix`, or continues it with more segments.
#[must_use]
pub fn is_under(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns whether some path is under both prefixes.
#[must_use]
pub fn overlap(first: &str, second: &str) -> bool {
    is_under(first, second) || is_under(second, first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_match_whole_segments() {
        let name = |text: &str| NamespaceName::parse(text).expect("valid name");
        let assigned = [("/billing", "pay"), ("/billing-eu", "eu"), ("/team/web", "web")];
        let prefixes: PathPrefixes = assigned.into_iter().map(|(prefix, ns)| (prefix.to_owned(), name(ns))).collect();
        for (path, expected) in [
            ("/billing", Some("pay")),
            ("/billing/api/v1", Some("pay")),
            ("/billing-eu/api", Some("eu")),
            ("/team/web/a", Some("web")),
            ("/ns/web/billing", Some("web")),
            ("/billings", None),
            ("/Billing/api", None),
            ("/team", None),
            ("", None),
        ] {
            let id = SpiffeId::parse(&format!("spiffe://td{path}")).expect("valid SPIFFE ID");
            assert_eq!(prefixes.owner(&id), expected.map(name), "{path}");
            assert_eq!(prefixes.owns(&name("pay"), &id), expected == Some("pay"), "{path}");
        }
        assert_eq!(prefixes.assignee("/billing/{service}"), Some(&name("pay")));
        assert_eq!(prefixes.assignee("/billing{suffix}/api"), None);
    }

    #[test]
    fn reserved_and_malformed_prefixes_are_refused() {
        let long = format!("/{}", "a".repeat(PATH_PREFIX_BYTES_MAX));
        for prefix in ["", "/", "a", "/a/", "/a/../b", "/{a}", "/ns", "/ns/pay", "/chancery", "/spire/agent", &long] {
            assert!(check_prefix(prefix).is_err(), "{prefix}");
        }
        for prefix in ["/billing", "/nsx", "/prod/ns/a"] {
            assert_eq!(check_prefix(prefix), Ok(()));
        }
    }
}
