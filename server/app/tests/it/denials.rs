//! Tests what a denied or suspended caller may still do, what the error reveals, and what the audit log records.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use serde_json::{Value, json};
use types::Reason;

use crate::support::json_client::JsonClient;
use crate::support::provider::TestProvider;
use crate::support::{Cluster, wait_until};

const NAMESPACE: &str = "namespaces/default";
const CARDS: &str = "namespaces/default/keys/cards";
const PAYROLL: &str = "namespaces/default/keys/payroll";

/// Forms a cluster with the keys [`CARDS`] and [`PAYROLL`].
async fn set_up() -> (Cluster, JsonClient) {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    for id in ["cards", "payroll"] {
        admin.must("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": id})).await;
    }
    (cluster, admin)
}

/// Asserts that the call fails for `reason`, with a message that contains `text`.
async fn assert_refused(client: &JsonClient, rpc: &str, request: &Value, reason: Reason, text: &str) {
    let refusal = client.call(rpc, request).await.map(|_| rpc).expect_err("the call should fail");
    assert!(refusal.reason == reason && refusal.message.contains(text), "{rpc}: expected `{text}`, got {refusal:?}");
}

/// Waits for the audit record of the only denied call of `principal`, and returns its details.
async fn denial_detail(admin: &JsonClient, principal: &str) -> Value {
    let search = json!({"principal": principal, "outcome": "deny"});
    let detail = async || admin.must("AuditService.Search", &search).await["records"][0].get("detail").cloned();
    wait_until("the denial to be audited", || async { detail().await.is_some() }).await;
    detail().await.expect("was found")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspended_operator_keeps_only_the_calls_that_need_no_role() {
    let (cluster, admin) = set_up().await;
    let ann = admin.enroll_operator("ann").await;
    admin.grant("operators/ann", "admin", "cluster").await;
    let token = ann.with_access_token().await;
    let operator = json!({"name": "operators/ann"});
    let calls = [
        ("CryptoService.Encrypt", json!({"name": CARDS})),
        ("KeyService.CreateKey", json!({"parent": NAMESPACE, "keyId": "new"})),
        // A suspended admin keeps this one only while approval rules exist.
        ("OperatorService.ListOperators", json!({})),
    ];

    admin.must("OperatorService.SuspendOperator", &operator).await;
    ann.must("ClusterService.WhoAmI", &json!({})).await;
    for (rpc, request) in &calls {
        assert_refused(&ann, rpc, request, Reason::PermissionDenied, "is suspended until").await;
        assert_refused(&token, rpc, request, Reason::CredentialRejected, "").await;
    }
    admin.must("OperatorService.ResumeOperator", &operator).await;
    for (rpc, request) in &calls {
        ann.must(rpc, request).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denial_gives_its_reason_only_to_a_caller_that_may_know_the_target() {
    let (cluster, admin) = set_up().await;
    let outsider = admin.enroll_operator("outsider").await;
    let auditor = admin.enroll_operator("auditor").await;
    admin.grant("operators/auditor", "auditor", NAMESPACE).await;
    let (ciphertext, _) = admin.ciphertexts(CARDS).await;
    let policy = r#"
        @id("forbid") forbid (principal, action in [Action::"Encrypt", Action::"ListOperators"], resource);
        @id("error") permit (principal, action in [Action::"GetKey", Action::"ListAgents"], resource)
        when { 9223372036854775807 + 1 > 0 };"#;
    admin.must("PolicyService.ApplyPolicies", &json!({"parent": "cluster", "changes": {"set": {"p": policy}}})).await;

    let hidden = (Reason::NotFound, "");
    let denied = |text| (Reason::PermissionDenied, text);
    let forbidden = denied("forbidden by the policy `policies/p#forbid`");
    let failed = denied("p#error` failed");
    let no_role = denied("you have no role that allows CreateKey in namespace `default`");
    let cards = json!({"name": CARDS});
    let decrypt = json!({"parent": NAMESPACE, "ciphertext": ciphertext});
    for (rpc, request, for_outsider, for_auditor) in [
        ("CryptoService.Encrypt", &cards, hidden, forbidden),
        ("KeyService.GetKey", &cards, hidden, failed),
        ("KeyService.RotateKey", &cards, hidden, denied("permission denied on key `cards`")),
        ("CryptoService.Decrypt", &decrypt, hidden, denied("with the key of this ciphertext")),
        ("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": "new"}), no_role, no_role),
        // Every caller knows that the cluster exists.
        ("OperatorService.ListOperators", &json!({}), forbidden, forbidden),
        ("AgentService.ListAgents", &json!({}), failed, failed),
        ("AuditService.Search", &json!({}), denied("no role or policy"), denied("pass `--namespace default`")),
    ] {
        for (client, (reason, text)) in [(&outsider, for_outsider), (&auditor, for_auditor)] {
            assert_refused(client, rpc, request, reason, text).await;
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_record_names_the_denied_access_if_it_is_not_the_first() {
    let (cluster, admin) = set_up().await;
    let app = admin.enroll_operator("app").await;
    admin.grant("operators/app", "key-user", CARDS).await;
    let (ciphertext, _) = app.ciphertexts(CARDS).await;
    let request = json!({"parent": NAMESPACE, "ciphertext": ciphertext, "destinationName": PAYROLL});
    assert_refused(&app, "CryptoService.ReEncrypt", &request, Reason::NotFound, "payroll").await;

    let detail = denial_detail(&admin, "operators/app").await;
    assert_eq!(detail["denied_resource"], PAYROLL);
    assert_eq!(detail.get("cause"), None, "no response has raised the caller's risk level");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_record_names_a_second_action_that_is_denied_on_the_same_key() {
    let (cluster, admin) = set_up().await;
    let app = admin.enroll_operator("app").await;
    admin.grant("operators/app", "key-user", CARDS).await;
    let (ciphertext, _) = admin.ciphertexts(CARDS).await;
    let policy = r#"forbid (principal, action == Action::"Encrypt", resource);"#;
    admin.must("PolicyService.ApplyPolicies", &json!({"parent": "cluster", "changes": {"set": {"p": policy}}})).await;
    // A rewrap needs no Encrypt, but a change of the associated data does.
    let mut request = json!({"parent": NAMESPACE, "ciphertext": ciphertext});
    app.must("CryptoService.ReEncrypt", &request).await;
    request["destinationAdditionalAuthenticatedData"] = "YQ==".into();
    assert_refused(&app, "CryptoService.ReEncrypt", &request, Reason::PermissionDenied, "forbidden").await;

    assert_eq!(denial_detail(&admin, "operators/app").await["denied_action"], "Encrypt");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_role_login_is_counted_as_expired_only_if_its_jwt_is() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let corp = TestProvider::new("https://corp.example", "k1");
    let provider = json!({"name": "identityProviders/corp", "url": "https://corp.example", "jwks": corp.jwks()});
    admin.must("IdentityProviderService.SetIdentityProvider", &json!({"identityProvider": provider})).await;

    let current = corp.claims("alice", "audience");
    let mut expired = current.clone();
    expired["exp"] = json!(1);
    for (claims, cause) in [(current, "invalid"), (expired, "expired")] {
        let request = json!({"authPath": "jwt", "role": "missing", "jwt": corp.sign("JWT", &claims)});
        assert_refused(&admin, "LoginRoleService.LoginWithRole", &request, Reason::TokenRejected, "").await;
        let line = format!(r#"chancery_authentication_failures_total{{credential="login_role",cause="{cause}"}} 1"#);
        assert!(cluster.metrics(0).await.contains(&line), "{line}");
    }
    let search = json!({"resource": "identityProviders/corp", "outcome": "deny"});
    let is_explained =
        || async { admin.must("AuditService.Search", &search).await.to_string().contains("no role has") };
    wait_until("the cause to be audited", is_explained).await;
    cluster.stop_all().await;
}
