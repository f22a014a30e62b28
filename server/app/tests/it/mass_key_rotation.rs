//! Load test with many keys due for rotation at once: each rotates once, encryption and decryption keep working, and
//! the backlog shows in the metrics.
#![expect(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "tests panic if setup fails, and print their measurements"
)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use chancery_client::{Client, Error};
use futures::{StreamExt, TryStreamExt};
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;

use crate::support::{Cluster, short_or_long, wait_until, wait_until_every};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONCURRENCY: usize = 64;
const NAMESPACE: &str = "namespaces/storm";

/// Returns the number of keys and their rotation period, which leaves time to create them. Both counts are several
/// times what the leader rotates in one pass.
fn key_count_and_period() -> (usize, Duration) {
    short_or_long((400, Duration::from_secs(8)), (4_000, Duration::from_secs(30)))
}

fn name(key: usize) -> String {
    format!("{NAMESPACE}/keys/k{key}")
}

fn seconds(length: Duration) -> Option<prost_types::Duration> {
    prost_types::Duration::try_from(length).ok()
}

async fn create_keys(client: &Client, key_count: usize, period: Duration) {
    let settings = cluster::Namespace { min_rotation_period: seconds(period), ..Default::default() };
    let create = cluster::CreateNamespaceRequest {
        namespace_id: "storm".into(),
        namespace: Some(settings),
        ..Default::default()
    };
    client.namespaces().create(create).await.expect("creates");
    let keys = client.keys();
    let create_one = |key: usize| {
        let create = kms::CreateKeyRequest {
            parent: NAMESPACE.into(),
            key_id: format!("k{key}"),
            rotation_period: seconds(period),
            ..Default::default()
        };
        keys.create(create)
    };
    let creations = futures::stream::iter(0..key_count)
        .map(create_one)
        .buffer_unordered(CONCURRENCY)
        .try_for_each(|_| async { Ok(()) });
    creations.await.expect("creates");
}

/// Decrypts the given ciphertexts and encrypts new data until `stop` is set. Returns the number of operations, or the
/// first error.
async fn use_keys(client: Client, ciphertexts: Arc<Vec<Vec<u8>>>, stop: Arc<AtomicBool>) -> Result<u64, Error> {
    let mut uses = 0;
    for (key, ciphertext) in ciphertexts.iter().enumerate().cycle() {
        let decrypt =
            kms::DecryptRequest { parent: NAMESPACE.into(), ciphertext: ciphertext.clone(), ..Default::default() };
        assert_eq!(client.crypto().decrypt(decrypt).await?.plaintext, b"x");
        let encrypt = kms::EncryptRequest { name: name(key), plaintext: b"x".to_vec(), ..Default::default() };
        client.crypto().encrypt(encrypt).await?;
        uses += 2;
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    Ok(uses)
}

/// Returns the primary version of each key, by key name.
async fn primary_versions(client: &Client) -> BTreeMap<String, u32> {
    let mut versions = BTreeMap::new();
    let mut page_token = String::new();
    loop {
        let list =
            kms::ListKeysRequest { parent: NAMESPACE.into(), page_size: 1_000, page_token, ..Default::default() };
        let page = client.keys().list(list).await.expect("lists");
        versions.extend(page.keys.into_iter().map(|key| (key.name, key.primary_version)));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return versions;
        }
    }
}

/// Parses the value of a gauge from Prometheus text output.
fn gauge(metrics: &str, name: &str) -> u64 {
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).expect("gauge should be present")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn many_due_keys_each_rotate_once() {
    let (key_count, period) = key_count_and_period();
    let cluster = Cluster::form_with_stable_leader(3).await;
    let client = cluster.client().await;
    create_keys(&client, key_count, period).await;
    let created_at = Instant::now();
    let mut ciphertexts = Vec::new();
    for key in 0..30 {
        let encrypt = kms::EncryptRequest { name: name(key), plaintext: b"x".to_vec(), ..Default::default() };
        ciphertexts.push(client.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext);
    }
    let before = primary_versions(&client).await;
    // Keys do not rotate while their namespace is closed, so all of them are due when it is restored.
    let close = cluster::DestroyNamespaceRequest { name: NAMESPACE.into(), force: true, ..Default::default() };
    client.namespaces().destroy(close).await.expect("closes");
    let all_due = created_at + period + Duration::from_secs(2);
    wait_until_every(POLL_INTERVAL, "all keys to become due", async || Instant::now() > all_due).await;
    let leader = cluster.leader().await;
    let restore = cluster::RestoreNamespaceRequest { name: NAMESPACE.into(), ..Default::default() };
    client.namespaces().restore(restore).await.expect("opens");

    // If a stall hides this backlog, the keys form the next one a period later.
    let started = Instant::now();
    let has_backlog = async || gauge(&cluster.metrics(leader).await, "chancery_rotations_due") > 0;
    wait_until("the metrics to report due rotations", has_backlog).await;
    let stop = Arc::new(AtomicBool::new(false));
    let ciphertexts = Arc::new(ciphertexts);
    let mut workers = Vec::new();
    for node in 0..3 {
        let node_client = cluster.node_client(node).await;
        workers.push(tokio::spawn(use_keys(node_client, Arc::clone(&ciphertexts), Arc::clone(&stop))));
    }
    // The timeout applies to each tenth of the keys, so that a slow machine passes but a stall does not.
    for tenths in 1..=10 {
        wait_until_every(POLL_INTERVAL, "more keys to be rotated", async || {
            let current = primary_versions(&client).await;
            before.iter().filter(|(key, version)| current[*key] > **version).count() >= key_count * tenths / 10
        })
        .await;
    }
    let elapsed = started.elapsed();
    stop.store(true, Ordering::Relaxed);
    let mut uses = 0;
    for worker in workers {
        uses += worker.await.expect("should finish").expect("no operation should fail");
    }
    println!("rotated {key_count} keys in {elapsed:?}, with {uses} concurrent operations");
    // Each key rotates once per period: no two of its versions are closer together than that.
    for key in (0..key_count).step_by(key_count / 40) {
        let versions = kms::ListKeyVersionsRequest { parent: name(key), ..Default::default() };
        let versions = client.keys().list_versions(versions).await.expect("lists").versions;
        for (newer, older) in versions.iter().zip(versions.iter().skip(1)) {
            let created_at = |version: &kms::KeyVersion| version.create_time.map_or(0, |time| time.seconds);
            let gap = created_at(newer) - created_at(older);
            assert!(
                gap >= period.as_secs() as i64 - 1,
                "v{} of k{key} was created only {gap} s after the previous version",
                newer.version
            );
            assert_eq!(newer.cause(), kms::RotationCause::Schedule);
        }
    }
    cluster.stop_all().await;
}
