//! Tests that no node uses a key's previous version once a requested rotation is acknowledged.

use chancery_client::api::request_id;
use proto::kms::v1 as kms;
use serde_json::json;
use server::config::BackupSettings;
use types::Reason;

use crate::support::destination::Destination;
use crate::support::json_client::JsonClient;
use crate::support::keys::{create_key, create_request, encrypt, get_key, rotate};
use crate::support::{Cluster, ClusterOptions, LONG_ELECTION_TIMEOUT, WAIT_TIMEOUT, short_or_long, wait_until};

/// With a destination, the version becomes the primary in a later entry, which followers apply after the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_rotation_is_used_on_every_node() {
    let destination = Destination::new();
    let cluster = Cluster::form_with_backups(3, destination.settings()).await;
    let nodes = cluster.node_clients().await;
    let client = cluster.node_client(cluster.leader().await).await;
    let name = create_key(&client, "orders").await;
    for _ in 0..short_or_long(10, 50) {
        let version = rotate(&client, &name).await;
        for response in futures::future::join_all(nodes.iter().map(|node| encrypt(node, &name))).await {
            assert_eq!(response.expect("encrypts").version, version);
        }
    }
    cluster.stop_all().await;
}

/// To the leader, a killed follower is one that lags and may still serve.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lagging_follower_delays_only_requested_rotations() {
    let destination = Destination::new();
    for backup in [BackupSettings::default(), destination.settings()] {
        // The follower's lease outlasts the test.
        let mut cluster = Cluster::form_with_options(ClusterOptions {
            size: 3,
            backup,
            lease: Some(2 * WAIT_TIMEOUT),
            election_timeout: Some(LONG_ELECTION_TIMEOUT),
            fence_timeout: Some(std::time::Duration::from_millis(200)),
            ..ClusterOptions::default()
        })
        .await;
        let leader = cluster.leader().await;
        let client = cluster.node_client(leader).await;
        let admin = JsonClient::admin(&cluster);
        let name = create_key(&client, "orders").await;
        admin.must("KeyService.RotateKey", &json!({"name": name, "preActive": true})).await;
        cluster.kill(if leader == 2 { 1 } else { 2 }).await;

        for (rpc, request, primary) in [
            ("KeyService.ActivateKeyVersion", json!({"name": name, "version": 2, "requestId": request_id()}), 2),
            ("KeyService.RotateKey", json!({"name": name, "requestId": request_id()}), 3),
        ] {
            // The second call is a retry.
            for _ in 0..2 {
                wait_until("the change to be protected", async || {
                    admin.call(rpc, &request).await.expect_err(rpc).reason == Reason::PropagationPending
                })
                .await;
            }
            assert_eq!(get_key(&client, &name).await.primary_version, primary);
        }

        let rotate_after = Some(kms::UsageLimits { uses: 1_000, bytes: 0 });
        let create = kms::CreateKeyRequest { rotate_after, ..create_request("counted") };
        let counted = client.keys().create(create).await.expect("creates").name;
        let items = vec![json!({"plaintext": "aGk="}); 200];
        for _ in 0..5 {
            admin.must("CryptoService.BatchEncrypt", &json!({"name": counted, "items": items})).await;
        }
        wait_until("the automatic rotation", async || get_key(&client, &counted).await.primary_version == 2).await;
        cluster.stop_all().await;
    }
}

/// The Vault and AWS KMS APIs send no request ID, and their clients would repeat the rotation after an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rotation_without_a_request_id_outwaits_a_lease() {
    let mut cluster = Cluster::form_with_stable_leader_and_lease(3, types::limits::NODE_LEASE_MIN.to_std()).await;
    let leader = cluster.leader().await;
    let client = cluster.node_client(leader).await;
    let admin = JsonClient::admin(&cluster);
    let name = create_key(&client, "orders").await;
    // This waits until every node has the key.
    rotate(&client, &name).await;
    cluster.kill(if leader == 2 { 1 } else { 2 }).await;

    let key = admin.call("KeyService.RotateKey", &json!({"name": name, "requestId": ""})).await.expect("rotates");
    assert_eq!(key["primaryVersion"], 3);
    cluster.stop_all().await;
}
