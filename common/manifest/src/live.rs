//! Reads the resources that a cluster has.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use prost_reflect::DynamicMessage;
use serde_json::json;
use types::limits::PAGE_SIZE_MAX;
use types::{Action, Reason, Refusal};

use crate::codec::{self, Fields};
use crate::kind::{self, Id, Kind, Naming, Status};

/// A cluster, as its caller may read it.
pub trait Cluster: Sync {
    /// Sends an encoded request for a read, and returns the encoded response.
    fn call(&self, action: Action, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, Refusal>>;
}

/// An existing resource.
#[derive(Clone)]
pub(crate) struct Resource {
    /// The fields that its document would have.
    pub(crate) fields: Fields,
    /// Everything that the API reports.
    pub(crate) message: Fields,
    pub(crate) status: Status,
}

impl Resource {
    pub(crate) fn new(kind: &Kind, message: &Fields) -> Self {
        let mut fields = kind.normalize(message, &kind.id(message));
        (kind.after_read)(&mut fields, message);
        Self { fields, message: message.clone(), status: (kind.status)(message) }
    }
}

/// The resources of one kind in one namespace, or in the cluster itself.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) resources: BTreeMap<Id, Resource>,
    /// The etag of the whole list, if it has one and is not empty. An empty list must look like that of a namespace
    /// which does not exist yet, or a plan's remaining steps would change once it does.
    pub(crate) etag: String,
}

/// Reads all pages of a list.
pub(crate) async fn list(cluster: &dyn Cluster, kind: &Kind, namespace: Option<&str>) -> Result<Listing, Refusal> {
    let mut listing = Listing::default();
    let mut token = String::new();
    loop {
        let request = json!({"parent": kind::parent(namespace), "page_size": PAGE_SIZE_MAX, "page_token": token});
        let response = read(cluster, kind.read, codec::object(request)).await.map_err(|refusal| {
            refusal.with_prefix(&format!("cannot read the kind {} in {}", kind.name, kind::parent(namespace)))
        })?;
        // The first list in a response holds its resources.
        let items = response.values().find_map(|value| value.as_array()).into_iter().flatten();
        let messages = match kind.naming {
            Naming::Singleton => vec![&response],
            _ => items.filter_map(|item| item.as_object()).collect(),
        };
        for message in messages {
            let id = kind.id(message);
            // The cluster's list of role bindings includes those of every namespace.
            if id.namespace.as_deref() == namespace {
                listing.resources.insert(id, Resource::new(kind, message));
                codec::text(&response, "etag").clone_into(&mut listing.etag);
            }
        }
        codec::text(&response, "next_page_token").clone_into(&mut token);
        if token.is_empty() {
            return Ok(listing);
        }
    }
}

/// Calls a read with those of `values` that its request has.
pub(crate) async fn read(cluster: &dyn Cluster, action: Action, values: Fields) -> Result<Fields, Refusal> {
    let internal = |problem: String| Refusal::new(Reason::Internal, format!("{}: {problem}", action.as_str()));
    let method = proto::descriptors::method(action.as_str()).ok_or_else(|| internal("unknown RPC".to_owned()))?;
    let request = kind::encode_request(action, values).map_err(internal)?;
    let response = cluster.call(action, request).await?;
    let response = DynamicMessage::decode(method.output(), response.as_slice());
    response.map(|message| codec::from_message(&message)).map_err(|error| internal(error.to_string()))
}

/// Returns whether a read failed because the caller may not see the resource. A denial can look like a missing one.
pub(crate) fn is_hidden(refusal: &Refusal) -> bool {
    matches!(refusal.reason, Reason::PermissionDenied | Reason::NotFound)
}
