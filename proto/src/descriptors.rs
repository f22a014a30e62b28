//! Handles messages by reflection: the descriptors of the API, and the proto3 JSON mapping.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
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
pub fn request_to_json(rpc: &str, encoded: &[u8]) -> Option<Value> {
    let input = method(rpc)?.input();
    let json = to_json(&input, encoded, &SerializeOptions::new()).ok()?;
    let decoded = DynamicMessage::decode(input.clone(), encoded).ok()?;
    (DynamicMessage::deserialize(input, &json).ok()? == decoded).then_some(json)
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
