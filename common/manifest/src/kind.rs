//! What the planner knows about one kind of resource: its fields, its name and its RPCs.

use std::net::IpAddr;

use ipnet::IpNet;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor};
use proto::descriptors::{self, comment};
use proto::rpc::Rpc;
use serde_json::Value;
use types::{Action, Scope, host_name};

use crate::codec::{self, Fields, text};

/// One kind of document. The functions handle what the protobuf descriptors do not say.
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) naming: Naming,
    pub(crate) level: Level,
    /// The resource in the API.
    pub(crate) message: MessageDescriptor,
    /// The fields of `message` that a document can set.
    pub(crate) fields: Vec<FieldDescriptor>,
    pub(crate) required: &'static [&'static str],
    /// The ending of a file that holds only the field `text`, such as `.cedar`.
    pub(crate) suffix: Option<&'static str>,
    /// Lists the resources, or returns the only one.
    pub(crate) read: Action,
    pub(crate) create: Method,
    pub(crate) update: Method,
    pub(crate) delete: Option<Method>,
    /// Makes many changes in one request. If there is one, it is always used.
    pub(crate) batch: Option<Method>,
    /// An object with the server's constant defaults. Requests state them, so that an omitted field is reset.
    pub(crate) defaults: Value,
    /// Adds the defaults that depend on other fields, given the resource's current fields.
    pub(crate) complete: fn(&mut Fields, &Id, Option<&Fields>) -> Result<(), String>,
    /// Corrects the fields that were copied from the API's message, which is the second argument.
    pub(crate) after_read: fn(&mut Fields, &Fields),
    /// Classifies a resource by the API's message.
    pub(crate) status: fn(&Fields) -> Status,
    /// Corrects the values of a request, given the API's message for the current resource.
    pub(crate) to_request: fn(&mut Fields, &Fields),
    /// The reverse of `to_request`: corrects the fields of a document, given the values of a request.
    pub(crate) from_request: fn(&mut Fields, &Fields),
}

/// How the API identifies a resource.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Naming {
    /// By a resource name in this collection, such as `keys`.
    Collection(&'static str),
    /// By this field.
    Field(&'static str),
    /// By its role, scope and principal.
    Binding,
    /// The cluster has exactly one.
    Singleton,
}

/// Where the resources of a kind can be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Level {
    Cluster,
    Namespace,
    Both,
}

/// What manifests may do with an existing resource.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Managed,
    /// It is never pruned, for this reason.
    Kept(&'static str),
    /// Every cluster has it, so it need not be declared.
    BuiltIn,
    /// It is neither exported nor pruned.
    Runtime,
    /// Like `Runtime`, and declaring it is an error.
    Destroyed,
    /// Any change would end its quarantine.
    Quarantined,
}

/// Identifies a resource within its kind.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Id {
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
}

/// An RPC that changes resources.
#[derive(Clone)]
pub(crate) struct Method {
    pub(crate) action: Action,
    pub(crate) input: MessageDescriptor,
    /// Encodes a request again as the generated code does. prost-reflect writes maps in a random order.
    reencode: fn(&[u8]) -> Option<Vec<u8>>,
}

impl Method {
    pub(crate) fn of<Q: Rpc + Message + Default>() -> Option<Self> {
        let action = const { Action::of_rpc(Q::PATH) };
        let reencode = |bytes: &[u8]| Q::decode(bytes).ok().map(|request| request.encode_to_vec());
        Some(Self { action, input: descriptors::method(action.as_str())?.input(), reencode })
    }

    pub(crate) fn encode(&self, request: &Fields) -> Result<Vec<u8>, String> {
        let bytes = codec::to_message(&self.input, request)?.encode_to_vec();
        (self.reencode)(&bytes).ok_or_else(|| "cannot encode the request".to_owned())
    }

    pub(crate) fn decode(&self, request: &[u8]) -> Option<Fields> {
        DynamicMessage::decode(self.input.clone(), request).ok().as_ref().map(codec::from_message)
    }

    pub(crate) fn has_field(&self, name: &str) -> bool {
        self.input.get_field_by_name(name).is_some()
    }

    /// Returns the request's field that holds the whole resource, if it has one.
    pub(crate) fn body(&self, resource: &MessageDescriptor) -> Option<FieldDescriptor> {
        self.input.fields().find(|field| field.kind().as_message() == Some(resource))
    }
}

impl Kind {
    /// Describes a cluster-wide kind that `set` creates or replaces. Its fields are those of `message` that `set`
    /// takes, except those that are output only or secret.
    pub(crate) fn new(name: &'static str, message: &str, naming: Naming, read: Action, set: Method) -> Option<Self> {
        let message = descriptors::pool()?.get_message_by_name(&format!("chancery.{message}"))?;
        let has_body = set.body(&message).is_some();
        let id_field = id_field(name);
        let is_settable = |field: &FieldDescriptor| {
            (has_body || set.has_field(field.name()))
                && !["name", "etag", "request_id", "validate_only", id_field.as_str()].contains(&field.name())
                && !matches!(naming, Naming::Field(name) if name == field.name())
                && !comment(field.full_name()).starts_with("Output only")
                && !is_secret(field)
        };
        let fields = message.fields().filter(is_settable).collect();
        Some(Self {
            name,
            naming,
            level: Level::Cluster,
            message,
            fields,
            required: &[],
            suffix: None,
            read,
            create: set.clone(),
            update: set,
            delete: None,
            batch: None,
            defaults: Value::Null,
            complete: |_, _, _| Ok(()),
            after_read: |_, _| {},
            status: |_| Status::Managed,
            to_request: |_, _| {},
            from_request: |_, _| {},
        })
    }

    /// Adds a field that requests take in another form.
    pub(crate) fn with_field(mut self, name: &str) -> Option<Self> {
        self.fields.push(self.message.get_field_by_name(name)?);
        Some(self)
    }

    pub(crate) fn has_field(&self, name: &str) -> bool {
        self.fields.iter().any(|field| field.name() == name)
    }

    /// Returns the fields with which a document names its resource.
    pub(crate) const fn id_fields(&self) -> &'static [&'static str] {
        match (self.naming, self.level) {
            (Naming::Binding | Naming::Singleton, _) => &[],
            (_, Level::Cluster) => &["name"],
            _ => &["name", "namespace"],
        }
    }

    /// Returns whether `namespace`, or the cluster for `None`, can have resources of this kind.
    pub(crate) fn exists_in(&self, namespace: Option<&str>) -> bool {
        self.level != if namespace.is_some() { Level::Cluster } else { Level::Namespace }
    }

    pub(crate) fn methods(&self) -> impl Iterator<Item = &Method> {
        self.batch.iter().chain([&self.create, &self.update]).chain(&self.delete)
    }

    /// Identifies the resource that the API's message, or the values of a request, describe.
    pub(crate) fn id(&self, values: &Fields) -> Id {
        let (namespace, name) = match self.naming {
            Naming::Singleton => (None, String::new()),
            Naming::Field(field) => (None, text(values, field).to_owned()),
            Naming::Binding => {
                let role = text(values, "role");
                let principal = text(values, "principal");
                let scope = canonical_text("scope", text(values, "scope"), None);
                (namespace_of(&scope), format!("{role}@{scope} ({principal})"))
            }
            Naming::Collection(_) => match text(values, "name").rsplit_once('/') {
                Some((collection, name)) => (namespace_of(collection), name.to_owned()),
                None => (namespace_of(text(values, "parent")), text(values, &id_field(self.name)).to_owned()),
            },
        };
        Id { namespace, name }
    }

    /// Returns the name that the API and the diff use.
    pub(crate) fn full_name(&self, Id { namespace, name }: &Id) -> String {
        match (self.naming, namespace) {
            (Naming::Collection(collection), Some(namespace)) => format!("namespaces/{namespace}/{collection}/{name}"),
            (Naming::Collection(collection), None) => format!("{collection}/{name}"),
            _ => name.clone(),
        }
    }

    /// Names a resource in a message.
    pub(crate) fn describe(&self, id: &Id) -> String {
        if id.name.is_empty() { self.name.to_owned() } else { format!("{} `{}`", self.name, self.full_name(id)) }
    }

    /// Checks the values of a document, adds the constant defaults, and normalizes them.
    pub(crate) fn canonical(&self, mut fields: Fields, id: &Id) -> Result<Fields, String> {
        for (name, value) in self.defaults.as_object().into_iter().flatten() {
            fields.entry(name).or_insert_with(|| value.clone());
        }
        Ok(self.normalize(&codec::from_message(&codec::to_message(&self.message, &fields)?), id))
    }

    /// Returns the fields that the cluster will report once canonical `fields` are applied.
    pub(crate) fn desired(&self, mut fields: Fields, id: &Id, old: Option<&Fields>) -> Result<Fields, String> {
        (self.complete)(&mut fields, id, old)?;
        let fields = self.canonical(fields, id)?;
        let is_changed = |name: &str| old.is_some_and(|old| old.get(name) != fields.get(name));
        let is_refused =
            |field: &&FieldDescriptor| is_changed(field.name()) && comment(field.full_name()).contains("Immutable");
        match self.fields.iter().find(is_refused) {
            Some(field) => Err(immutable(field.name(), old)),
            None => Ok(fields),
        }
    }

    /// Keeps the fields that a document can set, in the one form in which they are compared.
    pub(crate) fn normalize(&self, fields: &Fields, id: &Id) -> Fields {
        let normalize = |(name, value): (&String, &Value)| {
            let canonical = |value: &Value| match value.as_str() {
                Some(text) => canonical_text(name, text, id.namespace.as_deref()).into(),
                None => value.clone(),
            };
            let Value::Array(items) = value else { return (name.clone(), canonical(value)) };
            let mut items: Vec<Value> = items.iter().map(canonical).collect();
            // The first DNS name is a certificate's common name. Every other list is a set.
            if name != "dns_names" {
                items.sort_by(|left, right| left.as_str().cmp(&right.as_str()));
                items.dedup();
            }
            (name.clone(), items.into())
        };
        let is_empty = |value: &Value| value.as_object().is_some_and(Fields::is_empty);
        let kept = fields.iter().filter(|(name, value)| self.has_field(name) && !is_empty(value));
        let mut fields: Fields = kept.map(normalize).collect();
        // A message leaves out a zero or an empty list, but in a document that would mean the default.
        for (name, default) in self.defaults.as_object().into_iter().flatten() {
            if default.is_number() || default.is_array() {
                fields.entry(name).or_insert(if default.is_number() { 0.into() } else { Value::Array(Vec::new()) });
            }
        }
        fields
    }
}

/// Returns the request field that names a new resource, such as `key_id`.
pub(crate) fn id_field(kind: &str) -> String {
    format!("{}_id", kind.to_lowercase())
}

/// Returns the `parent` of the requests for a namespace or the cluster.
pub(crate) fn parent(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| "cluster".to_owned(), |namespace| format!("namespaces/{namespace}"))
}

/// Returns the namespace that a resource name is in.
pub(crate) fn namespace_of(name: &str) -> Option<String> {
    name.strip_prefix("namespaces/")?.split('/').next().map(str::to_owned)
}

pub(crate) fn is_secret(field: &FieldDescriptor) -> bool {
    field.options().get_field_by_name("debug_redact").is_some_and(|value| value.as_bool() == Some(true))
}

/// Returns the error for a change to a field that is fixed at creation.
pub(crate) fn immutable(field: &str, old: Option<&Fields>) -> String {
    let value = old.and_then(|old| old.get(field)).map_or_else(|| "unset".to_owned(), Value::to_string);
    format!("`{field}` is {value} and cannot be changed: declare that, or use another name")
}

/// Encodes a request for `action` from `values`, ignoring names that are not fields of the request.
pub(crate) fn encode_request(action: Action, mut values: Fields) -> Result<Vec<u8>, String> {
    let input = descriptors::method(action.as_str()).ok_or("unknown RPC")?.input();
    values.retain(|name, _| input.get_field_by_name(name).is_some());
    Ok(codec::to_message(&input, &values)?.encode_to_vec())
}

/// Returns a text as the cluster stores it. A reference to another resource can be its short name.
fn canonical_text(field: &str, text: &str, namespace: Option<&str>) -> String {
    let reference =
        |collection: &str| if text.contains('/') { text.to_owned() } else { format!("{collection}/{text}") };
    let address = || text.parse::<IpAddr>().ok();
    let range = || address().map(IpNet::from).or_else(|| text.parse::<IpNet>().ok());
    match field {
        "namespace" | "allowed_namespaces" => reference("namespaces"),
        "identity_provider" => reference("identityProviders"),
        "issuer" | "certificate_issuer" | "for_issuer" => reference("certificateIssuers"),
        "parent_agent" => reference("agents"),
        "disabled_rules" | "enforced_rules" => reference("rules"),
        "key" => reference(&format!("{}/keys", parent(namespace))),
        "scope" => Scope::parse(text).map_or_else(|| text.to_owned(), |scope| scope.to_string()),
        "dns_names" | "dns_patterns" | "dns_suffixes" | "federates_with" | "short_names" => host_name::normalize(text),
        "names" => address().map_or_else(|| host_name::normalize(text), |address| address.to_string()),
        "ip_ranges" | "allowed_ip_ranges" => range().map_or_else(|| text.to_owned(), |range| range.to_string()),
        "indicators" => match range() {
            Some(range) if range.prefix_len() == range.max_prefix_len() => range.addr().to_string(),
            Some(range) => range.trunc().to_string(),
            None => text.replace(':', "").to_ascii_lowercase(),
        },
        "selectors" if text.starts_with("unix:sha256:") || text.starts_with("container:id:") => {
            text.to_ascii_lowercase()
        }
        "subject" if !text.contains('\\') => {
            let attribute = |part: &str| match part.split_once('=') {
                Some((name, value)) => format!("{}={}", name.trim().to_ascii_uppercase(), value.trim()),
                None => part.to_owned(),
            };
            text.split(',').map(attribute).collect::<Vec<_>>().join(",")
        }
        _ => text.to_owned(),
    }
}
