//! Gathers the facts for the compliance checks, and runs them (docs/reference/compliance-checks.md).
//!
//! `facts` reads the replicated state. `integrity` and `activity` read this node's audit logs, each with a limit on
//! the work per assessment, and continue in the next one.

mod activity;
mod facts;
mod integrity;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use audit::Head;
use audit_store::AuditStore;
use compliance::facts::{Integrity, LocalNode, Log, Sink};
use compliance::{Assessment, Exception};
use config::SinkTarget;
use kernel::common::clock;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{Node, audit_placement};
use state::State;
use state::rows::{AuditLog, CloseCause};
use types::{Reason, Refusal, Time};

use self::activity::ActivitySearch;
use self::facts::Observations;
use self::integrity::LogVerifier;

/// The progress through the audit logs that one assessment leaves for the next.
#[derive(Debug, Default)]
pub(crate) struct AssessmentProgress(Arc<tokio::sync::Mutex<(LogVerifier, ActivitySearch)>>);

/// Runs every check on this node's state, configuration and audit logs. Assessments on one node run one at a time.
///
/// # Errors
/// Returns [`Reason::Internal`] if the node is shutting down, and [`Reason::NodeNotReady`] if it keeps no copies of
/// the audit logs.
pub(crate) async fn assess(node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Assessment, Refusal> {
    audit_placement::require(unsealed, None)?;
    let mut progress = Arc::clone(&unsealed.local::<AssessmentProgress>().0).lock_owned().await;
    let (verifier, search) = &mut *progress;
    let state = unsealed.state();
    let store = &unsealed.audit;
    let moment = clock::now(&state);
    let now = moment.wall;

    let mut logs = Vec::new();
    for (head, integrity) in verifier.verify_all(store, unbroken_logs(&state), now).await {
        let row = state.audit_log(head.log);
        logs.push(Log {
            resource: format!("logs/{}", head.log),
            integrity,
            oldest_unarchived: record_time(store, head, row.skip_lost(row.archive_end.max(row.pruned.size()))).await,
            lost: lost_records(store, head, &row, now).await,
        });
    }
    let has_all_records = logs.iter().all(|log| !matches!(log.integrity, Integrity::UnavailableSince(_)));
    search.update(store, activity::targets(&state, moment), now, has_all_records).await;
    let observations = Observations {
        local: local_node(node, unsealed, &state).await,
        logs,
        searches: search.results(now),
        history_start: history_start(store, &state, now).await,
        state_hashes: state
            .hash_comparisons()
            .iter()
            .filter(|(id, _)| **id != unsealed.node)
            .map(|(id, result)| (*id, *result))
            .collect(),
    };

    unsealed.policies.compile(&state, None).await;
    let authorizer = unsealed.policies.authorizer(&state, None);
    let run = move || {
        // The thread holds the lock, so that callers cannot start several assessments by canceling their calls.
        let _progress = progress;
        compliance::assess(&facts::gather(&state, &authorizer, observations, moment), &exceptions(&state))
    };
    let assessment = tokio::task::spawn_blocking(run).await;
    assessment.map_err(|_| Refusal::new(Reason::Internal, "the compliance assessment was interrupted: try again"))
}

fn exceptions(state: &State) -> Vec<Exception> {
    let exceptions = state.exceptions().map(|(name, row)| Exception {
        name: name.to_string(),
        check: row.value.check.to_string(),
        resource: row.value.resource.clone(),
        owner: row.value.owner.clone(),
        reason: row.value.reason.clone(),
        expire_time: row.expires().time(state.now()),
    });
    exceptions.collect()
}

/// Returns each log's committed head, and the index of its first record that is not pruned.
fn retained_logs(state: &State) -> Vec<(Head, u64)> {
    state.audit_heads().into_iter().map(|head| (head, state.audit_log(head.log).pruned.size())).collect()
}

/// Like [`retained_logs`], but starts after the last lost range, because the head proves no earlier record.
fn unbroken_logs(state: &State) -> Vec<(Head, u64)> {
    let after_lost = |head: Head| state.audit_log(head.log).lost.last().map_or(0, |lost| lost.end);
    retained_logs(state).into_iter().map(|(head, first)| (head, first.max(after_lost(head)))).collect()
}

/// Returns how many records of a log were lost, and a time that none of them is newer than.
async fn lost_records(store: &AuditStore, head: Head, row: &AuditLog, now: Time) -> Option<(u64, Time)> {
    let accepted: u64 = row.lost.iter().map(|lost| lost.end.saturating_sub(lost.before.size)).sum();
    if let Some(log) = row.closed.filter(|log| log.cause != CloseCause::Restored && log.head.size < log.committed_size)
    {
        return Some((accepted + (log.committed_size - log.head.size), log.last_seen));
    }
    let unsynced = row.last_unsynced(0);
    let Some(last) = row.lost.last() else { return unsynced.map(|time| (0, time)) };
    let latest = row.closed.map_or(now, |log| log.last_seen);
    let time = record_time(store, head, last.end.max(row.pruned.size())).await.unwrap_or(latest);
    Some((accepted, time.max(unsynced.unwrap_or(time))))
}

async fn local_node(node: &Node, unsealed: &UnsealedNode, state: &State) -> LocalNode {
    let config = &node.config.audit;
    let destination = unsealed.protection.destination_status();
    let mut remote_sinks = Vec::new();
    for sink in &config.sinks {
        if !matches!(sink.target, SinkTarget::Syslog { .. } | SinkTarget::Otlp { .. }) {
            continue;
        }
        let cursors = state.sink_cursors(&sink.name);
        let mut times = Vec::new();
        let mut has_received = false;
        for (head, first) in retained_logs(state) {
            let next = cursors.get(&head.log).copied().unwrap_or(0).max(first);
            has_received |= next > first && first < head.size;
            times.extend(record_time(&unsealed.audit, head, next).await);
        }
        remote_sinks.push(Sink { name: sink.name.clone(), has_received, oldest_undelivered: times.into_iter().min() });
    }
    LocalNode {
        name: unsealed.node.to_string(),
        audit_max_age: config.max_age,
        archive_interval: config.archive.as_ref().map(|archive| archive.interval),
        remote_sinks,
        has_destination: destination.is_configured,
        destination_failing_since: destination.failure.map(|failure| failure.since),
    }
}

/// Returns a time after which no record was pruned or lost.
async fn history_start(store: &AuditStore, state: &State, now: Time) -> Time {
    let mut start = Time::EPOCH;
    for (head, first) in unbroken_logs(state) {
        let closed = state.audit_log(head.log).closed;
        if first > 0 {
            let end = closed.map_or(now, |log| log.last_seen);
            start = start.max(record_time(store, head, first).await.unwrap_or(end));
        }
        if let Some(log) = closed.filter(|log| log.head.size < log.committed_size) {
            start = start.max(log.last_seen);
        }
    }
    start
}

/// Returns the time of a committed record, or `None` if there is no such record or this node cannot read it.
async fn record_time(store: &AuditStore, head: Head, index: u64) -> Option<Time> {
    if index >= head.size {
        return None;
    }
    Some(store.records(head.log, index, 1).await.ok()?.first()?.event.at)
}
