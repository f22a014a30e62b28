//! Keeps the mesh policy and the unreported decisions in the [`Cache`], so that a restart during an outage changes
//! nothing (docs/spec/mesh.md §2).
//!
//! A restart must not extend `mesh.max_outage`, so the file says when its policy was last confirmed. Nor may it undo a
//! revocation, so the file is deleted as soon as the policy changes, and written again later.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use access::mesh::MeshChange;
use access::traffic::Tally;
use crypto::SecretBytes;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use types::{Millis, SpiffeId, Time, TrustDomain};

use super::{MeshHandle, MeshPolicy, NO_POLICY, TrafficRecord};
use crate::common::cache_file::{Cache, CacheFile};
use crate::common::clock::{self, Moment};
use crate::manager::cached_state::WRITE_BACKOFF_FACTOR;
use crate::manager::svid_manager::CACHE_FALLBACK_TIMEOUT;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two writes of a file.
const WRITE_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Steady traffic is saved this often. A crash loses the counts since then.
const HELD_WRITE_INTERVAL: Duration = Duration::from_secs(60);
/// The cluster counts as unreachable if there is no stream, and the policy has not been confirmed for this long.
const OUTAGE_MIN: Duration = Duration::from_secs(5);
/// An unchanged policy is written this many times per `mesh.max_outage`, with its new confirmation time.
const REFRESHES_PER_OUTAGE: u32 = 10;

/// A policy, and the uptime at which it was last known to be current.
type Confirmed = (Arc<MeshPolicy>, Duration);

#[derive(Serialize, Deserialize)]
struct StoredPolicy {
    confirmed: Moment,
    trust_domain: TrustDomain,
    changes: Vec<MeshChange>,
}

/// Restores what an earlier run saved, and keeps the files current. Writes them a last time at `stop`.
pub(crate) async fn keep_on_disk(cache: Arc<Cache>, mesh: MeshHandle, stop: CancellationToken) {
    tokio::join!(keep_policy(&cache, &mesh, &stop), keep_traffic(&cache, &mesh, &stop));
}

async fn keep_policy(cache: &Arc<Cache>, mesh: &MeshHandle, stop: &CancellationToken) {
    let mut saved = restore_policy(cache, mesh, stop).await;
    let mut has_file = true;
    let mut write_at = Instant::now();
    loop {
        let is_last = stop.is_cancelled();
        let current = mesh.0.policy.read().clone().ok();
        saved = saved.filter(|(saved, _)| current.as_ref().is_some_and(|(policy, _)| Arc::ptr_eq(policy, saved)));
        if saved.is_none() && has_file {
            has_file = !cache.update(CacheFile::Mesh, || Ok(None)).await;
        }
        let is_due = |(_, confirmed): &Confirmed| {
            let Some((_, saved)) = &saved else { return true };
            let newer_by = confirmed.saturating_sub(*saved);
            newer_by > mesh.0.max_outage / REFRESHES_PER_OUTAGE || (!newer_by.is_zero() && (is_last || is_outage(mesh)))
        };
        if let Some(current) = current.filter(is_due).filter(|_| is_last || Instant::now() >= write_at) {
            let started = Instant::now();
            let (policy, confirmed) = current.clone();
            has_file = true;
            if cache.update(CacheFile::Mesh, move || encode_policy(&policy, confirmed).map(Some)).await {
                saved = Some(current);
            }
            write_at = Instant::now() + WRITE_INTERVAL_MIN.max(started.elapsed() * WRITE_BACKOFF_FACTOR);
        }
        if is_last {
            return;
        }
        stop.run_until_cancelled(tokio::time::timeout(CHECK_INTERVAL, mesh.0.published.notified())).await;
    }
}

/// Publishes and returns the saved policy, unless the cluster responds first.
async fn restore_policy(cache: &Arc<Cache>, mesh: &MeshHandle, stop: &CancellationToken) -> Option<Confirmed> {
    let cache = Arc::clone(cache);
    let deadline = tokio::time::Instant::now() + CACHE_FALLBACK_TIMEOUT;
    let load = move || {
        let StoredPolicy { confirmed, trust_domain, changes } =
            cache.load(CacheFile::Mesh, |bytes| serde_json::from_slice(bytes).ok())?;
        let now = Moment::now();
        let confirmed = now.uptime.checked_sub(confirmed.age_at(&now)?)?;
        Some((Arc::new(MeshPolicy::new(trust_domain).updated(changes, None)), confirmed))
    };
    let restored = tokio::task::spawn_blocking(load).await.ok()??;
    stop.run_until_cancelled(tokio::time::timeout_at(deadline, mesh.0.published.notified())).await;
    let mut policy = mesh.0.policy.write();
    if !matches!(*policy, Err(NO_POLICY)) {
        return None;
    }
    let age_seconds = clock::uptime().saturating_sub(restored.1).as_secs();
    tracing::warn!(age_seconds, "the cluster is not responding; using the saved policy until `mesh.max_outage`");
    *policy = Ok(restored.clone());
    Some(restored)
}

fn encode_policy(policy: &MeshPolicy, confirmed: Duration) -> Result<SecretBytes, String> {
    let (trust_domain, changes) = policy.to_changes();
    let now = Moment::now();
    let age = Millis::from_std(now.uptime.saturating_sub(confirmed));
    let confirmed = Moment { uptime: confirmed, wall: now.wall.before(age), ..now };
    encode(&StoredPolicy { confirmed, trust_domain, changes })
}

/// Saves the steady traffic that is held back. During an outage and at `stop`, also saves the other decisions, which at
/// other times are reported within seconds.
async fn keep_traffic(cache: &Arc<Cache>, mesh: &MeshHandle, stop: &CancellationToken) {
    let loaded = cache.load(CacheFile::Traffic, decode_traffic);
    let (records, dropped) = loaded.unwrap_or_default();
    let mut saved = count(&records, dropped);
    let mut saved_at = Instant::now();
    // The start of each saved record's period. It moves when the record is reported.
    let mut saved_starts = starts(&records);
    {
        let mut counts = mesh.0.traffic.lock();
        counts.add_due(records);
        counts.dropped = counts.dropped.saturating_add(dropped);
    }
    let mut pause = WRITE_INTERVAL_MIN;
    loop {
        let is_last = stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none();
        let started = Instant::now();
        let is_all = is_last || is_outage(mesh);
        let unreported = {
            let counts = mesh.0.traffic.lock();
            if is_all { (counts.unreported(), counts.dropped) } else { (counts.held(), 0) }
        };
        let count = count(&unreported.0, unreported.1);
        let starts = starts(&unreported.0);
        // After a crash, a file with counts that have been reported would repeat them.
        let is_outdated = !saved_starts.is_subset(&starts);
        let is_due = is_all || saved_at.elapsed() >= HELD_WRITE_INTERVAL;
        let content = move || (count > 0).then(|| encode(&unreported)).transpose();
        if (is_outdated || (is_due && count != saved) || (is_last && count > 0))
            && cache.update(CacheFile::Traffic, content).await
        {
            saved = count;
            saved_at = started;
            saved_starts = starts;
        }
        if is_last {
            return;
        }
        pause = WRITE_INTERVAL_MIN.max(started.elapsed() * WRITE_BACKOFF_FACTOR);
    }
}

/// Returns the saved records, and the number of dropped decisions.
fn decode_traffic(bytes: &[u8]) -> Option<(Vec<(TrafficRecord, Tally)>, u64)> {
    serde_json::from_slice(bytes).ok()
}

fn count(records: &[(TrafficRecord, Tally)], dropped: u64) -> u64 {
    records.iter().fold(dropped, |sum, (_, tally)| sum.saturating_add(tally.count))
}

fn starts(records: &[(TrafficRecord, Tally)]) -> BTreeSet<(Option<SpiffeId>, SpiffeId, Option<Time>)> {
    let start = |tally: &Tally| tally.period.map(|period| period.start);
    records.iter().map(|(record, tally)| (record.peer.clone(), record.destination.clone(), start(tally))).collect()
}

fn is_outage(mesh: &MeshHandle) -> bool {
    let confirmed = mesh.0.policy.read().as_ref().ok().map(|(_, confirmed)| *confirmed);
    !mesh.0.is_streaming.load(Ordering::Relaxed)
        && confirmed.is_none_or(|confirmed| clock::uptime().saturating_sub(confirmed) > OUTAGE_MIN)
}

fn encode(content: &impl Serialize) -> Result<SecretBytes, String> {
    serde_json::to_vec(content).map(SecretBytes::from_vec).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn withdrawn_policy_leaves_the_disk_and_the_last_one_is_saved() {
        let dir = tempfile::tempdir().expect("creates");
        let cache = Arc::new(Cache::new(dir.path().join("cache"), &SecretBytes::from_vec(vec![1; 32])));
        let policy = |changes| MeshPolicy::for_test("td", "", ("shop", ""), changes);
        let closed = MeshChange::Closed(types::NamespaceName::parse("evil").expect("valid name"), true);
        let mesh = MeshHandle::with_policy(policy(Vec::new()));
        let stop = CancellationToken::new();
        let task = tokio::spawn(keep_on_disk(Arc::clone(&cache), mesh.clone(), stop.clone()));
        let saved = || cache.load(CacheFile::Mesh, |bytes| serde_json::from_slice::<StoredPolicy>(bytes).ok());
        while saved().is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        mesh.publish(Err("agent_rejected"));
        while saved().is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        mesh.publish(Ok((Arc::new(policy(vec![closed.clone()])), clock::uptime())));
        stop.cancel();
        task.await.expect("ends");
        assert!(saved().expect("is written at the end").changes.contains(&closed));
    }
}
