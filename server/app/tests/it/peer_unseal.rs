//! Tests for peer unseal, in which nodes unseal each other. It is off by default. When enabled, it applies only to a
//! voter that was recently online, calls from its registered address, and has no other open connection.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::sync::OnceLock;
use std::time::Duration;

use proto::audit::v1 as audit;
use proto::cluster::v1 as wire;
use proto::member::v1 as member;
use proto::rpc::RpcChannel as _;
use server::config::SealKind;
use tonic::Status;
use types::Reason;

use crate::cluster_membership::transfer_leadership;
use crate::support::{Cluster, ClusterOptions, LONG_ELECTION_TIMEOUT, wait_until};

async fn form_with_stable_leader(size: usize) -> Cluster {
    let election_timeout = Some(LONG_ELECTION_TIMEOUT);
    let options = ClusterOptions { size, seal: SealKind::Shamir, election_timeout, ..ClusterOptions::default() };
    Cluster::form_with_options(options).await
}

async fn set_peer_unseal(cluster: &Cluster, on: bool) {
    let request = wire::SetPeerUnsealRequest { enabled: on, ..Default::default() };
    let set = cluster.client().await.seal().set_peer_unseal(request).await.expect("switches");
    assert_eq!(set.enabled, on);
}

async fn approve_unseal(
    cluster: &Cluster,
    index: usize,
) -> Result<wire::ApproveUnsealResponse, chancery_client::Error> {
    let request = wire::ApproveUnsealRequest { node: index as u64 + 1, ..Default::default() };
    cluster.client().await.seal().approve_unseal(request).await
}

async fn restart_sealed(cluster: &mut Cluster, index: usize) {
    cluster.stop(index).await;
    cluster.start(index).await;
    wait_until("the node to respond", || cluster.is_listening(index)).await;
}

async fn wait_unsealed(cluster: &Cluster, index: usize) {
    wait_until("the node to unseal", || async { cluster.is_listening(index).await && !cluster.is_sealed(index).await })
        .await;
}

/// Requests the root key from the leader using only a node's disk (its identity key and seal.json), as an attacker with
/// a copy would.
async fn request_root_key_as(cluster: &Cluster, index: usize) -> Result<member::UnsealPeerResponse, Status> {
    let leader = cluster.leader().await;
    cluster
        .peer_client(index, leader)
        .unseal_peer(cluster.root_key_request(index))
        .await
        .map(tonic::Response::into_inner)
}

fn expect_refusal(result: Result<member::UnsealPeerResponse, Status>) -> (Option<Reason>, String) {
    let status = result.expect_err("root key should not be released");
    (chancery_client::Error::from_status(&status).reason(), status.message().to_owned())
}

/// Sends a root key request as a stopped node, and returns its refusal. The leader refuses for another reason until it
/// notices that the earlier connections with the node's identity key have closed.
async fn refusal_as_stopped_node(
    cluster: &Cluster,
    index: usize,
    request: member::UnsealPeerRequest,
) -> (Option<Reason>, String) {
    let refusal = OnceLock::new();
    wait_until("the node's other connections to close", || async {
        let leader = cluster.leader().await;
        let result = cluster.peer_client(index, leader).unseal_peer(request.clone()).await;
        let (reason, text) = expect_refusal(result.map(tonic::Response::into_inner));
        !text.contains("another open connection") && refusal.set((reason, text)).is_ok()
    })
    .await;
    refusal.into_inner().expect("is set")
}

async fn follower(cluster: &Cluster) -> usize {
    let leader = cluster.leader().await;
    (0..3).find(|index| *index != leader).expect("cluster should have a follower")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restarted_voter_is_unsealed_by_peers_when_enabled() {
    let mut cluster = Cluster::form_with_seal(3, SealKind::Shamir).await;
    let restarted = follower(&cluster).await;
    // Ask before the restart. A sealed node sends requests of its own, and the leader takes only one at a time.
    let (reason, text) = expect_refusal(request_root_key_as(&cluster, restarted).await);
    assert_eq!(reason, Some(Reason::PreconditionFailed), "peer unseal should be off by default: {text}");
    restart_sealed(&mut cluster, restarted).await;
    assert_eq!(
        approve_unseal(&cluster, restarted).await.expect_err("approve_unseal should fail").reason(),
        Some(Reason::PreconditionFailed)
    );
    assert!(cluster.is_sealed(restarted).await);

    // The node keeps retrying, so it unseals as soon as peer unseal is enabled.
    set_peer_unseal(&cluster, true).await;
    wait_unsealed(&cluster, restarted).await;
    let status = cluster.client().await.cluster().status(wire::GetStatusRequest {}).await.expect("get status");
    assert!(status.peer_unseal_enabled);
    // If the leader itself crashes, its unseal request is checked by the newly elected leader.
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    cluster.start_after_kill(leader).await;
    cluster.wait_caught_up(leader).await;

    // The key transfer is recorded in the cluster audit log, and the unseal in the node's own log.
    let client = cluster.node_client(restarted).await;
    let search =
        audit::SearchRequest { resource: format!("nodes/{}", restarted + 1), page_size: 100, ..Default::default() };
    wait_until("both audit records", || async {
        let Ok(page) = client.audit().search(search.clone()).await else { return false };
        let has_record = |action: &str, needle: &str| {
            page.records.iter().any(|record| record.action == action && format!("{record:?}").contains(needle))
        };
        has_record("SealService.TransferRootKey", "127.0.0.1")
            && has_record("SealService.Unseal", "root key from nodes/")
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn copied_disk_and_learner_are_denied_root_key() {
    let mut cluster = form_with_stable_leader(3).await;
    set_peer_unseal(&cluster, true).await;
    let copied = follower(&cluster).await;
    let (reason, text) = expect_refusal(request_root_key_as(&cluster, copied).await);
    assert_eq!(reason, Some(Reason::PermissionDenied));
    assert!(text.contains("another open connection"), "{text}");

    // The leader accepts the approval if the node is slow to report that it is unsealed.
    wait_until("the approval for an unsealed node to be refused", || async {
        approve_unseal(&cluster, copied).await.is_err_and(|error| {
            error.reason() == Some(Reason::PreconditionFailed) && error.to_string().contains("is already unsealed")
        })
    })
    .await;

    // Other peer calls fail too, because the identity key does not prove possession of the root key.
    let leader = cluster.leader().await;
    let mut caller = cluster.peer_client(copied, leader);
    caller.hello(member::HelloRequest {}).await.expect("hello should need only the identity key");
    let renew = caller.renew_lease(member::RenewLeaseRequest::default()).await.map(drop);
    let propose = caller.propose(member::ProposeRequest::default()).await.map(drop);
    let forward = caller.forward(member::ForwardRequest::default()).await.map(drop);
    for error in [renew, propose, forward] {
        let error = error.expect_err("caller does not have the root key");
        assert_eq!(chancery_client::Error::from_status(&error).reason(), Some(Reason::PermissionDenied), "{error}");
    }
    drop(caller);

    let learner = cluster.add_learner_with_seal(SealKind::Shamir).await;
    cluster.wait_caught_up(learner).await;
    cluster.stop(learner).await;
    let (reason, text) = refusal_as_stopped_node(&cluster, learner, cluster.root_key_request(learner)).await;
    assert_eq!(reason, Some(Reason::PermissionDenied));
    assert!(text.contains("only voters"), "{text}");
    let error = approve_unseal(&cluster, learner).await.expect_err("node is a learner");
    assert_eq!(error.reason(), Some(Reason::PermissionDenied));

    // A removed node cannot even call `Hello`.
    let request_id = chancery_client::api::request_id();
    let remove = wire::RemoveNodeRequest { node: learner as u64 + 1, force: true, request_id, ..Default::default() };
    let client = cluster.client().await;
    // If the node's shutdown notice was lost, the removal has to wait for its lease to expire.
    wait_until("the node to be removed", || async { client.cluster().remove_node(remove.clone()).await.is_ok() }).await;
    wait_until("the removed node to be rejected", || async {
        let leader = cluster.leader().await;
        cluster.peer_client(learner, leader).hello(member::HelloRequest {}).await.is_err()
    })
    .await;
    request_root_key_as(&cluster, learner).await.expect_err("node was removed");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unseal_from_other_address_needs_single_use_approval() {
    // The node is registered at 127.0.0.2 but calls from 127.0.0.1, as a stolen disk would.
    let mut cluster = form_with_stable_leader(2).await;
    let moved = cluster.add_node_at([127, 0, 0, 2], SealKind::Shamir).await;
    let client = cluster.client().await;
    cluster.wait_for_voters(&client, 3).await;
    set_peer_unseal(&cluster, true).await;
    if cluster.leader().await == moved {
        transfer_leadership(&client, 1).await;
    }
    cluster.stop(moved).await;
    for _ in 0..2 {
        // The node is not running, so this looks like its disk being used from another address.
        // The leader refuses for another reason until it notices that the node's connections have closed.
        wait_until("the refusal of the address", || async {
            let (reason, text) = expect_refusal(request_root_key_as(&cluster, moved).await);
            assert_eq!(reason, Some(Reason::PermissionDenied));
            text.contains("is not connecting from its registered address")
        })
        .await;
        approve_unseal(&cluster, moved).await.expect("approve unseal");
        // An invalid request does not consume the approval.
        let valid = cluster.root_key_request(moved);
        let mut wrong_root = valid.clone();
        wrong_root.roots[0].root_id[0] ^= 1;
        for (request, reason) in [
            (member::UnsealPeerRequest { recipient_public_key: vec![9; 31], ..valid.clone() }, Reason::InvalidArgument),
            (member::UnsealPeerRequest { roots: Vec::new(), ..valid.clone() }, Reason::InvalidArgument),
            (wrong_root, Reason::PreconditionFailed),
        ] {
            assert_eq!(refusal_as_stopped_node(&cluster, moved, request).await.0, Some(reason));
        }
        cluster.start(moved).await;
        wait_until("the node to respond", || cluster.is_listening(moved)).await;
        wait_unsealed(&cluster, moved).await;
        cluster.wait_caught_up(moved).await;
        // The approval is valid only once.
        cluster.stop(moved).await;
    }
    let search =
        audit::SearchRequest { resource: format!("nodes/{}", moved + 1), page_size: 100, ..Default::default() };
    wait_until("the audit records", || async {
        let matches = client.audit().search(search.clone()).await.map(|matches| matches.records).unwrap_or_default();
        let is_approved = |record: &&audit::Record| format!("{record:?}").contains("an admin approved it");
        matches.iter().filter(is_approved).count() == 2
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn manually_sealed_node_stays_sealed_across_restart() {
    let mut cluster = form_with_stable_leader(3).await;
    set_peer_unseal(&cluster, true).await;
    let sealed = follower(&cluster).await;
    let response =
        cluster.client_with_cached_trust(sealed).await.seal().seal(wire::SealRequest::default()).await.expect("seals");
    assert!(response.sealed);
    assert!(cluster.dir(sealed).join("sealed-manually").exists(), "the marker should be written before the response");
    let others = cluster.client().await;
    wait_until("the other nodes to see the node as sealed", || async {
        let Ok(status) = others.cluster().status(wire::GetStatusRequest {}).await else { return false };
        let node = status.nodes.iter().find(|node| node.node == sealed as u64 + 1);
        node.is_some_and(|node| node.reachable && node.sealed)
    })
    .await;

    restart_sealed(&mut cluster, sealed).await;
    // An admin approves an unseal and then cancels it. Neither makes the node request the root key.
    approve_unseal(&cluster, sealed).await.expect("approve unseal of a sealed node");
    let request = wire::CancelUnsealGrantRequest { node: sealed as u64 + 1, ..Default::default() };
    others.seal().cancel_unseal_grant(request.clone()).await.expect("cancel approval");
    let error = others.seal().cancel_unseal_grant(request).await.expect_err("approval was already canceled");
    assert_eq!(error.reason(), Some(Reason::NotFound));
    approve_unseal(&cluster, sealed).await.expect("approve unseal");
    // If the node requested the root key, its peers would unseal it within a second.
    let waited = tokio::time::timeout(Duration::from_secs(4), wait_unsealed(&cluster, sealed)).await;
    waited.expect_err("a manually sealed node should not request the root key");

    for share in &cluster.shares[..3] {
        let share = wire::UnsealRequest { share: share.clone(), ..Default::default() };
        cluster.local_seal_client(sealed).await.unary(share).await.expect("share should be accepted");
    }
    wait_unsealed(&cluster, sealed).await;
    assert!(!cluster.dir(sealed).join("sealed-manually").exists());
    cluster.wait_caught_up(sealed).await;
    restart_sealed(&mut cluster, sealed).await;
    wait_unsealed(&cluster, sealed).await;
    cluster.stop_all().await;
}
