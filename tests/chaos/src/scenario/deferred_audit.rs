//! The last part of the `power-cut` scenario, in which calls are answered before their audit records are synced.
//!
//! A killed process must lose no record, and only a power cut may leave a gap. No committed head may cover a record
//! that was lost.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use chancery_client::Client;
use launcher::{wait_for, wait_until};
use proto::audit::v1::{GetHeadsRequest, GetHeadsResponse, SearchRequest};
use proto::kms::v1 as kms;
use proto::security::v1::UpdateSecuritySettingsRequest;
use tokio::task::JoinSet;

use super::disk::SyncFaultInjector;
use super::power::{LoopDisk, power_off};
use crate::BoxError;
use crate::cluster::Cluster;
use crate::report::ScenarioReport;

/// Delays each sync by 30 ms, so that a fault finds acknowledged records that are not synced.
const SYNC_DELAY: &str = "delay_enter=30000";
const CALLERS_PER_NODE: usize = 4;
/// Number of calls that each node answers before a fault.
const CALLS_BEFORE_FAULT: usize = 100;
/// A power cut just after a sync loses nothing, so the last one is repeated up to this often until a record is lost.
const EXTRA_CUTS_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Kill,
    StopThenPowerCut,
    PowerCut,
}

/// What one fault did to the log of one node.
struct LogResult {
    answered: usize,
    recorded: usize,
    /// The position of each gap that the fault added.
    new_gaps: Vec<u64>,
    /// The size of the log's committed head when the fault happened.
    committed: u64,
}

pub(super) async fn run(
    cluster: &mut Cluster,
    disks: &[LoopDisk],
    report: &mut ScenarioReport,
) -> Result<(), BoxError> {
    let client = cluster.clients.all.clone();
    let gaps = complete_heads(&client).await?.gaps;
    if !gaps.is_empty() {
        report.fail(format!("power cuts left gaps although every record was synced: {gaps:?}"));
    }
    let request = UpdateSecuritySettingsRequest { deferred_audit_sync: Some(true), ..Default::default() };
    client.security().update_settings(request).await?;
    let all = disks.len();
    let mut lost = 0;
    let faults = [(Fault::Kill, all), (Fault::StopThenPowerCut, 1), (Fault::PowerCut, 1), (Fault::PowerCut, all)];
    let extra_cuts = [(Fault::PowerCut, all); EXTRA_CUTS_MAX];
    for (round, (fault, victims)) in faults.into_iter().chain(extra_cuts).enumerate() {
        if round >= faults.len() && lost > 0 {
            break;
        }
        for (node, result) in inject(cluster, disks, round, fault, victims).await?.into_iter().enumerate() {
            let LogResult { answered, recorded, new_gaps, committed } = result;
            let is_right = if fault == Fault::PowerCut && node < victims {
                matches!(new_gaps.as_slice(), [index] if *index >= committed)
            } else {
                new_gaps.is_empty() && recorded >= answered
            };
            if !is_right {
                report.fail(format!(
                    "{fault:?} of {victims} nodes: node {} answered {answered} calls, recorded {recorded}, had \
                     committed {committed} records, and has new gaps at {new_gaps:?}",
                    node + 1
                ));
            }
            lost += answered.saturating_sub(recorded);
        }
    }
    if lost == 0 {
        report.fail("no power cut lost an audit record, so the syncs were not deferred".to_owned());
    }
    report.record("audit records lost with deferred syncs", lost);
    Ok(())
}

/// Applies `fault` to the first `victims` nodes while all nodes encrypt, and restarts them. Returns a result per node.
async fn inject(
    cluster: &mut Cluster,
    disks: &[LoopDisk],
    round: usize,
    fault: Fault,
    victims: usize,
) -> Result<Vec<LogResult>, BoxError> {
    let client = cluster.clients.all.clone();
    let victims = Vec::from_iter(0..victims);
    let parent = "namespaces/default".to_owned();
    let key_id = format!("deferred-{round}");
    let key = client.keys().create(kms::CreateKeyRequest { parent, key_id, ..Default::default() }).await?.name;
    let delay = |node: &usize| SyncFaultInjector::attach(cluster.node(*node)?.pid()?, SYNC_DELAY);
    let delays = victims.iter().map(delay).collect::<Result<Vec<_>, BoxError>>()?;
    let mut callers = JoinSet::new();
    let mut answered = Vec::new();
    for node in &cluster.clients.per_node {
        let count = Arc::new(AtomicUsize::new(0));
        for _ in 0..CALLERS_PER_NODE {
            callers.spawn(encrypt_repeatedly(node.clone(), key.clone(), Arc::clone(&count)));
        }
        answered.push(count);
    }
    let is_busy = async || answered.iter().all(|count| count.load(Ordering::Relaxed) >= CALLS_BEFORE_FAULT);
    wait_until("encryptions on every node", is_busy).await?;
    let before = heads(&client).await?;
    let dir = cluster.dir().to_owned();
    // The callers must keep running while this thread waits for processes.
    tokio::task::block_in_place(|| stop_nodes(cluster, &dir, disks, fault, &victims))?;
    callers.shutdown().await;
    drop(delays);
    for (node, disk) in victims.iter().zip(disks) {
        if fault != Fault::Kill {
            disk.remount()?;
        }
        cluster.node(*node)?.start()?;
    }
    cluster.wait_all_caught_up().await?;

    // A node copies a log only with a proof that its earlier copy is a prefix, so a fork leaves records missing.
    let mut after = GetHeadsResponse::default();
    for node in cluster.clients.verifying_clients() {
        after = complete_heads(&node).await?;
    }
    let logs = logs_of_encryptions(&client, key).await?;
    let mut results = Vec::new();
    for (number, answered) in (1..).zip(answered) {
        let log = format!("node-{number}");
        let new_gaps = after.gaps.iter().filter(|gap| gap.log == log && !before.gaps.contains(gap));
        results.push(LogResult {
            answered: answered.load(Ordering::Relaxed),
            recorded: logs.iter().filter(|name| **name == log).count(),
            new_gaps: new_gaps.map(|gap| gap.start_index).collect(),
            committed: before.committed.iter().find(|head| head.log == log).map_or(0, |head| head.size),
        });
    }
    Ok(results)
}

fn stop_nodes(
    cluster: &mut Cluster,
    dir: &Path,
    disks: &[LoopDisk],
    fault: Fault,
    victims: &[usize],
) -> Result<(), BoxError> {
    if fault == Fault::StopThenPowerCut {
        victims.iter().try_for_each(|node| cluster.node(*node)?.stop())?;
    }
    if fault != Fault::Kill {
        power_off(dir, disks, victims)?;
    }
    victims.iter().try_for_each(|node| cluster.node(*node)?.kill())
}

async fn encrypt_repeatedly(client: Client, name: String, answered: Arc<AtomicUsize>) {
    loop {
        let request = kms::EncryptRequest { name: name.clone(), plaintext: vec![0], ..Default::default() };
        if client.crypto().encrypt(request).await.is_ok() {
            answered.fetch_add(1, Ordering::Relaxed);
        } else {
            // The node is down. This only keeps the retries from spinning, and no result depends on it.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

async fn heads(client: &Client) -> Result<GetHeadsResponse, chancery_client::Error> {
    client.audit().get_heads(GetHeadsRequest { catch_up: true }).await
}

/// Waits until a node has copied all logs, and returns its heads. One call waits only briefly for the copies.
async fn complete_heads(client: &Client) -> Result<GetHeadsResponse, BoxError> {
    let is_complete = |heads: &GetHeadsResponse| {
        heads.unreachable_nodes.is_empty() && heads.gaps.iter().all(|gap| gap.cause == "unsynced")
    };
    wait_for("complete copies of all audit logs", async || heads(client).await.ok().filter(is_complete)).await
}

/// Returns the name of the log of each record of a successful encryption with `key`.
async fn logs_of_encryptions(client: &Client, key: String) -> Result<Vec<String>, BoxError> {
    let action = "CryptoService.Encrypt".to_owned();
    let outcome = "allow".to_owned();
    let mut logs = Vec::new();
    let mut request = SearchRequest { resource: key, action, outcome, page_size: 1_000, ..Default::default() };
    loop {
        let page = client.audit().search(request.clone()).await?;
        logs.extend(page.records.into_iter().map(|record| record.log));
        if page.next_page_token.is_empty() {
            return Ok(logs);
        }
        request.page_token = page.next_page_token;
    }
}
