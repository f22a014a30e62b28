//! Step 5: checks that a manual rotation adds exactly one version and one audit record.

use chancery_client::proto::audit::v1::Record;
use chancery_client::proto::kms::v1::RotateKeyRequest;
use types::Reason;

use super::super::dev_cluster::DevCluster;
use super::super::records;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::KEY;

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let first_node = cluster.first_node_client()?;
    let start = records::size(&first_node).await?;
    let Rotation { before, after, request_id } = rotate(cluster).await?;
    StepError::ensure(after == before + 1, || {
        format!("rotation went from v{before} to v{after}, expected one new version")
    })?;
    // The client also sends a slow request to another node. That copy changes nothing, but it gets its own record.
    let is_original = |record: &Record| record.request_id == request_id && !record.detail.contains_key("repeats_entry");
    let audit_records = records::find(&first_node, start, is_original).await?;
    let versions: Vec<_> = audit_records.iter().filter_map(|record| records::added_version(record, KEY)).collect();
    StepError::ensure(versions == [after] && audit_records.len() == 1, || {
        format!("expected one audit record for the rotation, found {} for versions {versions:?}", audit_records.len())
    })?;
    Ok(StepOutcome::Passed(format!("v{before} → v{after}, one audit record")))
}

/// An acknowledged rotation.
pub(crate) struct Rotation {
    pub(crate) before: u32,
    pub(crate) after: u32,
    pub(crate) request_id: String,
}

/// Rotates the key, using its etag so that the previous primary version is known exactly.
pub(crate) async fn rotate(cluster: &DevCluster) -> Result<Rotation, StepError> {
    let keys = cluster.client()?.keys();
    poll_until(WAIT_TIMEOUT, async || {
        let current = super::get_key(cluster).await?;
        // A new etag makes this a different request, so it needs a new request ID.
        let request_id = chancery_client::api::request_id();
        let request = RotateKeyRequest {
            name: KEY.to_owned(),
            etag: current.etag,
            request_id: request_id.clone(),
            ..Default::default()
        };
        match keys.rotate(request).await {
            Ok(key) => Ok(PollResult::Ready(Rotation {
                before: current.primary_version,
                after: key.primary_version,
                request_id,
            })),
            // A scheduled rotation occurred between reading the key and rotating it.
            Err(error) if error.reason() == Some(Reason::PreconditionFailed) => {
                Ok(PollResult::Pending(error.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    })
    .await
}
