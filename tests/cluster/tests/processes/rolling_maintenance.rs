//! Tests maintenance under load: leadership transfers, draining and rolling restarts must cause no client errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_client::{Client, Error};
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use types::Reason;

use crate::crash_under_load::{LoadState, check_versions, start_readers, write};
use crate::support::{Cluster, ClusterSpec, create_key, expect_refusal, must, short_or_long, status, wait_until};

/// Each transfer takes one term and reaches its target, and no write fails. A transfer that fell back to an election
/// timeout would often elect another node, or use more terms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_takes_one_term_and_fails_no_write() {
    let cluster = Cluster::start(ClusterSpec { stable_leader: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let key = create_key(&client, "orders").await;
    let first_term = status(&client).await.expect("get status").term;
    let transfers = short_or_long(6_usize, 12);
    for round in 0..transfers {
        let leader = cluster.leader(&client).await;
        let target = (leader + 1 + round % 2) % 3;
        let stop = Arc::new(AtomicBool::new(false));
        let writer = tokio::spawn(rotate_until(client.clone(), key.clone(), Arc::clone(&stop)));
        // Any node accepts the call. Every second request does not name a target.
        let node_client = cluster.node_client(round % 3).await;
        let old_leader = leader as u64 + 1;
        let request = match round % 2 {
            0 => wire::TransferLeaderRequest { node: target as u64 + 1, ..Default::default() },
            _ => wire::TransferLeaderRequest { expected_leader: old_leader, ..Default::default() },
        };
        let new_leader = transfer_leader(&node_client, request).await;
        assert_ne!(new_leader, old_leader);
        assert!(request.node == 0 || request.node == new_leader);
        // Repeating the request has no effect.
        assert_eq!(
            node_client.cluster().transfer_leader(request).await.expect("repeated transfer should succeed").leader,
            new_leader
        );
        stop.store(true, Ordering::Relaxed);
        writer.await.expect("should finish").expect("writes");
    }
    let terms = status(&client).await.expect("get status").term - first_term;
    assert!(terms <= transfers as u64, "{transfers} transfers took {terms} terms");

    let unknown_target = wire::TransferLeaderRequest { node: 9, ..Default::default() };
    let (reason, text) = expect_refusal(client.cluster().transfer_leader(unknown_target).await);
    assert_eq!(reason, Reason::NotFound, "{text}");
    let output = cluster.cli(&cluster.root, &["cluster", "transfer-leader"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).ends_with(" is the leader\n"));
}

/// Transfers leadership, and returns the new leader.
async fn transfer_leader(client: &Client, request: wire::TransferLeaderRequest) -> u64 {
    // A transfer does not start unless its target answers a probe in time, which a busy machine can prevent.
    let transfer = async || match client.cluster().transfer_leader(request).await {
        Err(error) if error.to_string().contains("is unreachable and cannot become the leader") => None,
        result => Some(result.expect("should transfer leadership").leader),
    };
    must(launcher::wait_for("the target to answer the leader", transfer).await)
}

/// Rotates a key repeatedly. The last rotation starts after `stop` is set.
async fn rotate_until(client: Client, key: String, stop: Arc<AtomicBool>) -> Result<(), Error> {
    let mut is_last = false;
    while !is_last {
        is_last = stop.load(Ordering::Relaxed);
        client.keys().rotate(kms::RotateKeyRequest { name: key.clone(), ..Default::default() }).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_causes_no_client_errors() {
    let mut cluster = Cluster::start(ClusterSpec { stable_leader: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let node_clients = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];
    let load = Arc::new(LoadState::default());
    let readers = start_readers(&client, &load).await;
    let writers: Vec<_> = (0..2).map(|n| tokio::spawn(write(client.clone(), n, Arc::clone(&load)))).collect();
    // Restart the leader last, as an operator would. It is drained while it is still the leader.
    let leader = cluster.leader(&client).await;
    for node in [(leader + 1) % 3, (leader + 2) % 3, leader].into_iter().skip(short_or_long(1, 0)) {
        let number = (node + 1).to_string();
        let drained = cluster.cli(&cluster.root, &["cluster", "drain", &number]);
        assert!(drained.status.success(), "{}", String::from_utf8_lossy(&drained.stderr));
        assert_ne!(cluster.leader(&client).await, node, "drained node should not be the leader");
        node_clients[node].keys().list(list_request()).await.expect("a draining node should still serve");
        let is_as_expected = |other: &wire::NodeStatus| other.draining == (other.node == node as u64 + 1);
        wait_until("only that node to be draining", async || {
            status(&client).await.is_some_and(|now| now.nodes.iter().all(is_as_expected))
        })
        .await;
        let before = load.writes.load(Ordering::Relaxed);
        cluster.nodes[node].stop();
        wait_until("writes to succeed while the node is down", async || {
            load.writes.load(Ordering::Relaxed) > before + 5
        })
        .await;
        cluster.nodes[node].start(&[]);
        wait_until("the node to serve again", async || node_clients[node].keys().list(list_request()).await.is_ok())
            .await;
        cluster.wait_for_voters(&client).await;
    }
    wait_until("enough reads", async || load.reads.load(Ordering::Relaxed) > 50).await;
    load.stop.store(true, Ordering::Relaxed);
    for reader in readers {
        reader.await.expect("should finish");
    }
    let mut acknowledged = BTreeMap::new();
    for writer in writers {
        acknowledged.extend(writer.await.expect("should finish"));
    }
    print_stderr(&load.report());
    assert!(load.errors.lock().is_empty(), "{}", load.report());
    for (key, writes) in &acknowledged {
        check_versions(&client, key, writes).await.unwrap_or_else(|error| panic!("{error}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_is_reversible_and_refuses_sole_voter() {
    let cluster = Cluster::start(ClusterSpec { stable_leader: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let leader = cluster.leader(&client).await;
    let number = leader as u64 + 1;
    let drain = |undo| wire::DrainNodeRequest { node: number, undo, ..Default::default() };
    let new_leader = client.cluster().drain_node(drain(false)).await.expect("drains").leader;
    assert!(new_leader != 0 && new_leader != number, "{new_leader}");
    assert!(!cluster.nodes[leader].is_ready());
    // A client that knows other nodes moves to one of them.
    let addresses = [leader, (leader + 1) % 3].map(|node| cluster.nodes[node].api_address());
    let moved = client.for_addresses(&addresses).expect("valid addresses");
    let tail = moved.audit().tail(proto::audit::v1::TailRequest::default()).await.expect("opens a stream");
    assert_eq!(tail.address(), &addresses[1]);
    assert_eq!(
        client.cluster().drain_node(drain(false)).await.expect("repeated drain should succeed").leader,
        new_leader
    );
    // Leadership cannot be transferred to a drained node.
    let transfer_back = wire::TransferLeaderRequest { node: number, ..Default::default() };
    let (reason, text) = expect_refusal(client.cluster().transfer_leader(transfer_back).await);
    assert_eq!((reason, text.contains("draining")), (Reason::PreconditionFailed, true), "{text}");
    client.cluster().drain_node(drain(true)).await.expect("should undo the drain");
    wait_until("the node to be ready again", async || cluster.nodes[leader].is_ready()).await;
    assert_eq!(transfer_leader(&client, transfer_back).await, number, "node should be able to lead again");

    let single_node_cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = single_node_cluster.client().await;
    let drained = client.cluster().drain_node(wire::DrainNodeRequest { node: 1, ..Default::default() }).await;
    assert_eq!(expect_refusal(drained).0, Reason::PreconditionFailed);
    client.keys().list(list_request()).await.expect("only voter should still serve");
}

fn list_request() -> kms::ListKeysRequest {
    kms::ListKeysRequest { parent: "namespaces/default".into(), ..Default::default() }
}

#[expect(clippy::print_stderr, reason = "prints measurements for manual test runs")]
fn print_stderr(text: &str) {
    eprintln!("{text}");
}
