//! The documents that describe the endpoint (RFC 7644 §4). They are the same for every identity provider, whether or
//! not it exists, so they need no authentication.

use serde_json::{Value, json};

use super::resource;
use super::resource::{GROUP_SCHEMA, USER_SCHEMA};
use crate::limits::PAGE_SIZE_MAX;

/// Returns the document at `path`.
pub(super) fn document(base_url: &str, path: &[&str]) -> Option<Value> {
    let (documents, rest) = match path {
        ["ServiceProviderConfig"] => return Some(service_provider_config(base_url)),
        ["ResourceTypes", rest @ ..] => {
            (vec![resource_type(base_url, "User", USER_SCHEMA), resource_type(base_url, "Group", GROUP_SCHEMA)], rest)
        }
        ["Schemas", rest @ ..] => (serde_json::from_str::<Vec<Value>>(include_str!("schemas.json")).ok()?, rest),
        _ => return None,
    };
    let total = documents.len() as u64;
    match rest {
        [] => Some(resource::list(documents, total, 1)),
        [id] => documents.into_iter().find(|document| document.get("id").and_then(Value::as_str) == Some(*id)),
        _ => None,
    }
}

fn service_provider_config(base_url: &str) -> Value {
    json!({
        "schemas": ["urn:ietf:params:scim:schemas:core:2.0:ServiceProviderConfig"],
        "patch": { "supported": true },
        "bulk": { "supported": false, "maxOperations": 0, "maxPayloadSize": 0 },
        "filter": { "supported": true, "maxResults": PAGE_SIZE_MAX },
        "changePassword": { "supported": false },
        "sort": { "supported": false },
        "etag": { "supported": false },
        "authenticationSchemes": [{
            "type": "oauthbearertoken",
            "name": "Bearer token",
            "description": "The identity provider's SCIM token",
        }],
        "meta": { "resourceType": "ServiceProviderConfig", "location": format!("{base_url}/ServiceProviderConfig") },
    })
}

fn resource_type(base_url: &str, name: &str, schema: &str) -> Value {
    json!({
        "schemas": ["urn:ietf:params:scim:schemas:core:2.0:ResourceType"],
        "id": name,
        "name": name,
        "endpoint": format!("/{name}s"),
        "schema": schema,
        "meta": { "resourceType": "ResourceType", "location": format!("{base_url}/ResourceTypes/{name}") },
    })
}
