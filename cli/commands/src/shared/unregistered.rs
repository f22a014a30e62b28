//! Notices a SPIFFE ID that no registration entry can produce. Such an ID is often mistyped.

use chancery_client::proto::cluster::v1::ListNamespacesRequest;
use chancery_client::{Client, Error};
use cli_common::input::pagination::fetch_all;
use cli_common::lists::fetch_entries_of;
use types::path_prefixes::is_under;
use types::{NamespaceName, SpiffeId};

/// Returns a warning for each of `principals` that is a SPIFFE ID of this cluster without an entry.
pub(crate) async fn warnings(client: &Client, principals: &[String]) -> Vec<String> {
    let mut warnings = Vec::new();
    let trust_domain = client.trust_document().statement().trust_domain.clone();
    let ids = principals.iter().filter_map(|principal| SpiffeId::parse(principal).ok());
    for id in ids.filter(|id| *id.trust_domain() == trust_domain) {
        warnings.extend(match owner(client, &id).await {
            Ok(Some(namespace)) => warning(client, &namespace, &id.to_string()).await,
            Ok(None) => Some(format!("warning: no entry can match `{id}`: its path must start with /ns/NAMESPACE/")),
            Err(_) => None,
        });
    }
    warnings
}

/// Returns a warning if no entry in `namespace` matches `spiffe_id`, which may contain variables. Returns `None` if the
/// caller cannot list the entries.
pub(crate) async fn warning(client: &Client, namespace: &NamespaceName, spiffe_id: &str) -> Option<String> {
    // The workload of a login role has no entry, and only admins can list those roles.
    if spiffe_id.contains(&format!("/ns/{namespace}/login/")) {
        return None;
    }
    // List the entries whose SPIFFE ID matches this one, treating its variables as wildcards. Also list every entry
    // whose own SPIFFE ID has variables.
    let literals = spiffe_id.split('{').map(|segment| segment.split_once('}').map_or(segment, |(_, rest)| rest));
    let filter = format!("spiffe_id = \"{}\" OR spiffe_id:\"{{\"", literals.collect::<Vec<_>>().join("*"));
    let entries = fetch_entries_of(client, namespace, &filter).await.ok()?;
    let is_registered = entries.iter().any(|entry| may_overlap(&entry.spiffe_id, spiffe_id));
    let check = format!("`chancery entry list --namespace {namespace}`");
    (!is_registered)
        .then(|| format!("warning: no entry in namespace `{namespace}` matches `{spiffe_id}`; check {check}"))
}

/// Returns the namespace that owns an ID. Fails if that needs the list of namespaces, and the caller cannot get it.
pub(crate) async fn owner(client: &Client, id: &SpiffeId) -> Result<Option<NamespaceName>, Error> {
    if let Some(namespace) = id.namespace_in_path() {
        return Ok(Some(namespace));
    }
    let namespaces = client.namespaces();
    let mut all = fetch_all(ListNamespacesRequest::default(), &namespaces).await?.into_iter();
    let found = all.find(|namespace| namespace.path_prefixes.iter().any(|prefix| is_under(id.path(), prefix)));
    Ok(found.and_then(|found| NamespaceName::parse(found.name.strip_prefix("namespaces/")?).ok()))
}

/// Returns true if two SPIFFE IDs, which may contain variables, could be equal. Errs on the side of true.
fn may_overlap(left: &str, right: &str) -> bool {
    let segments_overlap = |(left, right): (&str, &str)| match (prefix_and_suffix(left), prefix_and_suffix(right)) {
        (None, None) => left == right,
        (Some((head, tail)), None) => right.starts_with(head) && right.ends_with(tail),
        (None, Some((head, tail))) => left.starts_with(head) && left.ends_with(tail),
        (Some(_), Some(_)) => true,
    };
    left.split('/').count() == right.split('/').count() && left.split('/').zip(right.split('/')).all(segments_overlap)
}

/// Returns the text before and after the variables in a path segment, or `None` if it has no variables.
fn prefix_and_suffix(segment: &str) -> Option<(&str, &str)> {
    let ((head, _), (_, tail)) = segment.split_once('{').zip(segment.rsplit_once('}'))?;
    Some((head, tail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_overlap_between_ids_with_variables() {
        for (entry, input, expected) in [
            ("billing", "billing", true),
            ("billing", "biling", false),
            ("billing", "bill", false),
            ("{service}", "billing", true),
            ("{service}", "jobs/nightly", false),
            ("jobs/{job}", "jobs/nightly", true),
            ("jobs/{job}", "job/nightly", false),
            ("{team}-{service}", "pay-billing", true),
            ("web-{n}", "billing", false),
            ("billing", "{service}", true),
            ("jobs/nightly", "{service}", false),
            ("{team}-web", "{service}", true),
        ] {
            let [entry, input] = [entry, input].map(|path| format!("spiffe://example.org/ns/pay/{path}"));
            assert_eq!(may_overlap(&entry, &input), expected, "{entry} {input}");
        }
    }
}
