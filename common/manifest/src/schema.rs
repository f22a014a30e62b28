//! The JSON Schema of a document, for editors.

use prost_reflect::{FieldDescriptor, Kind as Type};
use proto::descriptors::comment;
use serde_json::{Value, json};

use crate::codec::{self, DURATION, Fields, TIMESTAMP};
use crate::documents::SCOPE;
use crate::kind::Kind;
use crate::kinds::KINDS;

/// Returns a JSON Schema (draft 7) for one document or a list of them.
#[must_use]
pub fn schema() -> Value {
    let names: Vec<&str> = KINDS.iter().map(|kind| kind.name).collect();
    let scope = json!({
        "description": "Says that the files in this directory and below describe a namespace, or the cluster's own \
                        resources. Only what a Scope covers is pruned.",
        "properties": {
            "kind": {},
            "namespace": {"type": "string"},
            "cluster": {"const": true},
            "kinds": {"type": "array", "items": {"enum": names}, "description": "If set, only these kinds are pruned."},
        },
        "additionalProperties": false,
    });
    let kinds: Vec<_> = KINDS.iter().map(|kind| (kind.name, kind_schema(kind))).chain([(SCOPE, scope)]).collect();
    let condition = |name: &str| json!({"properties": {"kind": {"const": name}}, "required": ["kind"]});
    let case = |(name, schema): &(&str, Value)| json!({"if": condition(name), "then": schema});
    let document = json!({
        "type": "object",
        "required": ["kind"],
        "properties": {"kind": {"enum": kinds.iter().map(|(name, _)| *name).collect::<Value>()}},
        "allOf": kinds.iter().map(case).collect::<Value>(),
    });
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Chancery manifest",
        "definitions": {"document": document},
        "anyOf": [{"$ref": "#/definitions/document"}, {"type": "array", "items": {"$ref": "#/definitions/document"}}],
    })
}

fn kind_schema(kind: &Kind) -> Value {
    let header = std::iter::once(&"kind").chain(kind.id_fields());
    let mut properties: Fields = header.map(|name| ((*name).to_owned(), json!({"type": "string"}))).collect();
    properties.extend(kind.fields.iter().map(property));
    json!({
        "description": comment(kind.message.full_name()),
        "properties": properties,
        "required": kind.id_fields().iter().take(1).chain(kind.required).copied().collect::<Value>(),
        "additionalProperties": false,
    })
}

fn property(field: &FieldDescriptor) -> (String, Value) {
    let item = match codec::item_kind(field) {
        Type::Bool => json!({"type": "boolean"}),
        Type::Uint64 if field.name() == "bytes" => json!({"type": ["integer", "string"]}),
        Type::Uint32 | Type::Uint64 => json!({"type": "integer", "minimum": 0}),
        Type::Enum(values) => {
            json!({"enum": codec::enum_names(&values).into_iter().map(|(_, name)| name).collect::<Value>()})
        }
        Type::Message(message) if ![DURATION, TIMESTAMP].contains(&message.full_name()) => {
            let properties: Fields = message.fields().map(|field| property(&field)).collect();
            json!({"type": "object", "properties": properties, "additionalProperties": false})
        }
        Type::String if field.is_map() => json!({"type": ["string", "number", "boolean"]}),
        _ => json!({"type": "string"}),
    };
    let mut schema = codec::object(match item {
        _ if field.is_list() => json!({"type": "array", "items": item}),
        _ if field.is_map() => json!({"type": "object", "additionalProperties": item}),
        _ => item,
    });
    schema.insert("description".into(), comment(field.full_name()).into());
    (field.name().to_owned(), schema.into())
}
