//! Handles messages by reflection: the descriptors of the API, and the proto3 JSON mapping.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::Value;

/// Returns the descriptors. `None` means that the build embedded invalid ones.
pub fn pool() -> Option<&'static DescriptorPool> {
    static POOL: LazyLock<Option<DescriptorPool>> =
        LazyLock::new(|| DescriptorPool::decode(crate::FILE_DESCRIPTOR_SET).ok());
    POOL.as_ref()
}

/// Returns the descriptor of our RPC with the name `Service.Method`.
pub fn method(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('.')?;
    let mut services = pool()?.services().filter(|candidate| candidate.package_name().starts_with("chancery."));
    services.find(|candidate| candidate.name() == service)?.methods().find(|candidate| candidate.name() == method)
}

/// Returns the `.proto` comment of the RPC, message or field `full_name`, or an empty string.
pub fn comment(full_name: &str) -> &'static str {
    static COMMENTS: LazyLock<HashMap<&str, &str>> =
        LazyLock::new(|| crate::COMMENTS.lines().filter_map(|line| line.split_once(' ')).collect());
    COMMENTS.get(full_name).copied().unwrap_or_default()
}

/// Converts an encoded message to JSON. Maps are sorted by key, so the same message always has the same text.
///
/// # Errors
/// Fails if the message is malformed or has no JSON form, such as a timestamp that is out of range.
pub fn to_json(descriptor: &MessageDescriptor, encoded: &[u8], options: &SerializeOptions) -> Result<Value, String> {
    let message = DynamicMessage::decode(descriptor.clone(), encoded).map_err(|error| error.to_string())?;
    let json = message.serialize_with_options(serde_json::value::Serializer, options);
    let mut json = json.map_err(|error| error.to_string())?;
    sort_maps(descriptor, &mut json);
    Ok(json)
}

/// Converts an encoded request of the RPC `Service.Method` to JSON, for an approver to review. Returns `None` if the
/// RPC is unknown or the JSON would omit something, such as a field of a newer version.
///
/// The names of fields that have no effect end in ` (ignored)`, so that a requester cannot mislead with them.
pub fn request_to_json(rpc: &str, encoded: &[u8]) -> Option<Value> {
    let input = method(rpc)?.input();
    let mut json = to_json(&input, encoded, &SerializeOptions::new()).ok()?;
    let decoded = DynamicMessage::decode(input.clone(), encoded).ok()?;
    let is_complete = DynamicMessage::deserialize(input.clone(), &json).ok()? == decoded;
    mark_ignored(&input, &mut json, &|_| false);
    is_complete.then_some(json)
}

/// Marks the output-only fields, those that an update mask could select but does not, and the `name` of a resource
/// that is created under an ID. `is_ignored` tells which fields the enclosing message makes irrelevant.
fn mark_ignored(descriptor: &MessageDescriptor, json: &mut Value, is_ignored: &dyn Fn(&FieldDescriptor) -> bool) {
    if let Value::Array(items) = json {
        items.iter_mut().for_each(|item| mark_ignored(descriptor, item, is_ignored));
    }
    let Value::Object(members) = json else { return };
    let mask = members.get("updateMask").and_then(Value::as_str).unwrap_or("*").to_owned();
    let selectable = comment(&format!("{}.update_mask", descriptor.full_name()));
    let is_unselected = |field: &FieldDescriptor| {
        !mask.split([',', '.']).any(|name| name == "*" || name == field.json_name())
            && selectable.contains(&format!("`{}`", field.name()))
    };
    for field in descriptor.fields() {
        let Some(value) = members.get_mut(field.json_name()) else { continue };
        if is_ignored(&field) || is_unselected(&field) || comment(field.full_name()).starts_with("Output only") {
            let value = members.remove(field.json_name()).unwrap_or_default();
            members.insert(format!("{} (ignored)", field.json_name()), value);
        } else if let Some(message) = field.kind().as_message().filter(|_| !field.is_map()) {
            let has_id = descriptor.get_field_by_name(&format!("{}_id", field.name())).is_some();
            mark_ignored(message, value, &|inner| is_unselected(inner) || (has_id && inner.name() == "name"));
        }
    }
}

/// Sorts the maps in a message or a list of messages. prost-reflect writes them in a random order.
fn sort_maps(descriptor: &MessageDescriptor, json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(|item| sort_maps(descriptor, item)),
        Value::Object(fields) => {
            for (name, value) in fields {
                match descriptor.get_field_by_name(name).or_else(|| descriptor.get_field_by_json_name(name)) {
                    Some(field) if field.is_map() => value.sort_all_objects(),
                    Some(field) => field.kind().as_message().into_iter().for_each(|inner| sort_maps(inner, value)),
                    None => {}
                }
            }
        }
        _ => {}
    }
}
