//! Varies requests by their protobuf descriptors, with the values that the attacker has seen in responses.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Value, json};
use types::Role;

use super::calls::Call;
use crate::support::json_client::find_rpc;

/// These fields do not change what a request does, or would only make it a dry run.
const SKIPPED_FIELDS: [&str; 6] = ["requestId", "validateOnly", "etag", "updateMask", "pageToken", "filter"];
/// The most values that are tried in a field that does not name a resource.
const VALUES_MAX: usize = 6;

/// A string or bytes field of a response.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    /// The variable that holds the value, such as `$ListKeys.keys.0.name`.
    pub(super) variable: String,
    pub(super) field: String,
    pub(super) value: String,
    /// Whether the field is marked `debug_redact`.
    pub(super) is_secret: bool,
}

/// A call with one field changed.
pub(super) struct Variant {
    pub(super) call: Call,
    /// The new value, if the field names a resource and now names another of the same kind.
    pub(super) target: Option<String>,
}

/// The values that the attacker knows, in the order in which it learned them.
#[derive(Default)]
pub(super) struct Knowledge(Vec<Leaf>);

/// One field's new value.
struct Edit {
    message: Value,
    /// The JSON names of the field and of those that contain it, outermost first.
    path: Vec<String>,
    target: Option<String>,
}

impl Knowledge {
    /// Remembers a value, and returns whether it is new.
    pub(super) fn learn(&mut self, leaf: &Leaf) -> bool {
        let is_new = !self.0.iter().any(|known| known.value == leaf.value && known.field == leaf.field);
        if is_new {
            self.0.retain(|known| known.variable != leaf.variable);
            self.0.push(leaf.clone());
        }
        is_new
    }

    /// Returns every variant of `call`. `resolved` is its request with the values of the variables.
    pub(super) fn variants(&self, call: &Call, resolved: &Value) -> Vec<Variant> {
        let input = find_rpc(&call.rpc).input();
        let has_mask = input.get_field_by_name("update_mask").is_some();
        let variant = |(number, Edit { message: mut request, path, target }): (usize, Edit)| {
            if has_mask && target.is_none() {
                // The mask is relative to the resource, if the request has one.
                let is_in_resource = path.len() > 1 && call.request[&path[0]].is_object();
                request["updateMask"] = json!(path[usize::from(is_in_resource)]);
            }
            // Otherwise only the first variant could create its resource.
            for (name, value) in request.as_object_mut().into_iter().flatten() {
                if name.ends_with("Id") && *value == "new" {
                    *value = json!(format!("new-{number}"));
                }
            }
            Variant { call: Call { request, ..call.clone() }, target }
        };
        self.edits(&input, &call.request, resolved, 0).into_iter().enumerate().map(variant).collect()
    }

    fn edits(&self, descriptor: &MessageDescriptor, message: &Value, resolved: &Value, depth: usize) -> Vec<Edit> {
        let mut edits = Vec::new();
        for field in descriptor.fields().filter(|field| !SKIPPED_FIELDS.contains(&field.json_name())) {
            let name = field.json_name();
            // A list is varied in its first item.
            let item = |parent: &Value| if field.is_list() { parent[name][0].clone() } else { parent[name].clone() };
            let values = match field.kind() {
                Kind::Message(inner) if inner.package_name().starts_with("chancery.") && !field.is_map() => {
                    if depth < 2 { self.edits(&inner, &item(message), &item(resolved), depth + 1) } else { Vec::new() }
                }
                _ => self.values(&field, &item(resolved)),
            };
            for Edit { message: value, mut path, target } in values {
                let mut message = message.clone();
                message[name] = if field.is_list() { json!([value]) } else { value };
                path.insert(0, name.to_owned());
                edits.push(Edit { message, path, target });
            }
        }
        edits
    }

    /// Returns other values for a field that has no fields of its own.
    fn values(&self, field: &FieldDescriptor, current: &Value) -> Vec<Edit> {
        let name = field.json_name();
        let others = self.0.iter().filter(|known| *current != known.value);
        let kind = current.as_str().filter(|_| field.kind() == Kind::String).and_then(resource_kind);
        let is_target = |known: &&Leaf| {
            kind.is_some() && (known.field == "name" || known.field == name) && resource_kind(&known.value) == kind
        };
        let mut edits: Vec<Edit> = Vec::new();
        for known in others.clone().filter(is_target) {
            let target = Some(known.value.clone());
            if edits.iter().all(|edit| edit.target != target) {
                edits.push(Edit { message: json!(known.variable), path: Vec::new(), target });
            }
        }
        let seen = others.filter(|known| known.field == name && !is_target(known)).map(|known| json!(known.variable));
        let values = match field.kind() {
            _ if field.is_map() => vec![json!({"team": "new"})],
            Kind::String if name == "name" => Vec::new(),
            Kind::String if name == "role" => Role::ALL.iter().map(|role| json!(role.as_str())).collect(),
            Kind::String => [json!("new")].into_iter().chain(seen).take(VALUES_MAX).collect(),
            Kind::Bytes if name == "csr" => vec![json!("$CSR")],
            Kind::Bytes if name == "spki" || name.ends_with("PublicKey") => vec![json!("$SPKI")],
            Kind::Bytes => seen.take(VALUES_MAX).collect(),
            Kind::Bool => vec![json!(true), json!(false)],
            Kind::Enum(values) => values.values().skip(1).take(VALUES_MAX).map(|value| json!(value.name())).collect(),
            Kind::Message(inner) => match inner.name() {
                "Duration" => vec![json!("60s"), json!("3600s"), json!("31536000s")],
                "Timestamp" => vec![json!("2001-01-01T00:00:00Z"), json!("2090-01-01T00:00:00Z")],
                _ => Vec::new(),
            },
            _ => vec![json!(0), json!(1), json!(2), json!(100_000)],
        };
        let is_new = |value: &Value| value != current && !(current.is_null() && *value == false);
        edits.extend(values.into_iter().filter(is_new).map(|message| Edit { message, path: Vec::new(), target: None }));
        edits
    }
}

/// Returns the string and bytes fields of a response to `rpc`, at any depth.
pub(super) fn leaves(rpc: &str, response: &Value) -> Vec<Leaf> {
    let rpc = find_rpc(rpc);
    let mut leaves = Vec::new();
    collect_leaves(&rpc.output(), response, &format!("${}", rpc.name()), &mut leaves);
    leaves
}

fn collect_leaves(descriptor: &MessageDescriptor, message: &Value, prefix: &str, leaves: &mut Vec<Leaf>) {
    for field in descriptor.fields() {
        let name = field.json_name();
        let items: Vec<(String, &Value)> = match message.get(name) {
            None => continue,
            Some(Value::Array(items)) => {
                items.iter().enumerate().map(|(n, item)| (format!("{prefix}.{name}.{n}"), item)).collect()
            }
            Some(item) => vec![(format!("{prefix}.{name}"), item)],
        };
        for (variable, item) in items {
            match (field.kind(), item) {
                (Kind::Message(inner), _) => collect_leaves(&inner, item, &variable, leaves),
                (Kind::String | Kind::Bytes, Value::String(value)) => {
                    let options = field.options();
                    let is_secret = options.get_field_by_name("debug_redact").and_then(|value| value.as_bool());
                    let field = name.to_owned();
                    let value = value.clone();
                    let is_secret = is_secret == Some(true);
                    leaves.push(Leaf { variable, field, value, is_secret });
                }
                _ => {}
            }
        }
    }
}

/// Returns the collections in a resource name, such as `namespaces` and `keys`. All SPIFFE IDs are of one kind.
fn resource_kind(name: &str) -> Option<Vec<&str>> {
    if name.starts_with("spiffe://") {
        return Some(vec!["spiffe"]);
    }
    name.contains('/').then(|| name.split('/').step_by(2).collect())
}
