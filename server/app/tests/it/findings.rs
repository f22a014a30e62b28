//! Follows findings from a rule and a canary to the API, a SIEM sink and a webhook, as an admin and as a tenant.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde_json::{Value, json};
use server::config::AuditSettings;
use tokio::net::TcpListener;
use types::Reason;

use crate::support::json_client::{JsonClient, text};
use crate::support::{Cluster, ClusterOptions, wait_until};

const NAMESPACE: &str = "namespaces/default";
const CANARY: &str = "namespaces/default/keys/bait";
const SECRET: [u8; 32] = [7; 32];
const RULE: &str = "\
title: Random bytes requested
logsource:
  product: chancery
detection:
  call:
    api.operation: CryptoService.GenerateRandom
  condition: call
level: low
";

type Bodies = Arc<Mutex<Vec<Value>>>;

/// Keeps the body of each request whose signature is valid, and fails the first.
async fn serve_webhook(listener: TcpListener, bodies: Bodies) {
    let receive = move |headers: HeaderMap, body: String| {
        let header = |name: &str| headers[name].to_str().expect("ASCII").to_owned();
        let signed = format!("{}.{}.{body}", header("webhook-id"), header("webhook-timestamp"));
        let signature = STANDARD.encode(crypto::mac::hmac_sha256(&SECRET, &[signed.as_bytes()]));
        assert_eq!(header("webhook-signature"), format!("v1,{signature}"));
        let mut bodies = bodies.lock();
        bodies.push(serde_json::from_str(&body).expect("JSON"));
        std::future::ready(if bodies.len() == 1 { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::NO_CONTENT })
    };
    axum::serve(listener, axum::Router::new().route("/hook", axum::routing::post(receive))).await.expect("serves");
}

async fn list(client: &JsonClient, request: Value) -> Vec<Value> {
    client.must("FindingService.ListFindings", &request).await["findings"].as_array().cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn findings_reach_their_readers_and_the_sinks() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let [file, secret] = ["audit.jsonl", "secret"].map(|name| dir.path().join(name));
    let content = format!("whsec_{}\n", STANDARD.encode(SECRET));
    transport::private_file::write(&secret, content.as_bytes()).expect("writes");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let bodies = Bodies::default();
    let url = format!("http://{}/hook", listener.local_addr().expect("bound"));
    tokio::spawn(serve_webhook(listener, Arc::clone(&bodies)));
    let settings = format!(
        "sinks = [
            {{ name = 'file', type = 'file', path = {file:?} }},
            {{ name = 'hook', type = 'webhook', endpoint = '{url}', secret_file = {secret:?}, min_severity = 'high' }},
        ]"
    );
    let sinks = toml::from_str::<AuditSettings>(&settings).expect("valid settings").sinks;
    let cluster = Cluster::form_with_options(ClusterOptions { sinks, ..ClusterOptions::default() }).await;
    let admin = JsonClient::admin(&cluster);

    let set_rule = "DetectionService.SetRule";
    let update = "SecurityService.UpdateSecuritySettings";
    let window = json!({"name": "windows/a", "subject": "*", "duration": "60s", "rules": ["rules/typo"]});
    for (rpc, request, reason, hint) in [
        (set_rule, json!({"name": "rules/a", "text": "title: ["}), Reason::InvalidArgument, "line "),
        (set_rule, json!({"name": "rules/probing", "text": RULE}), Reason::InvalidArgument, "shipped"),
        (update, json!({"disableRules": ["rules/tampering"]}), Reason::InvalidArgument, "always runs"),
        (update, json!({"disableRules": ["rules/typo"]}), Reason::NotFound, "typo"),
        (update, json!({"enforceRules": ["rules/budget"]}), Reason::InvalidArgument, "no response steps"),
        (update, json!({"maxContained": 1, "etag": "stale"}), Reason::PreconditionFailed, "etag"),
        ("DetectionService.CreateWindow", window, Reason::NotFound, "typo"),
    ] {
        let refusal = admin.call(rpc, &request).await.expect_err("is refused");
        assert!(refusal.reason == reason && refusal.message.contains(hint), "{request}: {refusal}");
    }
    admin.must(set_rule, &json!({"name": "rules/random", "text": RULE})).await;
    let own = admin.must("DetectionService.ListRules", &json!({"filter": "shipped = false"})).await;
    assert_eq!(own["rules"][0]["title"], "Random bytes requested");
    admin.must("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": "bait"})).await;
    admin.must("DetectionService.CreateCanary", &json!({"key": CANARY})).await;
    // A response could revoke the workload between its two calls, and a revoked caller causes no finding.
    admin.must(update, &json!({"unenforceRules": ["rules/canary-key"]})).await;

    let tenant = admin.enroll_operator("tenant").await;
    admin.grant("operators/tenant", "auditor", NAMESPACE).await;
    let agent = admin.enroll_agent("edge", &[NAMESPACE]).await;
    let workload = agent.with_x509_svid(&admin.create_entry("api").await).await;
    let both = json!({"filter": "rule = rules/canary-key OR rule = rules/random"});
    // The detector loads the new configuration in the background. Denied calls are events too.
    wait_until("both findings", || async {
        let _ = workload.call("CryptoService.Encrypt", &json!({"name": CANARY, "plaintext": "aGk="})).await;
        let _ = workload.call("CryptoService.GenerateRandom", &json!({"parent": NAMESPACE, "lengthBytes": 1})).await;
        list(&admin, both.clone()).await.len() == 2
    })
    .await;
    let first = admin.must("FindingService.ListFindings", &json!({"pageSize": 1})).await;
    let second = list(&admin, json!({"pageSize": 1, "pageToken": first["nextPageToken"]})).await;
    assert_ne!(first["findings"][0]["name"], second[0]["name"]);
    let canary = list(&admin, json!({"filter": "rule = rules/canary-key"})).await[0]["name"].clone();

    // The tenant sees its workload's other finding, and cannot tell the canary's from one that does not exist.
    let visible = list(&tenant, json!({"parent": NAMESPACE, "filter": both["filter"]})).await;
    assert_eq!(visible.iter().map(|finding| text(&finding["rule"])).collect::<Vec<_>>(), ["rules/random"]);
    let get = async |client: &JsonClient, name: &Value| {
        client.call("FindingService.GetFinding", &json!({"name": name})).await
    };
    assert!(get(&tenant, &visible[0]["name"]).await.expect("reads")["evidence"][0]["record"].is_string());
    let missing = get(&tenant, &json!("findings/1")).await.expect_err("is refused");
    assert_eq!(get(&tenant, &canary).await, Err(missing.clone()));
    assert_eq!(get(&admin.enroll_operator("no-role").await, &visible[0]["name"]).await, Err(missing));
    let records = tenant.must("AuditService.Search", &json!({"namespace": "default"})).await;
    assert!(!records.to_string().to_lowercase().contains("canary"), "{records}");

    // The findings about one credential are joined, but only those that the reader may see.
    let joined = get(&admin, &canary).await.expect("reads");
    assert_eq!(joined["incident"]["findings"].as_array().map(Vec::len), Some(2), "{joined}");
    let serial = text(&joined["credential"]).replace("svid:", "");
    let command = format!("chancery security identity revoke --serial {serial} --namespace default");
    assert_eq!(joined["incident"]["revokeCommand"], command);
    let own = get(&tenant, &visible[0]["name"]).await.expect("reads");
    assert_eq!((&own["firstFinding"], own["incident"]["findings"].as_array().map(Vec::len)), (&own["name"], Some(1)));

    // The label of a sensitive key reaches the detector, and the total includes what is taken after the alert.
    let key = "namespaces/default/keys/vault";
    let labels = json!({"sensitive": "true"});
    admin.must("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": "vault", "labels": labels})).await;
    let ciphertext =
        &admin.must("CryptoService.Encrypt", &json!({"name": key, "plaintext": "aGk="})).await["ciphertext"];
    for _ in 0..3 {
        admin.must("CryptoService.Decrypt", &json!({"parent": NAMESPACE, "ciphertext": ciphertext})).await;
    }
    wait_until("the total of the sensitive key", || async {
        let found = list(&admin, json!({"filter": "rule = rules/sensitive-key"})).await;
        let Some(finding) = found.first() else { return false };
        get(&admin, &finding["name"]).await.expect("reads")["incident"]["keys"][key] == "3"
    })
    .await;

    let resolve = json!({"name": canary, "verdict": "malicious"});
    assert_eq!(admin.must("FindingService.ResolveFinding", &resolve).await["state"], "resolved");
    wait_until("both sinks to get the resolution", || async {
        let lines = std::fs::read_to_string(&file).unwrap_or_default();
        lines.contains(r#""type_uid":200403"#) && bodies.lock().iter().any(|body| body["type"] == "finding.resolved")
    })
    .await;
    let bodies = bodies.lock().clone();
    assert_eq!(bodies[0], bodies[1], "a retry has the same ID");
    assert!(bodies.iter().any(|body| body["type"] == "finding.created" && body["data"]["name"] == canary));
    assert!(bodies.iter().all(|body| body["data"]["rule"] != "random"), "{bodies:?}");
    cluster.stop_all().await;
}
