//! Verifies this node's audit logs against the committed tree heads, a part at a time.
//!
//! Each assessment rehashes a log's newest records and the next part of a sweep over the older ones. The sweep stops at
//! records that fail, so a failure is reported until they are repaired or pruned.

use std::collections::BTreeMap;
use std::time::Duration;

use audit::proof::verify_consistency;
use audit::{Head, LogName};
use audit_store::{AuditStore, ReadError};
use compliance::facts::Integrity;
use tokio::time::{Instant, timeout_at};
use types::Time;

/// Number of records at the end of each log that every assessment verifies.
const NEWEST_RECORDS: u64 = 64;
/// Maximum size of the records in one read.
pub(super) const READ_BYTES_MAX: usize = 1_024 * 1_024;
/// How long an assessment waits for the local copies to reach the committed heads.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of verifying each log.
#[derive(Debug, Default)]
pub(super) struct LogVerifier(BTreeMap<LogName, Sweep>);

#[derive(Debug, Default)]
struct Sweep {
    /// Index of the next record to verify.
    next: u64,
    /// The previous result.
    result: Option<Integrity>,
}

enum Failure {
    /// A read that started at this index returned records that do not match.
    Altered(u64),
    Unavailable,
}

impl LogVerifier {
    /// Verifies a part of each log, given its committed head and its first record that is not pruned.
    pub(super) async fn verify_all(
        &mut self,
        store: &AuditStore,
        logs: Vec<(Head, u64)>,
        now: Time,
    ) -> Vec<(Head, Integrity)> {
        self.0.retain(|log, _| logs.iter().any(|(head, _)| head.log == *log));
        let deadline = Instant::now() + COPY_TIMEOUT;
        let mut results = Vec::new();
        for (head, first) in logs {
            let sweep = self.0.entry(head.log).or_default();
            let result = match (sweep.advance(store, head, first, deadline).await, sweep.result.take()) {
                (Ok(count), _) => Integrity::Verified(count),
                (Err(Failure::Altered(index)), _) => {
                    sweep.next = index;
                    Integrity::Altered(index)
                }
                (Err(Failure::Unavailable), None | Some(Integrity::Verified(_))) => Integrity::UnavailableSince(now),
                (Err(Failure::Unavailable), Some(Integrity::UnavailableSince(since))) => {
                    Integrity::UnavailableSince(since.min(now))
                }
                (Err(Failure::Unavailable), Some(previous)) => previous,
            };
            sweep.result = Some(result.clone());
            results.push((head, result));
        }
        results
    }
}

impl Sweep {
    /// Verifies the next part of the log and its newest records, and returns how many records that was.
    async fn advance(&mut self, store: &AuditStore, head: Head, first: u64, deadline: Instant) -> Result<u64, Failure> {
        if first >= head.size {
            return Ok(0);
        }
        let mut local = store.subscribe(head.log).ok_or(Failure::Unavailable)?;
        let is_copied =
            matches!(timeout_at(deadline, local.wait_for(|local| local.size() >= head.size)).await, Ok(Ok(_)));
        if !is_copied || store.missing(head.log).iter().any(|gap| first < gap.end && gap.start < head.size) {
            return Err(Failure::Unavailable);
        }
        let start = if (first..head.size).contains(&self.next) { self.next } else { first };
        let end = verify(store, head, start).await?;
        // Start again with the oldest records after reaching the end.
        self.next = if end < head.size { end } else { first };
        let newest = head.size.saturating_sub(NEWEST_RECORDS).max(end);
        let newest_end = if newest < head.size { verify(store, head, newest).await? } else { newest };
        Ok(end.saturating_sub(start) + newest_end.saturating_sub(newest))
    }
}

/// Reads records from `start`, proves that they are part of `head`, and returns the index after the last one.
async fn verify(store: &AuditStore, head: Head, start: u64) -> Result<u64, Failure> {
    let classify = move |error: ReadError| match error {
        ReadError::Damaged { .. } => Failure::Altered(start),
        _ => Failure::Unavailable,
    };
    let chunk = store.read(head.log, start, head.size, READ_BYTES_MAX).await.map_err(classify)?;
    let end = chunk.end();
    let proof = store.prove_consistency(head.log, end, head.size).await.map_err(classify)?;
    let proof = proof.ok_or(Failure::Unavailable)?;
    let rehash = move || verify_consistency(&chunk.end_frontier().head(head.log), &head, &proof);
    match tokio::task::spawn_blocking(rehash).await {
        Ok(true) => Ok(end),
        Ok(false) => Err(Failure::Altered(start)),
        Err(_) => Err(Failure::Unavailable),
    }
}
