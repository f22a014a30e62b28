//! Converts between JSON and protobuf messages, using the canonical proto3 JSON mapping. Requests may also use
//! the spellings that [`normalize`] lists.

use prost::Message as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions, Value};
use serde::Deserializer;
use types::{Reason, Refusal};

use super::route::Route;
use crate::limits::JSON_VALUES_MAX;

/// Builds the encoded request message from the JSON body, the path fields and the query string.
///
/// # Errors
/// Returns [`Reason::InvalidArgument`], naming the field, for malformed JSON, an unknown field, a value of the wrong
/// type, or a path or query value that contradicts the body.
pub(super) fn decode_request(
    route: &Route,
    path_fields: &[(&str, String)],
    query: &str,
    body: &[u8],
) -> Result<Vec<u8>, Refusal> {
    let mut request = DynamicMessage::new(route.rpc.input());
    if !body.is_empty() {
        if !route.has_body() {
            return Err(invalid(format!("a {} request has no body: use query parameters", route.method)));
        }
        match route.body_field.and_then(|name| route.rpc.input().get_field_by_name(name)) {
            Some(field) => request.set_field(&field, Value::Message(parse_body(message_type(&field)?, body)?)),
            None => request = parse_body(route.rpc.input(), body)?,
        }
    }
    for (name, value) in path_fields {
        set_field(&mut request, name, value)?;
    }
    // URLs end up in logs, and the requests that carry secrets all take the whole request as their body.
    if route.has_body() && route.body_field.is_none() && !query.is_empty() {
        return Err(invalid("this method takes no query parameters: put the fields in the JSON body".to_owned()));
    }
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        set_field(&mut request, &name, &value)?;
    }
    Ok(request.encode_to_vec())
}

/// Converts an encoded response message to JSON. Scalar and repeated fields are present even if they are empty.
///
/// # Errors
/// Returns [`Reason::Internal`] if the message has no JSON form.
pub(super) fn encode_response(descriptor: MessageDescriptor, message: &[u8]) -> Result<Vec<u8>, Refusal> {
    let internal = |_: &dyn std::error::Error| Refusal::new(Reason::Internal, "cannot convert the response to JSON");
    let message = DynamicMessage::decode(descriptor, message).map_err(|error| internal(&error))?;
    let mut serializer = serde_json::Serializer::new(Vec::new());
    let options = SerializeOptions::new().skip_default_fields(false);
    message.serialize_with_options(&mut serializer, &options).map_err(|error| internal(&error))?;
    let mut json = serializer.into_inner();
    json.push(b'\n');
    Ok(json)
}

fn parse_body(descriptor: MessageDescriptor, body: &[u8]) -> Result<DynamicMessage, Refusal> {
    // The caller is not authorized yet, and many small values take far longer to parse than one large value.
    if body.iter().filter(|byte| **byte == b',').count() > JSON_VALUES_MAX {
        return Err(invalid(format!("the JSON body has more than {JSON_VALUES_MAX} values: split the request")));
    }
    let mut json = serde_json::Deserializer::from_slice(body);
    let refusal = match deserialize(descriptor.clone(), &mut json) {
        Ok(message) => {
            return json.end().map(|()| message).map_err(|error| invalid(format!("invalid JSON body: {error}")));
        }
        Err(refusal) => refusal,
    };
    // Only a body that is not canonical is parsed a second time. Nesting needs no commas, so it has its own limit.
    if body.iter().filter(|byte| matches!(byte, b'[' | b'{')).count() > JSON_VALUES_MAX {
        return Err(refusal);
    }
    let Ok(mut json) = serde_json::from_slice::<serde_json::Value>(body) else { return Err(refusal) };
    if normalize(&Kind::Message(descriptor.clone()), &mut json) { deserialize(descriptor, json) } else { Err(refusal) }
}

/// Rewrites two common spellings in a value of type `kind` to the canonical ones: base64 with line breaks, and field
/// masks with the field names of the .proto files. Returns whether anything changed.
fn normalize(kind: &Kind, json: &mut serde_json::Value) -> bool {
    use serde_json::Value::{Array, Object, String as Text};
    let mut is_changed = false;
    match (kind, json) {
        (_, Array(items)) => items.iter_mut().for_each(|item| is_changed |= normalize(kind, item)),
        (Kind::Bytes, Text(text)) => {
            is_changed = text.contains(|c: char| c.is_ascii_whitespace());
            text.retain(|c| !c.is_ascii_whitespace());
        }
        (Kind::Message(message), Text(mask)) if message.full_name() == "google.protobuf.FieldMask" => {
            is_changed = mask.contains('_');
            *mask = to_camel_case(mask);
        }
        (Kind::Message(message), Object(fields)) => {
            for (name, value) in fields {
                let field = match message.is_map_entry() {
                    true => Some(message.map_entry_value_field()),
                    false => find_field(message, name),
                };
                is_changed |= field.is_some_and(|field| normalize(&field.kind(), value));
            }
        }
        _ => {}
    }
    is_changed
}

/// Replaces each underscore and the lowercase letter after it with the uppercase letter.
fn to_camel_case(text: &str) -> String {
    let mut camel = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_ascii_lowercase() && camel.ends_with('_') {
            camel.pop();
            camel.push(c.to_ascii_uppercase());
        } else {
            camel.push(c);
        }
    }
    camel
}

fn find_field(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name))
}

fn deserialize<'de>(descriptor: MessageDescriptor, json: impl Deserializer<'de>) -> Result<DynamicMessage, Refusal> {
    let mut track = serde_path_to_error::Track::new();
    let result = DynamicMessage::deserialize(descriptor, serde_path_to_error::Deserializer::new(json, &mut track));
    let result = result.map_err(|error| with_advice(without_value(error.to_string())));
    result.map_err(|error| match track.path().to_string().trim_end_matches(['.', '?']) {
        "" => invalid(format!("invalid JSON body: {error}")),
        field => invalid(format!("invalid field `{field}`: {error}")),
    })
}

/// Removes the value that a type error quotes. It can be personal data, such as a card number sent as a JSON number.
fn without_value(error: String) -> String {
    match error.strip_prefix("invalid type: ").and_then(|rest| rest.rsplit_once(", expected ")) {
        Some((_, expected)) => format!("invalid type, expected {expected}"),
        None => error,
    }
}

/// Explains the error for output of `base64` that a shell has pasted into a JSON string.
fn with_advice(error: String) -> String {
    match error.starts_with("control character") {
        true => format!("{error}: write a line break as `\\n`, or leave it out with `base64 -w0`"),
        false => error,
    }
}

/// Sets the field at the dotted `path` from its text form, or appends to it if it is repeated.
fn set_field(message: &mut DynamicMessage, path: &str, text: &str) -> Result<(), Refusal> {
    let descriptor = prost_reflect::ReflectMessage::descriptor(message);
    let (name, rest) = path.split_once('.').map_or((path, None), |(name, rest)| (name, Some(rest)));
    let field = find_field(&descriptor, name);
    let field =
        field.ok_or_else(|| invalid(format!("unknown parameter `{name}`: {} has no such field", descriptor.name())))?;
    if let Some(rest) = rest {
        return match message.get_field_mut(&field) {
            Value::Message(inner) => set_field(inner, rest, text),
            _ => Err(invalid(format!("unknown parameter `{path}`: `{name}` has no fields"))),
        };
    }
    let value = match field.kind() {
        Kind::String if !field.is_list() => Value::String(text.to_owned()),
        kind => {
            let mut json = match (kind, text.parse::<bool>()) {
                (Kind::Bool, Ok(flag)) => serde_json::Value::from(flag),
                _ => serde_json::Value::from(text),
            };
            if field.is_list() {
                json = vec![json].into();
            }
            // Not for bytes, where a space is a `+` that should have been percent-encoded.
            if field.kind() != Kind::Bytes {
                normalize(&field.kind(), &mut json);
            }
            deserialize(descriptor, serde_json::json!({ name: json }))?.get_field(&field).into_owned()
        }
    };
    let is_set = message.has_field(&field);
    match (message.get_field_mut(&field), value) {
        (Value::List(items), Value::List(more)) => items.extend(more),
        (current, value) if is_set && *current != value => {
            return Err(invalid(format!("field `{name}` is given twice with different values: give it once")));
        }
        (current, value) => *current = value,
    }
    Ok(())
}

fn message_type(field: &FieldDescriptor) -> Result<MessageDescriptor, Refusal> {
    let descriptor = field.kind().as_message().cloned();
    descriptor.ok_or_else(|| Refusal::new(Reason::Internal, "the body field of this route is not a message"))
}

fn invalid(message: String) -> Refusal {
    Refusal::new(Reason::InvalidArgument, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_errors_do_not_quote_the_value() {
        for json in ["[4111]", r#""4111, expected 4111""#] {
            let error = serde_json::from_str::<Vec<String>>(json).expect_err(json);
            let message = without_value(error.to_string());
            assert!(message.starts_with("invalid type, expected a ") && !message.contains("4111"), "{message}");
        }
    }
}
