//! Tests of `ListAccess`: who can use a key, and what an identity can do.
#![expect(clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::json_client::{JsonClient, text};
use crate::support::provider::TestProvider;

const KEY: &str = "namespaces/pay/keys/cards";
const API: &str = "spiffe://test.chancery/ns/default/api";
const POLICIES: &str = r#"
    @id("mfa") permit (principal == User::"corp/dana", action == Action::"Decrypt", resource)
        when { resource.name == "cards" && context.mfa };
    @id("other-key") permit (principal == User::"corp/erin", action == Action::"Decrypt", resource)
        when { context.mfa && resource.name == "other" };
    @id("office") forbid (principal == Operator::"olga", action == Action::"Decrypt", resource)
        unless { context has source_ip && context.source_ip.isInRange(ip("10.0.0.0/8")) };
    @id("never") forbid (principal == Operator::"fred", action == Action::"Decrypt", resource);
"#;

/// Returns a line for each result, from pages of one result.
async fn review(client: &JsonClient, mut request: Value) -> Vec<String> {
    let mut lines = Vec::new();
    request["pageSize"] = json!(1);
    loop {
        let page = client.must("EvaluationService.ListAccess", &request).await;
        for row in page["accesses"].as_array().into_iter().flatten() {
            let list = |name: &str| row[name].as_array().into_iter().flatten().map(text).collect::<Vec<_>>().join("; ");
            let [principal, effect, resource] = ["principal", "effect", "resource"].map(|name| text(&row[name]));
            lines.push(format!("{principal} {effect} {resource}: {}: {}", list("through"), list("conditions")));
        }
        match page["nextPageToken"].as_str() {
            None | Some("") => return lines,
            Some(token) => request["pageToken"] = json!(token),
        }
    }
}

#[track_caller]
fn check(lines: &[String], present: &[(&str, &str)], absent: &[&str]) {
    for &(start, part) in present {
        assert!(lines.iter().any(|line| line.starts_with(start) && line.contains(part)), "{start} {part}: {lines:#?}");
    }
    for &part in absent {
        assert!(!lines.iter().any(|line| line.contains(part)), "{part}: {lines:#?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn access_is_listed_with_its_grounds_and_only_to_those_who_may_read_them() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    admin.must("NamespaceService.CreateNamespace", &json!({"namespaceId": "pay", "namespace": {}})).await;
    for (name, labels) in [("cards", json!({"env": "prod"})), ("plain", json!({}))] {
        admin.must("KeyService.CreateKey", &json!({"parent": "namespaces/pay", "keyId": name, "labels": labels})).await;
    }
    let url = "https://corp.example";
    let provider = json!({"name": "identityProviders/corp", "url": url, "jwks": TestProvider::new(url, "k").jwks()});
    admin.must("IdentityProviderService.SetIdentityProvider", &json!({"identityProvider": provider})).await;
    let scim = json!({"identityProvider": "identityProviders/corp"});
    let scim = admin.with_bearer(text(&admin.must("IdentityProviderService.CreateScimToken", &scim).await["token"]));
    let user =
        scim.must("ScimService.PutUser", &json!({"parent": "identityProviders/corp", "userName": "carol"})).await;
    let id = text(&user["name"]).rsplit('/').next().expect("has an ID");
    let group = json!({"parent": "identityProviders/corp", "displayName": "Pay", "addMembers": [id]});
    scim.must("ScimService.PutScimGroup", &group).await;
    let group = json!({"groupId": "pay", "members": ["identityProviders/corp/groups/Pay"]});
    admin.must("GroupService.CreateGroup", &group).await;
    admin.enroll_agent("edge", &["namespaces/default"]).await;
    admin.create_entry("api").await;
    let tenant = admin.enroll_operator("tenant").await;
    for name in ["olga", "fred", "susan", "rita"] {
        admin.enroll_operator(name).await;
    }
    for (principal, role, scope) in [
        ("operators/tenant", "policy-admin", "namespaces/pay"),
        ("operators/olga", "key-user", KEY),
        ("operators/fred", "key-user", KEY),
        ("operators/susan", "key-user", KEY),
        ("operators/rita", "entry-admin", "namespaces/default"),
        ("groups/pay", "key-decrypter", "namespaces/pay"),
        (API, "key-user", "namespaces/pay/labels/env=prod"),
    ] {
        admin.grant(principal, role, scope).await;
    }
    admin.must("OperatorService.SuspendOperator", &json!({"name": "operators/susan"})).await;
    let apply = json!({"parent": "namespaces/pay", "changes": {"set": {"p": POLICIES}}});
    admin.must("PolicyService.ApplyPolicies", &apply).await;

    let who = json!({"key": KEY, "action": "Decrypt"});
    let of_namespace = [
        ("operators/olga conditional", "unless namespaces/pay/policies/p#office forbids"),
        ("operators/fred blocked", "p#never"),
        ("operators/tenant indirect", "role policy-admin"),
        ("users/corp/dana conditional", "depends on the request context: mfa"),
        ("spiffe://test.chancery/ns/default/api allowed", "labels/env=prod"),
    ];
    let lines = review(&admin, who.clone()).await;
    check(&lines, &of_namespace, &["erin", "/* allowed", "/* conditional"]);
    let of_cluster = [
        ("operators/", "role admin in cluster"),
        ("operators/susan blocked", "is suspended"),
        ("users/corp/carol allowed", "through groups/pay"),
        ("identityProviders/corp/groups/Pay allowed", "role key-decrypter"),
        ("operators/rita indirect", "can register spiffe://test.chancery/ns/default/api"),
        ("agents/edge indirect", "delivers spiffe://test.chancery/ns/default/api"),
    ];
    check(&lines, &of_cluster, &[]);

    let lines = review(&tenant, who).await;
    check(&lines, &of_namespace, &["role admin", "carol", "groups/Pay", "rita", "agents/", "suspended"]);
    check(&lines, &[("groups/pay allowed", "role key-decrypter")], &[]);
    for hidden in ["operators/root", "users/corp/carol"] {
        let request = json!({"parent": "namespaces/pay", "principal": hidden, "action": "Decrypt"});
        assert_eq!(review(&tenant, request).await, [""; 0], "its role is cluster-wide, or that of its group");
    }
    let everywhere = json!({"parent": "cluster", "principal": API});
    assert!(tenant.call("EvaluationService.ListAccess", &everywhere).await.is_err());

    let lines = review(&admin, everywhere).await;
    check(&lines, &[(API, "allowed namespaces/pay/keys/cards: role key-user")], &["keys/plain", "namespaces/default/"]);
    let lines = review(&admin, json!({"parent": "cluster", "principal": "users/corp/carol"})).await;
    check(&lines, &[("users/corp/carol allowed namespaces/pay/keys/*:", "through groups/pay")], &["keys/cards"]);
    cluster.stop_all().await;
}
