//! The background task that reports decisions, and the revisions and automated responses that this agent enforces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use access::traffic::TICK;
use tokio::time::Instant;

use super::MeshHandle;
use crate::common::backoff::Backoff;
use crate::common::clock;
use crate::limits::TRAFFIC_RECORDS_MAX;
use crate::upstream::{TrafficReceipt, TrafficReport, Upstream, UpstreamError};

/// How often denials and changed revisions are reported.
const DENIAL_INTERVAL: Duration = Duration::from_secs(1);
/// Time allowed for the last report at shutdown.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often unchanged revisions are reported, in case the node that received them has restarted.
const REVISION_INTERVAL: Duration = Duration::from_secs(3_600);

/// Sends what there is to report, and keeps it while the cluster is unreachable. Never returns.
pub(crate) async fn report_traffic<U: Upstream>(upstream: Arc<U>, mesh: MeshHandle) {
    let has_ticked = AtomicBool::new(false);
    // The ticks measure rates, so they must not wait for a report.
    let tick = async {
        loop {
            tokio::time::sleep(TICK.to_std()).await;
            mesh.0.traffic.lock().tick(clock::steady(), true);
            has_ticked.store(true, Ordering::Relaxed);
        }
    };
    tokio::join!(
        tick,
        report_decisions(&*upstream, &mesh, &has_ticked),
        report_revisions(&*upstream, &mesh),
        send_acknowledgments(&*upstream, &mesh)
    );
}

/// Tries once to report all decisions, after [`report_traffic`] has stopped. The host may never come back.
pub(crate) async fn report_remaining<U: Upstream>(upstream: &U, mesh: &MeshHandle) {
    {
        let mut counts = mesh.0.traffic.lock();
        let interrupted = std::mem::take(&mut counts.in_flight);
        counts.add_due(interrupted);
        counts.tick(clock::steady(), false);
    }
    if !matches!(tokio::time::timeout(LAST_REPORT_TIMEOUT, send_records(upstream, mesh, true)).await, Ok(Ok(()))) {
        tracing::warn!("cannot report the remaining traffic before stopping");
    }
}

/// Acknowledges an update as soon as it is enforced, without waiting for a report of decisions. Never returns.
async fn send_acknowledgments<U: Upstream>(upstream: &U, mesh: &MeshHandle) {
    let mut sequences = mesh.0.to_acknowledge.subscribe();
    let mut sent = 0;
    let mut backoff = Backoff::default();
    loop {
        // `mesh` owns the sender, so the wait cannot fail.
        let acknowledged = sequences.wait_for(|sequence| *sequence != sent).await.map_or(sent, |sequence| *sequence);
        match upstream.report_traffic(&TrafficReport { acknowledged, ..TrafficReport::default() }).await {
            Ok(_) => {
                sent = acknowledged;
                backoff.reset();
            }
            Err(error) => {
                tracing::warn!(%error, "cannot acknowledge an automated response; retrying");
                backoff.wait().await;
            }
        }
    }
}

async fn report_decisions<U: Upstream>(upstream: &U, mesh: &MeshHandle, has_ticked: &AtomicBool) {
    let mut backoff = Backoff::default();
    let mut with_allowed = false;
    loop {
        tokio::time::sleep(DENIAL_INTERVAL).await;
        with_allowed |= has_ticked.swap(false, Ordering::Relaxed);
        if let Err(error) = send_records(upstream, mesh, with_allowed).await {
            tracing::warn!(%error, "cannot report traffic; retrying");
            backoff.wait().await;
            continue;
        }
        backoff.reset();
        with_allowed = false;
    }
}

async fn report_revisions<U: Upstream>(upstream: &U, mesh: &MeshHandle) {
    let enforced = || mesh.current().map(|policy| policy.revisions()).unwrap_or_default();
    let mut backoff = Backoff::default();
    let mut reported = BTreeMap::new();
    let mut due = Instant::now();
    loop {
        tokio::time::sleep(DENIAL_INTERVAL).await;
        if mesh.0.is_new_stream.swap(false, Ordering::Relaxed) || Instant::now() >= due {
            reported.clear();
            due = Instant::now() + REVISION_INTERVAL;
        }
        if enforced() == reported {
            continue;
        }
        tokio::time::sleep(upstream.report_delay()).await;
        let report = TrafficReport { revisions: enforced(), ..TrafficReport::default() };
        if !report.revisions.is_empty()
            && let Err(error) = upstream.report_traffic(&report).await
        {
            tracing::warn!(%error, "cannot report the enforced policy revisions; retrying");
            backoff.wait().await;
            continue;
        }
        backoff.reset();
        reported = report.revisions;
    }
}

/// Sends the due records in batches. Those that the cluster did not take are counted again, as are the remaining ones
/// of their namespace: one that is over its limits must not make the agent send more reports.
pub(super) async fn send_records<U: Upstream>(
    upstream: &U,
    mesh: &MeshHandle,
    with_allowed: bool,
) -> Result<(), UpstreamError> {
    let (mut records, mut dropped) = {
        let mut counts = mesh.0.traffic.lock();
        counts.in_flight = counts.take(with_allowed);
        (counts.in_flight.clone().into_iter(), std::mem::take(&mut counts.dropped))
    };
    while records.len() > 0 || dropped > 0 {
        let batch = records.by_ref().take(TRAFFIC_RECORDS_MAX).collect();
        let report =
            TrafficReport { records: batch, dropped: std::mem::take(&mut dropped), ..TrafficReport::default() };
        let result = upstream.report_traffic(&report).await;
        let mut counts = mesh.0.traffic.lock();
        match result {
            Ok(TrafficReceipt { deferred }) => {
                let again = report.records.into_iter().enumerate().filter(|(position, _)| deferred.contains(position));
                let again: Vec<_> = again.map(|(_, edge)| edge).collect();
                let limited: BTreeSet<_> = again.iter().map(|(record, _)| record.namespace.clone()).collect();
                let (held, rest): (Vec<_>, Vec<_>) =
                    records.partition(|(record, _)| limited.contains(&record.namespace));
                counts.add_due(again.into_iter().chain(held));
                counts.in_flight.clone_from(&rest);
                records = rest.into_iter();
            }
            Err(error) => {
                counts.add_due(report.records.into_iter().chain(records));
                counts.dropped = counts.dropped.saturating_add(report.dropped);
                counts.in_flight = Vec::new();
                return Err(error);
            }
        }
    }
    Ok(())
}
