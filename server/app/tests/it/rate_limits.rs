//! Tests for rate limits and the quota of key versions, set for one namespace.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use chancery_client::Client;
use proto::audit::v1 as audit;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use serde_json::json;
use tonic_types::StatusExt as _;
use types::Reason;

use crate::http_api::Http;
use crate::support::json_client::JsonClient;
use crate::support::keys::encrypt_request;
use crate::support::{Cluster, wait_until};

const LIMITED: &str = "namespaces/limited/keys/orders";
const OTHER: &str = "namespaces/default/keys/orders";

async fn create_limited_namespace(client: &Client) {
    let limits = [("namespace_calls_per_second".to_owned(), 1)].into();
    let namespace = Some(wire::Namespace { limits, max_versions: Some(1), ..Default::default() });
    let request = wire::CreateNamespaceRequest { namespace_id: "limited".into(), namespace, ..Default::default() };
    client.namespaces().create(request).await.expect("creates the namespace");
    for parent in ["namespaces/limited", "namespaces/default"] {
        let request = kms::CreateKeyRequest { parent: parent.into(), key_id: "orders".into(), ..Default::default() };
        client.keys().create(request).await.expect("creates the key");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn limits_of_one_namespace_leave_others_and_admins_unaffected() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    create_limited_namespace(&client).await;

    // A call on a channel is not retried.
    let raw = cluster.channel(0);
    let mut rejections = Vec::new();
    for _ in 0..100 {
        rejections.extend(raw.unary(encrypt_request(LIMITED)).await.err());
    }
    assert!(rejections.len() > 50, "{}", rejections.len());
    for status in &rejections {
        assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status:?}");
        assert!(status.get_details_retry_info().and_then(|info| info.retry_delay).is_some(), "{status:?}");
    }
    raw.unary(encrypt_request(OTHER)).await.expect("another namespace has its own budget");

    let http = Http { cluster: &cluster, node: 0, protocol: "h2", has_certificate: true };
    wait_until("HTTP status 429", || async {
        let response = http.post(&format!("/v1/{LIMITED}:encrypt"), json!({ "plaintext": "aGk=" })).await;
        response.status() == 429 && response.headers().contains_key("retry-after")
    })
    .await;
    client.crypto().encrypt(encrypt_request(LIMITED)).await.expect("the SDK waits and retries");
    assert!(cluster.metrics(0).await.contains("chancery_rate_limited_total{limit=\"namespace_calls_per_second\"}"));

    let recorded_rejections = || async {
        let search = audit::SearchRequest { resource: "namespaces/limited".into(), ..Default::default() };
        let records = client.audit().search(search).await.expect("searches").records;
        records.iter().filter(|record| String::from_utf8_lossy(&record.leaf).contains("RATE_LIMITED")).count()
    };
    wait_until("the counted event", || async { recorded_rejections().await > 0 }).await;
    assert_eq!(recorded_rejections().await, 1);

    // An admin's changes are not rate limited, but quotas apply.
    let rotate = async |name: &str| {
        let request = kms::RotateKeyRequest { name: name.into(), ..Default::default() };
        client.keys().rotate(request).await.err().and_then(|error| error.reason())
    };
    assert_eq!([rotate(LIMITED).await, rotate(LIMITED).await], [None, Some(Reason::LimitExceeded)]);
    assert_eq!([rotate(OTHER).await, rotate(OTHER).await], [None, None]);
    cluster.stop_all().await;
}

/// Makes calls until one is rate limited, and returns its error message. `request` gets the number of the call.
async fn call_until_limited(client: &JsonClient, rpc: &str, request: impl Fn(usize) -> serde_json::Value) -> String {
    for number in 0..300 {
        match client.call(rpc, &request(number)).await {
            Err(refusal) if refusal.reason == Reason::RateLimited => return refusal.message,
            result => drop(result.expect("the call is valid")),
        }
    }
    format!("no call of {rpc} was limited")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn revocations_are_charged_to_their_namespace() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let eve = admin.enroll_operator("eve").await;
    let request = json!({"namespaceId": "audit", "namespace": {"limits": {"namespace_audit_bytes_per_second": "1"}}});
    admin.must("NamespaceService.CreateNamespace", &request).await;
    admin.grant("operators/eve", "policy-admin", "namespaces/audit").await;
    let large = |number: usize| {
        let text =
            format!("// {number} {}\nforbid (principal, action == Action::\"Sign\", resource);", "x".repeat(14_000));
        json!({"parent": "namespaces/audit", "changes": {"set": {"large": text}}})
    };
    let rpc = "PolicyService.ApplyPolicies";
    let message = call_until_limited(&eve, rpc, large).await;
    assert!(message.contains("reserve"), "{message}");
    admin.must(rpc, &large(0)).await;
    cluster.stop_all().await;
}
