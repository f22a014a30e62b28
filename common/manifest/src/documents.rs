//! Parses files into the resources that they declare.

use std::collections::BTreeMap;

use prost_reflect::DynamicMessage;
use serde_json::Value;
use types::{NamespaceName, Scope};

use crate::codec::{self, Fields};
use crate::error::{Error, unknown};
use crate::kind::{self, Id, Kind, Level, Naming};
use crate::kinds::{self, KINDS};
use crate::yaml::{self, Problem};

/// The kind of document that says what a directory describes.
pub(crate) const SCOPE: &str = "Scope";

/// A text file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct File {
    /// Its path, with `/` between the parts.
    pub path: String,
    /// Its contents.
    pub text: String,
}

/// The resources that a set of files declares.
#[derive(Default, Debug)]
pub struct Manifest {
    /// The resources of each kind.
    pub(crate) resources: BTreeMap<&'static str, BTreeMap<Id, Declared>>,
    pub(crate) scopes: Vec<DeclaredScope>,
}

/// A resource that a program declares, as its message in the API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Document {
    /// The resource's kind.
    pub kind: &'static str,
    message: Vec<u8>,
}

impl Document {
    /// Declares a resource of a kind, such as `Mount`. The message must have the resource's full name.
    pub fn new(kind: &'static str, message: &impl prost::Message) -> Self {
        Self { kind, message: message.encode_to_vec() }
    }
}

/// A declared resource.
#[derive(Debug)]
pub(crate) struct Declared {
    pub(crate) fields: Fields,
    /// `file:line`.
    pub(crate) source: String,
}

/// A namespace, or the cluster's own resources, of which the files describe everything.
#[derive(Debug)]
pub(crate) struct DeclaredScope {
    path: String,
    pub(crate) namespace: Option<String>,
    /// If not empty, the files describe only these kinds.
    pub(crate) kinds: Vec<String>,
}

/// Returns whether a file in a directory of manifests should be read. Policy tests and JSON Schemas are not.
#[must_use]
pub fn is_manifest(path: &str) -> bool {
    let ends_with = |suffixes: &[&str]| suffixes.iter().any(|suffix| path.ends_with(suffix));
    ends_with(&[".yaml", ".yml", ".json", ".cedar"]) && !ends_with(&[".test.yaml", ".schema.json"])
}

impl Manifest {
    /// Parses files. `NAME.cedar` is a policy, `NAME.sigma.yaml` is a detection rule, and any other file has documents.
    ///
    /// A resource that names no namespace is in that of the nearest `Scope` document: in its own file, in its
    /// directory or above. Without one, it is in `default`.
    ///
    /// # Errors
    /// Fails with the file and line of every invalid or repeated document.
    pub fn parse(files: &[File], default: &Scope) -> Result<Self, Error> {
        let mut manifest = Self::default();
        let mut problems = Vec::new();
        let mut documents = Vec::new();
        let mut report = |path: &str, (line, message): Problem| problems.push(format!("{path}:{line}: {message}"));
        for file in files {
            match read(file) {
                Ok(found) => documents.extend(found.into_iter().map(|document| (file.path.as_str(), document))),
                Err(problem) => report(&file.path, problem),
            }
        }
        // Scopes come first, because the other documents depend on them.
        documents.sort_by_key(|(_, document)| codec::text(&document.fields, "kind") != SCOPE);
        for (path, document) in documents {
            manifest.add(path, document, default).unwrap_or_else(|problem| report(path, problem));
        }
        if problems.is_empty() { Ok(manifest) } else { Err(Error::invalid(problems)) }
    }

    /// Adds a document. Changes and errors name `source` in place of a file and line.
    ///
    /// # Errors
    /// Fails if the message does not fit the kind, or the resource is already declared.
    pub fn declare(&mut self, document: &Document, source: &str) -> Result<(), Error> {
        let mut declare = || {
            let kind = kinds::find(document.kind).ok_or_else(|| format!("unknown kind `{}`", document.kind))?;
            let message = DynamicMessage::decode(kind.message.clone(), document.message.as_slice());
            let message = codec::from_message(&message.map_err(|error| error.to_string())?);
            let id = kind.id(&message);
            let mut fields = kind.normalize(&message, &id);
            (kind.after_read)(&mut fields, &message);
            let fields = kind.canonical(fields, &id)?;
            self.insert(kind, id, Declared { fields, source: source.to_owned() })
        };
        declare().map_err(|problem| Error::invalid([format!("{source}: {problem}")]))
    }

    /// Returns the document of a namespace.
    pub(crate) fn namespace(&self, name: &str) -> Option<&Declared> {
        self.resources.get("Namespace")?.get(&Id { namespace: None, name: name.to_owned() })
    }

    fn add(&mut self, path: &str, document: yaml::Document, default: &Scope) -> Result<(), Problem> {
        let yaml::Document { mut fields, line, lines } = document;
        let at = |field: &str, message: String| (lines.get(field).copied().unwrap_or(line), message);
        // A `kinds` without a value must stay an error, because a `Scope` without the field prunes every kind.
        fields.retain(|name, value| name == "kinds" || !value.is_null());
        let kind_name = take_text(&mut fields, "kind").map_err(|message| at("kind", message))?;
        if kind_name == SCOPE {
            self.scopes.push(parse_scope(path, fields).map_err(|message| (line, message))?);
            return Ok(());
        }
        let kind_names = KINDS.iter().map(|kind| kind.name).chain([SCOPE]);
        let kind = kinds::find(&kind_name).ok_or_else(|| at("kind", unknown("kind", &kind_name, kind_names)))?;
        for (name, value) in &fields {
            check_field(kind, name, value).map_err(|message| at(name, message))?;
        }
        if let Some(name) = kind.required.iter().find(|name| !fields.contains_key(**name)) {
            return Err((line, missing(name)));
        }
        let id = self.take_id(kind, &mut fields, path, default).map_err(|message| (line, message))?;
        let fields = kind.canonical(fields, &id).map_err(|message| {
            // The message starts with the field's name.
            at(message.split('`').nth(1).unwrap_or_default(), message.clone())
        })?;
        let declared = Declared { fields, source: format!("{path}:{line}") };
        self.insert(kind, id, declared).map_err(|message| (line, message))
    }

    fn insert(&mut self, kind: &Kind, id: Id, declared: Declared) -> Result<(), String> {
        let name = kind.describe(&id);
        let resources = self.resources.entry(kind.name).or_default();
        if let Some(other) = resources.get(&id) {
            return Err(format!("{name} is also declared at {}", other.source));
        }
        resources.insert(id, declared);
        Ok(())
    }

    /// Removes `name` and `namespace` from a document, and returns the resource that they identify.
    fn take_id(&self, kind: &Kind, fields: &mut Fields, path: &str, default: &Scope) -> Result<Id, String> {
        let name = match kind.naming {
            Naming::Binding if Scope::parse(codec::text(fields, "scope")).is_none() => {
                return Err("`scope` must be `cluster`, `namespaces/NAME`, `namespaces/NAME/keys/KEY` or \
                            `namespaces/NAME/labels/KEY=VALUE`"
                    .to_owned());
            }
            Naming::Binding | Naming::Singleton => return Ok(kind.id(fields)),
            Naming::Field("trust_domain") => take_text(fields, "name")?.to_ascii_lowercase(),
            Naming::Field(_) => take_text(fields, "name")?.trim_matches('/').to_owned(),
            Naming::Collection(_) => Some(take_text(fields, "name")?)
                .filter(|name| !name.contains('/'))
                .ok_or("`name` must be the short name, without `/`")?,
        };
        let namespace = match kind.level {
            Level::Cluster => None,
            _ if fields.contains_key("namespace") => Some(take_namespace(fields)?),
            _ => self.enclosing_namespace(path, default)?,
        };
        if kind.exists_in(namespace.as_deref()) { Ok(Id { namespace, name }) } else { Err(missing("namespace")) }
    }

    fn enclosing_namespace(&self, path: &str, default: &Scope) -> Result<Option<String>, String> {
        let closeness = |scope: &DeclaredScope| {
            let directory = scope.path.trim_end_matches(|c| c != '/');
            if scope.path == path { Some(path.len()) } else { path.starts_with(directory).then_some(directory.len()) }
        };
        let Some(closest) = self.scopes.iter().filter_map(closeness).max() else {
            return Ok(default.namespace().map(ToString::to_string));
        };
        let mut nearest = self.scopes.iter().filter(|scope| closeness(scope) == Some(closest));
        let first = nearest.next().and_then(|scope| scope.namespace.clone());
        if nearest.any(|other| other.namespace != first) {
            return Err("several `Scope` documents apply here: set `namespace`, or give each a directory".to_owned());
        }
        Ok(first)
    }
}

/// Returns the documents of a file.
fn read(file: &File) -> Result<Vec<yaml::Document>, Problem> {
    let file_name = file.path.rsplit('/').next().unwrap_or_default();
    match KINDS.iter().find_map(|kind| Some((kind.name, file_name.strip_suffix(kind.suffix?)?))) {
        Some((kind, name)) => {
            let fields = codec::object(serde_json::json!({"kind": kind, "name": name, "text": file.text}));
            Ok(vec![yaml::Document { fields, line: 1, lines: BTreeMap::new() }])
        }
        None => yaml::parse(&file.text),
    }
}

pub(crate) fn check_field(kind: &Kind, name: &str, value: &Value) -> Result<(), String> {
    let is_known = kind.has_field(name) || kind.id_fields().contains(&name);
    let is_secret = !is_known && kind.message.get_field_by_name(name).is_some_and(|field| kind::is_secret(&field));
    let has_key = |text: &str| text.split("PRIVATE KEY-----").skip(1).any(|rest| rest.starts_with(char::is_whitespace));
    if is_secret || codec::texts(value).into_iter().any(has_key) {
        return Err(format!("`{name}` holds a secret, which a manifest must not: remove it"));
    }
    let names = kind.id_fields().iter().copied().chain(kind.fields.iter().map(|field| field.name()));
    if is_known { Ok(()) } else { Err(unknown("field", name, names)) }
}

fn parse_scope(path: &str, mut fields: Fields) -> Result<DeclaredScope, String> {
    const FIELDS: [&str; 3] = ["cluster", "namespace", "kinds"];
    if let Some(name) = fields.keys().find(|name| !FIELDS.contains(&name.as_str())) {
        return Err(unknown("field", name, FIELDS));
    }
    let namespace = match (fields.contains_key("namespace"), codec::text(&fields, "cluster")) {
        (true, "") => Some(take_namespace(&mut fields)?),
        (false, "true") => None,
        _ => return Err("a `Scope` has either `namespace: NAME` or `cluster: true`".to_owned()),
    };
    let kinds: Vec<String> = fields.get("kinds").into_iter().flat_map(codec::texts).map(str::to_owned).collect();
    if fields.contains_key("kinds") && kinds.is_empty() {
        return Err("`kinds` is empty: list some, or remove it for all kinds".to_owned());
    }
    let choices: Vec<_> = kinds::all_in(namespace.as_deref()).iter().map(|kind| kind.name).collect();
    if let Some(name) = kinds.iter().find(|name| !choices.contains(&name.as_str())) {
        return Err(unknown("kind", name, choices));
    }
    Ok(DeclaredScope { path: path.to_owned(), namespace, kinds })
}

fn take_namespace(fields: &mut Fields) -> Result<String, String> {
    let text = take_text(fields, "namespace")?;
    let name = NamespaceName::parse(text.strip_prefix("namespaces/").unwrap_or(&text));
    name.map(|name| name.to_string()).map_err(|error| error.to_string())
}

fn take_text(fields: &mut Fields, name: &str) -> Result<String, String> {
    match fields.shift_remove(name) {
        Some(Value::String(text)) => Ok(text),
        Some(_) => Err(format!("`{name}` must be text")),
        None if name == "kind" => Err("`kind` is missing: add it, or name a Sigma file NAME.sigma.yaml".to_owned()),
        None => Err(missing(name)),
    }
}

fn missing(field: &str) -> String {
    format!("`{field}` is missing")
}
