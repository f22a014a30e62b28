//! Tests of what callers are told while the backup destination is down.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use serde_json::json;
use types::{Cause, Reason};

use crate::support::destination::Destination;
use crate::support::json_client::JsonClient;
use crate::support::{Cluster, wait_until};

const PARENT: &str = "namespaces/default";
const KEY: &str = "namespaces/default/keys/spare";
const FAILING: &str = "the backup destination is failing";
/// The advice that replaces the destination's error for a tenant.
const ASK_ADMIN: &str = "the backup destination is failing: ask an admin to check `chancery status`";

/// Makes the destination fail, and waits until the leader has noticed.
async fn disconnect(cluster: &Cluster, destination: &Destination) {
    destination.disconnect();
    // This change makes a segment due, and succeeds without it.
    JsonClient::admin(cluster).must("ClusterService.CreateJoinToken", &json!({"kind": "JOIN_TOKEN_KIND_NODE"})).await;
    wait_until("the stall", async || {
        let metrics = cluster.metrics(0).await;
        metrics.contains("chancery_protection_stalled 1") && metrics.contains("chancery_backup_destination_failing 1")
    })
    .await;
}

/// Forms a one-node cluster that has written its first backup.
async fn start(destination: &Destination) -> Cluster {
    let cluster = Cluster::form_with_backups(1, destination.settings()).await;
    let client = cluster.client().await;
    let backups = async || client.backups().list(Default::default()).await.expect("lists").backups;
    wait_until("the first backup", async || !backups().await.is_empty()).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unprotected_change_says_that_it_is_in_effect() {
    let destination = Destination::new();
    let cluster = start(&destination).await;
    let admin = JsonClient::admin(&cluster);
    let ann = admin.enroll_operator("ann").await;
    admin.grant("operators/ann", "key-admin", PARENT).await;
    admin.must("KeyService.CreateKey", &json!({"parent": PARENT, "keyId": "spare"})).await;
    disconnect(&cluster, &destination).await;

    let disable = json!({"name": KEY});
    let (for_admin, for_tenant) =
        tokio::join!(admin.call("KeyService.DisableKey", &disable), ann.call("KeyService.DisableKey", &disable));
    for (result, is_tenant) in [(for_admin, false), (for_tenant, true)] {
        let refusal = result.expect_err("is not protected");
        assert_eq!((refusal.reason, refusal.cause()), (Reason::ProtectionPending, Some(Cause::Committed)));
        for part in ["the change is in effect", "would undo it", FAILING] {
            assert!(refusal.message.contains(part), "{refusal}");
        }
        assert_eq!(refusal.message.ends_with(ASK_ADMIN), is_tenant, "{refusal}");
    }

    let create = json!({"parent": PARENT, "keyId": "late"});
    let refusal = ann.call("KeyService.CreateKey", &create).await.expect_err("is refused");
    assert_eq!((refusal.reason, refusal.cause()), (Reason::ProtectionPending, None));
    assert!(refusal.message.starts_with("nothing was changed") && refusal.message.ends_with(ASK_ADMIN), "{refusal}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn exhausted_key_names_the_failing_destination() {
    let destination = Destination::new();
    let cluster = start(&destination).await;
    let admin = JsonClient::admin(&cluster);
    let limit = json!({"uses": "1000"});
    let create = json!({"parent": PARENT, "keyId": "spare", "rotateAfter": limit, "usageLimit": limit});
    admin.must("KeyService.CreateKey", &create).await;
    disconnect(&cluster, &destination).await;

    let items = vec![json!({"plaintext": "aGk="}); 200];
    let batch = json!({"name": KEY, "items": items});
    for _ in 0..5 {
        admin.must("CryptoService.BatchEncrypt", &batch).await;
    }
    let single = json!({"name": KEY, "plaintext": "aGk="});
    let refusal = admin.call("CryptoService.Encrypt", &single).await.expect_err("is exhausted");
    assert_eq!(refusal.reason, Reason::UsageExhausted);
    assert!(refusal.message.contains("rotation is due") && refusal.message.contains(FAILING), "{refusal}");

    destination.reconnect();
    wait_until("the rotation", async || admin.call("CryptoService.Encrypt", &single).await.is_ok()).await;
    cluster.stop_all().await;
}
