//! Derives the diff that an approver sees from stored requests and the live cluster.
//!
//! A request is shown as a diff only if planning that diff gives exactly its bytes, so the diff leaves out nothing that
//! it does. Any other request is shown whole.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use types::{Action, Reason};

use crate::change::{Change, Edit, Operation};
use crate::codec::{self, Fields};
use crate::kind::{self, Id, Kind, Method};
use crate::kinds::KINDS;
use crate::live::{self, Cluster, Listing};
use crate::step::{self, ENTRY_LISTS, Step};
use crate::yaml;

/// Names what a request acts on, for a list of approvals. `request` is in the JSON mapping of protobuf.
#[must_use]
pub fn request_target(request: &Value) -> Option<String> {
    const NAMES: [&str; 11] = [
        "name",
        "spiffeId",
        "serial",
        "principal",
        "operatorId",
        "groupId",
        "namespaceId",
        "agentId",
        "path",
        "trustDomain",
        "key",
    ];
    let field = |message: &Value, name: &str| message.get(name)?.as_str().map(str::to_owned);
    if let Some(binding) = request.get("binding") {
        let [role, principal, scope] =
            ["role", "principal", "scope"].map(|name| field(binding, name).unwrap_or_default());
        return Some(format!("{role} for {principal} in {scope}"));
    }
    let child = |(id, collection): (&str, &str)| {
        Some(format!("{}/{collection}/{}", field(request, "parent")?, field(request, id)?))
    };
    let name = |message: &Value| NAMES.into_iter().find_map(|name| field(message, name));
    [("keyId", "keys"), ("aliasId", "aliases"), ("entryId", "entries")]
        .into_iter()
        .find_map(child)
        .or_else(|| name(request))
        .or_else(|| field(request, "parent"))
        .or_else(|| request.as_object()?.values().find_map(name))
        .or_else(|| (field(request, "kind")? == "JOIN_TOKEN_KIND_NODE").then(|| "a new node".to_owned()))
}

/// Returns what the steps would change: for a plan, its diff. A step that has already run is shown whole.
pub async fn review(cluster: &dyn Cluster, steps: &[Step]) -> Vec<Change> {
    let mut listings = BTreeMap::new();
    let mut changed = BTreeSet::new();
    let mut changes = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let mut shown = None;
        if let Some((kind, items)) = decode(step) {
            let namespace = items.first().and_then(|item| item.id.namespace.clone());
            let listing = match listings.entry((kind.name, namespace.clone())) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(match live::list(cluster, kind, namespace.as_deref()).await {
                    // An earlier step may create the namespace.
                    Err(refusal) if refusal.reason == Reason::NotFound => Some(Listing::default()),
                    result => result.ok(),
                }),
            };
            // After an earlier step has changed a resource, a diff against the cluster would be wrong.
            let repeated = items.iter().filter(|item| !changed.insert((kind.name, item.id.clone()))).count();
            let edits = listing.as_ref().filter(|_| repeated == 0).and_then(|list| reproduce(kind, items, list, step));
            shown = edits.map(|edits| edits.iter().map(|edit| edit.to_change(kind, index)).collect());
        }
        changes.extend(shown.unwrap_or_else(|| vec![whole_request(step, index)]));
    }
    changes
}

/// What a request says about one resource.
struct Item {
    id: Id,
    /// The request's own values and those of the resource in it. `None` for a deletion.
    values: Option<Fields>,
}

fn decode(step: &Step) -> Option<(&'static Kind, Vec<Item>)> {
    let is_called = |method: &&Method| method.action == step.action;
    let (kind, method) = KINDS.iter().find_map(|kind| Some((kind, kind.methods().find(is_called)?)))?;
    let request = method.decode(&step.request)?;
    let item = |method: &Method, request: &Fields| {
        let body = method.body(&kind.message).and_then(|field| request.get(field.name())?.as_object());
        let values: Fields = body.into_iter().flatten().chain(request).map(|(k, v)| (k.clone(), v.clone())).collect();
        let is_deletion = kind.delete.as_ref().is_some_and(|delete| delete.action == method.action);
        Item { id: kind.id(&values), values: Some(values).filter(|_| !is_deletion) }
    };
    let mut items = Vec::new();
    match step.action {
        Action::ApplyPolicies => {
            let changes = request.get("changes")?.as_object()?;
            let namespace = kind::namespace_of(codec::text(&request, "parent"));
            let id = |name: &str| Id { namespace: namespace.clone(), name: name.to_owned() };
            for name in codec::items(changes, "delete") {
                items.push(Item { id: id(name.as_str()?), values: None });
            }
            for (name, text) in changes.get("set").and_then(Value::as_object).into_iter().flatten() {
                items.push(Item { id: id(name), values: Some(codec::object(json!({"text": text}))) });
            }
        }
        Action::BatchWriteEntries => {
            for (list, operation) in ENTRY_LISTS {
                let requests = codec::items(&request, list).iter().filter_map(Value::as_object);
                items.extend(requests.map(|request| item(step::method(kind, operation), request)));
            }
        }
        _ => items.push(item(method, &request)),
    }
    Some((kind, items))
}

/// Returns the edits for which the planner would send exactly `step`, if there are any.
fn reproduce(kind: &Kind, items: Vec<Item>, listing: &Listing, step: &Step) -> Option<Vec<Edit>> {
    let edit = |Item { id, values }| {
        let old = listing.resources.get(&id).cloned();
        let Some(values) = values else { return Some(Edit::delete(id, old?)) };
        let method = if old.is_some() { &kind.update } else { &kind.create };
        let mask = values.get("update_mask").map(codec::texts);
        let has_body = method.body(&kind.message).is_some();
        let is_set = |name: &str| mask.as_ref().map_or(has_body || method.has_field(name), |mask| mask.contains(&name));
        let value = |name: &str| if is_set(name) { values.get(name) } else { old.as_ref()?.fields.get(name) }.cloned();
        let names = kind.fields.iter().map(|field| field.name());
        let mut fields: Fields = names.filter_map(|name| Some((name.to_owned(), value(name)?))).collect();
        (kind.from_request)(&mut fields, &values);
        let fields = kind.canonical(fields, &id).ok()?;
        Edit::set(kind, id, old, fields).ok()?
    };
    let mut edits: Vec<Edit> = items.into_iter().map(edit).collect::<Option<_>>()?;
    edits.sort_by_key(|edit| std::cmp::Reverse(edit.operation()));
    (Step::new(kind, &edits, &listing.etag).ok()? == *step).then_some(edits)
}

fn whole_request(step: &Step, index: usize) -> Change {
    let request = proto::descriptors::request_to_json(step.action.as_str(), &step.request);
    let request = request.unwrap_or_else(|| json!({"undecodable_request": STANDARD.encode(&step.request)}));
    let fields = codec::object(request);
    let lines = fields.iter().flat_map(|(name, value)| yaml::lines(name, value, true));
    Change {
        step: index,
        operation: Operation::Call,
        kind: step.action.as_str().to_owned(),
        name: String::new(),
        file: String::new(),
        diff: lines.map(|line| format!("+ {line}")).collect(),
    }
}
