//! Kills one node at a time with SIGKILL under load. No acknowledged write may be lost, a retried request must create
//! only one version, and decryption must continue while a node is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use chancery_client::{Client, Error};
use parking_lot::Mutex;
use proto::kms::v1 as kms;
use tokio::task::JoinHandle;

use crate::support::{Cluster, ClusterSpec, create_key, short_or_long, wait_until};

const WRITERS: usize = 3;
const READERS: usize = 2;
/// Number of keys that each writer creates. Its remaining writes are rotations.
const KEYS_PER_WRITER: u64 = 8;
/// Number of reads, and of writes, that must succeed while a node is down, before it is restarted.
const CALLS_WHILE_DOWN: u64 = 5;
/// Delay between a task's requests. Short enough that requests are in flight at every kill.
const REQUEST_INTERVAL: Duration = Duration::from_millis(15);

/// State shared by the reader and writer tasks.
#[derive(Default)]
pub(crate) struct LoadState {
    pub(crate) stop: AtomicBool,
    pub(crate) writes: AtomicU64,
    pub(crate) reads: AtomicU64,
    /// Key name and version of the most recently acknowledged write.
    last_write: Mutex<Option<(String, u32)>>,
    pub(crate) errors: Mutex<Vec<String>>,
}

/// An acknowledged request and the key version that it created.
pub(crate) struct AcknowledgedWrite {
    request: WriteRequest,
    version: u32,
}

#[derive(Clone)]
enum WriteRequest {
    Create(kms::CreateKeyRequest),
    Rotate(kms::RotateKeyRequest),
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn leader_crashes_lose_no_acknowledged_writes() {
    run_crash_rounds(|leader, _| leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn random_node_crashes_lose_no_acknowledged_writes() {
    run_crash_rounds(|_, rng| rng.below(3)).await;
}

/// Kills and restarts one node per round, then checks that every node has all acknowledged writes. `choose` picks the
/// node, given the leader's index and a random number generator.
async fn run_crash_rounds(choose: impl Fn(usize, &mut SeededRng) -> usize) {
    // A new version waits until the killed node's lease has expired.
    let mut cluster = Cluster::start(ClusterSpec { short_lease: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let node_clients = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];
    let load = Arc::new(LoadState::default());
    let readers = start_readers(&client, &load).await;
    let writers: Vec<_> = (0..WRITERS).map(|n| tokio::spawn(write(client.clone(), n, Arc::clone(&load)))).collect();

    let mut rng = SeededRng::new();
    for round in 0..short_or_long(3, 10) {
        let leader = cluster.leader(&client).await;
        let victim = choose(leader, &mut rng);
        cluster.nodes[victim].kill();
        let counts = || [&load.writes, &load.reads].map(|count| count.load(Ordering::Relaxed));
        let before = counts();
        wait_until("reads and writes to succeed while the node is down", async || {
            counts().into_iter().zip(before).all(|(count, before)| count >= before + CALLS_WHILE_DOWN)
        })
        .await;
        let (key, version) = load.last_write.lock().clone().expect("at least one write should be acknowledged");
        cluster.nodes[victim].start(&[]);
        wait_until("the killed node to catch up", async || {
            let current_key = node_clients[victim].keys().get(kms::GetKeyRequest { name: key.clone() }).await;
            current_key.is_ok_and(|current_key| current_key.primary_version >= version)
        })
        .await;
        assert!(load.errors.lock().is_empty(), "round {round}, seed {}: {}", rng.seed, load.report());
    }
    load.stop.store(true, Ordering::Relaxed);
    for reader in readers {
        reader.await.expect("should finish");
    }
    let mut acknowledged = BTreeMap::new();
    for writer in writers {
        acknowledged.extend(writer.await.expect("should finish"));
    }
    assert!(load.errors.lock().is_empty(), "seed {}: {}", rng.seed, load.report());
    retry_acknowledged_writes(&node_clients, &acknowledged).await;
    for (node, client) in node_clients.iter().enumerate() {
        for (key, writes) in &acknowledged {
            check_versions(client, key, writes).await.unwrap_or_else(|error| panic!("node {}: {error}", node + 1));
        }
    }
}

/// Retries some acknowledged requests on different nodes. Each retry must succeed; `check_versions` then verifies that
/// none created a version.
async fn retry_acknowledged_writes(
    node_clients: &[Client; 3],
    acknowledged: &BTreeMap<String, Vec<AcknowledgedWrite>>,
) {
    for (client, writes) in node_clients.iter().cycle().zip(acknowledged.values()) {
        for write in writes.iter().take(1).chain(writes.iter().rev().take(2)) {
            send(client, write.request.clone()).await.expect("retry should return the stored response");
        }
    }
}

/// Checks that a key's versions on one node are 1, 2, 3, ... without gaps, and match the acknowledged writes exactly.
/// In these tests, every write is acknowledged.
pub(crate) async fn check_versions(client: &Client, key: &str, writes: &[AcknowledgedWrite]) -> Result<(), String> {
    let mut actual_versions = Vec::new();
    let mut page_token = String::new();
    loop {
        let request =
            kms::ListKeyVersionsRequest { parent: key.to_owned(), page_size: 1_000, page_token, ..Default::default() };
        let page = client.keys().list_versions(request).await.map_err(|error| format!("{key}: {error}"))?;
        actual_versions.extend(page.versions.iter().map(|version| version.version));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    actual_versions.reverse();
    let expected: Vec<u32> = (1..).take(actual_versions.len()).collect();
    let acknowledged_versions: Vec<u32> = writes.iter().map(|write| write.version).collect();
    if actual_versions != expected || acknowledged_versions != expected {
        return Err(format!("{key}: versions {actual_versions:?}, acknowledged {acknowledged_versions:?}"));
    }
    Ok(())
}

impl LoadState {
    pub(crate) fn report(&self) -> String {
        let writes = self.writes.load(Ordering::Relaxed);
        let reads = self.reads.load(Ordering::Relaxed);
        format!("{writes} writes, {reads} reads, errors: {:?}", self.errors.lock())
    }

    fn record_error(&self, operation: &str, error: &Error) {
        self.errors.lock().push(format!("{operation}: {error}"));
    }

    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Starts tasks that decrypt in a loop. The client must fail over to another node without returning an error.
pub(crate) async fn start_readers(client: &Client, load: &Arc<LoadState>) -> Vec<JoinHandle<()>> {
    let name = create_key(client, "read").await;
    let request = kms::EncryptRequest { name, plaintext: b"attack at dawn".to_vec(), ..Default::default() };
    let ciphertext = client.crypto().encrypt(request).await.expect("encrypts").ciphertext;
    let read = |client: Client, load: Arc<LoadState>, ciphertext: Vec<u8>| async move {
        let request = kms::DecryptRequest { parent: "namespaces/default".into(), ciphertext, ..Default::default() };
        while load.is_running() {
            match client.crypto().decrypt(request.clone()).await {
                Ok(response) => assert_eq!(response.plaintext, b"attack at dawn"),
                Err(error) => load.record_error("decrypt", &error),
            }
            load.reads.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
    };
    (0..READERS).map(|_| tokio::spawn(read(client.clone(), Arc::clone(load), ciphertext.clone()))).collect()
}

/// Creates and rotates keys sequentially until stopped, and returns the acknowledged writes by key. Every fourth
/// request is sent twice concurrently, and both responses must report the same version.
pub(crate) async fn write(
    client: Client,
    writer: usize,
    load: Arc<LoadState>,
) -> BTreeMap<String, Vec<AcknowledgedWrite>> {
    let mut acknowledged: BTreeMap<String, Vec<AcknowledgedWrite>> = BTreeMap::new();
    for n in 0.. {
        if !load.is_running() {
            break;
        }
        let id = format!("w{writer}-{}", n % KEYS_PER_WRITER);
        let name = format!("namespaces/default/keys/{id}");
        let request = request(n < KEYS_PER_WRITER, &id, &name);
        let result = if n % 4 == 3 {
            let (first, second) = tokio::join!(send(&client, request.clone()), send(&client, request.clone()));
            first.and_then(|first| {
                second.inspect(|second| assert_eq!(first, *second, "duplicate requests returned different versions"))
            })
        } else {
            send(&client, request.clone()).await
        };
        match result {
            Ok(version) => {
                acknowledged.entry(name.clone()).or_default().push(AcknowledgedWrite { request, version });
                *load.last_write.lock() = Some((name, version));
                load.writes.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => load.record_error(&name, &error),
        }
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
    acknowledged
}

fn request(create: bool, id: &str, name: &str) -> WriteRequest {
    let request_id = chancery_client::api::request_id();
    if create {
        WriteRequest::Create(kms::CreateKeyRequest {
            parent: "namespaces/default".into(),
            key_id: id.into(),
            request_id,
            ..Default::default()
        })
    } else {
        WriteRequest::Rotate(kms::RotateKeyRequest { name: name.into(), request_id, ..Default::default() })
    }
}

/// Sends a request and returns the primary version in the response.
async fn send(client: &Client, request: WriteRequest) -> Result<u32, Error> {
    let key = match request {
        WriteRequest::Create(request) => client.keys().create(request).await?,
        WriteRequest::Rotate(request) => client.keys().rotate(request).await?,
    };
    Ok(key.primary_version)
}

/// Random number generator that picks the node to kill. The seed comes from `CHANCERY_KILL_SEED` or is random, and is
/// printed when a test fails.
pub(crate) struct SeededRng {
    pub(crate) seed: u64,
    state: u64,
}

impl SeededRng {
    pub(crate) fn new() -> Self {
        let configured_seed = std::env::var("CHANCERY_KILL_SEED").ok();
        let random_seed = || u64::from_be_bytes(crypto::entropy::array());
        let seed = configured_seed
            .map_or_else(random_seed, |text| text.parse().expect("CHANCERY_KILL_SEED should be a number"));
        Self { seed, state: seed }
    }

    /// Returns a number in `0..limit`, using SplitMix64 (Steele, Lea and Flood 2014).
    pub(crate) fn below(&mut self, limit: u64) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % limit).expect("small")
    }
}
