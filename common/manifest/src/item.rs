//! Reads and changes one resource at a time, for the console's forms.

use prost_reflect::{FieldDescriptor, Kind as Type};
use proto::descriptors::{self, comment};
use serde_json::Value;
use types::{Action, Refusal};

use crate::change::{Change, Edit};
use crate::codec::{self, DURATION, Fields, TIMESTAMP};
use crate::kind::{self, Kind, Naming, Status};
use crate::kinds::KINDS;
use crate::live::{self, Cluster, Resource};
use crate::step::{self, Step};
use crate::{documents, yaml};

/// A resource that the API returned. It has settings if manifests know its kind.
pub struct Item {
    /// Its fields as a manifest would write them, without secrets.
    pub fields: serde_json::Map<String, Value>,
    /// Its etag, or else that of its list. Empty if neither has one.
    pub etag: String,
    declarable: Option<(&'static Kind, Resource)>,
}

/// A field of an [`Item`] that can be changed.
pub struct Setting {
    /// The field's name in the API.
    pub name: String,
    /// The current value. A list has one item on each line, and a mapping is YAML.
    pub text: String,
    /// The field's description and syntax.
    pub help: String,
    /// All possible values, or none if the value is free text.
    pub choices: Vec<String>,
    /// Whether the value can have several lines.
    pub is_multiline: bool,
}

impl Item {
    /// Calls a `List` or `Get` action. `values` sets the request's fields by name, and unknown names are ignored.
    /// Returns the resources, and the token of the next page.
    ///
    /// # Errors
    /// Fails if the call does.
    pub async fn read(cluster: &dyn Cluster, action: Action, values: Value) -> Result<(Vec<Self>, String), Refusal> {
        let response = live::read(cluster, action, codec::object(values)).await?;
        let output = descriptors::method(action.as_str()).map(|method| method.output());
        let is_items = |field: &FieldDescriptor| field.is_list() && field.kind().as_message().is_some();
        let list = output.as_ref().and_then(|output| output.fields().find(is_items));
        let (descriptor, messages) = match list.filter(|_| action.name().starts_with("List")) {
            Some(list) => {
                let messages = codec::items(&response, list.name()).iter().filter_map(Value::as_object);
                (list.kind().as_message().cloned(), messages.collect::<Vec<_>>())
            }
            None => (output, vec![&response]),
        };
        let is_secret = |name: &str| {
            descriptor.as_ref().and_then(|message| message.get_field_by_name(name)).is_some_and(|f| kind::is_secret(&f))
        };
        let item = |message: &Fields| {
            let mut fields = message.clone();
            fields.retain(|name, _| !is_secret(name));
            let etag = codec::text(if message.contains_key("etag") { message } else { &response }, "etag").to_owned();
            let kind = KINDS.iter().find(|kind| Some(&kind.message) == descriptor.as_ref());
            Self { fields, etag, declarable: kind.map(|kind| (kind, Resource::new(kind, message))) }
        };
        Ok((messages.into_iter().map(item).collect(), codec::text(&response, "next_page_token").to_owned()))
    }

    /// Returns a text field, or an empty text.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        codec::text(&self.fields, name)
    }

    /// Returns the action that changes the settings, if they can be changed.
    #[must_use]
    pub fn update_action(&self) -> Option<Action> {
        self.editable().map(|(kind, _)| kind.update.action)
    }

    /// Returns the fields that can be changed.
    #[must_use]
    pub fn settings(&self) -> Vec<Setting> {
        let Some((kind, old)) = self.editable() else { return Vec::new() };
        mutable_fields(kind).map(|field| setting(field, old.fields.get(field.name()))).collect()
    }

    /// Returns the request that gives the settings the texts in `input`, and its diff, or `None` if nothing changes.
    /// A setting for which `input` has no new text keeps its exact value. The request has the item's etag.
    ///
    /// # Errors
    /// Fails with a message for the user if a text is invalid, or if the resource cannot be changed.
    pub fn update(&self, input: impl Fn(&str) -> Option<String>) -> Result<Option<(Step, Change)>, String> {
        let (kind, old) = self.editable().ok_or("this resource cannot be edited")?;
        let id = kind.id(&old.message);
        let mut fields = old.fields.clone();
        // Browsers change the line endings of every text, and drop a leading one.
        let unix = |text: &str| text.replace("\r\n", "\n").replace('\r', "\n");
        for field in mutable_fields(kind) {
            let name = field.name();
            let shown = unix(&setting(field, old.fields.get(field.name())).text);
            if let Some(text) = input(name).map(|text| unix(&text)).filter(|text| text.trim() != shown.trim()) {
                let value =
                    parse(field, &text).map_err(|(line, problem)| format!("`{name}`, line {line}: {problem}"))?;
                documents::check_field(kind, name, &value)?;
                fields.insert(name.to_owned(), value);
            }
        }
        fields.retain(|_, value| !value.is_null());
        let fields = kind.canonical(fields, &id)?;
        let Some(edit) = Edit::set(kind, id, Some(old.clone()), fields)? else { return Ok(None) };
        let step = if kind.update.action == Action::ApplyPolicies {
            Step::new(kind, std::slice::from_ref(&edit), &self.etag)?
        } else {
            let mut request = step::request(kind, &edit);
            request.extend(kind.update.has_field("etag").then(|| ("etag".to_owned(), Value::from(self.etag.as_str()))));
            Step { action: kind.update.action, request: kind.update.encode(&request)? }
        };
        Ok(Some((step, edit.to_change(kind, 0))))
    }

    /// Excludes what manifests leave alone. For example, an update would make a temporary role binding permanent.
    fn editable(&self) -> Option<(&'static Kind, &Resource)> {
        let (kind, old) = self.declarable.as_ref()?;
        let is_declarable = matches!(old.status, Status::Managed | Status::Kept(_) | Status::BuiltIn);
        (is_declarable || kind.name == "Entry").then_some((*kind, old))
    }
}

fn mutable_fields(kind: &Kind) -> impl Iterator<Item = &FieldDescriptor> {
    let selectable = comment(&format!("{}.update_mask", kind.update.input.full_name()));
    kind.fields.iter().filter(move |field| {
        let is_fixed = comment(field.full_name()).contains("Immutable")
            || (kind.naming == Naming::Binding && kind.required.contains(&field.name()));
        !is_fixed && (selectable.is_empty() || selectable.contains(&format!("`{}`", field.name())))
    })
}

fn is_mapping(field: &FieldDescriptor) -> bool {
    field.kind().as_message().is_some_and(|message| ![DURATION, TIMESTAMP].contains(&message.full_name()))
}

fn setting(field: &FieldDescriptor, value: Option<&Value>) -> Setting {
    let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let lines: Vec<String> = match value {
        Some(Value::Object(fields)) => fields.iter().flat_map(|(key, value)| yaml::lines(key, value, false)).collect(),
        Some(Value::Array(items)) => items.iter().map(plain).collect(),
        None if field.kind() == Type::Bool => vec!["false".to_owned()],
        other => other.map(plain).into_iter().collect(),
    };
    let values = field.kind().as_enum().map(codec::enum_names).unwrap_or_default();
    let values: Vec<String> = values.into_iter().map(|(_, name)| name).collect();
    let syntax = match field.kind() {
        Type::Enum(_) if field.is_list() => format!(" One on each line, from `{}`.", values.join("`, `")),
        _ if field.is_list() => " One on each line.".to_owned(),
        _ if field.is_map() => " One `name: value` on each line.".to_owned(),
        Type::Message(message) if message.full_name() == DURATION => " Use d, h, m or s, as in `1h30m`.".to_owned(),
        Type::Message(message) if message.full_name() == TIMESTAMP => " Write it like `2030-01-31T00:00:00Z`.".into(),
        Type::Message(message) => {
            let names: Vec<String> = message.fields().map(|field| field.name().to_owned()).collect();
            format!(" One `name: value` on each line, with the names `{}`.", names.join("`, `"))
        }
        _ => String::new(),
    };
    let choices = match field.kind() {
        Type::Bool => vec!["false".to_owned(), "true".to_owned()],
        Type::Enum(_) if !field.is_list() => std::iter::once(String::new()).chain(values).collect(),
        _ => Vec::new(),
    };
    let name = field.name().to_owned();
    let text = lines.join("\n");
    let is_multiline = field.is_list() || is_mapping(field) || name == "text" || text.contains(['\n', '\r']);
    Setting { name, text, help: format!("{}{syntax}", comment(field.full_name())), choices, is_multiline }
}

/// The reverse of [`setting`]. An empty text unsets the field.
fn parse(field: &FieldDescriptor, text: &str) -> Result<Value, yaml::Problem> {
    Ok(match text.trim() {
        _ if field.is_list() => text.lines().map(str::trim).filter(|line| !line.is_empty()).collect(),
        "" => Value::Null,
        _ if is_mapping(field) => match yaml::parse(text).as_deref() {
            Ok([document]) => document.fields.clone().into(),
            Err(problem) if text.contains(": ") => return Err(problem.clone()),
            _ => return Err((1, "write one `name: value` on each line".to_owned())),
        },
        line if !text.contains('\n') => line.into(),
        _ => text.into(),
    })
}
