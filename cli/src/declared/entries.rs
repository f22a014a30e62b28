//! Registrations as a file declares them.

use std::collections::BTreeMap;

use chancery_client::proto::ca::v1::{
    BatchWriteEntriesRequest, CreateEntryRequest, DeleteEntryRequest, Entry, UpdateEntryRequest,
};
use prost::Message as _;
use prost_types::{FieldMask, Timestamp};
use serde::{Deserialize, Deserializer, de::Error as _};
use types::limits::{ENTRY_BATCH_BYTES_MAX, ENTRY_BATCH_MAX, ENTRY_BATCH_NAMED_BYTES_MAX, SVID_TTL_DEFAULT};
use types::{EntryName, Millis, NamespaceName};

use super::{Change, Changes, Length, all_labels, check_owner, is_own};
use crate::values::{
    from_wire_duration, from_wire_time, parent_agent, rfc3339_time, short, to_wire_duration, to_wire_time,
};

/// A file.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct Declared {
    /// Whose entries these are: every one of them is labelled with it, and what is labelled and not declared any more can be pruned.
    pub(crate) owner: Option<String>,
    /// The agent of those entries that name none.
    parent_agent: Option<String>,
    /// By name.
    pub(crate) entries: BTreeMap<String, Option<DeclaredEntry>>,
}

/// What a file says of an entry, in the fields of `entry describe -o yaml`.
#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct DeclaredEntry {
    /// Of the SPIFFE ID; /ns/NAMESPACE/NAME when it is new and the file does not say.
    path: Option<String>,
    parent_agent: Option<String>,
    selectors: Option<Vec<String>>,
    svid_ttl: Option<Length>,
    dns_names: Option<Vec<String>>,
    hint: Option<String>,
    #[serde(deserialize_with = "end")]
    expire_time: Option<End>,
    /// All of them.
    labels: Option<BTreeMap<String, String>>,
    federates_with: Option<Vec<String>>,
}

/// When an entry ends; none: by itself never.
type End = Option<Timestamp>;

fn end<'de, D: Deserializer<'de>>(from: D) -> Result<Option<End>, D::Error> {
    let text = String::deserialize(from)?;
    if text == "none" {
        return Ok(Some(None));
    }
    rfc3339_time(&text).map(|time| Some(Some(to_wire_time(time)))).map_err(D::Error::custom)
}

/// What has to be done about one entry.
#[derive(Debug)]
pub(crate) enum Step {
    Create(Box<CreateEntryRequest>),
    Update(Box<UpdateEntryRequest>, Vec<Change>),
    /// It is not declared any more, or nobody delivers it.
    Delete(DeleteEntryRequest),
}

impl Step {
    /// Deletes the entry as it was seen: one that has changed since stays.
    pub(crate) fn delete(Entry { name, etag, .. }: Entry) -> Self {
        Self::Delete(DeleteEntryRequest { name, etag, ..DeleteEntryRequest::default() })
    }
}

/// What has to be done for the entries of a namespace to be as declared: by name, those that are no longer declared last.
///
/// # Errors
/// What the file asks for and can never be, of all entries at once.
pub(crate) fn plan(
    declared: &Declared,
    namespace: &NamespaceName,
    held: Vec<Entry>,
    prune: bool,
) -> Result<Vec<Step>, Vec<String>> {
    let mut held: BTreeMap<String, Entry> =
        held.into_iter().map(|entry| (short(&entry.name).to_owned(), entry)).collect();
    let (mut steps, mut wrong) = (Vec::new(), Vec::new());
    let nothing = DeclaredEntry::default();
    for (name, entry) in &declared.entries {
        let entry = entry.as_ref().unwrap_or(&nothing);
        let step = match held.remove(name) {
            None => entry.create(declared, namespace, name).map(Some),
            Some(held) => entry.update(declared, held),
        };
        match step {
            Ok(step) => steps.extend(step),
            Err(why) => wrong.push(format!("{name}: {why}")),
        }
    }
    let left = held.into_values().filter(|entry| prune && is_own(&entry.labels, declared.owner.as_deref()));
    steps.extend(left.map(Step::delete));
    if wrong.is_empty() { Ok(steps) } else { Err(wrong) }
}

/// What a record puts around the name, path and parent of a changed entry.
const PUNCTUATION: usize = 4;

/// The steps in their order, in as few batches as the cluster takes. On the wire each is longer than in the log, where its length counts.
pub(crate) fn batches(namespace: &NamespaceName, steps: &[Step]) -> Vec<BatchWriteEntriesRequest> {
    let empty = || BatchWriteEntriesRequest { parent: format!("namespaces/{namespace}"), ..Default::default() };
    let (mut full, mut last, mut count, mut bytes, mut named) = (Vec::new(), empty(), 0, 0, 0);
    for step in steps {
        // Its record names each change, with path and parent.
        let names = |entry: Option<&Entry>| entry.map_or(0, |entry| entry.path.len() + entry.parent_agent.len());
        let (length, naming) = match step {
            Step::Create(request) => (request.encoded_len(), request.entry_id.len() + names(request.entry.as_ref())),
            Step::Update(request, _) => {
                let name = request.entry.as_ref().map_or(0, |entry| short(&entry.name).len());
                (request.encoded_len(), name + names(request.entry.as_ref()))
            }
            Step::Delete(request) => (request.encoded_len(), short(&request.name).len()),
        };
        let naming = naming + PUNCTUATION;
        let fits = bytes + length <= ENTRY_BATCH_BYTES_MAX && named + naming <= ENTRY_BATCH_NAMED_BYTES_MAX;
        if count == ENTRY_BATCH_MAX || (count > 0 && !fits) {
            full.push(std::mem::replace(&mut last, empty()));
            (count, bytes, named) = (0, 0, 0);
        }
        match step {
            Step::Create(request) => last.creates.push((**request).clone()),
            Step::Update(request, _) => last.updates.push((**request).clone()),
            Step::Delete(request) => last.deletes.push(request.clone()),
        }
        (count, bytes, named) = (count + 1, bytes + length, named + naming);
    }
    full.extend((count > 0).then_some(last));
    full
}

impl DeclaredEntry {
    /// None: the file does not say.
    fn parent(&self, declared: &Declared) -> Result<Option<String>, String> {
        let Some(typed) = self.parent_agent.as_ref().or(declared.parent_agent.as_ref()) else { return Ok(None) };
        parent_agent(typed).map(Some)
    }

    fn create(&self, declared: &Declared, namespace: &NamespaceName, name: &str) -> Result<Step, String> {
        let name = EntryName::parse(name).map_err(|error| error.to_string())?;
        let parent = self.parent(declared)?;
        let entry = Entry {
            path: self.path.clone().unwrap_or_else(|| format!("/ns/{namespace}/{name}")),
            parent_agent: parent.ok_or("it is new and names no `parent_agent`, nor does the top of the file")?,
            selectors: self.selectors.clone().unwrap_or_default(),
            svid_ttl: self
                .svid_ttl
                .filter(|Length(length)| *length != Millis::ZERO)
                .map(|Length(length)| to_wire_duration(length)),
            dns_names: self.dns_names.clone().unwrap_or_default(),
            hint: self.hint.clone().unwrap_or_default(),
            federates_with: self.federates_with.clone().unwrap_or_default(),
            expire_time: self.expire_time.flatten(),
            labels: all_labels(self.labels.as_ref(), BTreeMap::new(), declared.owner.as_deref()),
            ..Entry::default()
        };
        Ok(Step::Create(Box::new(CreateEntryRequest {
            parent: format!("namespaces/{namespace}"),
            entry_id: name.to_string(),
            entry: Some(entry),
            ..CreateEntryRequest::default()
        })))
    }

    /// None when it is as declared.
    fn update(&self, declared: &Declared, held: Entry) -> Result<Option<Step>, String> {
        check_owner(&held.labels, declared.owner.as_deref())?;
        let labels = all_labels(self.labels.as_ref(), held.labels.clone(), declared.owner.as_deref());
        let mut changes = Changes::default();
        let mut wanted = held.clone();
        changes.text("path", &mut wanted.path, self.path.clone());
        changes.text("parent_agent", &mut wanted.parent_agent, self.parent(declared)?);
        // Which order they are written in does not matter, and the cluster has its own.
        let sorted = |list: &[String]| list.iter().cloned().collect::<std::collections::BTreeSet<_>>();
        // The cluster stores case-insensitive values in lowercase, so a difference in case is not a change.
        let lowercase = |list: &Vec<String>| list.iter().map(|text| text.to_ascii_lowercase()).collect::<Vec<_>>();
        let canonical = |selector: &String| {
            let is_hexadecimal = selector.starts_with("unix:sha256:") || selector.starts_with("container:id:");
            if is_hexadecimal { selector.to_ascii_lowercase() } else { selector.clone() }
        };
        let selectors = self.selectors.as_ref().map(|list| list.iter().map(canonical).collect::<Vec<_>>());
        let selectors = selectors.filter(|new| sorted(new) != sorted(&held.selectors));
        changes.list("selectors", &mut wanted.selectors, selectors);
        let ttl = held.svid_ttl.as_ref().map_or(Millis::ZERO, from_wire_duration);
        let length =
            self.svid_ttl.map(|Length(length)| Length(if length == Millis::ZERO { SVID_TTL_DEFAULT } else { length }));
        changes.length("svid_ttl", ttl, length);
        changes.list("dns_names", &mut wanted.dns_names, self.dns_names.as_ref().map(lowercase));
        changes.text("hint", &mut wanted.hint, self.hint.clone());
        let others =
            self.federates_with.as_ref().map(lowercase).filter(|new| sorted(new) != sorted(&held.federates_with));
        changes.list("federates_with", &mut wanted.federates_with, others);
        let words = |end: &End| end.as_ref().map_or_else(|| "none".to_owned(), |end| from_wire_time(end).to_rfc3339());
        if let Some(end) = self.expire_time.filter(|end| *end != held.expire_time) {
            changes.add("expire_time", "expire_time", words(&held.expire_time), words(&end));
            wanted.expire_time = end;
        }
        changes.labels(&held.labels, &labels);
        if changes.list.is_empty() {
            return Ok(None);
        }
        wanted.svid_ttl = length.map(|Length(length)| to_wire_duration(length)).or(held.svid_ttl);
        wanted.labels = labels;
        // What is changed is what was seen: its etag goes along.
        let request = UpdateEntryRequest {
            entry: Some(wanted),
            update_mask: Some(FieldMask { paths: changes.paths }),
            ..UpdateEntryRequest::default()
        };
        Ok(Some(Step::Update(Box::new(request), changes.list)))
    }
}

impl Changes {
    fn text(&mut self, field: &str, held: &mut String, wanted: Option<String>) {
        let words = |text: &str| if text.is_empty() { "none".to_owned() } else { text.to_owned() };
        if let Some(wanted) = wanted.filter(|wanted| wanted != held) {
            self.add(field, field, words(held), words(&wanted));
            *held = wanted;
        }
    }

    fn list(&mut self, field: &str, held: &mut Vec<String>, wanted: Option<Vec<String>>) {
        let words = |list: &[String]| if list.is_empty() { "none".to_owned() } else { list.join(" ") };
        if let Some(wanted) = wanted.filter(|wanted| wanted != held) {
            self.add(field, field, words(held), words(&wanted));
            *held = wanted;
        }
    }
}

#[cfg(test)]
#[path = "entries_tests.rs"]
mod tests;
