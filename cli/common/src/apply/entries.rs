//! Applies changes to registration entries in batches.

use chancery_client::Client;
use chancery_client::api::Entries;
use chancery_client::proto::ca::v1::BatchWriteEntriesRequest;
use types::NamespaceName;

use crate::apply::{AppliedStep, QuotaKind, check_quota};
use crate::failure::Failure;
use crate::input::manifest::entries::{Step, batches};
use crate::output::note;
use crate::output::progress::Spinner;

/// Validates all steps, then applies them unless this is a dry run. A validation error changes nothing.
pub async fn validate_and_apply(
    client: &Client,
    namespace: &NamespaceName,
    steps: &[Step],
    dry_run: bool,
) -> Result<(), Failure> {
    let batches = batches(namespace, steps);
    if batches.len() > 1 {
        // The server validates each batch separately, so check the quota for all batches together.
        let new_count = steps.iter().filter(|step| matches!(step, Step::Create(_))).count();
        check_quota(client, new_count, QuotaKind::Entries, namespace).await?;
        let (changes, batches) = (steps.len(), batches.len());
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
pub(crate) async fn write_batches(
    entries: &Entries,
    batches: &[BatchWriteEntriesRequest],
    validate_only: bool,
) -> Result<(), (usize, Failure)> {
    let (waiting, mut completed) = (Spinner::start(), 0);
    for batch in batches {
        let request = BatchWriteEntriesRequest { validate_only, ..batch.clone() };
        entries.batch_write(request).await.map_err(|error| (completed, Failure::from(error)))?;
        completed += batch.deletes.len() + batch.updates.len() + batch.creates.len();
        waiting.set_message(format!("{} {completed} changes", if validate_only { "validated" } else { "applied" }));
    }
    Ok(())
}

impl From<Step> for AppliedStep {
    fn from(step: Step) -> Self {
        match step {
            Step::Create(request) => Self::new(format!("{}/entries/{}", request.parent, request.entry_id), "create"),
            Step::Update(request, changes) => {
                Self { name: request.entry.map(|entry| entry.name).unwrap_or_default(), action: "update", changes }
            }
            Step::Delete(entry) => Self::new(entry.name, "delete"),
        }
    }
}
