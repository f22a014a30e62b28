//! Tests that a key's usage limit is never exceeded, even when nodes that hold part of the quota are killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chancery_client::Client;
use proto::kms::v1 as kms;
use types::Reason;

use crate::crash_under_load::SeededRng;
use crate::support::{Cluster, ClusterSpec, wait_until};

const USAGE_LIMIT: u64 = 2_000;
/// Number of concurrent callers per node.
const CALLERS_PER_NODE: usize = 3;
/// Number of successful encryptions between two kills.
const USES_PER_KILL: u64 = 300;
/// Delay before a caller retries after an error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The progress of the callers and of the kills.
#[derive(Default)]
struct Progress {
    used: AtomicU64,
    kills: AtomicU64,
}

impl Progress {
    /// Returns whether the next kill has been due for at least `uses` uses.
    fn is_kill_overdue_by(&self, uses: u64) -> bool {
        self.used.load(Ordering::Relaxed) >= (self.kills.load(Ordering::Relaxed) + 1) * USES_PER_KILL + uses
    }
}

/// Encrypts through one node until the key's usage limit is reached.
async fn encrypt_until_exhausted(client: Client, name: String, progress: Arc<Progress>) {
    loop {
        // Otherwise the other nodes could use up the quota during one slow restart.
        while progress.is_kill_overdue_by(USES_PER_KILL / 2) {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let name = name.clone();
        let plaintext = b"x".to_vec();
        match client.crypto().encrypt(kms::EncryptRequest { name, plaintext, ..Default::default() }).await {
            Ok(_) => drop(progress.used.fetch_add(1, Ordering::Relaxed)),
            Err(error) if error.reason() == Some(Reason::UsageExhausted) => return,
            // The node is down, or there is currently no leader.
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_limit_holds_despite_node_crashes() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
    let client = cluster.client().await;
    let create = kms::CreateKeyRequest {
        parent: "namespaces/default".into(),
        key_id: "limited".into(),
        usage_limit: Some(kms::UsageLimits { uses: USAGE_LIMIT, bytes: 0 }),
        ..Default::default()
    };
    let name = client.keys().create(create).await.expect("creates").name;
    let progress = Arc::new(Progress::default());
    let mut callers = Vec::new();
    for node in 0..3 {
        for _ in 0..CALLERS_PER_NODE {
            callers.push(tokio::spawn(encrypt_until_exhausted(
                cluster.short_timeout_client(node).await,
                name.clone(),
                Arc::clone(&progress),
            )));
        }
    }
    let mut rng = SeededRng::new();
    loop {
        wait_until("more uses, or the usage limit to be reached", async || {
            progress.is_kill_overdue_by(0) || callers.iter().all(tokio::task::JoinHandle::is_finished)
        })
        .await;
        if !progress.is_kill_overdue_by(0) {
            break;
        }
        let victim = rng.below(3);
        cluster.nodes[victim].kill();
        cluster.nodes[victim].start(&[]);
        progress.kills.fetch_add(1, Ordering::Relaxed);
    }
    for caller in callers {
        caller.await.expect("should finish");
    }
    let used = progress.used.load(Ordering::Relaxed);
    let kills = progress.kills.load(Ordering::Relaxed);
    let describe = kms::GetKeyRequest { name: name.clone() };
    wait_until("the cluster to respond", async || client.keys().get(describe.clone()).await.is_ok()).await;
    let leased = client.keys().get(describe).await.expect("describes").usage.expect("counted").uses;
    let summary = format!("{used} uses of {USAGE_LIMIT}, {leased} leased, {kills} kills, seed {}", rng.seed);
    assert!(used <= USAGE_LIMIT && leased <= USAGE_LIMIT, "{summary}");
    // A killed node loses only the unused part of its leased quota, not the entire remaining limit.
    assert!(used >= USAGE_LIMIT / 2 && kills >= 3, "{summary}");
    // Every node enforces the limit, and a new version starts with a full quota.
    for node in 0..3 {
        let node_client = cluster.node_client(node).await;
        let request = kms::EncryptRequest { name: name.clone(), plaintext: b"x".to_vec(), ..Default::default() };
        let error = node_client.crypto().encrypt(request).await.expect_err("refused");
        assert_eq!(error.reason(), Some(Reason::UsageExhausted), "node {}: {error}", node + 1);
    }
    client.keys().rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() }).await.expect("rotates");
    let request = kms::EncryptRequest { name, plaintext: b"x".to_vec(), ..Default::default() };
    assert_eq!(client.crypto().encrypt(request).await.expect("encrypts").version, 2);
}
