//! Tests that revoking an admin lists the access that she leaves behind, and can revoke the secrets that she has seen.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::sign::P256Signer;
use proto::access::v1 as access;
use serde_json::{Value, json};
use types::Reason;

use crate::acme::set_up_profile;
use crate::support::Cluster;
use crate::support::json_client::{JsonClient, text};
use crate::support::provider::TestProvider;

const REVOKE: &str = "OperatorService.RevokeOperator";

/// Returns one line for each item, without the random IDs.
fn items(response: &Value) -> String {
    let items = response["remainingAccess"]["items"].as_array().expect("has items");
    let line = |item: &Value| {
        let name = text(&item["name"]);
        let name = if item["knownSecret"] == true { "(known secret)" } else { name };
        let involvement = if item["direct"] == true { "direct" } else { "indirect" };
        format!("{} {name}, by {}, {involvement}\n", text(&item["kind"]), text(&item["creator"]))
    };
    items.iter().map(line).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn revocation_lists_remaining_access_and_revokes_known_secrets() {
    let cluster = Cluster::form(1).await;
    let root = JsonClient::admin(&cluster);
    let mallory = root.enroll_operator("mallory").await;
    root.grant("operators/mallory", "admin", "cluster").await;
    root.enroll_operator("innocent").await;

    let provider = Some(TestProvider::new("https://own.example", "1").config("own"));
    let key = P256Signer::generate();
    mallory
        .must(
            "OperatorService.EnrollOperator",
            &json!({"operatorId": "second", "spki": STANDARD.encode(key.spki_der())}),
        )
        .await;
    mallory.grant("operators/second", "admin", "cluster").await;
    let identity =
        transport::tls::Identity::self_signed(&key, "second", crate::support::now()).expect("build identity");
    let request = access::SetIdentityProviderRequest { identity_provider: provider, ..Default::default() };
    cluster.client_as(identity).await.identity_providers().set(request).await.expect("sets the identity provider");
    mallory
        .must("GroupService.CreateGroup", &json!({"groupId": "own", "members": ["identityProviders/own/groups/all"]}))
        .await;
    mallory.grant("groups/own", "admin", "cluster").await;
    let scim_token = async |admin: &JsonClient| {
        let created = admin
            .must("IdentityProviderService.CreateScimToken", &json!({"identityProvider": "identityProviders/own"}))
            .await;
        root.with_bearer(text(&created["token"]))
    };
    let her_scim = scim_token(&mallory).await;
    let other_scim = scim_token(&root).await;
    mallory.enroll_agent("edge", &["namespaces/default"]).await;
    set_up_profile(&mallory).await;
    root.with_key(&key).create_entry("hers").await;

    let dry_run = root.must(REVOKE, &json!({"name": "operators/mallory", "validateOnly": true})).await;
    expect_test::expect![[r#"
        operator operators/second, by operators/mallory, direct
        identity-provider identityProviders/own, by operators/second, indirect
        scim-token (known secret), by operators/mallory, direct
        acme-key (known secret), by operators/mallory, direct
        group-member identityProviders/own/groups/all in groups/own, by operators/mallory, direct
        role admin for operators/second in cluster, by operators/mallory, direct
        role deliverer for agents/edge in namespaces/default, by operators/mallory, direct
        role admin for groups/own in cluster, by operators/mallory, direct
        agent agents/edge, by operators/mallory, direct
        namespace namespaces/shop, by operators/mallory, direct
        entry namespaces/default/entries/hers, by operators/second, indirect
        certificate-profile namespaces/shop/certificateProfiles/web, by operators/mallory, direct
    "#]]
    .assert_eq(&items(&dry_run));
    assert!(dry_run["remainingAccess"]["unknownCreatorCounts"].is_null(), "{dry_run}");
    let revoked = root.must(REVOKE, &json!({"name": "operators/mallory"})).await;
    assert_eq!(items(&revoked), items(&dry_run));
    her_scim.must("ClusterService.WhoAmI", &json!({})).await;

    let again = root.must(REVOKE, &json!({"name": "operators/mallory", "revokeSecrets": true})).await;
    assert_eq!(again["remainingAccess"]["revokedSecretCount"], "2");
    assert!(!items(&again).contains("known secret"), "{again}");
    let refusal = her_scim.call("ClusterService.WhoAmI", &json!({})).await.expect_err("is revoked");
    assert_eq!(refusal.reason, Reason::CredentialRejected);
    other_scim.must("ClusterService.WhoAmI", &json!({})).await;
    let keys = root.must("AcmeService.ListAcmeKeys", &json!({"parent": "namespaces/shop"})).await;
    assert_eq!(keys, json!({}));
    cluster.stop_all().await;
}
