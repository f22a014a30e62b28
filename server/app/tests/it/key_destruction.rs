//! Tests for key destruction: once it is acknowledged no node decrypts, and the receipt records each node's erasure
//! from disk. Also checks that a new leader waits for the lease of a removed node.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::time::{Duration, Instant};

use crate::cluster_membership::transfer_leadership;
use crate::support::keys::{create_key, decrypt_request, disable_request, encrypt};
use crate::support::{Cluster, clear_waiting_period, wait_until};
use chancery_client::Client;
use proto::audit::v1 as audit;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use types::{NodeId, Reason};

async fn create_key_and_encrypt(client: &Client, id: &str) -> (String, kms::DecryptRequest) {
    let name = create_key(client, id).await;
    let ciphertext = encrypt(client, &name).await.expect("encrypts").ciphertext;
    (name, decrypt_request(&ciphertext))
}

fn destroy_request(name: &str, version: u32, erase_now: bool) -> kms::DestroyKeyRequest {
    kms::DestroyKeyRequest { name: name.into(), version, erase_now, force: true, ..Default::default() }
}

async fn receipt(client: &Client, name: &str) -> kms::DestructionReceipt {
    let key = client.keys().get(kms::GetKeyRequest { name: name.into() }).await.expect("describes");
    key.receipts.into_iter().next().expect("key should have a destruction receipt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn destroyed_version_is_refused_and_erased_everywhere() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let (name, decrypt) = create_key_and_encrypt(&client, "orders").await;
    let rotate = kms::RotateKeyRequest { name: name.clone(), ..Default::default() };
    client.keys().rotate(rotate).await.expect("rotates");
    let nodes = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];
    for node in &nodes {
        node.crypto().decrypt(decrypt.clone()).await.expect("decrypt should succeed and cache the key");
    }
    let destroy_error =
        client.keys().destroy(destroy_request(&name, 1, true)).await.expect_err("version is still enabled");
    assert_eq!(destroy_error.reason(), Some(Reason::PreconditionFailed));
    client.keys().disable(disable_request(&name, 1)).await.expect("disables");

    clear_waiting_period(&client, &name).await;
    let destroyed = client.keys().destroy(destroy_request(&name, 1, true)).await.expect("destroys");
    for node in &nodes {
        let result = node.crypto().decrypt(decrypt.clone()).await;
        assert_eq!(result.map(drop).map_err(|error| error.reason()), Err(Some(Reason::KeyDestroyed)));
    }
    assert_eq!(destroyed.receipts[0].versions, [1]);
    assert_eq!(destroyed.receipts[0].nodes.len(), 3);
    let enable = kms::EnableKeyRequest { name: name.clone(), version: 1, ..Default::default() };
    assert_eq!(client.keys().enable(enable).await.map_err(|error| error.reason()), Err(Some(Reason::KeyDestroyed)));

    // With `erase_now`, every node reports its erasure promptly.
    wait_until("every node to erase the version", || async { receipt(&client, &name).await.erased }).await;
    let receipt = receipt(&client, &name).await;
    for node in &receipt.nodes {
        assert_eq!(node.state(), kms::ErasureState::Erased);
        assert!(node.index >= receipt.index && node.erase_time.is_some(), "{node:?}");
    }
    // The other version still works.
    let encrypt = kms::EncryptRequest { name: name.clone(), plaintext: b"y".to_vec(), ..Default::default() };
    assert_eq!(client.crypto().encrypt(encrypt).await.expect("encrypts").version, 2);
    cluster.stop_all().await;
}

/// Regression test: a partitioned node keeps serving under its lease even after it is removed. A leader elected after
/// the removal found the node neither in the state nor in the membership, and acknowledged revocations too early.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn new_leader_waits_for_removed_node_lease() {
    const LEASE: Duration = Duration::from_secs(15);
    let mut nodes = Cluster::form_with_stable_leader_and_lease(3, LEASE).await;
    let leader = nodes.leader().await;
    let removed = (leader + 1) % 3;
    let successor = (leader + 2) % 3;
    let client = nodes.node_client(successor).await;
    let (name, _) = create_key_and_encrypt(&client, "orders").await;
    let node_id = |index: usize| index as u64 + 1;
    // The other nodes must assume that the killed node serves until its lease expires, about 10 s from now or later.
    nodes.kill(removed).await;
    let killed_at = Instant::now();
    let request_id = chancery_client::api::request_id();
    let remove = cluster::RemoveNodeRequest { node: node_id(removed), force: true, request_id, ..Default::default() };
    let service = nodes.channel(leader);
    assert_eq!(
        reason(service.unary(remove).await),
        "PROPAGATION_PENDING",
        "a node removal is a revocation and should be fenced"
    );
    let is_removed = async || {
        let status = client.cluster().status(cluster::GetStatusRequest {}).await;
        status.is_ok_and(|status| status.nodes.iter().all(|node| node.node != node_id(removed)))
    };
    wait_until("the node to leave the membership", is_removed).await;
    transfer_leadership(&client, node_id(successor)).await;

    let service = nodes.channel(successor);
    let request =
        kms::DisableKeyRequest { request_id: chancery_client::api::request_id(), ..disable_request(&name, 0) };
    let first_reason = reason(service.unary(request.clone()).await);
    // Skip the check if the machine is so slow that the lease may already have expired.
    if killed_at.elapsed() < LEASE * 3 / 5 {
        assert_eq!(
            first_reason,
            "PROPAGATION_PENDING",
            "acknowledged only {:?} after the node was killed",
            killed_at.elapsed()
        );
    }
    let service = nodes.channel(successor);
    let is_acknowledged = || {
        let service = service.clone();
        let request = request.clone();
        async move { service.unary(request).await.is_ok() }
    };
    wait_until("the lease to expire", is_acknowledged).await;
    // Once the lease expiry is committed, the next leader does not wait for it again.
    let is_expiry_recorded = async || {
        let search = audit::SearchRequest { resource: format!("nodes/{}", node_id(removed)), ..Default::default() };
        let page = client.audit().search(search).await;
        page.is_ok_and(|page| format!("{page:?}").contains("the node's lease has expired"))
    };
    wait_until("the leader to record the lease expiry", is_expiry_recorded).await;
    let transfer = cluster::TransferLeaderRequest { node: node_id(leader), ..Default::default() };
    wait_until("leadership to move back", || async { client.cluster().transfer_leader(transfer).await.is_ok() }).await;
    let enable = kms::EnableKeyRequest { name: name.clone(), ..Default::default() };
    client.keys().enable(enable).await.expect("enables");
    let service = nodes.channel(leader);
    let request =
        kms::DisableKeyRequest { request_id: chancery_client::api::request_id(), ..disable_request(&name, 0) };
    let removed_name = NodeId(node_id(removed)).to_string();
    wait_until("the revocation to be acknowledged", || async {
        let Err(status) = service.unary(request.clone()).await else { return true };
        // A pending fence names the nodes that it waits for.
        assert!(!status.message().contains(&removed_name), "{status}");
        false
    })
    .await;
    nodes.stop_all().await;
}

/// Returns the error reason of a failed call, or an empty string on success.
fn reason<T>(result: Result<tonic::Response<T>, tonic::Status>) -> String {
    use tonic_types::StatusExt as _;
    let error = result.err();
    error.and_then(|status| status.get_details_error_info()).map_or_else(String::new, |info| info.reason)
}
