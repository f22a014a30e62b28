//! Tests that every route that puts a name in a certificate applies the same rule of ownership, and the same policies.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::sign::P256Signer;
use serde_json::{Value, json};
use types::Reason;

use crate::support::Cluster;
use crate::support::json_client::{JsonClient, text};

const NAMESPACE: &str = "namespaces/default";
const PROFILE: &str = "namespaces/default/certificateProfiles/web";
const ISSUER: &str = "certificateIssuers/internal";

/// Forms a cluster in which `default` has `example.org`, 10.0.0.0/8 and the agent that it returns.
async fn set_up() -> (Cluster, JsonClient, JsonClient) {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let namespace = json!({"name": NAMESPACE, "dnsSuffixes": ["example.org"]});
    admin.must("NamespaceService.UpdateNamespace", &json!({"namespace": namespace, "updateMask": "dnsSuffixes"})).await;
    let root = json!({"issuer": {"name": ISSUER, "subject": "CN=Internal CA"}, "selfSigned": true});
    admin.must("PkiService.CreateCertificateIssuer", &root).await;
    let profile = json!({
        "name": PROFILE, "issuer": ISSUER, "dnsSuffixes": ["example.org"], "ipRanges": ["10.0.0.0/8"],
        "allowWildcards": true,
    });
    admin.must("PkiService.SetCertificateProfile", &json!({"profile": profile})).await;
    let agent = admin.enroll_agent("edge", &[NAMESPACE]).await;
    (cluster, admin, agent)
}

/// Creates the namespace `pay`, which has `pay.example.org` and 10.1.0.0/16.
async fn create_pay(admin: &JsonClient) {
    let namespace = json!({"namespaceId": "pay", "namespace": {"dnsSuffixes": ["pay.example.org"]}});
    admin.must("NamespaceService.CreateNamespace", &namespace).await;
    let name = "namespaces/pay/certificateProfiles/web";
    let profile = json!({"name": name, "issuer": ISSUER, "ipRanges": ["10.1.0.0/16"]});
    admin.must("PkiService.SetCertificateProfile", &json!({"profile": profile})).await;
}

fn csr() -> String {
    STANDARD.encode(ca::certificate_request(&P256Signer::generate()).expect("a CSR"))
}

/// Returns a request to create the entry `hosts`, which has the variable `host`.
fn entry(dns_names: &[&str]) -> Value {
    let entry = json!({
        "path": "/ns/default/{host}", "parentAgent": "agents/edge", "selectors": ["unix:path:/srv/{host}"],
        "dnsNames": dns_names,
    });
    json!({"parent": NAMESPACE, "entryId": "hosts", "entry": entry})
}

/// Returns the calls that ask for `name` in the namespace `default`, on each route that accepts this kind of name.
fn routes(name: &str) -> Vec<(&'static str, Value)> {
    let is_address = name.parse::<std::net::IpAddr>().is_ok();
    let is_wildcard = name.contains('*');
    let is_template = name.contains('{');
    let field = if is_address { "ipAddresses" } else { "dnsNames" };
    let mut calls = Vec::new();
    if !is_template {
        calls.push(("PkiService.CreateCertificate", json!({"profile": PROFILE, "csr": csr(), field: [name]})));
    }
    if !is_address && !is_wildcard {
        let mut create = entry(&[name]);
        let batch = json!({"parent": NAMESPACE, "creates": [create], "validateOnly": true});
        create["validateOnly"] = json!(true);
        calls.extend([("EntryService.CreateEntry", create), ("EntryService.BatchWriteEntries", batch)]);
    }
    calls
}

/// Asserts that every route gives this result for each of the names, which are separated by spaces.
async fn check_routes(client: &JsonClient, names: &str, expected: Result<(), Reason>) {
    for name in names.split(' ') {
        for (rpc, request) in routes(name) {
            let result = client.call(rpc, &request).await.map(drop);
            assert_eq!(result.clone().map_err(|refusal| refusal.reason), expected, "{rpc} {name}: {result:?}");
        }
    }
}

/// Returns the DNS names in the SVID of the entry `hosts` for one host.
async fn svid_names(agent: &JsonClient, host: &str) -> Vec<&'static str> {
    let request = json!({"entry": format!("{NAMESPACE}/entries/hosts"), "csr": csr(), "variables": {"host": host}});
    let response = agent.must("SvidService.IssueX509Svid", &request).await;
    let der = STANDARD.decode(text(&response["chain"][0])).expect("base64");
    let mut names = vec!["db.pay.example.org", "api.pay.example.org", "www.example.org"];
    names.retain(|name| der.windows(name.len()).any(|window| window == name.as_bytes()));
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_issues_the_name_of_another_namespace() {
    let (cluster, admin, _) = set_up().await;
    let names = "db.pay.example.org PAY.example.org. *.example.org {host}.pay.example.org 10.1.0.1 ::ffff:10.1.0.1";
    check_routes(&admin, names, Ok(())).await;
    create_pay(&admin).await;
    check_routes(&admin, names, Err(Reason::OutsideNamespace)).await;
    check_routes(&admin, "repay.example.org *.www.example.org {host}.example.org 10.2.0.1", Ok(())).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn svid_omits_names_that_moved_to_another_namespace() {
    let (cluster, admin, agent) = set_up().await;
    admin.must("EntryService.CreateEntry", &entry(&["db.pay.example.org", "{host}.example.org"])).await;
    assert_eq!(svid_names(&agent, "api.pay").await, ["db.pay.example.org", "api.pay.example.org"]);
    create_pay(&admin).await;
    assert_eq!(svid_names(&agent, "api.pay").await, [""; 0]);
    assert_eq!(svid_names(&agent, "www").await, ["www.example.org"]);
    let status = admin.must("ClusterService.GetStatus", &json!({})).await;
    assert!(text(&status["warnings"][0]).contains("entries/hosts"), "{status}");
    cluster.stop_all().await;
}

async fn apply(admin: &JsonClient, text: &str) {
    admin.must("PolicyService.ApplyPolicies", &json!({"parent": "cluster", "changes": {"set": {"test": text}}})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_on_names_applies_on_every_route() {
    let (cluster, admin, _) = set_up().await;
    admin
        .must("EntryService.CreateEntry", &json!({"parent": NAMESPACE, "entryId": "old", "entry": entry(&[])["entry"]}))
        .await;
    let forbid = |condition: &str| {
        format!("forbid (principal, action, resource) when {{ context has settings && {condition} }};")
    };
    apply(&admin, &forbid(r#"context.settings.names.containsAny(["db.pay.example.org", "10.1.0.1"])"#)).await;
    let denied = "db.pay.example.org DB.pay.example.org. 10.1.0.1 ::ffff:10.1.0.1 *.pay.example.org \
                  {host}.example.org d{host}.pay.example.org";
    check_routes(&admin, denied, Err(Reason::PermissionDenied)).await;
    check_routes(&admin, "www.pay.example.org *.example.org {host}.hr.example.org 10.1.0.2", Ok(())).await;
    let changed = json!({"name": format!("{NAMESPACE}/entries/old"), "dnsNames": ["db.pay.example.org"]});
    let update = admin.call("EntryService.UpdateEntry", &json!({"entry": changed, "updateMask": "dnsNames"})).await;
    assert_eq!(update.map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied));

    // A wildcard does not pass as a name that it covers.
    let listed = r#"["db.pay.example.org", "*.hr.example.org", "db.hr.example.org"]"#;
    apply(&admin, &forbid(&format!("!{listed}.containsAll(context.settings.names)"))).await;
    check_routes(&admin, "db.pay.example.org *.hr.example.org", Ok(())).await;
    check_routes(&admin, "www.pay.example.org *.pay.example.org", Err(Reason::PermissionDenied)).await;
    cluster.stop_all().await;
}
