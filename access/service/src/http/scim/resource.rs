//! The JSON form of users, groups and lists (RFC 7643 §4, RFC 7644 §3.4.2).

use kernel::wire::time;
use prost_types::Timestamp;
use proto::access::v1 as wire;
use serde_json::{Value, json};

pub(super) const USER_SCHEMA: &str = "urn:ietf:params:scim:schemas:core:2.0:User";
pub(super) const GROUP_SCHEMA: &str = "urn:ietf:params:scim:schemas:core:2.0:Group";

pub(super) fn user(base_url: &str, user: &wire::ScimUser) -> Value {
    let active = (!user.active_unassigned).then_some(user.active);
    without_unassigned(json!({
        "schemas": [USER_SCHEMA],
        "id": id(&user.name),
        "externalId": user.external_id,
        "userName": user.user_name,
        "displayName": user.display_name,
        "active": active,
        "meta": meta(base_url, "User", &user.name, [user.create_time, user.update_time]),
    }))
}

pub(super) fn group(base_url: &str, group: &wire::ScimGroup) -> Value {
    let members: Vec<Value> = group.members.iter().map(|id| json!({ "value": id })).collect();
    without_unassigned(json!({
        "schemas": [GROUP_SCHEMA],
        "id": id(&group.name),
        "externalId": group.external_id,
        "displayName": group.display_name,
        "members": members,
        "meta": meta(base_url, "Group", &group.name, [group.create_time, group.update_time]),
    }))
}

pub(super) fn list(resources: Vec<Value>, total: u64, start_index: u64) -> Value {
    json!({
        "schemas": ["urn:ietf:params:scim:api:messages:2.0:ListResponse"],
        "totalResults": total,
        "startIndex": start_index,
        "itemsPerPage": resources.len(),
        "Resources": resources,
    })
}

fn id(resource_name: &str) -> &str {
    resource_name.rsplit('/').next().unwrap_or_default()
}

fn meta(base_url: &str, resource_type: &str, name: &str, times: [Option<Timestamp>; 2]) -> Value {
    let [created, modified] = times.map(|at| time::time("time", &at?).ok().map(types::Time::to_rfc3339));
    let location = format!("{base_url}/{resource_type}s/{}", id(name));
    json!({ "resourceType": resource_type, "created": created, "lastModified": modified, "location": location })
}

fn without_unassigned(mut resource: Value) -> Value {
    if let Some(attributes) = resource.as_object_mut() {
        attributes.retain(|_, value| !value.is_null() && value.as_str() != Some(""));
    }
    resource
}
