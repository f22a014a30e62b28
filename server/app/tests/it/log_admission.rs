//! Tests of what a tenant can put in the log: no request that the state refuses, and only its share of bytes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use proto::audit::v1 as audit;
use proto::kms::v1 as kms;
use serde_json::{Map, Value, json};
use types::Reason;

use crate::support::destination::Destination;
use crate::support::json_client::JsonClient;
use crate::support::keys::{create_key, create_request};
use crate::support::{Cluster, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn refused_request_is_audited_but_not_backed_up() {
    let destination = Destination::new();
    let cluster = Cluster::form_with_backups(1, destination.settings()).await;
    let client = cluster.client().await;
    let admin = JsonClient::admin(&cluster);
    let eve = admin.enroll_operator("eve").await;
    admin.grant("operators/eve", "key-admin", "namespaces/default").await;
    create_key(&client, "orders").await;

    let large = kms::CreateKeyRequest { description: "x".repeat(750_000), ..create_request("large") };
    let step = json!({"action": "KeyService.CreateKey", "request": STANDARD.encode(large.encode_to_vec())});
    let taken = json!({"parent": "namespaces/default", "keyId": "orders"});
    for (action, request, reason) in [
        ("ApprovalService.CreateApproval", json!({"steps": [step]}), Reason::PreconditionFailed),
        ("KeyService.CreateKey", taken, Reason::AlreadyExists),
    ] {
        assert_eq!(eve.call(action, &request).await.map_err(|refusal| refusal.reason), Err(reason), "{action}");
        let logs = async || -> Vec<String> {
            let search = audit::SearchRequest { action: action.into(), ..Default::default() };
            let mut records = client.audit().search(search).await.expect("searches").records;
            records.retain(|record| String::from_utf8_lossy(&record.leaf).contains(reason.as_str()));
            records.into_iter().map(|record| record.log).collect()
        };
        wait_until("the record of the refusal", async || !logs().await.is_empty()).await;
        assert_eq!(logs().await, ["node-1"], "{action}");
    }

    // This returns once the destination has every earlier entry.
    create_key(&client, "later").await;
    let largest = destination.objects().values().map(Vec::len).max();
    assert!(largest < Some(750_000), "an object has {largest:?} bytes");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn log_bytes_limit_a_tenant_but_not_its_small_revocations() {
    let destination = Destination::new();
    let cluster = Cluster::form_with_backups(1, destination.settings()).await;
    let admin = JsonClient::admin(&cluster);
    let eve = admin.enroll_operator("eve").await;
    let ann = admin.enroll_operator("ann").await;
    let namespace = json!({"namespaceId": "evil", "namespace": {"limits": {"namespace_log_bytes_per_second": "1"}}});
    admin.must("NamespaceService.CreateNamespace", &namespace).await;
    admin.grant("operators/eve", "key-admin", "namespaces/evil").await;
    admin.grant("operators/ann", "key-admin", "namespaces/default").await;
    let key = |namespace: &str, id: &str| json!({"parent": format!("namespaces/{namespace}"), "keyId": id});

    // Any entry is admitted, but paying for it takes minutes.
    eve.must("KeyService.CreateKey", &key("evil", "first")).await;
    let refusal = eve.call("KeyService.CreateKey", &key("evil", "second")).await.expect_err("is limited");
    assert_eq!(refusal.reason, Reason::RateLimited);
    assert!(refusal.message.contains("namespace_log_bytes_per_second"), "{refusal}");
    ann.must("KeyService.CreateKey", &key("default", "orders")).await;
    admin.must("KeyService.CreateKey", &key("evil", "third")).await;
    eve.must("KeyService.DisableKey", &json!({"name": "namespaces/evil/keys/first"})).await;

    admin.grant("operators/eve", "policy-admin", "namespaces/evil").await;
    let large = eve.call("PolicyService.ApplyPolicies", &large_policies("evil")).await;
    assert_eq!(large.expect_err("is limited").reason, Reason::RateLimited);
    cluster.stop_all().await;
}

/// Returns a change of 140 KB to the policies of a namespace, which counts as a revocation.
fn large_policies(namespace: &str) -> Value {
    let text = format!("// {}\nforbid (principal, action == Action::\"Sign\", resource);", "x".repeat(7_000));
    let files: Map<String, Value> = (0..20).map(|number| (format!("large-{number}"), json!(text))).collect();
    json!({"parent": format!("namespaces/{namespace}"), "changes": {"set": files}})
}
