//! Breaks a control, and follows it through the results, the finding, the metrics, exceptions and a report.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::collections::BTreeMap;

use ::audit::note::NoteVerifier;
use ::compliance::report::{MANIFEST_NAME, Manifest};
use ::crypto::hash::sha256;
use proto::compliance::v1::GenerateComplianceReportRequest;
use serde_json::{Value, json};
use server::config::ComplianceSettings;
use types::Reason;

use crate::support::json_client::JsonClient;
use crate::support::{Cluster, ClusterOptions, wait_until};

const CHECK: &str = "key-rotation";
const STATUS: &str = "ComplianceService.GetComplianceStatus";
const REPORT: &str = "ComplianceService.GenerateComplianceReport";
const CREATE: &str = "ComplianceService.CreateException";
const NAMESPACE: &str = "namespaces/default";
const KEY: &str = "namespaces/default/keys/legacy";

async fn result(client: &JsonClient) -> Value {
    client.must(STATUS, &json!({"framework": "pci-dss", "checks": [CHECK]})).await["results"][0].clone()
}

/// Returns the findings about the check, newest first.
async fn findings(client: &JsonClient) -> Vec<Value> {
    let request = json!({"filter": format!("subject = \"checks/{CHECK}\"")});
    client.must("FindingService.ListFindings", &request).await["findings"].as_array().cloned().unwrap_or_default()
}

/// Waits until the leader has recorded `status` for the check.
async fn wait_for_status(cluster: &Cluster, status: &str) {
    let sample = format!("chancery_compliance_check{{check=\"{CHECK}\",status=\"{status}\"}} 1");
    wait_until(&sample, || async { cluster.metrics(0).await.contains(&sample) }).await;
}

fn exception(name: &str, duration: &str) -> Value {
    let name = format!("exceptions/{name}");
    json!({"name": name, "check": CHECK, "resource": KEY, "owner": "pay", "reason": "PAY-1", "duration": duration})
}

/// Downloads a report, and checks its signature, hashes and audit record. Returns its files by name.
async fn verified_report(cluster: &Cluster, admin: &JsonClient) -> BTreeMap<String, String> {
    let request = GenerateComplianceReportRequest { framework: "pci-dss".to_owned() };
    let client = cluster.client().await;
    let mut stream = client.compliance().generate_report(request).await.expect("starts");
    let mut files = BTreeMap::<String, Vec<u8>>::new();
    let mut public_key = String::new();
    while let Some(chunk) = stream.next().await.expect("continues") {
        files.entry(chunk.file).or_default().extend(chunk.data);
        public_key = chunk.public_key;
    }
    let files: BTreeMap<String, String> =
        files.into_iter().map(|(name, bytes)| (name, String::from_utf8(bytes).expect("UTF-8"))).collect();
    assert_eq!(admin.must("AuditService.GetHeads", &json!({})).await["publicKey"], public_key);
    let note = &files[MANIFEST_NAME];
    let key = public_key.parse::<NoteVerifier>().expect("valid key");
    for (name, digest) in Manifest::parse(&key.open(note).expect("signed")).expect("a manifest").files() {
        assert_eq!(sha256(files[name].as_bytes()), digest, "{name}");
    }
    let search = json!({"action": REPORT});
    let hash = hex::encode(sha256(note.as_bytes()));
    let is_audited = || async { admin.must("AuditService.Search", &search).await.to_string().contains(&hash) };
    wait_until("the manifest's hash in the audit log", is_audited).await;
    files
}

/// Checks the report of a cluster in which `KEY` has an excepted failure.
async fn check_report(cluster: &Cluster, admin: &JsonClient) {
    let canary = format!("{NAMESPACE}/keys/spare");
    let disabled = format!("{NAMESPACE}/keys/off");
    for id in ["spare", "off"] {
        admin
            .must("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": id, "rotationPeriod": "7776000s"}))
            .await;
    }
    admin.must("DetectionService.CreateCanary", &json!({"key": canary})).await;
    admin.must("KeyService.DisableKey", &json!({"name": disabled})).await;
    let files = verified_report(cluster, admin).await;
    assert!(files["report.html"].contains(KEY) && files["report.html"].contains("PAY-1"));
    assert!(files["assessment-results.json"].contains("deviation-approved"));

    let inventory: Value = serde_json::from_str(&files["inventory.cdx.json"]).expect("JSON");
    let components = inventory["components"].as_array().expect("an array");
    let find = |prefix: &str| {
        let has_prefix = |component: &&Value| component["name"].as_str().is_some_and(|name| name.starts_with(prefix));
        components.iter().find(has_prefix).expect("the inventory lists it")
    };
    let material = |name: &str| find(name)["cryptoProperties"]["relatedCryptoMaterialProperties"].clone();
    assert_eq!((&material(KEY)["state"], &material(KEY)["size"]), (&json!("active"), &json!(256)));
    assert_eq!(material(&disabled)["state"], "suspended");
    assert_eq!(find("api-roots/")["cryptoProperties"]["assetType"], "certificate");
    // Apart from its name and dates, the canary is described like an ordinary key.
    let without_digits = |name: &str| find(name).to_string().replace(name, "").replace(char::is_numeric, "");
    assert_eq!(without_digits(&canary), without_digits("namespaces/default/keys/good"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_control_raises_a_finding_unless_it_is_excepted() {
    let compliance = ComplianceSettings { every: Some("1s".to_owned()) };
    let cluster = Cluster::form_with_options(ClusterOptions { compliance, ..ClusterOptions::default() }).await;
    let admin = JsonClient::admin(&cluster);
    let mut misspelled = exception("a", "60s");
    misspelled["check"] = json!("typo");
    for (rpc, request) in [
        (STATUS, json!({"framework": "typo"})),
        (STATUS, json!({"checks": ["typo"]})),
        (REPORT, json!({"framework": "typo"})),
        (CREATE, misspelled),
        (CREATE, exception("a", "31622400s")),
    ] {
        let reason = admin.call(rpc, &request).await.map_err(|refusal| refusal.reason);
        assert_eq!(reason, Err(Reason::InvalidArgument), "{request}");
    }

    let rotating = json!({"parent": NAMESPACE, "keyId": "good", "rotationPeriod": "7776000s"});
    admin.must("KeyService.CreateKey", &rotating).await;
    wait_for_status(&cluster, "pass").await;
    // The file seal has failed since the baseline, which raises no finding.
    assert!(cluster.metrics(0).await.contains(r#"check="seal-storage",status="fail"} 1"#));
    let all = admin.must("FindingService.ListFindings", &json!({})).await;
    assert!(!all.to_string().contains("checks/seal-storage"), "{all}");

    admin.must("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": "legacy"})).await;
    let failure = result(&admin).await;
    assert_eq!((&failure["status"], &failure["evidence"][0]["resource"]), (&json!("fail"), &json!(KEY)));
    assert_eq!(failure["clauses"][0]["framework"], "pci-dss");
    wait_for_status(&cluster, "fail").await;
    // The leader commits the finding after the status.
    wait_until("the finding", || async { !findings(&admin).await.is_empty() }).await;
    let raised = findings(&admin).await;
    assert!(raised.len() == 1 && raised[0]["summary"].to_string().contains(KEY), "{raised:?}");
    assert_eq!(raised[0]["rule"], "rules/compliance");

    admin.must(CREATE, &exception("long", "3600s")).await;
    let excepted = result(&admin).await;
    assert_eq!((&excepted["status"], &excepted["excepted"]), (&json!("fail"), &json!(true)));
    wait_for_status(&cluster, "excepted").await;
    check_report(&cluster, &admin).await;
    admin.must("FindingService.ResolveFinding", &json!({"name": raised[0]["name"], "verdict": "benign"})).await;
    let security = admin.must("SecurityService.GetSecurityStatus", &json!({})).await;
    assert!(security["falsePositives"].is_null(), "{security}");

    admin.must(CREATE, &exception("short", "2s")).await;
    admin.must("ComplianceService.DeleteException", &json!({"name": "exceptions/long"})).await;
    wait_until("the expiry to raise a new finding", || async { findings(&admin).await.len() == 2 }).await;
    let listed = admin.must("ComplianceService.ListExceptions", &json!({"filter": "expired = true"})).await;
    assert_eq!(listed["exceptions"][0]["name"], "exceptions/short");
}
