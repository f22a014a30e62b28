//! The `renewals` scenario: agents renew SVIDs continuously while the leader is killed repeatedly. No renewal may fail.
//! The agents use the SDK client, which fails over to the next node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use chancery_client::{Client, certificate_request};
use crypto::sign::P256Signer;
use proto::ca::v1::IssueX509SvidRequest;
use tokio::task::JoinSet;

use crate::BoxError;
use crate::cluster::{Cluster, sleep_for};
use crate::probes::{create_entry, enroll_agent};
use crate::report::ScenarioReport;
use crate::stats::format_percentiles;

use super::ScenarioConfig;
use super::harness::loopback_configs;

/// Interval between renewals, for a rate of 500 per second.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(2);
/// Interval between leader kills. A killed leader stays down for `DOWNTIME`.
const KILL_INTERVAL: Duration = Duration::from_secs(10);
const DOWNTIME: Duration = Duration::from_secs(3);

pub(super) async fn run(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut cluster = Cluster::bootstrap(&config.dir, loopback_configs(config)?).await?;
    let agent = enroll_agent(&cluster.clients, "renews").await?;
    let csr = certificate_request(&P256Signer::generate())?;
    let request =
        IssueX509SvidRequest { entry: create_entry(&cluster.clients, "renews").await?, csr, ..Default::default() };
    let mut clients = Vec::new();
    for first in 0..config.nodes {
        clients.push(cluster.clients.new_client_as(&agent, first).await?);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let started = Instant::now();
    let renewal_task = tokio::spawn(renew(clients, request, Arc::clone(&stop)));
    for _ in 0..config.rounds {
        let from = Instant::now();
        let leader = cluster.leader().await?;
        cluster.node(leader)?.kill()?;
        if !config.is_single_node() {
            sleep_for(DOWNTIME).await;
        }
        cluster.node(leader)?.start()?;
        cluster.wait_caught_up(leader).await?;
        sleep_for(KILL_INTERVAL.saturating_sub(from.elapsed())).await;
    }
    stop.store(true, Ordering::Relaxed);
    let results = renewal_task.await?;
    let (successes, errors): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    let latencies: Vec<Duration> = successes.into_iter().flatten().collect();
    report.record(
        "renewals",
        format!("{} in {:.0} s, {} failed", latencies.len(), started.elapsed().as_secs_f64(), errors.len()),
    );
    report.record("issuance latency", format_percentiles(&latencies));
    for error in errors.into_iter().filter_map(Result::err).take(3) {
        report.fail(format!("renewal failed: {error}"));
    }
    Ok(())
}

/// Starts renewals at a fixed rate, without waiting for earlier ones, until `stop` is set. Returns the latency or error
/// of each.
async fn renew(
    clients: Vec<Client>,
    request: IssueX509SvidRequest,
    stop: Arc<AtomicBool>,
) -> Vec<Result<Duration, String>> {
    let mut in_flight = JoinSet::new();
    let mut results = Vec::new();
    let mut ticker = tokio::time::interval(RENEWAL_INTERVAL);
    for client in clients.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        ticker.tick().await;
        let client = client.clone();
        let request = request.clone();
        in_flight.spawn(async move {
            let started = Instant::now();
            client.svids().issue_x509(request).await.map(|_| started.elapsed()).map_err(|error| error.to_string())
        });
        while let Some(result) = in_flight.try_join_next() {
            results.push(result.unwrap_or_else(|join_error| Err(join_error.to_string())));
        }
    }
    results.extend(in_flight.join_all().await);
    results
}
