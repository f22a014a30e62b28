//! Step 16: checks that a scheduled rotation happens when it is due, and exactly once regardless of the number of
//! nodes.

use std::time::Duration;

use chancery_client::proto::kms::v1::{Key, KeyVersion, ListKeyVersionsRequest, RotationCause};
use cli_common::input::values::from_wire_time;
use tokio::time::sleep;

use super::super::dev_cluster::DevCluster;
use super::super::records;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::KEY;

/// How long to watch for a duplicate rotation, which would follow the first immediately.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let first_node = cluster.first_node_client()?;
    let start = records::size(&first_node).await?;
    let before = super::get_key(cluster).await?;
    let after = poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        let key = super::get_key(cluster).await?;
        let is_new = key.primary_version > before.primary_version;
        Ok(if is_new {
            PollResult::Ready(key)
        } else {
            PollResult::Pending(format!("v{} is still the primary", key.primary_version))
        })
    })
    .await?;
    let (from, to) = (before.primary_version, after.primary_version);
    StepError::ensure(to == from + 1, || format!("rotation went from v{from} to v{to}, expected one new version"))?;
    check_scheduled(&before, &version(cluster, to).await?)?;
    sleep(DUPLICATE_WINDOW).await;
    let later = super::get_key(cluster).await?.primary_version;
    StepError::ensure(later == to, || format!("v{to} was rotated to v{later} before it was due"))?;
    let audit_records =
        records::find(&first_node, start, |record| records::added_version(record, KEY) == Some(to)).await?;
    StepError::ensure(audit_records.len() == 1, || {
        format!("v{to} has {} audit records, expected one", audit_records.len())
    })?;
    Ok(StepOutcome::Passed(format!("v{from} → v{to} by schedule, exactly once")))
}

async fn version(cluster: &DevCluster, number: u32) -> Result<KeyVersion, StepError> {
    let request = ListKeyVersionsRequest { parent: KEY.to_owned(), page_size: 10, ..Default::default() };
    let versions = cluster.client()?.keys().list_versions(request).await?.versions;
    let version = versions.into_iter().find(|version| version.version == number);
    version.ok_or_else(|| StepError::new(format!("primary version v{number} is missing from the version list")))
}

/// Checks that the schedule created the version, and not before it was due.
fn check_scheduled(before: &Key, version: &KeyVersion) -> Result<(), StepError> {
    let number = version.version;
    StepError::ensure(version.cause() == RotationCause::Schedule, || {
        format!("v{number} has cause {}, expected a scheduled rotation", version.cause().as_str_name())
    })?;
    let due = before.next_rotation_time.as_ref().map(from_wire_time);
    let created = version.create_time.as_ref().map(from_wire_time);
    StepError::ensure(due.is_some() && created >= due, || format!("v{number} was created before it was due"))
}

#[cfg(test)]
mod tests {
    use prost_types::Timestamp;

    use super::*;

    #[test]
    fn manual_or_early_rotation_fails_schedule_check() {
        let at = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let before = Key { next_rotation_time: at(100), ..Key::default() };
        let version = |seconds, cause: RotationCause| KeyVersion {
            version: 2,
            create_time: at(seconds),
            cause: cause.into(),
            ..KeyVersion::default()
        };
        assert!(check_scheduled(&before, &version(100, RotationCause::Schedule)).is_ok());
        assert!(check_scheduled(&before, &version(99, RotationCause::Schedule)).is_err());
        assert!(check_scheduled(&before, &version(100, RotationCause::Operator)).is_err());
        assert!(check_scheduled(&Key::default(), &version(100, RotationCause::Schedule)).is_err());
    }
}
