//! Tests of the console on the API port: login links, sessions and their audit records.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use proto::access::v1::CreateLoginLinkRequest;
use proto::audit::v1::SearchRequest;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tower::ServiceExt as _;
use types::Reason;

use crate::support::json_client::{JsonClient, text};
use crate::support::{Cluster, wait_until};

/// Sends an HTTP/1.1 request as a browser on the console's own page would, and returns the whole response.
async fn send(cluster: &Cluster, node: usize, request: &str, cookie: &str, form: &str) -> String {
    let origin = if request.starts_with("POST") { "Origin: https://kms\r\n" } else { "" };
    let request = format!(
        "{request} HTTP/1.1\r\nHost: kms\r\n{origin}Cookie: {cookie}\r\nConnection: close\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
        form.len()
    );
    let mut stream = cluster.connect_tls(node, "http/1.1", false).await;
    let mut response = String::new();
    stream.write_all(request.as_bytes()).await.expect("writes");
    stream.read_to_string(&mut response).await.expect("reads");
    response
}

fn between<'a>(response: &'a str, start: &str, end: char) -> &'a str {
    let (_, rest) = response.split_once(start).ok_or(response).expect("the response should contain the text");
    rest.split(end).next().unwrap_or_default()
}

fn status(response: &str) -> &str {
    between(response, "HTTP/1.1 ", ' ')
}

/// Posts an edit form until it has its version and its review, and returns the response to saving it.
async fn edit(post: impl AsyncFn(&str, &str) -> String, kind: &str, fields: &str) -> String {
    let path = format!("resources/{kind}/edit");
    let mut form = fields.to_owned();
    for hidden in ["version", "reviewed"] {
        let page = post(&path, &form).await;
        let value = between(&page, &format!(r#"name="{hidden}" value=""#), '"');
        form = format!("{hidden}={value}&{form}");
    }
    post(&path, &form).await
}

/// Checks that a change was saved, or else that it was refused because of the session's limits.
#[track_caller]
fn assert_outcome(page: &str, is_allowed: bool) {
    assert_eq!(status(page), if is_allowed { "303" } else { "403" }, "{page}");
    assert_eq!(page.contains("login link cannot"), !is_allowed, "{page}");
}

/// Checks that a link's session can write entries and keys, except those that protect something from it.
async fn check_entry_and_key_limits(admin: &JsonClient, post: impl AsyncFn(&str, &str) -> String) {
    const NAMESPACE: &str = "namespaces/default";
    let id = |path: &str| format!("spiffe://test.chancery/ns/default/{path}");
    admin.grant(&id("deploy"), "deployer", "cluster").await;
    admin.grant(&id("app"), "key-user", NAMESPACE).await;
    admin.must("GroupService.CreateGroup", &json!({"groupId": "team", "members": [id("member/job")]})).await;
    admin.grant("groups/team", "policy-admin", NAMESPACE).await;
    for (path, selector, is_allowed) in [
        ("app", "unix:uid:0", true),
        ("deploy", "unix:uid:0", false),
        ("member/job", "unix:uid:0", false),
        ("{name}/job", "k8s:sa:{name}", false),
    ] {
        let fields = format!("name=/ns/default/{path}&agent=agents/-&selector={selector}");
        assert_outcome(&post("identities/new", &fields).await, is_allowed);
    }
    let template = "name=/ns/default/sa/{name}&agent=agents/-&selector=k8s:sa:{name}";
    let unnamed = post("identities/new", template).await;
    assert!(unnamed.contains("Enter a valid name in Entry name"), "{unnamed}");
    assert_outcome(&post("identities/new", &format!("{template}&entry=accounts")).await, true);
    assert_outcome(&edit(&post, "entries", "name=namespaces/default/entries/app&set-hint=first").await, true);
    admin.grant(&id("app"), "entry-admin", NAMESPACE).await;
    assert_outcome(&edit(&post, "entries", "name=namespaces/default/entries/app&set-hint=second").await, false);

    let labels = |key: &str, labels: &str| format!("name={NAMESPACE}/keys/{key}&set-labels={labels}");
    for (key, label, is_allowed) in [("plain", "frozen", true), ("watched", "sensitive", false)] {
        let create = json!({"parent": NAMESPACE, "keyId": key, "labels": {label: "true"}});
        admin.must("KeyService.CreateKey", &create).await;
        assert_outcome(&edit(&post, "keys", &labels(key, "env:+dev")).await, is_allowed);
    }
    let policy = r#"forbid (principal, action == Action::"Encrypt", resource is Key) when { resource.hasTag("env") };"#;
    admin.must("PolicyService.ApplyPolicies", &json!({"parent": NAMESPACE, "changes": {"set": {"p": policy}}})).await;
    assert_outcome(&edit(&post, "keys", &labels("plain", "team:+pay")).await, false);
    Box::pin(check_permit_limits(admin, &post)).await;
    Box::pin(check_key_limits(admin, &post)).await;
}

/// Checks that a link's session cannot register a SPIFFE ID to which a policy gives administrative access.
async fn check_permit_limits(admin: &JsonClient, post: impl AsyncFn(&str, &str) -> String) {
    let id = |name: &str| format!("spiffe://test.chancery/ns/default/{name}");
    let only = |name: &str| format!(r#"principal == Workload::"{}""#, id(name));
    admin.must("GroupService.CreateGroup", &json!({"groupId": "ops", "members": [id("grouped")]})).await;
    let grant = r#"action == Action::"GrantRole""#;
    for (name, principal, action, is_allowed) in [
        ("ops", only("ops"), "action", false),
        ("grouped", r#"principal in Group::"ops""#.to_owned(), grant, false),
        ("local", r#"principal in Namespace::"default""#.to_owned(), grant, false),
        ("holder", r#"principal in Role::"key-user""#.to_owned(), grant, false),
        ("other", only("ops"), "action", true),
        ("mesh", only("mesh"), r#"action in Action::"mesh""#, true),
        ("user", only("user"), r#"action in Action::"use-keys""#, true),
    ] {
        let policy = format!("permit ({principal}, {action}, resource);");
        let apply = json!({"parent": "namespaces/default", "changes": {"set": {"permit": policy}}});
        admin.must("PolicyService.ApplyPolicies", &apply).await;
        let fields = format!("name=/ns/default/{name}&agent=agents/-&selector=unix:uid:0");
        assert_outcome(&post("identities/new", &fields).await, is_allowed);
    }
    // Another namespace's policy counts only if its scope covers the workload.
    admin.must("NamespaceService.CreateNamespace", &json!({"namespaceId": "tenant", "namespace": {}})).await;
    for (principal, is_allowed) in [("principal", false), (r#"principal in Namespace::"tenant""#, true)] {
        let policy = format!("permit ({principal}, {grant}, resource);");
        let apply = json!({"parent": "namespaces/tenant", "changes": {"set": {"permit": policy}}});
        admin.must("PolicyService.ApplyPolicies", &apply).await;
        assert_outcome(&post("identities/new", "name=outsider&agent=agents/-&selector=unix:uid:0").await, is_allowed);
    }
}

/// Checks that a link's session can strengthen a key's protective settings, but not weaken them.
async fn check_key_limits(admin: &JsonClient, post: impl AsyncFn(&str, &str) -> String) {
    admin.must("KeyService.CreateKey", &json!({"parent": "namespaces/default", "keyId": "kept"})).await;
    for (setting, stronger, weaker) in
        [("deletion_protection", "true", "false"), ("waiting_period", "31d", "30d"), ("rotation_period", "30d", "60d")]
    {
        for (value, is_allowed) in [(stronger, true), (weaker, false)] {
            let fields = format!("name=namespaces/default/keys/kept&set-{setting}={value}");
            assert_outcome(&edit(&post, "keys", &fields).await, is_allowed);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn login_link_starts_one_audited_session_on_every_node() {
    let cluster = Cluster::form_with_long_fence_timeout(2).await;
    let leader = cluster.leader().await;
    let follower = 1 - leader;
    for node in [leader, follower] {
        let is_ready = || async { status(&send(&cluster, node, "GET /console/login", "a=b", "").await) == "200" };
        wait_until("the console", is_ready).await;
    }

    // This HTTP/2 request presents the admin's client certificate, which must not count as a session.
    let request = http::Request::get("/console/").body(tonic::body::Body::empty()).expect("valid request");
    let response = cluster.channel(leader).oneshot(request).await.expect("responds");
    assert_eq!(response.headers().get("location").expect("redirects"), "/console/login");

    let client = cluster.node_client(follower).await;
    let admin = JsonClient::admin(&cluster);
    let link = client.tokens().create_login_link(CreateLoginLinkRequest::default()).await.expect("creates a link");
    assert_eq!(link.api_address, cluster.api_endpoint(follower).0.as_str());
    for bearer in [link.code.clone(), link.code.replace("link_", "")] {
        let refusal = admin.with_bearer(&bearer).call("ClusterService.WhoAmI", &json!({})).await.expect_err("fails");
        assert_eq!(refusal.reason, Reason::CredentialRejected);
    }

    let code = format!("code={}", link.code);
    let redeemed = send(&cluster, follower, "POST /console/link", "a=b", &code).await;
    let cookie = between(&redeemed, "Set-Cookie: ", ';');
    let home = between(&redeemed, "Location: ", '\r');
    let overview = format!("GET {home}");
    let logout = format!("POST {home}logout");
    assert_eq!(status(&send(&cluster, leader, "POST /console/link", "a=b", &code).await), "403");
    assert_eq!(status(&send(&cluster, follower, &overview, cookie, "").await), "200");
    assert_eq!(status(&send(&cluster, leader, "GET /console/", cookie, "").await), "303", "the cookie is not enough");
    let page = send(&cluster, leader, &overview, cookie, "").await;
    assert_eq!(status(&page), "200");
    let api = send(&cluster, leader, "GET /v1/accessTokens", cookie, "").await;
    assert_eq!(status(&api), "401", "the JSON API should ignore cookies");

    let listed = admin.must("TokenService.ListAccessTokens", &json!({})).await;
    assert_eq!(listed.pointer("/accessTokens/0/name").map(text), Some(link.name.as_str()));

    assert_eq!(status(&send(&cluster, follower, &logout, cookie, "csrf=forged").await), "403");
    let csrf = format!("csrf={}", between(&page, r#"name="csrf" value=""#, '"'));
    let grant = format!("POST {home}roles/grant");
    for (fields, expected) in [
        ("scope=cluster&role=auditor", "403"),
        ("ns=default&role=policy-admin", "403"),
        ("ns=default&role=entry-admin", "403"),
        ("ns=default&role=key-admin", "403"),
        ("ns=default&role=certificate-admin", "403"),
        ("ns=default&role=subject-admin", "403"),
        ("ns=default&role=key-user", "303"),
    ] {
        let form = format!("{csrf}&principal=operators/root&{fields}");
        assert_eq!(status(&send(&cluster, follower, &grant, cookie, &form).await), expected, "{fields}");
    }
    // No page offers these changes to the session, but a thief can post them.
    for (path, fields) in [
        ("resources/policies/delete", "name=namespaces/default/policies/guard"),
        ("resources/detection-rules/delete", "name=rules/custom"),
        ("resources/login-roles/delete", "name=loginRoles/app&confirm=app"),
        ("resources/operators/revoke", "name=operators/root&confirm=root"),
        ("resources/roles/revoke", "principal=operators/root&role=admin&scope=cluster"),
        ("responses/1/undo", "reason=test"),
    ] {
        let page = send(&cluster, follower, &format!("POST {home}{path}"), cookie, &format!("{csrf}&{fields}")).await;
        assert_eq!(status(&page), "403", "{path}");
        assert!(page.contains("login link cannot") && page.contains("use the CLI"), "{path}");
    }
    let post = async |path: &str, fields: &str| {
        send(&cluster, leader, &format!("POST {home}{path}"), cookie, &format!("{csrf}&ns=default&{fields}")).await
    };
    Box::pin(check_entry_and_key_limits(&admin, post)).await;
    assert_eq!(status(&send(&cluster, follower, &logout, cookie, &csrf).await), "303");
    let ended = send(&cluster, leader, &overview, cookie, "").await;
    assert_eq!(between(&ended, "Location: ", '\r'), "/console/login");

    // The audit log shows the request ID, so repeating it must not be enough to use a code again.
    for (retry_secret, may_retry) in [("", false), ("AAAAAAAAAAAAAAAAAAAAAA==", true)] {
        let created = admin.must("TokenService.CreateLoginLink", &json!({})).await;
        let request_id = uuid::Uuid::now_v7().to_string();
        let redeem = json!({"code": created.get("code"), "requestId": request_id, "retrySecret": retry_secret});
        let session = admin.must("TokenService.RedeemLoginLink", &redeem).await;
        let session = admin.with_bearer(text(session.get("token").expect("has a token")));
        let refusal = session.call("ClusterService.WhoAmI", &json!({})).await.expect_err("works only in the console");
        assert_eq!(refusal.reason, Reason::CredentialRejected);
        assert_eq!(admin.call("TokenService.RedeemLoginLink", &redeem).await.is_ok(), may_retry);
    }

    // The follower has forwarded the first and the last of these calls.
    let credential = link.name.replace("accessTokens/", "token:");
    for action in [
        "TokenService.RedeemLoginLink",
        "ClusterService.WhoAmI",
        "ClusterService.RefusedRequest",
        "TokenService.Logout",
    ] {
        let search = SearchRequest { action: action.to_owned(), ..SearchRequest::default() };
        let is_recorded = || async {
            let records = client.audit().search(search.clone()).await.expect("searches").records;
            records.iter().any(|record| {
                record.credential == credential
                    && record.front_end == "console"
                    && record
                        .detail
                        .get("route")
                        .is_some_and(|route| route.contains(" /console/") && !route.contains(home))
            })
        };
        wait_until(action, is_recorded).await;
    }
    cluster.stop_all().await;
}
