//! Tests for scheduled destruction of keys and namespaces: no node uses them during the waiting period, they can be
//! restored, and the current leader destroys them when due. Also covers pre-active versions and `min_version`.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::path::PathBuf;

use chancery_client::Client;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::keys::{create_key_with, disable_request, encrypt, get_key};
use crate::support::{Cluster, reason, wait_until};

fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

/// Creates a namespace with no minimum waiting period.
async fn create_namespace(client: &Client, id: &str) -> String {
    let settings = cluster::Namespace { min_waiting_period: seconds(0), ..Default::default() };
    let create = cluster::CreateNamespaceRequest {
        namespace_id: id.to_owned(),
        namespace: Some(settings),
        ..Default::default()
    };
    client.namespaces().create(create).await.expect("creates").name
}

async fn create_key(client: &Client, parent: &str, id: &str, waiting_period: i64) -> String {
    let create = kms::CreateKeyRequest {
        parent: parent.to_owned(),
        key_id: id.to_owned(),
        waiting_period: seconds(waiting_period),
        ..Default::default()
    };
    client.keys().create(create).await.expect("creates").name
}

async fn decrypt(client: &Client, parent: &str, ciphertext: &[u8]) -> Result<(), Option<Reason>> {
    let parent = parent.to_owned();
    let ciphertext = ciphertext.to_vec();
    reason(client.crypto().decrypt(kms::DecryptRequest { parent, ciphertext, ..Default::default() }).await)
}

fn destroy_request(name: &str, version: u32) -> kms::DestroyKeyRequest {
    kms::DestroyKeyRequest { name: name.to_owned(), version, erase_now: true, force: true, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn scheduled_destruction_blocks_use_and_is_reversible() {
    let cluster = Cluster::form(3).await;
    let client = cluster.node_client(0).await;
    let parent = create_namespace(&client, "pay").await;
    let name = create_key(&client, &parent, "cards", 3_600).await;
    let ciphertext = encrypt(&client, &name).await.expect("encrypts").ciphertext;
    assert_eq!(reason(client.keys().destroy(destroy_request(&name, 0)).await), Err(Some(Reason::PreconditionFailed)));
    client.keys().disable(disable_request(&name, 0)).await.expect("disables");
    let scheduled = client.keys().destroy(destroy_request(&name, 0)).await.expect("schedule destruction");
    assert!(scheduled.scheduled_destroy_time.is_some() && scheduled.destroy_time.is_none());
    let enable = || kms::EnableKeyRequest { name: name.clone(), ..Default::default() };
    assert_eq!(reason(client.keys().enable(enable()).await), Err(Some(Reason::PreconditionFailed)));
    for node in &cluster.node_clients().await {
        assert_eq!(decrypt(node, &parent, &ciphertext).await, Err(Some(Reason::KeyDisabled)));
    }
    let restore = kms::RestoreKeyRequest { name: name.clone(), ..Default::default() };
    assert!(!client.keys().restore(restore).await.expect("restore within the waiting period").enabled);
    client.keys().enable(enable()).await.expect("enables");
    assert_eq!(decrypt(&client, &parent, &ciphertext).await, Ok(()), "restored key should decrypt again");
    cluster.stop_all().await;
}

/// Kills the current leader and returns its index.
async fn kill_leader(cluster: &mut Cluster) -> usize {
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    leader
}

/// Returns the number of nodes that have erased the key from disk, or `None` if it is not destroyed yet.
async fn erased_node_count(client: &Client, name: &str) -> Option<usize> {
    let described = client.keys().get(kms::GetKeyRequest { name: name.to_owned() }).await.ok()?;
    let receipt = described.receipts.first()?;
    Some(receipt.nodes.iter().filter(|node| node.state() == kms::ErasureState::Erased).count())
}

/// Returns the Raft log files of all nodes.
fn raft_log_files(cluster: &Cluster) -> Vec<PathBuf> {
    let dirs = (0..3).map(|node| cluster.dir(node).join("raft").join("log"));
    let files = dirs.flat_map(|dir| std::fs::read_dir(dir).expect("reads"));
    let files = files.map(|file| file.expect("reads").path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "wal")).collect()
}

/// Destruction takes several log entries: one schedules it, one executes it, and one per node confirms erasure from
/// disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn destruction_completes_once_despite_leader_crashes() {
    let mut cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let parent = create_namespace(&client, "pay").await;
    // The waiting period leaves enough time to kill the leader that receives the request.
    let name = create_key(&client, &parent, "cards", 2).await;
    let other = create_key(&client, &parent, "orders", 2).await;
    let ciphertext = encrypt(&client, &name).await.expect("encrypts").ciphertext;
    let other_ciphertext = encrypt(&client, &other).await.expect("encrypts").ciphertext;
    let log_files = raft_log_files(&cluster);
    assert!(log_files.len() >= 3, "every node should have the wrapped key in its log: {log_files:?}");
    client.keys().disable(disable_request(&name, 0)).await.expect("disables");

    let request =
        kms::DestroyKeyRequest { request_id: chancery_client::api::request_id(), ..destroy_request(&name, 0) };
    let requested_at = crate::support::now().as_unix_seconds().cast_signed();
    let scheduled = client.keys().destroy(request.clone()).await.expect("schedule destruction");
    // A slow response can show the key after its waiting period.
    let due = scheduled.destroy_time.or(scheduled.scheduled_destroy_time);
    assert!(due.is_some_and(|due| due.seconds > requested_at), "{scheduled:?}");
    let first = kill_leader(&mut cluster).await;
    wait_until("the next leader to destroy the key", async || erased_node_count(&client, &name).await.is_some()).await;
    // No node has erased the key yet, because erasure takes at least a second.
    let second = kill_leader(&mut cluster).await;
    cluster.start_after_kill(first).await;
    wait_until("both running nodes to erase the key", async || erased_node_count(&client, &name).await >= Some(2))
        .await;
    let third = kill_leader(&mut cluster).await;
    cluster.start_after_kill(second).await;
    cluster.start_after_kill(third).await;
    wait_until("the last node to erase the key", async || erased_node_count(&client, &name).await == Some(3)).await;

    let remaining: Vec<_> = log_files.iter().filter(|file| file.exists()).collect();
    assert!(remaining.is_empty(), "the wrapped key is still in {remaining:?}");
    client.keys().destroy(request).await.expect("retry should succeed");
    for node in &cluster.node_clients().await {
        let described = get_key(node, &name).await;
        assert_eq!(
            (described.receipts.len(), described.receipts[0].versions.as_slice()),
            (1, &[1][..]),
            "key should be destroyed exactly once"
        );
        assert_eq!(decrypt(node, &parent, &ciphertext).await, Err(Some(Reason::KeyDestroyed)));
        assert_eq!(decrypt(node, &parent, &other_ciphertext).await, Ok(()), "the other key should be unaffected");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn closed_or_destroyed_namespace_is_unusable_everywhere() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let parent = create_namespace(&client, "pay").await;
    let name = create_key(&client, &parent, "cards", 3_600).await;
    let other = create_key(&client, "namespaces/default", "orders", 86_400).await;
    let ciphertext = encrypt(&client, &name).await.expect("encrypts").ciphertext;
    let clients = cluster.node_clients().await;
    for node in &clients {
        decrypt(node, &parent, &ciphertext).await.expect("decrypt should succeed and cache the key");
    }
    let close = |waiting_period| cluster::DestroyNamespaceRequest {
        name: parent.clone(),
        waiting_period,
        erase_now: true,
        force: true,
        ..Default::default()
    };
    let unforced = cluster::DestroyNamespaceRequest { force: false, ..close(None) };
    assert_eq!(reason(client.namespaces().destroy(unforced).await), Err(Some(Reason::VersionInUse)));
    let closed = client.namespaces().destroy(close(None)).await.expect("schedule destruction");
    assert!(closed.scheduled_destroy_time.is_some());
    for node in &clients {
        assert_eq!(decrypt(node, &parent, &ciphertext).await, Err(Some(Reason::NamespaceClosed)));
        assert_eq!(reason(encrypt(node, &name).await), Err(Some(Reason::NamespaceClosed)));
        encrypt(node, &other).await.expect("other namespaces should be unaffected");
    }
    assert!(get_key(&client, &name).await.enabled, "the key itself should be unchanged");
    let restore = cluster::RestoreNamespaceRequest { name: parent.clone(), ..Default::default() };
    client.namespaces().restore(restore.clone()).await.expect("restore within the waiting period");
    for node in &clients {
        let is_served = async || decrypt(node, &parent, &ciphertext).await.is_ok();
        wait_until("the node to apply the restore", is_served).await;
    }

    client.namespaces().destroy(close(seconds(1))).await.expect("schedule destruction");
    let describe = async || {
        let name = parent.clone();
        client.namespaces().get(cluster::GetNamespaceRequest { name }).await.expect("describes")
    };
    wait_until("the leader to destroy the namespace", async || describe().await.destroy_time.is_some()).await;
    for node in &clients {
        assert_eq!(decrypt(node, &parent, &ciphertext).await, Err(Some(Reason::NamespaceClosed)));
    }
    assert_eq!(reason(client.namespaces().restore(restore).await), Err(Some(Reason::NamespaceClosed)));
    assert!(get_key(&client, &name).await.destroy_time.is_some());
    let list = kms::ListKeyVersionsRequest { parent: name.clone(), ..Default::default() };
    let versions = client.keys().list_versions(list).await.expect("lists").versions;
    assert!(versions.iter().all(|version| version.state() == kms::VersionState::Destroyed), "{versions:?}");
    let create = kms::CreateKeyRequest { parent: parent.clone(), key_id: "more".into(), ..Default::default() };
    assert_eq!(reason(client.keys().create(create).await), Err(Some(Reason::NamespaceClosed)));
    let is_erased = async || describe().await.receipt.is_some_and(|receipt| receipt.erased && receipt.nodes.len() == 3);
    wait_until("every node to erase the namespace", is_erased).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn pre_active_and_min_version_restrict_use() {
    let cluster = Cluster::form(3).await;
    let client = cluster.node_client(0).await;
    let name = create_key_with(&client, "releases", kms::Algorithm::Ed25519).await.name;
    let sign = |version| kms::SignRequest { name: name.clone(), version, message: b"m".to_vec(), ..Default::default() };
    let first = client.crypto().sign(sign(0)).await.expect("signs").signature;
    let rotate = kms::RotateKeyRequest { name: name.clone(), pre_active: true, ..Default::default() };
    assert_eq!(client.keys().rotate(rotate).await.expect("create pre-active version").primary_version, 1);
    let public = kms::GetPublicKeyRequest { name: name.clone(), version: 2, ..Default::default() };
    let public =
        client.keys().get_public_key(public).await.expect("public key of a pre-active version should be available");
    assert_eq!(public.state(), kms::VersionState::PreActive);
    assert_eq!(client.crypto().sign(sign(0)).await.expect("signs").version, 1);
    assert_eq!(reason(client.crypto().sign(sign(2)).await), Err(Some(Reason::KeyDisabled)));

    let activate = kms::ActivateKeyVersionRequest { name: name.clone(), version: 2, ..Default::default() };
    assert_eq!(client.keys().activate(activate.clone()).await.expect("activates").primary_version, 2);
    assert_eq!(reason(client.keys().activate(activate).await), Err(Some(Reason::PreconditionFailed)));
    let clients = cluster.node_clients().await;
    let second = client.crypto().sign(sign(0)).await.expect("signs");
    assert_eq!(second.version, 2);
    let verify = |version, signature: &[u8]| {
        let name = name.clone();
        let signature = signature.to_vec();
        kms::VerifyRequest { name, version, message: b"m".to_vec(), signature, ..Default::default() }
    };
    for node in &clients {
        // A node that has not applied the activation yet waits for it.
        node.crypto().verify(verify(2, &second.signature)).await.expect("verifies");
        node.crypto().verify(verify(1, &first)).await.expect("verifies");
    }

    let update_mask = Some(prost_types::FieldMask { paths: vec!["min_version".to_owned()] });
    let set_min_version = |min_version| kms::UpdateKeyRequest {
        name: name.clone(),
        update_mask: update_mask.clone(),
        min_version,
        force: true,
        ..Default::default()
    };
    assert_eq!(reason(client.keys().update(set_min_version(3)).await), Err(Some(Reason::InvalidArgument)));
    client.keys().update(set_min_version(2)).await.expect("raise min_version");
    for node in &clients {
        assert_eq!(reason(node.crypto().verify(verify(1, &first)).await), Err(Some(Reason::VersionTooOld)));
        node.crypto().verify(verify(2, &second.signature)).await.expect("verifies");
    }
    cluster.stop_all().await;
}
