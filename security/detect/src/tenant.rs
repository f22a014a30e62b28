//! Finds the tenant whose share of the detector's memory a name uses.

use types::PathPrefixes;

use crate::text::{first_segment, split_once};

/// Returns the party that can create identities like this one: a trust domain and a namespace, `users` and an identity
/// provider, or only a kind of principal, such as `operators`.
pub(crate) fn of_subject<'a>(subject: &'a str, prefixes: &'a PathPrefixes) -> [&'a str; 2] {
    if let Some(id) = subject.strip_prefix("spiffe://") {
        return [first_segment(id), of_workload(subject, prefixes).unwrap_or_default()];
    }
    match split_once(subject, b'/') {
        Some(("users", name)) => ["users/", first_segment(name)],
        // The subject of a correlation can be a group, such as `target=nodes/2`, whose text a caller chooses.
        Some((kind, _)) if !kind.contains('=') => [kind, ""],
        _ => ["", ""],
    }
}

/// Returns the namespace in a resource name.
pub(crate) fn of_resource(resource: &str) -> Option<&str> {
    resource.strip_prefix("namespaces/").map(first_segment)
}

/// Returns the namespace that owns a SPIFFE ID, in whichever trust domain. For an ID without an owner, returns the
/// first segment of its path, such as `/billing`.
pub(crate) fn of_workload<'a>(id: &'a str, prefixes: &'a PathPrefixes) -> Option<&'a str> {
    let rest = id.strip_prefix("spiffe://")?;
    let path = rest.get(first_segment(rest).len()..)?;
    let owner = path.strip_prefix("/ns/").map(first_segment).or_else(|| Some(prefixes.assignee(path)?.as_str()));
    owner.or_else(|| path.get(..=first_segment(path.get(1..)?).len()))
}

#[cfg(test)]
mod tests {
    use types::NamespaceName;

    use super::*;

    #[test]
    fn prefixes_with_the_same_first_segment_have_different_tenants() {
        let assigned = [("/prod/a", "pay"), ("/prod/b", "evil")];
        let prefixes =
            assigned.iter().map(|(prefix, name)| ((*prefix).to_owned(), NamespaceName::parse(name).unwrap()));
        let prefixes: PathPrefixes = prefixes.collect();
        for (path, tenant) in [("/prod/a/x", "pay"), ("/ns/pay/x", "pay"), ("/prod/b", "evil"), ("/prod/c/x", "/prod")]
        {
            assert_eq!(of_workload(&format!("spiffe://td{path}"), &prefixes), Some(tenant));
        }
        assert_eq!(of_workload("users/corp/ann", &prefixes), None);
    }

    #[test]
    fn tenants_are_namespaces_and_providers() {
        let prefixes = PathPrefixes::default();
        let tenant = |subject| of_subject(subject, &prefixes);
        assert_eq!(tenant("spiffe://td/ns/a/x"), tenant("spiffe://td/ns/a/y/z"));
        assert_ne!(tenant("spiffe://td/ns/a/x"), tenant("spiffe://td/ns/b/x"));
        assert_eq!(tenant("spiffe://td/billing/x"), tenant("spiffe://td/billing/y"));
        assert_ne!(tenant("spiffe://td/billing/x"), tenant("spiffe://td/web/x"));
        assert_ne!(tenant("users/ci/x"), tenant("users/sso/x"));
        assert_eq!(tenant("label=a/x"), tenant("label=b/x"));
    }
}
