//! Tests restarting, sealing and unsealing: data survives a restart, only the correct passphrase unseals a node, and a
//! sealed node does not participate in the cluster.

use chancery_client::Client;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::{Cluster, ClusterSpec, create_key, expect_refusal, status, wait_until};

const PASSPHRASE: &str = "correct horse battery staple";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_full_restart_and_passphrase_unseal() {
    let mut cluster = Cluster::start(ClusterSpec { passphrase: Some(PASSPHRASE), ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let key = create_key(&client, "orders").await;
    let encrypted = encrypt(&client, &key).await;
    client.keys().rotate(kms::RotateKeyRequest { name: key.clone(), ..Default::default() }).await.expect("rotates");
    let node_clients = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];

    cluster.nodes.iter_mut().for_each(crate::support::Node::stop);
    cluster.nodes.iter_mut().for_each(|node| node.start_without_passphrase(&[]));
    for node in &node_clients {
        wait_until("the node to report that it is sealed", async || {
            let result = node.seal().status(wire::SealServiceGetStatusRequest {}).await;
            result.is_ok_and(|status| status.sealed && status.initialized && status.seal_type == "passphrase")
        })
        .await;
        assert_eq!(expect_refusal(node.crypto().decrypt(decrypt_request(&encrypted)).await).0, Reason::Sealed);
        let (reason, text) = expect_refusal(unseal(node, "correct horse battery stable").await);
        assert_eq!(reason, Reason::UnsealFailed);
        assert_eq!(text, "cannot unseal: wrong passphrase or damaged seal file");
        assert_eq!(expect_refusal(node.keys().get(kms::GetKeyRequest { name: key.clone() }).await).0, Reason::Sealed);
    }
    for node in &node_clients {
        assert!(!unseal(node, PASSPHRASE).await.expect("unseals").sealed);
    }
    cluster.wait_for_voters(&client).await;
    for node in &node_clients {
        let result = node.keys().get(kms::GetKeyRequest { name: key.clone() }).await.expect("key should exist");
        assert_eq!(result.primary_version, 2);
        wait_until("the node to decrypt again", async || {
            node.crypto()
                .decrypt(decrypt_request(&encrypted))
                .await
                .is_ok_and(|response| response.plaintext == b"attack at dawn")
        })
        .await;
    }
    let rotated = client.keys().rotate(kms::RotateKeyRequest { name: key, ..Default::default() }).await;
    assert_eq!(rotated.expect("rotates").primary_version, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sealed_node_is_unavailable_until_unsealed() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
    let client = cluster.client().await;
    let key = create_key(&client, "orders").await;
    let encrypted = encrypt(&client, &key).await;
    let victim = (cluster.leader(&client).await + 1) % 3;
    let node_client = cluster.node_client(victim).await;
    let other_nodes = cluster.client_excluding(victim).await;

    let address = cluster.nodes[victim].api_address().to_string();
    let output = cluster.cli(&cluster.root, &["seal", "seal", "--addr", &address]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    wait_until("the node to be sealed", async || {
        node_client.seal().status(wire::SealServiceGetStatusRequest {}).await.is_ok_and(|status| status.sealed)
    })
    .await;
    assert_eq!(expect_refusal(node_client.crypto().decrypt(decrypt_request(&encrypted)).await).0, Reason::Sealed);
    assert_eq!(expect_refusal(node_client.cluster().who_am_i(wire::WhoAmIRequest {}).await).0, Reason::Sealed);
    wait_until("the other nodes to report the node as down", async || {
        status(&other_nodes).await.is_some_and(|status| {
            let node = status.nodes.iter().find(|node| node.node == victim as u64 + 1);
            status.failures_tolerated == 0 && node.is_some_and(|node| node.sealed || !node.reachable)
        })
    })
    .await;
    let rotated = other_nodes.keys().rotate(kms::RotateKeyRequest { name: key.clone(), ..Default::default() }).await;
    assert_eq!(rotated.expect("two of three nodes should accept writes").primary_version, 2);

    // The search returns the records that the other nodes have, and names the sealed node.
    let result = cluster.cli(&cluster.root, &["audit", "search", "--resource", &key, "-o", "json"]);
    assert_eq!(result.status.code(), Some(0));
    let records = String::from_utf8_lossy(&result.stdout);
    let stderr = String::from_utf8_lossy(&result.stderr);
    assert!(records.matches("\"action\"").count() >= 2, "expected records for creation and rotation: {records}");
    assert!(stderr.contains(&format!("node-{} did not respond", victim + 1)), "{stderr}");

    // The file seal needs no secret from the caller, so it cannot be unsealed remotely.
    let output = cluster.cli(&cluster.root, &["seal", "unseal", "--addr", &address]);
    assert!(!output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let socket = cluster.nodes[victim].dir().join("admin.sock");
    let output = cluster.cli(&cluster.root, &["seal", "unseal", "--socket", &socket.to_string_lossy()]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    wait_until("the node to catch up", async || {
        let result = node_client.keys().get(kms::GetKeyRequest { name: key.clone() }).await;
        result.is_ok_and(|result| result.primary_version == 2)
    })
    .await;
    cluster.wait_for_voters(&client).await;
}

/// Regression test. While a node was auto-unsealing, it responded like a sealed node. A client gave up immediately if
/// that was its only node, or if all of its nodes had just started.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_waits_for_auto_unsealing_node() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    let key = create_key(&client, "orders").await;
    let encrypted = encrypt(&client, &key).await;
    cluster.nodes[0].stop();
    cluster.nodes[0].start(&[]);
    let address = cluster.nodes[0].api_address().to_string();
    wait_until("the port to be open", async || std::net::TcpStream::connect(&address).is_ok()).await;
    assert_eq!(client.crypto().decrypt(decrypt_request(&encrypted)).await.expect("waits").plaintext, b"attack at dawn");
}

async fn encrypt(client: &Client, key: &str) -> Vec<u8> {
    let request = kms::EncryptRequest { name: key.into(), plaintext: b"attack at dawn".to_vec(), ..Default::default() };
    client.crypto().encrypt(request).await.expect("encrypts").ciphertext
}

fn decrypt_request(ciphertext: &[u8]) -> kms::DecryptRequest {
    let ciphertext = ciphertext.to_vec();
    kms::DecryptRequest { parent: "namespaces/default".into(), ciphertext, ..Default::default() }
}

async fn unseal(node: &Client, passphrase: &str) -> Result<wire::SealStatus, chancery_client::Error> {
    node.seal().unseal(wire::UnsealRequest { passphrase: passphrase.into(), ..Default::default() }).await
}
