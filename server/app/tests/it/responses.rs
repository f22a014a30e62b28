//! Tests an automated response from the attack to its undoing, on three nodes.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::time::Duration;

use ::access::mesh::MeshChange;
use chancery_client::Client;
use proto::access::v1 as access;
use proto::ca::v1 as ca;
use proto::cluster::v1::WhoAmIRequest;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use proto::security::v1 as security;
use serde_json::json;
use transport::tls::Identity;
use types::Reason;

use crate::aws_kms_api::Aws;
use crate::registration_entries::{enroll_agent, entry};
use crate::support::json_client::JsonClient;
use crate::support::{Cluster, ClusterOptions, LONG_ELECTION_TIMEOUT, WAIT_TIMEOUT, wait_until};
use crate::svid_revocation::Workload;
use crate::vault_transit::Vault;

const API: &str = "spiffe://test.chancery/ns/default/api";
const CANARY: &str = "namespaces/default/keys/payroll";

async fn responses(admin: &Client) -> Vec<security::Response> {
    admin.responses().list(security::ListResponsesRequest::default()).await.expect("lists").responses
}

/// Returns why each of the three nodes rejects the identity, if it does.
async fn rejections(nodes: &Cluster, identity: &Identity) -> Vec<Option<Reason>> {
    let mut reasons = Vec::new();
    for index in 0..3 {
        let node = nodes.channel_as(index, identity);
        let status = node.unary(WhoAmIRequest {}).await.err();
        reasons.push(status.map(|status| chancery_client::Error::from_status(&status).reason().expect("is a refusal")));
    }
    reasons
}

/// Returns an agent's client, and the identity of its workload in the mesh.
async fn set_up_workload_and_canary(nodes: &Cluster, admin: &Client) -> (Client, Identity) {
    let agent = enroll_agent(nodes, admin, "edge", &[]).await;
    let mut register = entry("default", "api", vec!["unix:uid:1000".to_owned()]);
    register.entry = register.entry.map(|entry| ca::Entry { mesh: ca::MeshMode::Enforce.into(), ..entry });
    admin.entries().create(register).await.expect("registers");
    let parent = "namespaces/default".to_owned();
    let key_id = "payroll".to_owned();
    admin.keys().create(kms::CreateKeyRequest { parent, key_id, ..Default::default() }).await.expect("creates");
    let canary = security::CreateCanaryRequest { key: CANARY.to_owned(), ..Default::default() };
    admin.detection().create_canary(canary).await.expect("marks the key");
    wait_until("an SVID is issued", async || Workload::issue(&agent).await.is_ok()).await;
    let workload = Workload::issue(&agent).await.expect("issues");
    let identity = Identity::from_chain(workload.key.to_pkcs8().expose(), workload.chain.clone()).expect("matches");
    (agent, identity)
}

async fn use_canary(nodes: &Cluster, identity: &Identity) {
    let attack = kms::EncryptRequest { name: CANARY.to_owned(), plaintext: b"x".to_vec(), ..Default::default() };
    assert!(nodes.client_as(identity.clone()).await.crypto().encrypt(attack).await.is_err(), "it has no role");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn workload_that_uses_a_canary_is_contained_everywhere_until_undone() {
    let options = ClusterOptions {
        size: 3,
        election_timeout: Some(LONG_ELECTION_TIMEOUT),
        // The timeout outlasts the test, so a confirmation proves that the acknowledgment was used.
        acknowledgment_timeout: Some(2 * WAIT_TIMEOUT),
        ..ClusterOptions::default()
    };
    let nodes = Cluster::form_with_options(options).await;
    let admin = nodes.client().await;
    let (agent, identity) = set_up_workload_and_canary(&nodes, &admin).await;
    let mut mesh = agent.mesh().watch(access::WatchMeshRequest::default()).await.expect("opens");

    use_canary(&nodes, &identity).await;

    // The agent is told to deny the workload's traffic, and the response waits for its acknowledgment.
    let asked = async {
        loop {
            let message = mesh.next().await.expect("is open").expect("has a message");
            if message.acknowledge {
                return message;
            }
        }
    };
    let update = tokio::time::timeout(WAIT_TIMEOUT, asked).await.expect("the response reaches the agent");
    let changes: Vec<MeshChange> = serde_json::from_slice(&update.changes).expect("valid JSON");
    let denied = vec![(::ca::RevocationTarget::parse(API).expect("valid target"), None)];
    assert!(changes.contains(&MeshChange::Revocations(types::NamespaceName::default_namespace(), denied)));
    assert!(responses(&admin).await.iter().all(|response| response.effective_time.is_none()));
    let report = access::ReportTrafficRequest { acknowledged_sequence: update.sequence, ..Default::default() };
    agent.mesh().report_traffic(report).await.expect("acknowledges");
    let is_effective = async || responses(&admin).await.iter().any(|response| response.effective_time.is_some());
    wait_until("the response is confirmed", is_effective).await;

    let response = responses(&admin).await.pop().expect("has a response");
    assert_eq!((response.subject.as_str(), response.state.as_str()), (API, "active"));
    assert_eq!(rejections(&nodes, &identity).await, [Some(Reason::CredentialRejected); 3]);
    let refused = Workload::issue(&agent).await.err().and_then(|error| error.reason());
    assert_eq!(refused, Some(Reason::PermissionDenied));
    let get = ca::GetEntryRequest { name: "namespaces/default/entries/api".to_owned() };
    assert_eq!(admin.entries().get(get).await.expect("exists").state(), ca::EntryState::Quarantined);

    let undo = security::UndoResponseRequest { name: response.name, ..Default::default() };
    assert_eq!(admin.responses().undo(undo).await.expect("undoes").state, "undone");
    wait_until("the SVID works again", async || rejections(&nodes, &identity).await == [None; 3]).await;
    Workload::issue(&agent).await.expect("issues again");
    wait_until("the leader of that time to count the response", || async {
        let metrics = futures::future::join_all((0..3).map(|node| nodes.metrics(node))).await;
        metrics.concat().contains(r#"chancery_responses_total{state="undone"} 1"#)
    })
    .await;
    assert_eq!(responses(&admin).await.len(), 1, "the rejected calls cause no further response");
    drop(mesh);
    stolen_credentials_are_revoked_alone(&nodes).await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn silent_agent_does_not_block_confirmation() {
    let acknowledgment_timeout = Some(Duration::from_millis(100));
    let nodes =
        Cluster::form_with_options(ClusterOptions { acknowledgment_timeout, ..ClusterOptions::default() }).await;
    let admin = nodes.client().await;
    let (agent, identity) = set_up_workload_and_canary(&nodes, &admin).await;
    // The agent stays connected, and acknowledges nothing.
    let mut mesh = agent.mesh().watch(access::WatchMeshRequest::default()).await.expect("opens");
    mesh.next().await.expect("is open").expect("has a message");

    use_canary(&nodes, &identity).await;
    let is_effective = async || responses(&admin).await.iter().any(|response| response.effective_time.is_some());
    wait_until("the response is confirmed", is_effective).await;
    drop(mesh);
    nodes.stop_all().await;
}

/// Uses the canary with one credential for each API, while the same identity has others.
async fn stolen_credentials_are_revoked_alone(nodes: &Cluster) {
    let admin = JsonClient::admin(nodes);
    let mount = json!({"path": "transit", "type": "MOUNT_TYPE_TRANSIT", "namespace": "namespaces/default"});
    admin.must("MountService.CreateMount", &json!({"mount": mount})).await;
    admin.must("KeyService.CreateKey", &json!({"parent": "namespaces/default", "keyId": "orders"})).await;
    let bait = admin.must("KeyService.CreateKey", &json!({"parent": "namespaces/default", "keyId": "bait"})).await;
    admin.must("DetectionService.CreateCanary", &json!({"key": bait["name"]})).await;
    let orders = json!({"name": "namespaces/default/keys/orders", "plaintext": "aGk="});
    let by_arn = json!({"KeyId": bait["awsArn"], "Plaintext": "aGk="});
    let window = json!({"name": "windows/drill", "kind": "drill", "subject": "operators/*", "duration": "3600s"});
    admin.must("DetectionService.CreateWindow", &window).await;
    for api in ["native", "vault", "aws"] {
        let app = admin.enroll_operator(api).await;
        admin.grant(&format!("operators/{api}"), "key-user", "namespaces/default").await;
        let own = app.with_access_token().await;
        let native = app.with_access_token().await;
        let vault = Vault::of(nodes, &app).await;
        let aws = Aws::of(nodes, &app).await;
        let steal = async || match api {
            "native" => native.call("CryptoService.Encrypt", &json!({"name": bait["name"]})).await.is_ok(),
            "vault" => vault.send("PUT", "transit/encrypt/bait", json!({"plaintext": "aGk="})).await.0 == 200,
            _ => aws.call("Encrypt", &by_arn).await.get("CiphertextBlob").is_some(),
        };
        // The first node may not have the new role or credential yet.
        wait_until("the canary is used", &steal).await;
        wait_until("the stolen credential is rejected", async || !steal().await).await;
        for client in [&app, &own] {
            client.must("CryptoService.Encrypt", &orders).await;
        }
    }
    wait_until("the three responses have denied a call", async || {
        let status = admin.must("SecurityService.GetSecurityStatus", &json!({})).await;
        status["drills"]["automatedResponses"]["count"] == "3"
    })
    .await;
}
