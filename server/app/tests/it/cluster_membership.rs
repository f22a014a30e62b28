//! Tests for cluster formation, joining, draining, leader changes and scheduled rotation. The nodes run in one process
//! with real sockets and files.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::keys::{create_key, create_request};
use crate::support::{Cluster, short_or_long, wait_until};
use chancery_client::Client;
use futures::StreamExt as _;
use proto::audit::v1 as audit;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use server::config::SealKind;
use types::Reason;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn cluster_keeps_serving_after_losing_leader() {
    let mut cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let created = client.keys().create(create_request("orders")).await.expect("creates");
    assert_eq!(created.primary_version, 1);
    let name = "namespaces/default/keys/orders".to_owned();
    let context = BTreeMap::from([("tenant".to_owned(), "acme".to_owned())]);
    let encrypt = kms::EncryptRequest {
        name: name.clone(),
        plaintext: b"attack at dawn".to_vec(),
        context: context.clone(),
        ..Default::default()
    };
    let encrypted = client.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext;
    let rotated = client.keys().rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() }).await;
    assert_eq!(rotated.expect("rotates").primary_version, 2);
    let decrypt = kms::DecryptRequest {
        parent: "namespaces/default".into(),
        ciphertext: encrypted,
        context,
        ..Default::default()
    };
    let decrypted = client.crypto().decrypt(decrypt.clone()).await.expect("decrypts");
    assert_eq!((decrypted.plaintext.as_slice(), decrypted.version), (b"attack at dawn".as_slice(), 1));

    let wrong_context = kms::DecryptRequest { context: BTreeMap::new(), ..decrypt.clone() };
    let error = client.crypto().decrypt(wrong_context).await.expect_err("refuses");
    assert_eq!(error.reason(), Some(Reason::InvalidCiphertext));

    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    // Key operations do not wait for an election. Writes wait for it and then succeed.
    client.crypto().decrypt(decrypt).await.expect("decrypt without the old leader");
    let rotated = client.keys().rotate(kms::RotateKeyRequest { name, ..Default::default() }).await;
    assert_eq!(rotated.expect("rotate under the new leader").primary_version, 3);
    cluster.start(leader).await;
    cluster.wait_caught_up(leader).await;
    cluster.stop_all().await;
}

/// Regression test: if the caller disconnected during the leadership transfer, the node stepped down but was neither
/// drained nor audited. Runs several rounds because the race is not hit every time.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn drain_completes_and_is_audited_after_disconnect() {
    let cluster = Cluster::form(3).await;
    for _ in 0..short_or_long(2, 4) {
        let leader = cluster.leader().await;
        // Another node could still name the leader of the previous round.
        let client = cluster.node_client(leader).await;
        let status = async || client.cluster().status(wire::GetStatusRequest {}).await.expect("should respond");
        let log = format!("node-{}", leader + 1);
        let audited_drains = async || {
            let search = audit::SearchRequest {
                action: "ClusterService.DrainNode".into(),
                outcome: "allow".into(),
                page_size: 1_000,
                ..Default::default()
            };
            let records = client.audit().search(search).await.expect("searches").records;
            records.iter().filter(|record| record.log == log && record.detail["undo"] == "0").count()
        };
        let earlier_drains = audited_drains().await;
        let node = cluster.channel(leader);
        node.unary(wire::WhoAmIRequest {}).await.expect("connect to the leader");
        let drain = wire::DrainNodeRequest { node: leader as u64 + 1, ..Default::default() };
        // Use the shortest timeout that lets the drain start, so that the caller disconnects midway.
        let mut timeout = Duration::from_millis(1);
        while status().await.leader == drain.node {
            let _ = tokio::time::timeout(timeout, node.unary(drain)).await;
            timeout += Duration::from_millis(1);
        }
        wait_until("the node to be drained", || async {
            status().await.nodes.iter().any(|node| node.node == drain.node && node.draining)
        })
        .await;
        // Undo repeatedly, because a drain call whose caller timed out keeps running and may drain the node again.
        wait_until("the audit record of the drain", || async {
            let undo = wire::DrainNodeRequest { undo: true, ..drain };
            node.unary(undo).await.expect("undo drain");
            audited_drains().await > earlier_drains
        })
        .await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn schedule_rotates_once_per_period() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let namespace = proto::cluster::v1::Namespace {
        name: "namespaces/default".into(),
        min_rotation_period: Some(seconds(1)),
        ..Default::default()
    };
    let update_mask = Some(prost_types::FieldMask { paths: vec!["min_rotation_period".to_owned()] });
    let update =
        proto::cluster::v1::UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..Default::default() };
    client.namespaces().update(update).await.expect("lower the minimum rotation period");
    let create = kms::CreateKeyRequest { rotation_period: Some(seconds(1)), ..create_request("quick") };
    client.keys().create(create).await.expect("creates");
    let name = "namespaces/default/keys/quick";
    let get = || async { client.keys().get(kms::GetKeyRequest { name: name.into() }).await.expect("describes") };
    wait_until("version 3", || async { get().await.primary_version >= 3 }).await;
    let versions = kms::ListKeyVersionsRequest { parent: name.into(), ..Default::default() };
    let versions = client.keys().list_versions(versions).await.expect("lists").versions;
    for (newer, older) in versions.iter().zip(versions.iter().skip(1)) {
        assert_eq!(newer.version, older.version + 1);
        assert_eq!(newer.cause, i32::from(kms::RotationCause::Schedule));
        let created_ms =
            |version: &kms::KeyVersion| version.create_time.map(|t| t.seconds * 1_000 + i64::from(t.nanos) / 1_000_000);
        assert!(
            created_ms(newer).zip(created_ms(older)).is_some_and(|(n, o)| n - o >= 900),
            "{newer:?} was created too early"
        );
    }
    cluster.stop_all().await;
}

/// The membership at the start of the log does not include the current leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodes_join_when_leader_is_not_founder() {
    let mut cluster = Cluster::form(1).await;
    // Write more log entries than the 300 that fit in one Raft message. A joining node then receives the second message
    // while its log lists only the founding node.
    create_keys(&cluster.client().await, "before", 320).await;
    cluster.add_node(SealKind::File).await;
    cluster.wait_for_voters(&cluster.client().await, 2).await;
    transfer_leadership(&cluster.client().await, 2).await;
    cluster.add_node(SealKind::File).await;
    let client = cluster.client().await;
    cluster.wait_for_voters(&client, 3).await;
    // Joining also works while the founding node is down.
    cluster.stop(0).await;
    let fourth = cluster.add_node(SealKind::File).await;
    create_keys(&client, "after", 12).await;
    cluster.wait_caught_up(fourth).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restarted_node_follows_leader_that_joined_meanwhile() {
    let mut cluster = Cluster::form(3).await;
    cluster.stop(2).await;
    let fourth = cluster.add_node(SealKind::File).await;
    let client = cluster.client().await;
    let is_voter = async || {
        let status = client.cluster().status(wire::GetStatusRequest {}).await;
        status.is_ok_and(|status| status.nodes.iter().any(|node| node.node == fourth as u64 + 1 && node.voting))
    };
    wait_until("the new node to become a voter", is_voter).await;
    transfer_leadership(&client, fourth as u64 + 1).await;
    create_keys(&client, "since", 70).await;
    cluster.start(2).await;
    cluster.wait_caught_up(2).await;
    assert_eq!(cluster.leader().await, fourth, "the restarted node should follow, not take over leadership");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stopping_leader_transfers_leadership_first() {
    let mut cluster = Cluster::form_with_stable_leader(3).await;
    let leader = cluster.leader().await;
    let others = [cluster.node_client((leader + 1) % 3).await, cluster.node_client((leader + 2) % 3).await];
    cluster.stop(leader).await;
    // Only the successor is sure to know already that it leads.
    let mut leaders = Vec::new();
    for other in &others {
        leaders.push(other.cluster().status(wire::GetStatusRequest {}).await.expect("get status").leader);
    }
    let has_moved = leaders.iter().any(|id| ![0, leader as u64 + 1].contains(id));
    assert!(has_moved, "leadership should move without an election timeout: {leaders:?}");
    cluster.stop_all().await;
}

/// Makes `node` the leader. One attempt can fail on a busy machine, because the node must first answer a probe in time.
pub(crate) async fn transfer_leadership(client: &Client, node: u64) {
    let transfer = wire::TransferLeaderRequest { node, ..Default::default() };
    let transferred = || async {
        client.cluster().transfer_leader(transfer).await.is_ok_and(|transferred| transferred.leader == node)
    };
    wait_until("the node to become leader", transferred).await;
}

async fn create_keys(client: &Client, name: &str, count: usize) {
    let create = |n: usize| async move {
        create_key(client, &format!("{name}-{n}")).await;
    };
    futures::stream::iter(0..count).for_each_concurrent(16, create).await;
}

const fn seconds(seconds: i64) -> prost_types::Duration {
    prost_types::Duration { seconds, nanos: 0 }
}
