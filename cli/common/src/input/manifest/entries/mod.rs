//! Parses the manifest of `entry apply` and plans the changes that it requires.

pub mod spire;

use std::collections::BTreeMap;

use chancery_client::proto::ca::v1::{
    BatchWriteEntriesRequest, CreateEntryRequest, DeleteEntryRequest, Entry, UpdateEntryRequest,
};
use prost::Message as _;
use prost_types::{FieldMask, Timestamp};
use serde::{Deserialize, Deserializer, de::Error as _};
use types::limits::{ENTRY_BATCH_AUDIT_BYTES_MAX, ENTRY_BATCH_BYTES_MAX, ENTRY_BATCH_MAX, SVID_TTL_DEFAULT};
use types::{EntryName, Millis, NamespaceName};

use super::{Change, Changes, DeclaredDuration, check_owner, desired_labels, is_owned_by};
use crate::input::mesh_setting::MeshSetting;
use crate::input::values::{
    from_wire_duration, from_wire_time, parse_parent_agent, parse_rfc3339, short_name, to_wire_duration, to_wire_time,
};

/// The contents of an `entry apply` file.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Value of the owner label put on every entry. Entries that have this owner but are no longer declared can be
    /// pruned.
    pub owner: Option<String>,
    /// Default parent agent for entries that do not set one.
    parent_agent: Option<String>,
    /// The entries, by name.
    pub entries: BTreeMap<String, Option<DeclaredEntry>>,
}

/// The declared fields of one entry, named as in `entry describe -o yaml`.
#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, default)]
pub struct DeclaredEntry {
    /// Path of the SPIFFE ID. Defaults to /ns/NAMESPACE/NAME for a new entry.
    path: Option<String>,
    parent_agent: Option<String>,
    selectors: Option<Vec<String>>,
    svid_ttl: Option<DeclaredDuration>,
    dns_names: Option<Vec<String>>,
    hint: Option<String>,
    #[serde(deserialize_with = "deserialize_expiry")]
    expire_time: Option<Expiry>,
    /// The complete set of labels, which replaces the existing ones.
    labels: Option<BTreeMap<String, String>>,
    federates_with: Option<Vec<String>>,
    mesh: Option<MeshSetting>,
}

/// An entry's expiry time, or `None` if it never expires.
type Expiry = Option<Timestamp>;

fn deserialize_expiry<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Expiry>, D::Error> {
    let text = String::deserialize(deserializer)?;
    if text == "none" {
        return Ok(Some(None));
    }
    parse_rfc3339(&text).map(|time| Some(Some(to_wire_time(time)))).map_err(D::Error::custom)
}

/// A planned change to one entry.
#[derive(Debug)]
pub enum Step {
    /// Create a declared entry that does not exist.
    Create(Box<CreateEntryRequest>),
    /// Update the listed fields of an entry.
    Update(Box<UpdateEntryRequest>, Vec<Change>),
    /// Delete a registration entry that the manifest no longer declares, or that no agent serves.
    Delete(DeleteEntryRequest),
}

impl Step {
    /// Returns a step that deletes the entry only if its etag is unchanged.
    pub fn delete(Entry { name, etag, .. }: Entry) -> Self {
        Self::Delete(DeleteEntryRequest { name, etag, ..Default::default() })
    }
}

/// Plans the steps that make a namespace's entries match the manifest. Steps are ordered by name, with deletions last.
///
/// # Errors
/// Returns one message for each declared entry that cannot be applied.
pub fn plan(
    manifest: &Manifest,
    namespace: &NamespaceName,
    current: Vec<Entry>,
    prune: bool,
) -> Result<Vec<Step>, Vec<String>> {
    let mut current: BTreeMap<String, Entry> =
        current.into_iter().map(|entry| (short_name(&entry.name).to_owned(), entry)).collect();
    let (mut steps, mut errors) = (Vec::new(), Vec::new());
    let empty = DeclaredEntry::default();
    for (name, entry) in &manifest.entries {
        let entry = entry.as_ref().unwrap_or(&empty);
        let step = match current.remove(name) {
            None => entry.create(manifest, namespace, name).map(Some),
            Some(current) => entry.update(manifest, current),
        };
        match step {
            Ok(step) => steps.extend(step),
            Err(error) => errors.push(format!("{name}: {error}")),
        }
    }
    let undeclared =
        current.into_values().filter(|entry| prune && is_owned_by(&entry.labels, manifest.owner.as_deref()));
    steps.extend(undeclared.map(Step::delete));
    if errors.is_empty() { Ok(steps) } else { Err(errors) }
}

/// Bytes of punctuation that the audit record adds around each changed entry's name, path and parent.
const AUDIT_PUNCTUATION_BYTES: usize = 4;

/// Groups the steps, in order, into as few batches as the cluster's limits allow.
///
/// The cluster limits the size of a batch as encoded in the Raft log. This function measures the protobuf encoding,
/// which is larger, so a batch never exceeds that limit.
pub fn batches(namespace: &NamespaceName, steps: &[Step]) -> Vec<BatchWriteEntriesRequest> {
    let empty = || BatchWriteEntriesRequest { parent: format!("namespaces/{namespace}"), ..Default::default() };
    let (mut requests, mut batch, mut count, mut bytes, mut audit_bytes) = (Vec::new(), empty(), 0, 0, 0);
    for step in steps {
        // The batch's audit record lists the name, path and parent of each change.
        let path_and_parent_len =
            |entry: Option<&Entry>| entry.map_or(0, |entry| entry.path.len() + entry.parent_agent.len());
        let (length, step_audit_bytes) = match step {
            Step::Create(request) => {
                (request.encoded_len(), request.entry_id.len() + path_and_parent_len(request.entry.as_ref()))
            }
            Step::Update(request, _) => {
                let name = request.entry.as_ref().map_or(0, |entry| short_name(&entry.name).len());
                (request.encoded_len(), name + path_and_parent_len(request.entry.as_ref()))
            }
            Step::Delete(request) => (request.encoded_len(), short_name(&request.name).len()),
        };
        let step_audit_bytes = step_audit_bytes + AUDIT_PUNCTUATION_BYTES;
        let fits =
            bytes + length <= ENTRY_BATCH_BYTES_MAX && audit_bytes + step_audit_bytes <= ENTRY_BATCH_AUDIT_BYTES_MAX;
        if count == ENTRY_BATCH_MAX || (count > 0 && !fits) {
            requests.push(std::mem::replace(&mut batch, empty()));
            (count, bytes, audit_bytes) = (0, 0, 0);
        }
        match step {
            Step::Create(request) => batch.creates.push((**request).clone()),
            Step::Update(request, _) => batch.updates.push((**request).clone()),
            Step::Delete(request) => batch.deletes.push(request.clone()),
        }
        (count, bytes, audit_bytes) = (count + 1, bytes + length, audit_bytes + step_audit_bytes);
    }
    requests.extend((count > 0).then_some(batch));
    requests
}

impl DeclaredEntry {
    /// Returns the entry's parent agent or the manifest's default, or `None` if neither is set.
    fn parent(&self, manifest: &Manifest) -> Result<Option<String>, String> {
        let Some(text) = self.parent_agent.as_ref().or(manifest.parent_agent.as_ref()) else { return Ok(None) };
        parse_parent_agent(text).map(Some)
    }

    fn create(&self, manifest: &Manifest, namespace: &NamespaceName, name: &str) -> Result<Step, String> {
        let name = EntryName::parse(name).map_err(|error| error.to_string())?;
        let parent = self.parent(manifest)?;
        let entry = Entry {
            path: self.path.clone().unwrap_or_else(|| format!("/ns/{namespace}/{name}")),
            parent_agent: parent
                .ok_or("a new entry needs `parent_agent`: set it on the entry or at the top of the file")?,
            selectors: self.selectors.clone().unwrap_or_default(),
            svid_ttl: self
                .svid_ttl
                .filter(|DeclaredDuration(duration)| *duration != Millis::ZERO)
                .map(|DeclaredDuration(duration)| to_wire_duration(duration)),
            dns_names: self.dns_names.clone().unwrap_or_default(),
            hint: self.hint.clone().unwrap_or_default(),
            federates_with: self.federates_with.clone().unwrap_or_default(),
            mesh: self.mesh.unwrap_or_default().to_wire(),
            expire_time: self.expire_time.flatten(),
            labels: desired_labels(self.labels.as_ref(), BTreeMap::new(), manifest.owner.as_deref()),
            ..Entry::default()
        };
        Ok(Step::Create(Box::new(CreateEntryRequest {
            parent: format!("namespaces/{namespace}"),
            entry_id: name.to_string(),
            entry: Some(entry),
            ..Default::default()
        })))
    }

    /// Returns the update step, or `None` if the entry already matches.
    fn update(&self, manifest: &Manifest, current: Entry) -> Result<Option<Step>, String> {
        check_owner(&current.labels, manifest.owner.as_deref())?;
        let labels = desired_labels(self.labels.as_ref(), current.labels.clone(), manifest.owner.as_deref());
        let mut changes = Changes::default();
        let mut desired = current.clone();
        changes.diff_text("path", &mut desired.path, self.path.clone());
        changes.diff_text("parent_agent", &mut desired.parent_agent, self.parent(manifest)?);
        // Order does not matter, and the cluster stores these lists in its own order.
        let sorted = |list: &[String]| list.iter().cloned().collect::<std::collections::BTreeSet<_>>();
        // The cluster stores case-insensitive values in lowercase, so a difference in case is not a change.
        let lowercase = |list: &Vec<String>| list.iter().map(|text| text.to_ascii_lowercase()).collect::<Vec<_>>();
        let canonical = |selector: &String| {
            let is_hexadecimal = selector.starts_with("unix:sha256:") || selector.starts_with("container:id:");
            if is_hexadecimal { selector.to_ascii_lowercase() } else { selector.clone() }
        };
        let selectors = self.selectors.as_ref().map(|list| list.iter().map(canonical).collect::<Vec<_>>());
        let selectors = selectors.filter(|new| sorted(new) != sorted(&current.selectors));
        changes.diff_list("selectors", &mut desired.selectors, selectors);
        let ttl = current.svid_ttl.as_ref().map_or(Millis::ZERO, from_wire_duration);
        let duration = self.svid_ttl.map(|DeclaredDuration(duration)| {
            DeclaredDuration(if duration == Millis::ZERO { SVID_TTL_DEFAULT } else { duration })
        });
        changes.diff_duration("svid_ttl", ttl, duration);
        let normalize =
            |list: &Vec<String>| list.iter().map(|name| types::host_name::normalize(name)).collect::<Vec<_>>();
        changes.diff_list("dns_names", &mut desired.dns_names, self.dns_names.as_ref().map(normalize));
        changes.diff_text("hint", &mut desired.hint, self.hint.clone());
        let trust_domains =
            self.federates_with.as_ref().map(lowercase).filter(|new| sorted(new) != sorted(&current.federates_with));
        changes.diff_list("federates_with", &mut desired.federates_with, trust_domains);
        let current_mesh = MeshSetting::from_wire(current.mesh());
        if let Some(mesh) = self.mesh.filter(|mesh| *mesh != current_mesh) {
            changes.add("mesh", "mesh", current_mesh.as_str().to_owned(), mesh.as_str().to_owned());
            desired.mesh = mesh.to_wire();
        }
        let display = |expiry: &Expiry| {
            expiry.as_ref().map_or_else(|| "none".to_owned(), |expiry| from_wire_time(expiry).to_rfc3339())
        };
        if let Some(expiry) = self.expire_time.filter(|expiry| *expiry != current.expire_time) {
            changes.add("expire_time", "expire_time", display(&current.expire_time), display(&expiry));
            desired.expire_time = expiry;
        }
        changes.diff_labels(&current.labels, &labels);
        if changes.list.is_empty() {
            return Ok(None);
        }
        desired.svid_ttl = duration.map(|DeclaredDuration(duration)| to_wire_duration(duration)).or(current.svid_ttl);
        desired.labels = labels;
        // The entry carries the etag that was read, so a concurrent change makes the update fail.
        let request = UpdateEntryRequest {
            entry: Some(desired),
            update_mask: Some(FieldMask { paths: changes.paths }),
            ..Default::default()
        };
        Ok(Some(Step::Update(Box::new(request), changes.list)))
    }
}

impl Changes {
    fn diff_text(&mut self, field: &str, current: &mut String, desired: Option<String>) {
        let display = |text: &str| if text.is_empty() { "none".to_owned() } else { text.to_owned() };
        if let Some(desired) = desired.filter(|desired| desired != current) {
            self.add(field, field, display(current), display(&desired));
            *current = desired;
        }
    }

    fn diff_list(&mut self, field: &str, current: &mut Vec<String>, desired: Option<Vec<String>>) {
        let display = |list: &[String]| if list.is_empty() { "none".to_owned() } else { list.join(" ") };
        if let Some(desired) = desired.filter(|desired| desired != current) {
            self.add(field, field, display(current), display(&desired));
            *current = desired;
        }
    }
}

#[cfg(test)]
mod tests;
