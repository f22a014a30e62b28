//! Reads audit logs through the public API.

use chancery_client::Client;
use chancery_client::proto::audit::v1::{GetHeadsRequest, ListRecordsRequest, Record};

use crate::step_error::StepError;
use crate::wait::{PollResult, WAIT_TIMEOUT, poll_until};

/// Records requested per page: the maximum that a node returns.
const PAGE_SIZE: i32 = 1_000;
/// Name of the cluster's audit log, which records changes.
pub(crate) const CLUSTER_LOG: &str = "cluster";

/// Returns the number of records in the node's copy of the cluster audit log.
pub(crate) async fn size(node: &Client) -> Result<u64, StepError> {
    let heads = node.audit().get_heads(GetHeadsRequest::default()).await?;
    Ok(heads.local.iter().find(|head| head.log == CLUSTER_LOG).map_or(0, |head| head.size))
}

/// Passes each record to `visit`, from `start` up to the log's size when reading began. Returns the next index.
pub(crate) async fn read(
    node: &Client,
    log: &str,
    start: u64,
    mut visit: impl FnMut(Record) -> Result<(), StepError>,
) -> Result<u64, StepError> {
    let mut next = start;
    let mut end = None;
    loop {
        let request = ListRecordsRequest { log: log.to_owned(), start_index: next, page_size: PAGE_SIZE };
        let page = node.audit().list(request).await?;
        // Reads are audited too, so the serving node's log keeps growing. Stop at the size first seen.
        let end = *end.get_or_insert(page.log_size);
        if page.records.is_empty() && next < end {
            return Err(StepError::new(format!("log {log} has {end} records but returned none from index {next}")));
        }
        for record in page.records {
            next += 1;
            visit(record)?;
        }
        if next >= end {
            return Ok(next);
        }
    }
}

/// Waits until a record from `start` on matches `predicate`, then returns all matching records.
pub(crate) async fn find(
    node: &Client,
    start: u64,
    predicate: impl Fn(&Record) -> bool,
) -> Result<Vec<Record>, StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        let mut matching = Vec::new();
        read(node, CLUSTER_LOG, start, |record| {
            matching.extend(Some(record).filter(&predicate));
            Ok(())
        })
        .await?;
        Ok(if matching.is_empty() {
            PollResult::Pending("no matching audit record".to_owned())
        } else {
            PollResult::Ready(matching)
        })
    })
    .await
}

/// Returns the new version number if the record is a successful rotation of `key`.
pub(crate) fn added_version(record: &Record, key: &str) -> Option<u32> {
    let is_rotation = record.action == "KeyService.RotateKey" && record.outcome == "allow" && record.resource == key;
    record.detail.get("version").filter(|_| is_rotation)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_version_matches_only_successful_rotations() {
        let key = "namespaces/default/keys/orders";
        let record = Record {
            action: "KeyService.RotateKey".to_owned(),
            outcome: "allow".to_owned(),
            resource: key.to_owned(),
            detail: [("version".to_owned(), "7".to_owned())].into(),
            ..Record::default()
        };
        assert_eq!(added_version(&record, key), Some(7));
        let others = [
            Record { outcome: "deny".to_owned(), ..record.clone() },
            Record { action: "KeyService.GetKey".to_owned(), ..record.clone() },
            Record { resource: format!("{key}2"), ..record.clone() },
            Record { detail: [].into(), ..record.clone() },
        ];
        for other in others {
            assert_eq!(added_version(&other, key), None, "{other:?}");
        }
    }
}
