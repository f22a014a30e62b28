//! Changes registration entries in batches, for `entry import`, `entry prune` and `migrate spire`.

pub mod import;
pub mod spire;

use chancery_client::Client;
use chancery_client::api::Entries;
use chancery_client::proto::ca::v1::{
    BatchWriteEntriesRequest, CreateEntryRequest, DeleteEntryRequest, Entry, UpdateEntryRequest,
};
use chancery_client::proto::cluster::v1::GetNamespaceRequest;
pub use manifest::OWNER_LABEL;
use prost::Message as _;
use serde::Serialize;
use types::{NamespaceName, Reason};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::values::short_name;
use crate::output::note;
use crate::output::progress::Spinner;

/// A planned change to one entry.
#[derive(Debug)]
pub enum EntryWrite {
    /// Create an entry.
    Create(Box<CreateEntryRequest>),
    /// Update the listed fields of an entry.
    Update(Box<UpdateEntryRequest>, Vec<FieldChange>),
    /// Delete an entry.
    Delete(DeleteEntryRequest),
}

impl EntryWrite {
    /// Returns a step that deletes the entry only if its etag is unchanged.
    pub fn delete(Entry { name, etag, .. }: Entry) -> Self {
        Self::Delete(DeleteEntryRequest { name, etag, ..Default::default() })
    }
}

/// A field that an update changes.
#[derive(Serialize, PartialEq, Eq, Debug)]
pub struct FieldChange {
    /// The field's name.
    pub field: &'static str,
    /// The current value.
    pub from: String,
    /// The new value.
    pub to: String,
}

/// Validates all steps, then applies them unless this is a dry run. A validation error changes nothing.
pub async fn validate_and_apply(
    client: &Client,
    namespace: &NamespaceName,
    steps: &[EntryWrite],
    dry_run: bool,
) -> Result<(), Failure> {
    let batches = batches(namespace, steps);
    if batches.len() > 1 {
        // The server validates each batch separately, so check the quota for all batches together.
        let new_count = steps.iter().filter(|step| matches!(step, EntryWrite::Create(_))).count();
        check_quota(client, new_count, namespace).await?;
        let changes = steps.len();
        let batches = batches.len();
        note(&format!("note: {changes} changes are split into {batches} batches; each batch is atomic"));
    }
    let entries = client.entries();
    write_batches(&entries, &batches, true).await.map_err(|(_, failure)| failure.append("nothing was changed"))?;
    if !dry_run {
        let progress = |completed| {
            format!(
                "at least {completed} of {} changes were applied; repeat the command to apply the rest",
                steps.len()
            )
        };
        write_batches(&entries, &batches, false)
            .await
            .map_err(|(completed, failure)| failure.append(&progress(completed)))?;
    }
    Ok(())
}

/// Sends the batches in order. On failure, also returns the number of changes in the batches that succeeded.
async fn write_batches(
    entries: &Entries,
    batches: &[BatchWriteEntriesRequest],
    validate_only: bool,
) -> Result<(), (usize, Failure)> {
    let waiting = Spinner::start();
    let mut completed = 0;
    for batch in batches {
        let request = BatchWriteEntriesRequest { validate_only, ..batch.clone() };
        // Only a valid batch is refused for lack of approval, and only the real call requests that approval.
        if let Err(error) = entries.batch_write(request).await
            && !(validate_only && error.reason() == Some(Reason::ApprovalRequired))
        {
            return Err((completed, Failure::from(error)));
        }
        completed += batch.deletes.len() + batch.updates.len() + batch.creates.len();
        waiting.set_message(format!("{} {completed} changes", if validate_only { "validated" } else { "applied" }));
    }
    Ok(())
}

/// Checks that the namespace's quota allows `new_count` more entries.
async fn check_quota(client: &Client, new_count: usize, name: &NamespaceName) -> Result<(), Failure> {
    let namespace = match client.namespaces().get(GetNamespaceRequest { name: format!("namespaces/{name}") }).await {
        // A caller that may create entries is not always allowed to read the namespace's quota.
        Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::NotFound)) => return Ok(()),
        namespace => namespace?,
    };
    match namespace.max_entries.map(|max| u64::from(max).saturating_sub(namespace.entry_count)) {
        Some(remaining) if new_count as u64 > remaining => {
            let message = format!(
                "cannot create {new_count} entries: the quota of namespace `{name}` allows only {remaining} more; \
                 nothing was changed"
            );
            Err(Failure::new(Exit::Invalid, message)
                .hint(format!("chancery namespace update {name} --max-entries N (needs the admin role)")))
        }
        _ => Ok(()),
    }
}

/// Groups the steps, in order, into as few batches as the cluster's limits allow.
///
/// The cluster limits the size of a batch as encoded in the Raft log. This function measures the protobuf encoding,
/// which is larger, so a batch never exceeds that limit.
fn batches(namespace: &NamespaceName, mut steps: &[EntryWrite]) -> Vec<BatchWriteEntriesRequest> {
    let listed = |name: &str, entry: Option<&Entry>| {
        short_name(name).len() + entry.map_or(0, |entry| entry.path.len() + entry.parent_agent.len())
    };
    let sizes = |step: &EntryWrite| match step {
        EntryWrite::Create(request) => (request.encoded_len(), listed(&request.entry_id, request.entry.as_ref())),
        EntryWrite::Update(request, _) => {
            (request.encoded_len(), request.entry.as_ref().map_or(0, |entry| listed(&entry.name, Some(entry))))
        }
        EntryWrite::Delete(request) => (request.encoded_len(), listed(&request.name, None)),
    };
    let mut requests = Vec::new();
    while let Some((first, rest)) = steps.split_at_checked(manifest::entry_batch_len(steps.iter().map(sizes))) {
        let mut batch = BatchWriteEntriesRequest { parent: format!("namespaces/{namespace}"), ..Default::default() };
        for step in first {
            match step {
                EntryWrite::Create(request) => batch.creates.push((**request).clone()),
                EntryWrite::Update(request, _) => batch.updates.push((**request).clone()),
                EntryWrite::Delete(request) => batch.deletes.push(request.clone()),
            }
        }
        requests.push(batch);
        steps = rest;
    }
    requests
}

#[cfg(test)]
mod tests {
    use types::limits::{ENTRY_BATCH_BYTES_MAX, ENTRY_BATCH_MAX};

    use super::*;

    #[test]
    fn batches_split_at_count_and_size_limits() {
        let sizes = |count: usize, length: usize| {
            let entry = || Some(Entry { selectors: vec!["a".repeat(length)], ..Entry::default() });
            let create =
                |number| CreateEntryRequest { entry_id: format!("n{number}"), entry: entry(), ..Default::default() };
            let steps: Vec<_> = (0..count).map(|number| EntryWrite::Create(Box::new(create(number)))).collect();
            batches(&"pay".parse().expect("valid name"), &steps)
                .iter()
                .map(|batch| batch.creates.len())
                .collect::<Vec<_>>()
        };
        assert_eq!(sizes(0, 0), [0; 0]);
        assert_eq!(sizes(ENTRY_BATCH_MAX, 100), [ENTRY_BATCH_MAX]);
        assert_eq!(sizes(ENTRY_BATCH_MAX + 1, 100), [ENTRY_BATCH_MAX, 1]);
        let half = ENTRY_BATCH_BYTES_MAX / 2;
        assert_eq!(sizes(3, half - 100), [2, 1]);
        assert_eq!(sizes(2, 3 * half), [1, 1], "an oversized step gets its own batch, for the cluster to reject");
    }
}
