//! Builds the requests that make edits. Equal edits always give equal bytes, because an approval covers their hash.

use serde_json::{Value, json};
use types::Action;
use types::limits::{ENTRY_BATCH_AUDIT_BYTES_MAX, ENTRY_BATCH_BYTES_MAX, ENTRY_BATCH_MAX};

use crate::change::{Edit, Operation};
use crate::codec::{self, Fields};
use crate::kind::{self, Kind, Method, Naming};

/// The lists of a `BatchWriteEntriesRequest`, in the order in which the cluster applies them.
pub(crate) const ENTRY_LISTS: [(&str, Operation); 3] =
    [("deletes", Operation::Delete), ("updates", Operation::Update), ("creates", Operation::Create)];

/// One request of a plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The RPC.
    pub action: Action,
    /// The encoded request, without a request ID.
    pub request: Vec<u8>,
}

impl Step {
    /// Builds a step that calls `action`. `values` sets the request's fields by name, and unknown names are ignored.
    ///
    /// # Errors
    /// Fails if a value does not fit its field.
    pub fn call(action: Action, values: serde_json::Map<String, Value>) -> Result<Self, String> {
        Ok(Self { action, request: kind::encode_request(action, values)? })
    }

    /// Returns the request to send, with its idempotency key.
    #[must_use]
    pub fn with_request_id(&self, id: &str) -> Vec<u8> {
        let mut request = self.request.clone();
        let method = proto::descriptors::method(self.action.as_str());
        if let Some(field) = method.and_then(|method| method.input().get_field_by_name("request_id")) {
            prost::encoding::string::encode(field.number(), &id.to_owned(), &mut request);
        }
        request
    }

    /// Builds the step for one edit, or for a batch of edits in one namespace. `etag` is that of their list.
    pub(crate) fn new(kind: &Kind, edits: &[Edit], etag: &str) -> Result<Self, String> {
        let first = edits.first().ok_or("a step needs a change")?;
        let parent = kind::parent(first.id.namespace.as_deref());
        let (method, request) = match &kind.batch {
            None => (method(kind, first.operation()), request(kind, first)),
            Some(batch) if batch.action == Action::ApplyPolicies => {
                let text = |edit: &Edit| Some((edit.id.name.clone(), codec::text(edit.new.as_ref()?, "text").into()));
                let set: Fields = edits.iter().filter_map(text).collect();
                let delete: Vec<_> = edits.iter().filter(|edit| edit.new.is_none()).map(|edit| &edit.id.name).collect();
                (
                    batch,
                    codec::object(json!({"parent": parent, "changes": {"set": set, "delete": delete}, "etag": etag})),
                )
            }
            Some(batch) => {
                let mut lists = codec::object(json!({"parent": parent}));
                for (list, operation) in ENTRY_LISTS {
                    let edits = edits.iter().filter(|edit| edit.operation() == operation);
                    lists.insert(list.into(), edits.map(|edit| request(kind, edit)).collect());
                }
                (batch, lists)
            }
        };
        Ok(Self { action: method.action, request: method.encode(&request)? })
    }
}

/// Returns how many writes of entries, from the first, go in one batch: at least one. For each, `sizes` has an upper
/// bound on its encoded size, and the length of its name, path and parent, which the audit record lists.
pub fn entry_batch_len(sizes: impl Iterator<Item = (usize, usize)>) -> usize {
    const AUDIT_PUNCTUATION_BYTES: usize = 4;
    let mut bytes = 0;
    let mut audit_bytes = 0;
    let fits = |(size, listed): &(usize, usize)| {
        bytes += size;
        audit_bytes = audit_bytes + listed + AUDIT_PUNCTUATION_BYTES;
        bytes <= ENTRY_BATCH_BYTES_MAX && audit_bytes <= ENTRY_BATCH_AUDIT_BYTES_MAX
    };
    sizes.take(ENTRY_BATCH_MAX).take_while(fits).count().max(1)
}

/// Returns how many of `edits`, from the first, the next step makes.
pub(crate) fn batch_len(kind: &Kind, edits: &[Edit]) -> usize {
    match kind.batch.as_ref().map(|batch| batch.action) {
        None => 1,
        Some(Action::ApplyPolicies) => edits.len(),
        Some(_) => entry_batch_len(edits.iter().map(|edit| {
            let length = |name: &str| edit.new.as_ref().map_or(0, |new| codec::text(new, name).len());
            // The JSON is longer than the encoded entry.
            let size = Value::from(request(kind, edit)).to_string().len();
            (size, edit.id.name.len() + length("path") + length("parent_agent"))
        })),
    }
}

/// Returns the RPC that makes one change. The planner deletes only resources whose kind has an RPC for that.
pub(crate) fn method(kind: &Kind, operation: Operation) -> &Method {
    match (operation, &kind.delete) {
        (Operation::Delete, Some(delete)) => delete,
        (Operation::Create, _) => &kind.create,
        _ => &kind.update,
    }
}

/// Collects every value that a request for this edit could need, and puts each where the request has a field for it.
pub(crate) fn request(kind: &Kind, edit: &Edit) -> Fields {
    let method = method(kind, edit.operation());
    let empty = Fields::new();
    let body_field = method.body(&kind.message);
    let old = edit.old.as_ref().map_or(&empty, |old| &old.message);
    let mut values = edit.new.clone().unwrap_or_default();
    if method.has_field("update_mask") {
        let paths = edit.changed_fields();
        values.retain(|name, _| body_field.is_some() || paths.contains(&name.as_str()));
        values.insert("update_mask".into(), json!({"paths": paths}));
    }
    let name_field = if let Naming::Field(field) = kind.naming { field } else { "name" };
    values.insert(name_field.into(), kind.full_name(&edit.id).into());
    values.insert(kind::id_field(kind.name), edit.id.name.as_str().into());
    values.insert("parent".into(), kind::parent(edit.id.namespace.as_deref()).into());
    values.insert("etag".into(), codec::text(old, "etag").into());
    (kind.to_request)(&mut values, old);
    let (mut request, mut body): (Fields, Fields) = values.into_iter().partition(|(name, _)| method.has_field(name));
    if let Some(field) = body_field {
        body.retain(|name, _| kind.message.get_field_by_name(name).is_some());
        request.insert(field.name().into(), body.into());
    }
    request
}
