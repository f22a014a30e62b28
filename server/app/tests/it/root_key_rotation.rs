//! Tests for root key rotation on a running cluster: what nodes store on disk, and what happens when a node is down, is
//! killed, or is given replaced shares.
#![expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test should panic if its setup fails"
)]

use std::path::Path;
use std::time::Duration;

use crate::support::keys::{create_key, decrypt_request};
use crate::support::{Cluster, PASSPHRASE, short_or_long, wait_until, wait_until_every};
use chancery_client::Client;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use server::config::SealKind;
use types::{ClusterId, Reason};

const KEY: &str = "namespaces/default/keys/orders";
const PLAINTEXT: &[u8] = b"an order";

async fn encrypt(client: &Client) -> Vec<u8> {
    let request = kms::EncryptRequest { name: KEY.into(), plaintext: PLAINTEXT.to_vec(), ..Default::default() };
    client.crypto().encrypt(request).await.expect("encrypts").ciphertext
}

async fn assert_decrypts(client: &Client, ciphertext: &[u8]) {
    assert_eq!(client.crypto().decrypt(decrypt_request(ciphertext)).await.expect("decrypts").plaintext, PLAINTEXT);
}

pub(crate) async fn rotate_root_key(client: &Client) -> wire::RootKey {
    client.seal().rotate_root_key(wire::RotateRootKeyRequest::default()).await.expect("start root key rotation")
}

async fn root_key(client: &Client) -> Option<wire::RootKey> {
    client.seal().get_root_key(wire::GetRootKeyRequest {}).await.ok()
}

pub(crate) async fn wait_for_active_epoch(client: &Client, epoch: u32) {
    wait_until(&format!("root key {epoch} to become active"), || async {
        root_key(client).await.is_some_and(|key| key.epoch == epoch && key.staged.is_none())
    })
    .await;
}

fn seal_json(dir: &Path) -> serde_json::Value {
    serde_json::from_slice(&std::fs::read(dir.join("seal.json")).expect("reads")).expect("JSON")
}

/// Returns whether the node's seal.json has a staged root key, one that the node does not yet know to be active.
fn has_staged(dir: &Path) -> bool {
    seal_json(dir).get("staged").is_some()
}

/// Returns the root key epochs in a node's seal.json.
fn epochs(dir: &Path) -> Vec<u64> {
    let seal = seal_json(dir);
    let roots = seal["slots"][0]["roots"].as_array().expect("roots should be an array").iter();
    roots.map(|root| root["epoch"].as_u64().expect("epoch should be a number")).collect()
}

async fn wait_for_only_epoch(cluster: &Cluster, size: usize, epoch: u64) {
    for index in 0..size {
        let dir = cluster.dir(index);
        wait_until(&format!("node {index} to delete the root keys before epoch {epoch}"), || async {
            epochs(&dir) == [epoch]
        })
        .await;
    }
}

fn expect_refusal<T: std::fmt::Debug>(outcome: Result<T, chancery_client::Error>) -> (Reason, String) {
    match outcome.expect_err("request should be refused") {
        chancery_client::Error::Refused { refusal, .. } => (refusal.reason, refusal.message),
        error => panic!("expected a refusal, got: {error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rotation_replaces_root_key_and_deletes_old_one() {
    let mut cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let ciphertext = encrypt(&client).await;
    let old_seal = std::fs::read(cluster.dir(0).join("seal.json")).expect("reads");
    rotate_root_key(&client).await;
    wait_for_active_epoch(&client, 2).await;
    assert_decrypts(&client, &ciphertext).await;
    create_key(&client, "later").await;
    let request = wire::CreateNamespaceRequest { namespace_id: "later".into(), ..Default::default() };
    client.namespaces().create(request).await.expect("create namespace under the new root key");
    wait_for_only_epoch(&cluster, 3, 2).await;
    // Restart all nodes to check that the log, snapshots and authority keys no longer need the old root key.
    for index in 0..3 {
        cluster.stop(index).await;
    }
    for index in 0..3 {
        cluster.start(index).await;
    }
    let client = cluster.client().await;
    assert_decrypts(&client, &ciphertext).await;
    assert_eq!(root_key(&client).await.expect("should respond").epoch, 2);
    // The old root key is useless: the seal.json from before the rotation cannot decrypt this node's log.
    cluster.stop(0).await;
    let new_seal = std::fs::read(cluster.dir(0).join("seal.json")).expect("reads");
    std::fs::write(cluster.dir(0).join("seal.json"), old_seal).expect("writes");
    let error = cluster.start_and_wait_for_failure(0).await;
    assert!(error.contains("different storage key"), "{error}");
    std::fs::write(cluster.dir(0).join("seal.json"), new_seal).expect("writes");
    cluster.start(0).await;
    cluster.wait_caught_up(0).await;
    // A node that joins later gets only the new root key.
    let added = cluster.add_node(SealKind::File).await;
    cluster.wait_caught_up(added).await;
    assert_eq!(epochs(&cluster.dir(added)), [2]);
    assert_decrypts(&cluster.node_client(added).await, &ciphertext).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rotation_waits_for_stopped_node_and_is_cancelable() {
    let mut cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let ciphertext = encrypt(&client).await;
    cluster.stop(2).await;
    assert_eq!(rotate_root_key(&client).await.staged.expect("new root key should be staged").epoch, 2);
    let is_waiting_for_node_3 = || async {
        root_key(&client).await.and_then(|key| key.staged).is_some_and(|staged| staged.pending_nodes == [3])
    };
    wait_until("the other nodes to store the new root key", is_waiting_for_node_3).await;
    let (reason, text) = expect_refusal(client.seal().rotate_root_key(wire::RotateRootKeyRequest::default()).await);
    assert_eq!(reason, Reason::PreconditionFailed);
    assert!(text.contains("root key 2 is already in progress (waiting for node-3)"), "{text}");
    assert_eq!(epochs(&cluster.dir(0)), [1, 2]);
    // Canceling deletes the staged key from disk. The next rotation generates a different one.
    let canceled = client
        .seal()
        .cancel_root_key_rotation(wire::CancelRootKeyRotationRequest::default())
        .await
        .expect("cancel root key rotation");
    assert_eq!((canceled.epoch, canceled.staged), (1, None));
    wait_for_only_epoch(&cluster, 2, 1).await;
    let (reason, _) =
        expect_refusal(client.seal().cancel_root_key_rotation(wire::CancelRootKeyRotationRequest::default()).await);
    assert_eq!(reason, Reason::PreconditionFailed);
    // Start another rotation, and bring the stopped node back.
    rotate_root_key(&client).await;
    wait_until("the other nodes to store the new root key", is_waiting_for_node_3).await;
    cluster.start(2).await;
    wait_for_active_epoch(&client, 2).await;
    cluster.wait_caught_up(2).await;
    assert_decrypts(&cluster.node_client(2).await, &ciphertext).await;
    cluster.stop_all().await;
}

/// Externally observable progress of a root key rotation on one node.
#[derive(Clone, Copy, Debug)]
enum RotationStep {
    /// The rotation was requested. The new key may not have been generated yet.
    Requested,
    /// The node has stored the new key.
    OnDisk,
    /// The node has confirmed that it stored the new key.
    Confirmed,
    /// The cluster has activated the new key. The node may not know yet.
    Active,
    /// The node uses the new key, and still has the old one.
    InUse,
    /// The node has deleted the old key.
    OldKeyDeleted,
}

impl RotationStep {
    async fn is_reached(self, client: &Client, dir: &Path, node: u64, epoch: u32) -> bool {
        let rotation_status =
            || async { root_key(client).await.filter(|key| key.epoch >= epoch || key.staged.is_some()) };
        match self {
            Self::Requested => rotation_status().await.is_some(),
            Self::OnDisk => epochs(dir).contains(&epoch.into()),
            Self::Confirmed => {
                let is_confirmed =
                    |key: wire::RootKey| key.staged.is_none_or(|staged| staged.confirmed_nodes.contains(&node));
                rotation_status().await.is_some_and(is_confirmed)
            }
            Self::Active => rotation_status().await.is_some_and(|key| key.epoch == epoch),
            Self::InUse => epochs(dir).contains(&epoch.into()) && !has_staged(dir),
            Self::OldKeyDeleted => epochs(dir) == [u64::from(epoch)],
        }
    }
}

/// Kills either the leader, which generates the key, or a follower at each step of the rotation, and restarts it from
/// its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn node_killed_at_any_rotation_step_recovers() {
    let mut cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let ciphertext = encrypt(&client).await;
    let steps = [
        (RotationStep::Requested, true),
        (RotationStep::OnDisk, true),
        (RotationStep::OnDisk, false),
        (RotationStep::Confirmed, true),
        (RotationStep::Active, true),
        (RotationStep::Active, false),
        (RotationStep::InUse, false),
        (RotationStep::OldKeyDeleted, true),
    ];
    // Every second step still includes kills of the leader and of a follower.
    let stride = short_or_long(2, 1);
    let mut last_epoch = 1;
    for (round, (step, kill_leader)) in steps.into_iter().step_by(stride).enumerate() {
        let epoch = u32::try_from(round).expect("small") + 2;
        last_epoch = u64::from(epoch);
        let client = cluster.client().await;
        let leader = cluster.leader().await;
        let victim = if kill_leader { leader } else { (leader + 1) % 3 };
        rotate_root_key(&client).await;
        let dir = cluster.dir(victim);
        let node = u64::try_from(victim).expect("small") + 1;
        wait_until_promptly(&format!("{step:?} in round {round}"), || step.is_reached(&client, &dir, node, epoch))
            .await;
        cluster.kill(victim).await;
        cluster.start_after_kill(victim).await;
        cluster.wait_caught_up(victim).await;
        wait_for_active_epoch(&client, epoch).await;
        assert_decrypts(&cluster.node_client(victim).await, &ciphertext).await;
    }
    wait_for_only_epoch(&cluster, 3, last_epoch).await;
    cluster.stop_all().await;
}

/// Polls every millisecond, so that the caller can act right after the condition becomes true.
async fn wait_until_promptly<F: Future<Output = bool>>(description: &str, condition: impl FnMut() -> F) {
    wait_until_every(Duration::from_millis(1), description, condition).await;
}

async fn submit_shares(cluster: &Cluster, index: usize, shares: &[String]) -> Result<wire::SealStatus, tonic::Status> {
    let mut last = Ok(wire::SealStatus::default());
    for share in shares {
        let request = wire::UnsealRequest { share: share.clone(), ..Default::default() };
        last = cluster.local_seal_client(index).await.unary(request).await.map(tonic::Response::into_inner);
    }
    last
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_shares_unseal_and_old_shares_fail() {
    let mut cluster = Cluster::form_with_seal(2, SealKind::Shamir).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let ciphertext = encrypt(&client).await;
    let id = client.cluster().status(wire::GetStatusRequest {}).await.expect("get status").cluster_id;
    let id = ClusterId::from_hex(&id).expect("parse cluster ID");
    let (quorum, texts) = transport::seal_shares::generate(id, 2, 3).expect("generate shares");
    let new: Vec<String> = texts.iter().map(|text| String::from_utf8_lossy(text.expose()).into_owned()).collect();
    let request = wire::RotateRootKeyRequest { shamir: Some(quorum), ..Default::default() };
    // The real rotation can be over before its response is built.
    let dry_run = wire::RotateRootKeyRequest { validate_only: true, ..request.clone() };
    let planned = client.seal().rotate_root_key(dry_run).await.expect("dry run should succeed");
    assert!(planned.staged.expect("new root key should be staged").new_shares);
    client.seal().rotate_root_key(request).await.expect("start root key rotation");
    wait_for_active_epoch(&client, 2).await;
    wait_for_only_epoch(&cluster, 2, 2).await;
    for index in 0..2 {
        cluster.stop(index).await;
        cluster.start(index).await;
        wait_until("the admin socket", || async { cluster.is_listening(index).await }).await;
        let error =
            submit_shares(&cluster, index, &cluster.shares[..3]).await.expect_err("old shares should be rejected");
        assert!(error.message().contains("older set of shares"), "{}", error.message());
        let status = submit_shares(&cluster, index, &new[1..]).await.expect("new shares should be accepted");
        assert!(!status.sealed);
    }
    let client = cluster.client().await;
    assert_decrypts(&client, &ciphertext).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn any_seal_unseals_and_last_cannot_be_dropped() {
    let mut cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let ciphertext = encrypt(&client).await;
    let passphrase = |secret: &[u8]| wire::AddSealRequest {
        seal: Some(wire::add_seal_request::Seal::Passphrase(wire::PassphraseSeal { passphrase: secret.to_vec() })),
        request_id: chancery_client::api::request_id(),
        ..Default::default()
    };
    assert_eq!(expect_refusal(client.seal().add(passphrase(b"short")).await).0, Reason::InvalidArgument);
    let request = passphrase(PASSPHRASE);
    let dry_run = wire::AddSealRequest { validate_only: true, ..request.clone() };
    assert_eq!(client.seal().add(dry_run).await.expect("dry run should succeed").slots.len(), 2);
    for _ in 0..2 {
        let status = client.seal().add(request.clone()).await.expect("adding a seal should be idempotent");
        let kinds: Vec<_> = status.slots.iter().map(|slot| (slot.slot, slot.seal_type.as_str())).collect();
        assert_eq!(kinds, [(1, "file"), (2, "passphrase")]);
    }
    let drop_request = |slot| {
        let request_id = chancery_client::api::request_id();
        wire::DeleteSealRequest { slot, request_id, ..Default::default() }
    };
    assert_eq!(expect_refusal(client.seal().remove(drop_request(9)).await).0, Reason::NotFound);
    let dry_run = wire::DeleteSealRequest { validate_only: true, ..drop_request(1) };
    assert_eq!(client.seal().remove(dry_run).await.expect("dry run should succeed").slots.len(), 1);
    assert!(cluster.dir(0).join("seal.key").exists(), "a dry run should not delete seal.key");
    for _ in 0..2 {
        assert_eq!(client.seal().remove(drop_request(1)).await.expect("drops").slots.len(), 1);
    }
    assert!(!cluster.dir(0).join("seal.key").exists(), "dropping the file seal should delete seal.key");
    let (reason, text) = expect_refusal(client.seal().remove(drop_request(2)).await);
    assert_eq!(reason, Reason::PreconditionFailed);
    assert!(text.contains("last seal"), "{text}");
    // The added seal gets the new root key without its passphrase being entered.
    rotate_root_key(&client).await;
    wait_for_active_epoch(&client, 2).await;
    wait_for_only_epoch(&cluster, 1, 2).await;
    cluster.stop(0).await;
    cluster.start(0).await;
    cluster.unseal_locally(0, PASSPHRASE).await;
    assert_decrypts(&cluster.client().await, &ciphertext).await;
    cluster.stop_all().await;
}
