//! Converts between protobuf messages and the form in which people write them: `30d`, `aes-256-gcm`, `1TiB`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost_types::{Duration, Timestamp};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage as _,
    Value as Wire,
};
use serde_json::Value;
use types::Millis;

use crate::error::unknown;

/// The fields of a message, by their names in the `.proto` file. A field with its protobuf default is absent.
pub(crate) type Fields = serde_json::Map<String, Value>;

pub(crate) const DURATION: &str = "google.protobuf.Duration";
pub(crate) const TIMESTAMP: &str = "google.protobuf.Timestamp";

/// Returns a text field, or an empty text.
pub(crate) fn text<'a>(fields: &'a Fields, name: &str) -> &'a str {
    fields.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the items of a list field.
pub(crate) fn items<'a>(fields: &'a Fields, name: &str) -> &'a [Value] {
    fields.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns a duration field.
pub(crate) fn duration(fields: &Fields, name: &str) -> Option<Millis> {
    text(fields, name).parse().ok()
}

/// Returns the fields of an object.
pub(crate) fn object(value: Value) -> Fields {
    if let Value::Object(fields) = value { fields } else { Fields::new() }
}

/// Returns every text in a value, at any depth.
pub(crate) fn texts(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(items) => items.iter().flat_map(texts).collect(),
        Value::Object(fields) => fields.values().flat_map(texts).collect(),
        other => other.as_str().into_iter().collect(),
    }
}

/// Writes a duration exactly, such as `1d12h`. [`Millis`] would round it.
pub(crate) fn duration_value(Millis(mut rest): Millis) -> Value {
    let mut text = String::new();
    for (unit, length) in [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)] {
        if rest >= length {
            text += &format!("{}{unit}", rest / length);
            rest %= length;
        }
    }
    if text.is_empty() { "0s".into() } else { text.into() }
}

/// Returns the number and the written name of each value of an enum, except the unspecified one.
pub(crate) fn enum_names(descriptor: &EnumDescriptor) -> Vec<(i32, String)> {
    let prefix = descriptor.default_value().name().trim_end_matches("UNSPECIFIED").to_owned();
    let written = |name: &str| name.strip_prefix(&prefix).unwrap_or(name).to_lowercase().replace('_', "-");
    descriptor
        .values()
        .filter(|value| value.number() != 0)
        .map(|value| (value.number(), written(value.name())))
        .collect()
}

/// Builds a message. A field whose value is null is left out.
pub(crate) fn to_message(descriptor: &MessageDescriptor, fields: &Fields) -> Result<DynamicMessage, String> {
    let mut message = DynamicMessage::new(descriptor.clone());
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        let names = || descriptor.fields().map(|field| field.name().to_owned());
        let field = descriptor.get_field_by_name(name).ok_or_else(|| unknown("field", name, names()))?;
        if let Some(other) = field.containing_oneof().and_then(|oneof| oneof.fields().find(|f| message.has_field(f))) {
            return Err(format!("`{name}` and `{}` exclude each other: remove one", other.name()));
        }
        let wire = to_field(&field, value).map_err(|problem| format!("`{name}`: {problem}"))?;
        message.try_set_field(&field, wire).map_err(|_| format!("`{name}` has the wrong type"))?;
    }
    Ok(message)
}

/// Returns the fields of a message, in the order of their numbers.
pub(crate) fn from_message(message: &DynamicMessage) -> Fields {
    message.fields().map(|(field, wire)| (field.name().to_owned(), from_wire(&item_kind(&field), wire))).collect()
}

/// Returns the type of a field, of the items of a list, or of the values of a map.
pub(crate) fn item_kind(field: &FieldDescriptor) -> Kind {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => entry.map_entry_value_field().kind(),
        other => other,
    }
}

fn to_field(field: &FieldDescriptor, value: &Value) -> Result<Wire, String> {
    let kind = item_kind(field);
    if field.is_list() {
        let items = value.as_array().ok_or("expected a list, such as `[a, b]`")?;
        items.iter().map(|item| to_wire(&kind, item)).collect::<Result<_, _>>().map(Wire::List)
    } else if field.is_map() {
        let entries = value.as_object().ok_or("expected a mapping, such as `{name: value}`")?.iter();
        let entries = entries.map(|(key, value)| to_wire(&kind, value).map(|wire| (MapKey::String(key.clone()), wire)));
        entries.collect::<Result<_, _>>().map(Wire::Map)
    } else if let ("bytes", Some(size)) = (field.name(), value.as_str().filter(|text| text.ends_with('B'))) {
        size.parse::<bytesize::ByteSize>().map(|size| Wire::U64(size.as_u64()))
    } else {
        to_wire(&kind, value)
    }
}

fn to_wire(kind: &Kind, value: &Value) -> Result<Wire, String> {
    let text = match (kind, value) {
        (Kind::Message(descriptor), _) if ![DURATION, TIMESTAMP].contains(&descriptor.full_name()) => {
            let fields = value.as_object().ok_or("expected a mapping, such as `{name: value}`")?;
            return to_message(descriptor, fields).map(Wire::Message);
        }
        (_, Value::String(text)) => text.clone(),
        (_, Value::Bool(_) | Value::Number(_)) => value.to_string(),
        _ => return Err("expected one value: put text that starts with `{` or `[` in quotes".to_owned()),
    };
    let not_number = |_| format!("`{text:.64}` is not a whole number in the allowed range");
    Ok(match kind {
        Kind::Bool => Wire::Bool(text.parse().map_err(|_| "expected `true` or `false`")?),
        Kind::Int32 => Wire::I32(text.parse().map_err(not_number)?),
        Kind::Uint32 => Wire::U32(text.parse().map_err(not_number)?),
        Kind::Uint64 => Wire::U64(text.parse().map_err(not_number)?),
        Kind::String => Wire::String(text),
        Kind::Bytes => {
            let base64: String = text.lines().map(str::trim).filter(|line| !line.starts_with("-----")).collect();
            let bytes = STANDARD.decode(base64).ok().filter(|_| text.matches("-----BEGIN").count() <= 1);
            Wire::Bytes(bytes.ok_or("expected base64, or one PEM block")?.into())
        }
        Kind::Enum(descriptor) => {
            let names = enum_names(descriptor);
            let written = text.to_lowercase().replace('_', "-");
            let number = names.iter().find(|(_, name)| *name == written).map(|(number, _)| *number);
            Wire::EnumNumber(number.ok_or_else(|| unknown("value", &text, names.iter().map(|(_, name)| name)))?)
        }
        Kind::Message(descriptor) => {
            let mut message = DynamicMessage::new(descriptor.clone());
            let result = if descriptor.full_name() == DURATION {
                let length = text.parse::<Millis>().map_err(|error| error.to_string())?;
                message.transcode_from(&Duration::try_from(length.to_std()).map_err(|_| "it is too long")?)
            } else {
                let time = Some(&text).filter(|text| text.is_ascii()).and_then(|text| text.parse::<Timestamp>().ok());
                message.transcode_from(&time.ok_or("expected a time such as `2030-01-31T00:00:00Z`")?)
            };
            result.map_err(|error| error.to_string())?;
            Wire::Message(message)
        }
        _ => return Err("manifests do not support the field's type".to_owned()),
    })
}

/// Converts a value. It is null if manifests do not support its type.
fn from_wire(kind: &Kind, wire: &Wire) -> Value {
    match wire {
        Wire::Bool(value) => (*value).into(),
        Wire::U32(value) => (*value).into(),
        Wire::U64(value) => (*value).into(),
        Wire::String(text) => text.as_str().into(),
        Wire::Bytes(bytes) => STANDARD.encode(bytes).into(),
        Wire::EnumNumber(number) => {
            let name = kind.as_enum().into_iter().flat_map(enum_names).find(|(known, _)| known == number);
            name.map_or_else(|| (*number).into(), |(_, name)| name.into())
        }
        Wire::List(items) => items.iter().map(|item| from_wire(kind, item)).collect(),
        Wire::Map(entries) => {
            let entries = entries.iter().filter_map(|(key, value)| Some((key.as_str()?, from_wire(kind, value))));
            entries.collect::<BTreeMap<_, _>>().into_iter().collect()
        }
        Wire::Message(message) => match message.descriptor().full_name() {
            DURATION => {
                let length = message.transcode_to::<Duration>().ok();
                let length = length.and_then(|length| std::time::Duration::try_from(length).ok());
                let millis = length.and_then(|length| u64::try_from(length.as_millis()).ok());
                millis.map_or(Value::Null, |millis| duration_value(Millis(millis)))
            }
            TIMESTAMP => message.transcode_to::<Timestamp>().map_or(Value::Null, |time| time.to_string().into()),
            _ => from_message(message).into(),
        },
        _ => Value::Null,
    }
}
