//! Fetches the lists that several commands need.

use chancery_client::Client;
use chancery_client::api::Federations;
use chancery_client::proto::ca::v1::{Entry, ListEntriesRequest, ListRelationshipsRequest, Relationship};
use chancery_client::proto::cluster::v1::{GetNamespaceRequest, ListNamespacesRequest, Namespace};
use types::{NamespaceName, Reason};

use crate::failure::{Failure, ResultExt as _};
use crate::input::pagination::{FilterArgs, fetch_all};

/// Fetches the `selected` namespace, or else all.
pub async fn fetch_namespaces(client: &Client, selected: Option<&NamespaceName>) -> Result<Vec<Namespace>, Failure> {
    let api = client.namespaces();
    Ok(match selected {
        Some(name) => vec![api.get(GetNamespaceRequest { name: format!("namespaces/{name}") }).await?],
        None => fetch_all(ListNamespacesRequest::default(), &api)
            .await
            .hint_for(Reason::PermissionDenied, "import one namespace with `--namespace NAME`")?,
    })
}

/// Fetches the registration entries of a namespace that match `filter`.
pub async fn fetch_entries_of(client: &Client, namespace: &NamespaceName, filter: &str) -> Result<Vec<Entry>, Failure> {
    let entries = client.entries();
    let request = ListEntriesRequest {
        parent: format!("namespaces/{namespace}"),
        filter: filter.to_owned(),
        ..Default::default()
    };
    Ok(fetch_all(request, &entries).await?)
}

/// Fetches the federation relationships that match the filter.
pub async fn fetch_relationships(federations: &Federations, args: &FilterArgs) -> Result<Vec<Relationship>, Failure> {
    let request = ListRelationshipsRequest { filter: args.filter.clone(), ..Default::default() };
    Ok(fetch_all(request, federations).await?)
}
