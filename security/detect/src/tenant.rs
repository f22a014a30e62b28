//! Finds the namespace whose share of the detector's memory a name uses.

use types::PathPrefixes;

/// Returns the namespace that owns a SPIFFE ID, in whichever trust domain. For an ID without an owner, as when a replay
/// does not know the path prefixes, returns the first segment of its path, such as `/billing`.
pub(crate) fn of_workload<'a>(id: &'a str, prefixes: &'a PathPrefixes) -> Option<&'a str> {
    let rest = id.strip_prefix("spiffe://")?;
    let path = rest.get(rest.find('/')?..)?;
    if let Some(rest) = path.strip_prefix("/ns/") {
        return rest.split('/').next();
    }
    let first_segment = || path.get(..path.match_indices('/').nth(1).map_or(path.len(), |(end, _)| end));
    prefixes.assignee(path).map(types::NamespaceName::as_str).or_else(first_segment)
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
}
