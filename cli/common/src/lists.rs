//! Fetches the lists that several commands need.

use chancery_client::Client;
use chancery_client::api::Federations;
use chancery_client::proto::ca::v1::{Entry, ListEntriesRequest, ListRelationshipsRequest, Relationship};
use chancery_client::proto::cluster::v1::{GetNamespaceRequest, ListNamespacesRequest, Namespace};
use types::{NamespaceName, Reason};

use crate::failure::Failure;
use crate::input::pagination::{FilterArgs, PAGE_SIZE, fetch_all_pages};

/// Fetches the `selected` namespace, or else all.
pub async fn fetch_namespaces(client: &Client, selected: Option<&NamespaceName>) -> Result<Vec<Namespace>, Failure> {
    let api = client.namespaces();
    let fetch = async |page_token| {
        let request = ListNamespacesRequest { page_size: PAGE_SIZE, page_token, filter: String::new() };
        api.list(request).await.map(|page| (page.namespaces, page.next_page_token))
    };
    Ok(match selected {
        Some(name) => vec![api.get(GetNamespaceRequest { name: format!("namespaces/{name}") }).await?],
        None => fetch_all_pages(fetch).await.map_err(|error| {
            Failure::from(error).hint_for(Reason::PermissionDenied, "import one namespace with `--namespace NAME`")
        })?,
    })
}

/// Fetches the registration entries of a namespace that match `filter`.
pub async fn fetch_entries_of(client: &Client, namespace: &NamespaceName, filter: &str) -> Result<Vec<Entry>, Failure> {
    let entries = client.entries();
    let fetch = async |page_token| {
        let request = ListEntriesRequest {
            parent: format!("namespaces/{namespace}"),
            page_size: PAGE_SIZE,
            page_token,
            filter: filter.to_owned(),
        };
        entries.list(request).await.map(|page| (page.entries, page.next_page_token))
    };
    Ok(fetch_all_pages(fetch).await?)
}

/// Fetches the federation relationships that match the filter.
pub async fn fetch_relationships(federations: &Federations, args: &FilterArgs) -> Result<Vec<Relationship>, Failure> {
    let fetch = async |page_token| {
        let request = ListRelationshipsRequest { page_size: PAGE_SIZE, page_token, filter: args.filter.clone() };
        federations.list(request).await.map(|page| (page.relationships, page.next_page_token))
    };
    Ok(fetch_all_pages(fetch).await?)
}
