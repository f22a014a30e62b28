//! Step 16: checks that a scheduled rotation happens when it is due, and exactly once regardless of the number of
//! nodes.

use std::time::Duration;

use chancery_client::proto::kms::v1::{Key, KeyVersion, ListKeyVersionsRequest, RotationCause};
use cli_common::input::values::from_wire_time;
use tokio::time::sleep;
use types::Millis;

use super::super::dev_cluster::DevCluster;
use super::super::records;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::{KEY, ROTATION_PERIOD_SECS};

/// How long to watch for a duplicate rotation, which would follow the first immediately.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let first_node = cluster.first_node_client()?;
    let start = records::size(&first_node).await?;
    let before = super::get_key(cluster).await?;
    let from = before.primary_version;
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        let is_new = super::get_key(cluster).await?.primary_version > from;
        Ok(if is_new { PollResult::Ready(()) } else { PollResult::Pending(format!("v{from} is still the primary")) })
    })
    .await?;
    sleep(DUPLICATE_WINDOW).await;
    check_scheduled(&before, &versions_after(cluster, from).await?)?;
    let to = from + 1;
    let audit_records =
        records::find(&first_node, start, |record| records::added_version(record, KEY) == Some(to)).await?;
    StepError::ensure(audit_records.len() == 1, || {
        format!("v{to} has {} audit records, expected one", audit_records.len())
    })?;
    Ok(StepOutcome::Passed(format!("v{from} → v{to} by schedule, exactly once")))
}

/// Returns the versions after version `number`, oldest first.
async fn versions_after(cluster: &DevCluster, number: u32) -> Result<Vec<KeyVersion>, StepError> {
    let request = ListKeyVersionsRequest { parent: KEY.to_owned(), page_size: 100, ..Default::default() };
    let mut versions = cluster.client()?.keys().list_versions(request).await?.versions;
    versions.retain(|version| version.version > number);
    versions.sort_by_key(|version| version.version);
    Ok(versions)
}

/// Checks that the schedule created each of the new versions, and not before it was due. There are several if this step
/// was delayed for longer than the rotation period.
fn check_scheduled(before: &Key, versions: &[KeyVersion]) -> Result<(), StepError> {
    StepError::ensure(!versions.is_empty(), || "the new primary version is missing from the version list".to_owned())?;
    let period = Millis::from_secs(ROTATION_PERIOD_SECS.unsigned_abs());
    let mut due = before.next_rotation_time.as_ref().map(from_wire_time);
    for version in versions {
        let number = version.version;
        StepError::ensure(version.cause() == RotationCause::Schedule, || {
            format!("v{number} has cause {}, expected a scheduled rotation", version.cause().as_str_name())
        })?;
        let created = version.create_time.as_ref().map(from_wire_time);
        StepError::ensure(due.is_some() && created >= due, || format!("v{number} was created before it was due"))?;
        due = created.map(|time| time.after(period));
    }
    Ok(())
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
        assert!(check_scheduled(&before, &[version(100, RotationCause::Schedule)]).is_ok());
        assert!(check_scheduled(&before, &[version(99, RotationCause::Schedule)]).is_err());
        assert!(check_scheduled(&before, &[version(100, RotationCause::Operator)]).is_err());
        let twice = |seconds| [100, seconds].map(|seconds| version(seconds, RotationCause::Schedule));
        assert!(check_scheduled(&before, &twice(100 + ROTATION_PERIOD_SECS)).is_ok());
        assert!(check_scheduled(&before, &twice(99 + ROTATION_PERIOD_SECS)).is_err());
        assert!(check_scheduled(&before, &[]).is_err());
        assert!(check_scheduled(&Key::default(), &[version(100, RotationCause::Schedule)]).is_err());
    }
}
