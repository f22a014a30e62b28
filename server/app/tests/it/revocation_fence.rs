//! Tests for the fence: once a disable or a revocation is acknowledged, no node serves the old state. An unreachable
//! node delays the acknowledgment until its lease expires, and no longer.
#![expect(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "tests panic if setup fails, and print their measurements"
)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::keys::{create_key, decrypt_request, disable_request, encrypt, get_key, rotate};
use crate::support::{Cluster, WAIT_TIMEOUT, short_or_long, wait_until};
use chancery_client::{Client, Error};
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use types::{NodeId, Reason};

/// Lease duration for the tests that wait for a lease to expire. Nodes renew it after a third of that time.
const LEASE: Duration = Duration::from_secs(15);

async fn create_key_and_encrypt(client: &Client, id: &str) -> (String, Vec<u8>) {
    let name = create_key(client, id).await;
    let ciphertext = encrypt(client, &name).await.expect("encrypts").ciphertext;
    (name, ciphertext)
}

async fn disable(client: &Client, name: &str) -> Result<kms::Key, Error> {
    client.keys().disable(kms::DisableKeyRequest { name: name.into(), ..Default::default() }).await
}

async fn enable(client: &Client, name: &str) {
    let enable = kms::EnableKeyRequest { name: name.into(), ..Default::default() };
    client.keys().enable(enable).await.expect("enables");
}

/// Decrypts on every node immediately after the disable is acknowledged. All attempts must fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_disable_is_enforced_on_every_node() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let (name, ciphertext) = create_key_and_encrypt(&client, "orders").await;
    let nodes = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];
    for node in &nodes {
        node.crypto().decrypt(decrypt_request(&ciphertext)).await.expect("serves");
    }
    // Generate writes so that the followers lag behind.
    let stop = Arc::new(AtomicBool::new(false));
    let load: Vec<_> = (0..4).map(|n| tokio::spawn(rotate_until(client.clone(), n, Arc::clone(&stop)))).collect();
    let rounds = short_or_long(12_usize, 40);
    for round in 0..rounds {
        let entry_node = nodes[round % 3].clone();
        disable(&entry_node, &name).await.expect("disables");
        let requests = nodes.iter().map(|node| {
            let node = node.clone();
            let request = decrypt_request(&ciphertext);
            async move { node.crypto().decrypt(request).await.map(drop).map_err(|error| error.reason()) }
        });
        for result in futures::future::join_all(requests).await {
            assert_eq!(result, Err(Some(Reason::KeyDisabled)), "round {round}");
        }
        enable(&entry_node, &name).await;
    }
    stop.store(true, Ordering::Relaxed);
    for task in load {
        task.await.expect("should finish");
    }
    cluster.stop_all().await;
}

async fn rotate_until(client: Client, n: u32, stop: Arc<AtomicBool>) {
    let (name, _) = create_key_and_encrypt(&client, &format!("load-{n}")).await;
    while !stop.load(Ordering::Relaxed) {
        rotate(&client, &name).await;
    }
}

/// While all nodes are up, the leader asks them whether they have applied a change, and does not wait for their leases
/// to be renewed or to expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn fence_does_not_wait_for_leases_when_all_nodes_are_up() {
    // No lease is renewed before the call's deadline.
    let cluster = Cluster::form_with_stable_leader_and_lease(3, 6 * WAIT_TIMEOUT).await;
    let client = cluster.node_client(cluster.leader().await).await;
    let name = create_key(&client, "orders").await;
    disable(&client, &name).await.expect("disables");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn overloaded_nodes_keep_their_leases() {
    let lease = types::limits::NODE_LEASE_MIN.to_std();
    let mut cluster = Cluster::form_with_lease(3, lease).await;
    // A new voter may still lack its certificates, and the tasks that get them would wait behind the backlog.
    for node in 0..3 {
        wait_until_ready_after(&cluster, node, Instant::now()).await;
    }
    let leader = cluster.leader().await;
    // For 90 seconds, a task that another thread wakes would wait behind these. The health port still answers.
    let mut backlog = tokio::task::JoinSet::new();
    let last_tasks = [0, 1, 2].map(|node| {
        let runtime = cluster.runtime(node).handle();
        for _ in 0..60_000 {
            backlog.spawn_on(async { std::thread::sleep(Duration::from_millis(3)) }, runtime);
        }
        runtime.spawn(async {})
    });
    let old_leases_expire = Instant::now() + lease;
    for (node, last_task) in last_tasks.iter().enumerate() {
        let refusals = wait_until_ready_after(&cluster, node, old_leases_expire).await;
        assert!(!last_task.is_finished(), "node {} was ready only after the backlog: {refusals:?}", node + 1);
    }
    // The next leader needs a new connection to replicate its log.
    cluster.kill(leader).await;
    let old_leases_expire = Instant::now() + lease;
    for (node, last_task) in last_tasks.iter().enumerate().filter(|(node, _)| *node != leader) {
        let refusals = wait_until_ready_after(&cluster, node, old_leases_expire).await;
        assert!(!last_task.is_finished(), "node {} failed over only after the backlog: {refusals:?}", node + 1);
    }
    backlog.shutdown().await;
    cluster.stop_all().await;
}

/// Waits until a node is ready at some time after `earliest`. Returns the reasons that it gave for not being ready.
async fn wait_until_ready_after(cluster: &Cluster, node: usize, earliest: Instant) -> BTreeSet<String> {
    let (refusals, received) = std::sync::mpsc::channel();
    wait_until("the node to be ready", || async {
        if Instant::now() < earliest {
            return false;
        }
        let response = cluster.get_from_health_port(node, "/readyz").await;
        let is_ready = response.starts_with("HTTP/1.1 200");
        if !is_ready {
            refusals.send(response.lines().next_back().unwrap_or_default().to_owned()).expect("sends");
        }
        is_ready
    })
    .await;
    received.try_iter().collect()
}

/// While a crashed follower may hold a lease, a disable is committed but not acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn dead_node_delays_only_fenced_changes() {
    // The follower's lease outlasts every call, so a call that succeeds has not waited for it.
    let mut cluster = Cluster::form_with_stable_leader_and_lease(3, 2 * WAIT_TIMEOUT).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let client = cluster.node_client(leader).await;
    // The encryption shows that the follower holds a lease.
    let (name, ciphertext) = create_key_and_encrypt(&cluster.node_client(follower).await, "orders").await;
    cluster.kill(follower).await;
    // A change that only adds something does not wait for the fence.
    create_key_and_encrypt(&client, "invoices").await;

    let request =
        kms::DisableKeyRequest { request_id: chancery_client::api::request_id(), ..disable_request(&name, 0) };
    let pending = Err((tonic::Code::DeadlineExceeded, "PROPAGATION_PENDING".to_owned()));
    assert_eq!(raw_disable(&cluster, leader, &request).await, pending);
    // The change is committed even so, and a retry waits for the same fence.
    let decrypt_error =
        client.crypto().decrypt(decrypt_request(&ciphertext)).await.expect_err("key is already disabled on the leader");
    assert_eq!(decrypt_error.reason(), Some(Reason::KeyDisabled));
    assert_eq!(raw_disable(&cluster, leader, &request).await, pending, "a retry should not bypass the fence");
    // NOT_FOUND would acknowledge a repeated deletion, so it waits too, and so does its retry.
    let request_id = chancery_client::api::request_id();
    let missing = kms::DisableKeyRequest { request_id, ..disable_request("namespaces/default/keys/missing", 0) };
    for _ in 0..2 {
        assert_eq!(raw_disable(&cluster, leader, &missing).await.expect_err("is refused").1, "CONFLICT");
    }
    cluster.stop_all().await;
}

/// After a follower crashes, a disable is not acknowledged until any lease that the follower may hold has expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn dead_node_delays_disable_until_lease_expires() {
    let mut cluster = Cluster::form_with_stable_leader_and_lease(3, LEASE).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let client = cluster.node_client(leader).await;
    let follower_client = cluster.node_client(follower).await;
    let name = create_key(&follower_client, "orders").await;
    // A stale read reports the age of the node's lease.
    let read_at = Instant::now();
    get_key(&follower_client.with_stale_reads(), &name).await;
    let lease_age = follower_client.staleness().expect("response should report its age");
    let earliest_expiry = read_at + LEASE.saturating_sub(lease_age);
    cluster.kill(follower).await;
    let killed_at = Instant::now();

    let request =
        kms::DisableKeyRequest { request_id: chancery_client::api::request_id(), ..disable_request(&name, 0) };
    wait_until("the fence to complete", || async {
        let sent_after = killed_at.elapsed();
        let Err((_, reason)) = raw_disable(&cluster, leader, &request).await else { return true };
        assert_eq!(reason, "PROPAGATION_PENDING");
        assert!(sent_after < LEASE * 3 / 2, "still pending after {sent_after:?}, but a lease lasts only {LEASE:?}");
        false
    })
    .await;
    let elapsed = killed_at.elapsed();
    assert!(Instant::now() >= earliest_expiry, "fence completed after {elapsed:?}, before the lease had expired");
    // The lease is now known to have expired, so the next fence does not wait.
    enable(&client, &name).await;
    let request = kms::DisableKeyRequest { request_id: chancery_client::api::request_id(), ..request };
    let dead_node = NodeId(follower as u64 + 1).to_string();
    wait_until("the next fence to complete", || async {
        let Err(status) = cluster.channel(leader).unary(request.clone()).await else { return true };
        // A pending fence names the nodes that it waits for.
        assert!(!status.message().contains(&dead_node), "{status}");
        false
    })
    .await;
    cluster.stop_all().await;
}

/// When the leader crashes, its successor does not know which leases it granted, and assumes the longest possible.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn new_leader_waits_for_leases_of_predecessor() {
    let mut cluster = Cluster::form_with_lease(3, LEASE).await;
    let client = cluster.client().await;
    let (name, _) = create_key_and_encrypt(&client, "orders").await;
    let request =
        kms::DisableKeyRequest { request_id: chancery_client::api::request_id(), ..disable_request(&name, 0) };
    client.keys().disable(request.clone()).await.expect("disables");
    let leader = cluster.leader().await;
    // The election can be over before `kill` returns.
    let killed_at = Instant::now();
    cluster.kill(leader).await;
    // The old leader already acknowledged the request. Its successor cannot know that, or whether the old leader is
    // still serving, so the retry must wait.
    let survivor = (leader + 1) % 3;
    let mut pending = 0;
    loop {
        match raw_disable(&cluster, survivor, &request).await {
            Ok(()) => break,
            Err((_, reason)) if reason == "PROPAGATION_PENDING" => pending += 1,
            Err((_, reason)) => assert_eq!(reason, "NO_QUORUM", "only NO_QUORUM is expected during the election"),
        }
        assert!(killed_at.elapsed() < WAIT_TIMEOUT, "fence did not complete");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!("acknowledged {:?} after the leader was killed, {pending} pending responses", killed_at.elapsed());
    assert!(
        pending > 0 && killed_at.elapsed() > LEASE - Duration::from_secs(1),
        "{pending} pending responses in {:?}",
        killed_at.elapsed()
    );
    cluster.stop_all().await;
}

/// A node that is sealed or shuts down cleanly holds no lease, so the fence does not wait for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn fence_skips_cleanly_stopped_node() {
    // The follower's lease outlasts every call, so a call that succeeds has not waited for it.
    let mut cluster = Cluster::form_with_stable_leader_and_lease(3, 2 * WAIT_TIMEOUT).await;
    let leader = cluster.leader().await;
    let client = cluster.node_client(leader).await;
    let follower = (leader + 1) % 3;
    // The encryption shows that the follower holds a lease.
    let (name, _) = create_key_and_encrypt(&cluster.node_client(follower).await, "orders").await;
    cluster.stop(follower).await;
    disable(&client, &name).await.expect("disables");
    cluster.stop_all().await;
}

/// Sends one disable request without client retries. On failure, returns the gRPC code and the error reason.
async fn raw_disable(
    cluster: &Cluster,
    node: usize,
    request: &kms::DisableKeyRequest,
) -> Result<(), (tonic::Code, String)> {
    use tonic_types::StatusExt as _;
    let service = cluster.channel(node);
    let result = tokio::time::timeout(WAIT_TIMEOUT, service.unary(request.clone())).await;
    let Ok(result) = result else { return Err((tonic::Code::Unavailable, "NO_QUORUM".to_owned())) };
    result.map(drop).map_err(|status| {
        let reason = status.get_details_error_info().map_or_else(String::new, |info| info.reason);
        (status.code(), reason)
    })
}
