//! Generates the OpenAPI 3.0 document from the routes and the protobuf descriptors.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use proto::descriptors::comment;
use serde_json::{Map, Value, json};

use super::route::Route;

/// Returns the document that describes `routes`.
pub(super) fn document(routes: &[Route]) -> Value {
    let mut schemas = Schemas::default();
    let mut paths = Map::new();
    for route in routes {
        let (path, parameters) = route.openapi_path();
        if let Value::Object(item) = paths.entry(path).or_insert_with(|| json!({})) {
            item.insert(route.method.as_str().to_lowercase(), operation(route, &parameters, &mut schemas));
        }
    }
    schemas.0.insert("Error".to_owned(), error_schema());
    let description = "A login, an access token, a JWT-SVID or a JWT of an identity provider.";
    let bearer = json!({ "type": "http", "scheme": "bearer", "description": description });
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "Chancery API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Clients authenticate with a bearer token, or with a TLS client certificate: an operator \
                            credential or an X.509-SVID.",
        },
        // OpenAPI 3.0 has no scheme for client certificates, so the empty requirement stands for them.
        "security": [{ "bearer": [] }, {}],
        "paths": paths,
        "components": { "schemas": schemas.0, "securitySchemes": { "bearer": bearer } },
    })
}

fn operation(route: &Route, path_parameters: &[String], schemas: &mut Schemas) -> Value {
    let rpc = &route.rpc;
    let path_fields = route.path_fields();
    let mut parameters: Vec<_> = path_parameters
        .iter()
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }))
        .collect();
    let body_field = route.body_field.and_then(|name| rpc.input().get_field_by_name(name));
    let other_fields: Vec<_> = rpc
        .input()
        .fields()
        .filter(|field| !path_fields.contains(&field.name()) && Some(field) != body_field.as_ref())
        .collect();
    let body = if route.has_body() && body_field.is_none() {
        Some(schemas.object(other_fields))
    } else {
        for field in other_fields.iter().filter(|field| !field.is_map()) {
            parameters.push(json!({ "name": field.json_name(), "in": "query", "schema": schemas.field(field) }));
        }
        body_field.map(|field| schemas.value(&field.kind()))
    };
    // A key operation has a second route for aliases, and operation IDs must be unique.
    let is_alias_route = path_parameters.iter().any(|name| name == "alias") && !rpc.name().contains("Alias");
    let service = rpc.parent_service();
    let mut operation = Map::from_iter([
        entry(
            "operationId",
            format!("{}_{}{}", service.name(), rpc.name(), if is_alias_route { "ByAlias" } else { "" }),
        ),
        entry("tags", json!([service.name()])),
        entry("description", comment(rpc.full_name())),
        entry("parameters", parameters),
        entry(
            "responses",
            json!({
                "200": { "description": "Success.", "content": json_content(schemas.message(&rpc.output())) },
                "default": { "description": "An error.", "content": json_content(reference("Error")) },
            }),
        ),
    ]);
    operation.extend(body.map(|schema| entry("requestBody", json!({ "content": json_content(schema) }))));
    operation.into()
}

/// The named schemas that the document refers to.
#[derive(Default)]
struct Schemas(Map<String, Value>);

impl Schemas {
    /// Returns the schema of a message, adding it and its dependencies to the named schemas.
    fn message(&mut self, message: &MessageDescriptor) -> Value {
        let name = message.full_name();
        match name {
            "google.protobuf.Timestamp" => return json!({ "type": "string", "format": "date-time" }),
            "google.protobuf.Duration" => return json!({ "type": "string", "pattern": r"^-?[0-9]+(\.[0-9]{1,9})?s$" }),
            "google.protobuf.FieldMask" => return json!({ "type": "string" }),
            _ => {}
        }
        if !self.0.contains_key(name) {
            // The placeholder ends the recursion for a message that contains itself.
            self.0.insert(name.to_owned(), Value::Null);
            let schema = described(self.object(message.fields()), comment(message.full_name()));
            self.0.insert(name.to_owned(), schema);
        }
        reference(name)
    }

    fn object(&mut self, fields: impl IntoIterator<Item = FieldDescriptor>) -> Value {
        let properties: Map<_, _> =
            fields.into_iter().map(|field| entry(field.json_name(), self.field(&field))).collect();
        json!({ "type": "object", "properties": properties, "additionalProperties": false })
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let schema = match field.kind() {
            Kind::Message(pair) if field.is_map() => {
                json!({ "type": "object", "additionalProperties": self.value(&pair.map_entry_value_field().kind()) })
            }
            kind if field.is_list() => json!({ "type": "array", "items": self.value(&kind) }),
            kind => self.value(&kind),
        };
        described(schema, comment(field.full_name()))
    }

    fn value(&mut self, kind: &Kind) -> Value {
        match kind {
            Kind::Message(message) => self.message(message),
            Kind::Enum(values) => {
                let names: Vec<_> = values.values().map(|value| value.name().to_owned()).collect();
                json!({ "type": "string", "enum": names })
            }
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "format": "byte" }),
            // Without a format, generators choose a 32-bit type for every number.
            Kind::Double | Kind::Float => json!({ "type": "number", "format": "double" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({ "type": "integer", "format": "int32" }),
            // OpenAPI has no unsigned formats, and `int32` is too small.
            Kind::Uint32 | Kind::Fixed32 => {
                json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX })
            }
            // The JSON mapping writes 64-bit integers as strings, because JavaScript numbers cannot hold them.
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({ "type": "string", "pattern": "^-?[0-9]+$" }),
            Kind::Uint64 | Kind::Fixed64 => json!({ "type": "string", "pattern": "^[0-9]+$" }),
        }
    }
}

/// The error body of AIP-193.
fn error_schema() -> Value {
    let string = json!({ "type": "string" });
    let detail = json!({
        "type": "object",
        "required": ["@type", "reason", "domain"],
        "properties": {
            "@type": string,
            "reason": string,
            "domain": string,
            "metadata": { "type": "object", "additionalProperties": string },
        },
    });
    let error = json!({
        "type": "object",
        "required": ["code", "status", "message", "details"],
        "properties": {
            "code": { "type": "integer", "format": "int32" },
            "status": string,
            "message": string,
            "details": { "type": "array", "items": detail },
        },
    });
    json!({ "type": "object", "required": ["error"], "properties": { "error": error } })
}

fn described(mut schema: Value, description: &str) -> Value {
    // OpenAPI 3.0 does not allow other keys beside a reference.
    if let Value::Object(keys) = &mut schema
        && !description.is_empty()
        && !keys.contains_key("$ref")
    {
        keys.insert("description".to_owned(), description.into());
    }
    schema
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn json_content(schema: Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

fn entry(key: &str, value: impl Into<Value>) -> (String, Value) {
    (key.to_owned(), value.into())
}
