//! Tests for the SCIM endpoint, and for its effect on the credentials of provisioned users.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::sync::atomic::{AtomicBool, Ordering};

use chancery_client::Client;
use futures::future::join_all;
use proto::access::v1 as wire;
use proto::rpc::RpcChannel as _;
use serde_json::{Value, json};

use crate::http_api::Http;
use crate::support::provider::TestProvider;
use crate::support::{Cluster, now};

pub(crate) const SIGNALS_AUDIENCE: &str = "https://kms.example";

/// An identity provider whose users log in and present bearer JWTs.
pub(crate) struct Provider {
    name: &'static str,
    provider: TestProvider,
}

impl Provider {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, provider: TestProvider::new(&format!("https://{name}.example"), "k1") }
    }

    pub(crate) fn url(&self) -> String {
        format!("https://{}.example", self.name)
    }

    /// Makes the cluster trust the provider, and returns a SCIM token.
    pub(crate) async fn register(&self, client: &Client, signals_audience: &str) -> String {
        let name = format!("identityProviders/{}", self.name);
        let provider = wire::IdentityProvider {
            name: name.clone(),
            url: self.url(),
            jwks: self.provider.jwks(),
            username_claim: "name".into(),
            required_claims: vec!["org=acme".into()],
            client_id: "cli".into(),
            accept_bearer_jwts: true,
            signals_audience: signals_audience.into(),
            ..Default::default()
        };
        let set = wire::SetIdentityProviderRequest { identity_provider: Some(provider), ..Default::default() };
        client.identity_providers().set(set).await.expect("set identity provider");
        let create = wire::CreateScimTokenRequest { identity_provider: name, ..Default::default() };
        client.identity_providers().create_scim_token(create).await.expect("create SCIM token").token
    }

    pub(crate) fn sign(&self, typ: &str, claims: &Value) -> String {
        self.provider.sign(typ, claims)
    }

    /// Returns a bearer JWT and a login for a user who authenticated at `auth_time`.
    pub(crate) async fn credentials(&self, client: &Client, user: &str, auth_time: u64) -> [String; 2] {
        let token = |audience: &str| {
            let issued = now().as_unix_seconds();
            let claims = json!({
                "iss": self.url(), "aud": audience, "iat": issued, "exp": issued + 600, "auth_time": auth_time,
                "jti": chancery_client::api::request_id(), "sub": format!("id-{user}"), "name": user, "org": "acme",
            });
            self.sign("JWT", &claims)
        };
        let options = client.tokens().login_options(wire::GetLoginOptionsRequest::default()).await.expect("options");
        let login = wire::LoginRequest { id_token: token("cli"), ..Default::default() };
        [token(&options.audience), client.tokens().login(login).await.expect("login").token]
    }
}

pub(crate) fn anonymous(cluster: &Cluster, node: usize) -> Http<'_> {
    Http { cluster, node, protocol: "h2", has_certificate: false }
}

/// Returns whether a node authenticates each of the bearer credentials.
pub(crate) async fn accepted(http: Http<'_>, credentials: &[String; 2]) -> [bool; 2] {
    let [first, second] = credentials;
    [
        call(http, first, "GET /v1/whoami", Value::Null).await.0 == 200,
        call(http, second, "GET /v1/whoami", Value::Null).await.0 == 200,
    ]
}

/// Sends `METHOD PATH` with a bearer token. A path that does not start with a slash is relative to `corp`'s endpoint.
async fn call(http: Http<'_>, token: &str, request: &str, body: Value) -> (u16, Value) {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/scim/v2/corp/{path}") };
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let authorization = format!("Bearer {token}");
    let response = http.send(method, &path, &[("authorization", authorization.as_str())], body).await;
    (response.status().as_u16(), response.into_body())
}

async fn create(http: Http<'_>, token: &str, collection: &str, resource: Value) -> String {
    let (status, created) = call(http, token, &format!("POST {collection}"), resource).await;
    assert_eq!(status, 201, "{created}");
    created.get("id").and_then(Value::as_str).expect("an ID").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn deactivation_ends_access_on_every_node() {
    let cluster = Cluster::form_with_long_fence_timeout(3).await;
    let client = cluster.client().await;
    let corp = Provider::new("corp");
    let token = corp.register(&client, "").await;
    let follower = anonymous(&cluster, (cluster.leader().await + 1) % 3);
    let id = create(follower, &token, "Users", json!({ "userName": "Alice" })).await;
    let earlier = now().as_unix_seconds() - 5;
    let alice = corp.credentials(&client, "alice", earlier).await;
    let bob = corp.credentials(&client, "bob", earlier).await;
    assert_eq!(accepted(follower, &alice).await, [true; 2]);

    for active in ["False", "True"] {
        let patch = json!({ "Operations": [{ "op": "Replace", "path": "active", "value": active }] });
        let (status, user) = call(follower, &token, &format!("PATCH Users/{id}"), patch).await;
        assert_eq!((status, &user["active"]), (200, &json!(active == "True")));
        for node in 0..3 {
            assert_eq!(accepted(anonymous(&cluster, node), &alice).await, [false; 2], "active = {active}");
        }
    }
    let again = corp.credentials(&client, "alice", now().as_unix_seconds() + 1).await;
    assert_eq!(accepted(follower, &again).await, [true; 2]);
    assert_eq!(call(follower, &token, &format!("DELETE Users/{id}"), Value::Null).await.0, 204);
    assert_eq!(accepted(follower, &again).await, [false; 2]);
    assert_eq!(accepted(follower, &bob).await, [true; 2]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_provider_manages_only_its_own_users_and_groups() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let http = anonymous(&cluster, 0);
    let token = Provider::new("corp").register(&client, "").await;
    let foreign = Provider::new("other").register(&client, "").await;
    let mut ids = Vec::new();
    for number in 0..6 {
        let user =
            json!({ "userName": format!("u{number}"), "externalId": format!("E{number}"), "password": "hunter2" });
        ids.push(create(http, &token, "Users", user).await);
    }

    let admin = Http { has_certificate: true, ..http };
    assert_eq!(admin.post("/scim/v2/corp/Users", json!({ "userName": "x" })).await.status(), 403);
    for request in ["GET Users".to_owned(), format!("DELETE Users/{}", ids[0])] {
        assert_eq!(call(http, "wrong", &request, Value::Null).await.0, 401, "{request}");
        assert!(matches!(call(http, &foreign, &request, Value::Null).await.0, 403 | 404), "{request}");
    }
    let (status, error) = call(http, &token, "POST Users", json!({ "userName": "U0" })).await;
    assert_eq!((status, &error["scimType"], &error["status"]), (409, &json!("uniqueness"), &json!("409")));
    let (status, error) = call(http, &token, "GET Users?filter=title%20pr", Value::Null).await;
    assert_eq!((status, &error["scimType"]), (400, &json!("invalidFilter")));
    let (_, user) = call(http, &token, &format!("GET Users/{}?excludedAttributes=meta", ids[0]), Value::Null).await;
    let names: Vec<&str> = user.as_object().expect("an object").keys().map(String::as_str).collect();
    assert_eq!(names, ["schemas", "id", "externalId", "userName", "active"]);

    let group = create(http, &token, "Groups", json!({ "displayName": "Eng", "members": [{ "value": ids[0] }] })).await;
    let request = format!("PATCH Groups/{group}");
    let patches = ids.iter().map(|id| {
        let op = if *id == ids[0] { "remove" } else { "add" };
        call(
            http,
            &token,
            &request,
            json!({ "Operations": [{ "op": op, "path": "members", "value": [{ "value": id }] }] }),
        )
    });
    assert!(join_all(patches).await.iter().all(|(status, _)| *status == 204));
    let list = wire::ListUsersRequest { parent: "identityProviders/-".into(), ..Default::default() };
    let users = client.scim().list_users(list).await.expect("list users").users;
    let mut members: Vec<_> =
        users.iter().filter(|user| user.groups == ["Eng"]).map(|user| user.user_name.as_str()).collect();
    members.sort_unstable();
    assert_eq!(members, ["u1", "u2", "u3", "u4", "u5"], "concurrent changes must all take effect");

    for (search, total, page) in [
        (json!({ "filter": "userName eq \"U1\"" }), 1, 1),
        (json!({ "filter": "externalId eq \"e1\"" }), 0, 0),
        (json!({ "filter": format!("members[value eq \"{}\"]", ids[1]) }), 1, 1),
        (json!({ "filter": "userName sw \"u\" and not (externalId eq \"E1\")", "count": 2 }), 5, 2),
        (json!({ "startIndex": 6, "count": 5 }), 7, 2),
        (json!({ "count": 0 }), 7, 0),
    ] {
        let (_, list) = call(http, &token, "POST .search", search.clone()).await;
        assert_eq!((&list["totalResults"], &list["itemsPerPage"]), (&json!(total), &json!(page)), "{search}");
    }
    assert_eq!(call(http, &token, "POST .search", json!({ "attributes": "a,".repeat(1_000) })).await.0, 400);
    let (_, schemas) = call(http, "none", "GET Schemas", Value::Null).await;
    assert_eq!(schemas["totalResults"], 2);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_flood_of_changes_does_not_starve_an_admin() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let http = anonymous(&cluster, 0);
    let token = Provider::new("corp").register(&client, "").await;
    let request = format!("PATCH Groups/{}", create(http, &token, "Groups", json!({ "displayName": "Eng" })).await);
    let is_done = AtomicBool::new(false);
    // Every rename invalidates the authorization of all other changes.
    let flood = (0..16).map(|_| async {
        while !is_done.load(Ordering::Relaxed) {
            let name = chancery_client::api::request_id();
            let patch = json!({ "Operations": [{ "op": "replace", "path": "displayName", "value": name }] });
            assert!(matches!(call(http, &token, &request, patch).await.0, 204 | 429));
        }
    });
    let admin = async {
        // The SDK would hide a conflict by retrying.
        let tokens = cluster.channel(0);
        for _ in 0..20 {
            tokens.unary(wire::CreateAccessTokenRequest::default()).await.expect("no conflict");
        }
        is_done.store(true, Ordering::Relaxed);
    };
    tokio::join!(join_all(flood), admin);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nothing_else_in_a_request_blocks_a_deactivation_or_a_removal() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let http = anonymous(&cluster, 0);
    let token = Provider::new("corp").register(&client, "").await;
    let stays = create(http, &token, "Users", json!({ "userName": "taken" })).await;
    let leaves = create(http, &token, "Users", json!({ "userName": "eve" })).await;
    create(http, &token, "Groups", json!({ "displayName": "Taken" })).await;
    let group = format!("Groups/{}", create(http, &token, "Groups", json!({ "displayName": "Eng" })).await);
    let user = format!("Users/{leaves}");
    let set = |path: &str, value: Value| json!({ "op": "replace", "path": path, "value": value });
    let patch = |operations: Value| json!({ "Operations": operations });
    let send = async |method: &str, path: &str, body| call(http, &token, &format!("{method} {path}"), body).await;

    let deactivate = |other: Value| patch(json!([other, set("active", json!(false))])).to_string();
    for (method, body, status) in [
        ("PATCH", deactivate(set("displayName", json!("Eve\tAdams"))), 200),
        ("PATCH", deactivate(set("displayName", json!("é".repeat(999)))), 200),
        ("PATCH", deactivate(set("displayName", json!(["Eve"]))), 400),
        ("PATCH", deactivate(set("displayName", json!("HALF"))).replace("HALF", r"\ud83d"), 400),
        ("PATCH", deactivate(set("externalId", json!("\n"))), 400),
        ("PATCH", deactivate(set("userName", json!("taken"))), 409),
        ("PATCH", deactivate(json!({ "op": "move" })), 400),
        ("PUT", json!({ "active": false }).to_string(), 400),
    ] {
        assert_eq!(send("PATCH", &user, patch(json!([set("active", json!(true))]))).await.1["active"], true);
        let path = format!("/scim/v2/corp/{user}");
        let authorization = format!("Bearer {token}");
        let headers = [("authorization", authorization.as_str())];
        assert_eq!(http.send(method, &path, &headers, body.clone().into_bytes()).await.status(), status, "{body}");
        assert_eq!(send("GET", &user, Value::Null).await.1["active"], false, "{body}");
    }

    let both = json!([{ "value": stays }, { "value": leaves }]);
    let rest = json!([{ "value": stays }]);
    let removal = json!({ "op": "remove", "path": "members", "value": [{ "value": leaves }] });
    let partly_readable = json!({ "op": "remove", "path": "members", "value": [{}, { "value": leaves }] });
    for (method, body, status, members) in [
        ("PATCH", patch(json!([set("displayName", json!("E\tng")), removal])), 204, &rest),
        ("PATCH", patch(json!([set("displayName", json!("Taken")), removal])), 409, &rest),
        ("PATCH", patch(json!([partly_readable])), 400, &rest),
        ("PUT", json!({ "displayName": 7, "members": rest }), 400, &rest),
        ("PUT", json!({ "displayName": "Eng", "members": "unreadable" }), 400, &both),
    ] {
        assert_eq!(send("PATCH", &group, patch(json!([set("members", both.clone())]))).await.0, 204);
        assert_eq!(send(method, &group, body.clone()).await.0, status, "{body}");
        let actual = send("GET", &group, Value::Null).await.1["members"].take();
        let [actual, members] = [&actual, members].map(|list| list.as_array().expect("a list"));
        assert!(actual.len() == members.len() && members.iter().all(|member| actual.contains(member)), "{body}");
    }
    cluster.stop_all().await;
}
