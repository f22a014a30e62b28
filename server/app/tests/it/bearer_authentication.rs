//! Tests for logins, access tokens, bearer JWTs and the keys of identity providers.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::Error;
use parking_lot::Mutex;
use proto::access::v1 as access;
use proto::audit::v1::{SearchRequest, TailRequest};
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::rpc::RpcChannel as _;
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use types::{Reason, SpkiHash};

use crate::federation::start_web_server_at;
use crate::http_api::Http;
use crate::registration_entries::{enroll_agent, entry};
use crate::support::json_client::TRANSIENT_REASONS;
use crate::support::provider::{CLIENT_ID, TestProvider};
use crate::support::{Cluster, WAIT_TIMEOUT, now, wait_until};
use crate::svid_revocation::host_certificate;

const ALICE: &str = "users/corp/alice";

/// A connection to one node with the certificate of the first admin, which a bearer credential must override.
#[derive(Clone)]
struct Api(Channel);

impl Api {
    async fn set_provider(&self, provider: access::IdentityProvider) {
        self.try_set_provider(provider).await.expect("sets the identity provider");
    }

    /// Returns the principal that a token with these extra claims has as a bearer JWT, which a login must have too.
    async fn user(&self, provider: &TestProvider, extra: &Value) -> Option<String> {
        let [jwt, id_token] = [self.identity_providers().await.audience.as_str(), CLIENT_ID].map(|audience| {
            let mut claims = provider.claims("alice", audience);
            claims.as_object_mut().expect("an object").extend(extra.as_object().expect("an object").clone());
            provider.sign("JWT", &claims)
        });
        let principal = self.principal(&jwt).await;
        assert_eq!(self.principal(&self.login(&id_token).await.unwrap_or(id_token)).await, principal, "{extra}");
        principal
    }

    async fn apply_policy(&self, text: &str) -> Result<(), Reason> {
        let changes = Some(access::PolicyChanges { set: [("p".to_owned(), text.to_owned())].into(), delete: vec![] });
        let request = access::ApplyPoliciesRequest { parent: "cluster".to_owned(), changes, ..Default::default() };
        reply(self.0.unary(request).await).map(drop)
    }

    async fn try_set_provider(&self, provider: access::IdentityProvider) -> Result<access::IdentityProvider, Reason> {
        let identity_provider = Some(provider);
        let request_id = chancery_client::api::request_id();
        let request = access::SetIdentityProviderRequest { identity_provider, request_id, ..Default::default() };
        let send = async || reply(self.0.unary(request.clone()).await);
        let is_transient = |reason| TRANSIENT_REASONS.contains(&reason);
        wait_until("a final response", async || !send().await.is_err_and(is_transient)).await;
        send().await
    }

    async fn identity_providers(&self) -> access::ListIdentityProvidersResponse {
        let request = access::ListIdentityProvidersRequest::default();
        reply(self.0.unary(request).await).expect("lists")
    }

    async fn login(&self, id_token: &str) -> Result<String, Reason> {
        let request = access::LoginRequest { id_token: id_token.to_owned(), ..Default::default() };
        reply(self.0.unary(request).await).map(|login| login.token)
    }

    async fn create_token(&self, bearer: &str) -> Result<access::CreateAccessTokenResponse, Reason> {
        let ttl = Some(prost_types::Duration { seconds: 12 * 3_600, nanos: 0 });
        let request = with_bearer(bearer, access::CreateAccessTokenRequest { ttl, ..Default::default() });
        reply(self.0.unary(request).await)
    }

    /// Returns the principal that `bearer` authenticates, or `None` if it is rejected.
    async fn principal(&self, bearer: &str) -> Option<String> {
        let request = with_bearer(bearer, cluster::WhoAmIRequest {});
        let response = reply(self.0.unary(request).await);
        let response = response.inspect_err(|reason| assert_eq!(*reason, Reason::CredentialRejected));
        response.ok().map(|response| response.principal)
    }
}

fn with_bearer<M>(token: &str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().expect("valid header"));
    request
}

fn reply<T>(result: Result<Response<T>, Status>) -> Result<T, Reason> {
    result.map(Response::into_inner).map_err(|status| Error::from_status(&status).reason().expect("has a reason"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn login_works_on_every_node_until_logout() {
    let nodes = Cluster::form_with_long_fence_timeout(3).await;
    let client = nodes.client().await;
    let leader = nodes.leader().await;
    let [follower, other] = [1, 2].map(|offset| Api(nodes.channel((leader + offset) % 3)));
    let corp = TestProvider::new("https://corp.example", "k1");
    follower.set_provider(corp.config("corp")).await;
    let principal = ALICE.to_owned();
    let role = "admin".to_owned();
    let scope = "cluster".to_owned();
    let mut grant = cluster::GrantRoleRequest::default();
    let binding = grant.binding.insert(cluster::Binding::default());
    binding.principal = principal;
    binding.role = role;
    binding.scope = scope;
    client.operators().grant_role(grant).await.expect("grants");

    // ECDSA signatures are randomized, so these differ only in their signatures.
    let claims = corp.claims("alice", CLIENT_ID);
    let [id_token, signed_again] = [(); 2].map(|()| corp.sign("JWT", &claims));
    let login = follower.login(&id_token).await.expect("logs in");
    assert_eq!(other.principal(&login).await.as_deref(), Some(ALICE));
    assert_eq!(other.login(&signed_again).await, Err(Reason::TokenRejected));
    let wrong_secret = format!("{}{}", &login[..login.len() - 64], "0".repeat(64));
    assert_eq!(other.principal(&wrong_secret).await, None);

    let created = follower.create_token(&login).await.expect("creates a token");
    assert_eq!(created.principal, ALICE, "the follower should forward the bearer credential");
    let expires = created.expire_time.expect("expires").seconds.unsigned_abs();
    assert!(expires <= now().as_unix_seconds() + 3_660, "the token should not outlive the login");
    let token = created.token;
    assert_eq!(other.create_token(&token).await.map(drop), Err(Reason::PermissionDenied));
    let scim =
        access::CreateScimTokenRequest { identity_provider: "identityProviders/corp".to_owned(), ..Default::default() };
    let providers = other.0.clone();
    let from_token = reply(providers.unary(with_bearer(&token, scim.clone())).await);
    assert_eq!(from_token.map(drop), Err(Reason::PermissionDenied));
    let scim_token = reply(providers.unary(with_bearer(&login, scim)).await).expect("creates").token;
    assert_eq!(follower.principal(&scim_token).await.as_deref(), Some("identityProviders/corp"));

    let http = Http { cluster: &nodes, node: leader, protocol: "http/1.1", has_certificate: false };
    let header = format!("Bearer {token}");
    let response = http.send("GET", "/v1/whoami", &[("authorization", &header)], Vec::new()).await;
    assert_eq!(response.body()["principal"], ALICE);

    let tail = with_bearer(&token, TailRequest { follow: true, ..Default::default() });
    let mut stream = reply(other.0.server_streaming(tail).await).expect("opens a stream");
    let logout = with_bearer(&login, access::LogoutRequest::default());
    follower.0.unary(logout).await.expect("logs out");
    assert_eq!((other.principal(&login).await, other.principal(&token).await), (None, None));
    let end = async {
        loop {
            match stream.message().await {
                Ok(message) => assert!(message.is_some(), "the stream should end with an error"),
                Err(status) => break Error::from_status(&status).reason(),
            }
        }
    };
    let end = tokio::time::timeout(WAIT_TIMEOUT, end).await;
    assert_eq!(end.expect("the stream should end"), Some(Reason::CredentialRejected));
    assert_eq!(follower.login(&id_token).await, Err(Reason::TokenRejected));
    let response = http.send("GET", "/v1/whoami", &[("authorization", &header)], Vec::new()).await;
    assert_eq!(response.status(), 401);
    assert!(response.headers().contains_key("www-authenticate"));

    let leaves = async || {
        let search = SearchRequest { principal: ALICE.to_owned(), ..Default::default() };
        let records = client.audit().search(search).await.expect("searches").records;
        records.iter().map(|record| String::from_utf8_lossy(&record.leaf).into_owned()).collect::<String>()
    };
    wait_until("the cause and both credentials to be audited", || async {
        let leaves = leaves().await;
        assert!(!leaves.contains(&login[login.len() - 64..]), "the secret should not be audited");
        [r#""cause":{"text":"revoked"}"#, r#""credential":"login:"#, r#""credential":"token:"#]
            .iter()
            .all(|text| leaves.contains(text))
    })
    .await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_valid_jwts_for_this_cluster_are_accepted() {
    let nodes = Cluster::form(1).await;
    let api = Api(nodes.channel(0));
    let [corp, partner, forger] = ["https://corp.example", "https://partner.example", "https://corp.example"]
        .map(|url| TestProvider::new(url, "k1"));
    api.set_provider(corp.config("corp")).await;
    api.set_provider(access::IdentityProvider { accept_bearer_jwts: false, ..partner.config("partner") }).await;
    let audience = api.identity_providers().await.audience;

    for audience in [audience.as_str(), CLIENT_ID] {
        let changed = |name: &str, value| {
            let mut claims = corp.claims("alice", audience);
            claims[name] = value;
            corp.sign("JWT", &claims)
        };
        let unsigned = [json!({"alg": "none"}), corp.claims("alice", audience)];
        let [header, claims] = unsigned.map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        for (case, token) in [
            ("forged", forger.token("alice", audience)),
            ("signed by another identity provider", partner.sign("JWT", &corp.claims("alice", audience))),
            ("expired", changed("exp", json!(now().as_unix_seconds() - 3_600))),
            ("future login", changed("auth_time", json!(now().as_unix_seconds() + 3_600))),
            ("wrong audience", changed("aud", json!("urn:chancery:other"))),
            ("required claim", changed("org", json!("other"))),
            ("unsigned", format!("{header}.{claims}.")),
            ("security event", corp.sign("secevent+jwt", &corp.claims("alice", audience))),
        ] {
            assert_eq!(api.principal(&token).await, None, "{case}");
            assert_eq!(api.login(&token).await, Err(Reason::TokenRejected), "{case}");
        }
    }
    assert_eq!(api.principal(&corp.token("alice", CLIENT_ID)).await, None, "an ID token is not a bearer credential");
    assert_eq!(api.principal(&partner.token("alice", &audience)).await, None, "the identity provider has not opted in");
    assert_eq!(api.login(&corp.token("alice", &audience)).await, Err(Reason::TokenRejected));

    let mut relayed = corp.claims("alice", CLIENT_ID);
    relayed["nonce"] = json!(SpkiHash([7; 32]).login_nonce_prefix());
    assert_eq!(api.login(&corp.sign("JWT", &relayed)).await, Err(Reason::TokenRejected), "it is for another cluster");
    relayed["nonce"] = json!(nodes.key_hash().login_nonce_prefix());
    api.login(&corp.sign("JWT", &relayed)).await.expect("logs in");

    let client = nodes.client().await;
    let name = "CORP\\j\u{f6}rg\",";
    let principal = api.principal(&corp.token(name, &audience)).await.expect("authenticates");
    wait_until("a name that needs escaping to be found", || async {
        let search = SearchRequest { principal: principal.clone(), ..Default::default() };
        !client.audit().search(search).await.expect("searches").records.is_empty()
    })
    .await;
    wait_until("the causes to be audited", || async {
        let search = SearchRequest { principal: "unauthenticated".to_owned(), ..Default::default() };
        let records = client.audit().search(search).await.expect("searches").records;
        let leaves: String = records.iter().map(|record| String::from_utf8_lossy(&record.leaf).into_owned()).collect();
        ["wrong_audience", "urn:chancery:other", "claim_mismatch", "org=acme", "expired", "another cluster"]
            .iter()
            .all(|text| leaves.contains(text))
    })
    .await;
    let metrics = nodes.metrics(0).await;
    for labels in [r#""bearer",cause="claim_mismatch""#, r#""id_token",cause="expired""#, r#""bearer",cause="unknown""#]
    {
        assert!(
            metrics.contains(&format!("chancery_authentication_failures_total{{credential={labels}}}")),
            "{labels}"
        );
    }

    // This token is larger than the default header limit of the HTTP/2 server.
    let mut claims = corp.claims("alice", &audience);
    claims["groups"] = (0..360).map(|number| format!("{number:036}")).collect();
    let jwt = corp.sign("at+jwt", &claims);
    let token = api.create_token(&jwt).await.expect("creates a token").token;
    let list = with_bearer(&jwt, access::ListIdentityProvidersRequest::default());
    let list = reply(api.0.unary(list).await);
    assert_eq!(list.map(drop), Err(Reason::PermissionDenied), "a user has no role by default");
    assert_eq!(api.principal(&token).await.as_deref(), Some(ALICE));
    assert_eq!(api.principal(&jwt).await.as_deref(), Some(ALICE));

    // The connection has cached the JWT's verification.
    api.set_provider(access::IdentityProvider { required_claims: vec!["org=other".to_owned()], ..corp.config("corp") })
        .await;
    assert_eq!((api.principal(&jwt).await, api.principal(&token).await), (None, None));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn jwt_svid_and_its_token_end_with_revocation() {
    const API: &str = "spiffe://test.chancery/ns/default/api";
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let api = Api(nodes.channel(0));
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let issue = async |audience: String| {
        let entry = "namespaces/default/entries/api".to_owned();
        let request = ca::IssueJwtSvidRequest { entry, audience: vec![audience], ..Default::default() };
        agent.svids().issue_jwt(request).await.expect("signs").token
    };
    assert_eq!(api.principal(&issue("billing".to_owned()).await).await, None);
    let svid = issue(api.identity_providers().await.audience).await;
    let token = api.create_token(&svid).await.expect("creates a token").token;
    assert_eq!(api.principal(&token).await.as_deref(), Some(API));
    assert_eq!(api.principal(&svid).await.as_deref(), Some(API));

    let parent = "namespaces/default".to_owned();
    let spiffe_id = API.to_owned();
    client
        .identities()
        .revoke(ca::RevokeSvidsRequest { parent, spiffe_id, ..Default::default() })
        .await
        .expect("revokes");
    assert_eq!((api.principal(&svid).await, api.principal(&token).await), (None, None));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unknown_key_is_fetched_at_once() {
    let nodes = Cluster::form(3).await;
    let follower = Api(nodes.channel((nodes.leader().await + 1) % 3));
    let (website, root) = host_certificate("127.0.0.2");
    let published = Arc::new(Mutex::new(String::new()));
    let document = Arc::clone(&published);
    let port = start_web_server_at("127.0.0.2", website, move || document.lock().clone(), String::new()).await;
    let [old, new] = ["old", "new"].map(|key_id| TestProvider::new(&format!("https://127.0.0.2:{port}"), key_id));
    *published.lock() = old.jwks();
    let ca_certificates = vec![root];
    follower
        .set_provider(access::IdentityProvider { use_discovery: true, ca_certificates, ..old.config("corp") })
        .await;
    let login = follower.login(&old.token("alice", CLIENT_ID)).await.expect("waits for the first fetch");
    let jwt = old.token("alice", &follower.identity_providers().await.audience);
    let token = follower.create_token(&jwt).await.expect("creates a token").token;

    *published.lock() = new.jwks();
    follower.login(&new.token("bob", CLIENT_ID)).await.expect("waits for the new key");
    assert_eq!(follower.principal(&login).await.as_deref(), Some(ALICE), "a rollover should not end logins");
    assert_eq!((follower.principal(&token).await, follower.principal(&jwt).await), (None, None));

    let url = "https://169.254.169.254".to_owned();
    follower.set_provider(access::IdentityProvider { url, use_discovery: true, ..old.config("metadata") }).await;
    wait_until("the fetch to be refused", || async {
        follower
            .identity_providers()
            .await
            .identity_providers
            .iter()
            .any(|provider| provider.fetch_error.contains("link-local"))
    })
    .await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_spelling_or_unreadable_claim_avoids_a_forbid() {
    let nodes = Cluster::form(1).await;
    let api = Api(nodes.channel(0));
    let corp = TestProvider::new("https://corp.example", "k1");
    let config = access::IdentityProvider { username_claim: "email".to_owned(), ..corp.config("corp") };
    let forbid = |name: &str| format!(r#"forbid (principal == User::"corp/{name}", action, resource);"#);
    assert_eq!(api.apply_policy(&forbid("Eve@corp.example")).await, Ok(()));
    assert_eq!(api.try_set_provider(config.clone()).await.map(drop), Err(Reason::PreconditionFailed));
    assert_eq!(api.apply_policy(&forbid("eve@corp.example")).await, Ok(()));
    api.set_provider(config.clone()).await;
    assert_eq!(api.apply_policy(&forbid("Eve@corp.example")).await, Err(Reason::InvalidArgument));

    let audience = api.identity_providers().await.audience;
    for (name, expected) in [("Adam", Ok(())), ("Eve", Err(Reason::PermissionDenied))] {
        let principal = format!("users/corp/{name}@corp.example");
        let role = "admin".into();
        let scope = "cluster".into();
        let binding = Some(cluster::Binding { principal, role, scope, ..Default::default() });
        api.0.unary(cluster::GrantRoleRequest { binding, ..Default::default() }).await.expect("grants");
        let mut claims = corp.claims("1", &audience);
        claims["email"] = json!(format!("{name}@CORP.example"));
        claims["email_verified"] = json!(true);
        let request = with_bearer(&corp.sign("JWT", &claims), access::ListIdentityProvidersRequest::default());
        assert_eq!(reply(api.0.unary(request).await).map(drop), expected, "{name}");
    }

    let without_flag = json!({"email": "Al@corp"});
    for (claims, is_accepted) in [
        (json!({"email": "Al@corp", "email_verified": true}), true),
        (json!({"email": "Al@corp", "email_verified": true, "groups": {"Contractors": {}}}), false),
        (json!({"email": "Al@corp", "email_verified": true, "hasgroups": true}), false),
        (json!({"email": "Al@corp", "email_verified": null}), false),
        (without_flag.clone(), false),
    ] {
        assert_eq!(api.user(&corp, &claims).await.as_deref(), is_accepted.then_some("users/corp/al@corp"), "{claims}");
    }
    api.set_provider(access::IdentityProvider { require_verified_email: Some(false), ..config.clone() }).await;
    api.set_provider(config).await;
    assert!(api.user(&corp, &without_flag).await.is_some(), "an unrelated update should keep the opt-out");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn providers_with_one_url_are_told_apart_by_their_keys() {
    let nodes = Cluster::form(1).await;
    let api = Api(nodes.channel(0));
    let [prod, staging, other] = [(); 3].map(|()| TestProvider::new("https://kubernetes.default.svc", "k1"));
    api.set_provider(prod.config("prod")).await;
    api.set_provider(staging.config("staging")).await;
    let same_key = access::IdentityProvider { jwks: prod.jwks().replace("\"k1\"", "\"k2\""), ..prod.config("copy") };
    assert_eq!(api.try_set_provider(same_key).await.map(drop), Err(Reason::AlreadyExists));
    for (provider, expected) in
        [(&prod, Some("users/prod/alice")), (&staging, Some("users/staging/alice")), (&other, None)]
    {
        assert_eq!(api.user(provider, &json!({})).await.as_deref(), expected);
    }

    let jwt = prod.token("alice", &api.identity_providers().await.audience);
    let delete =
        access::DeleteIdentityProviderRequest { name: "identityProviders/prod".to_owned(), ..Default::default() };
    assert!(api.principal(&jwt).await.is_some());
    api.0.unary(delete).await.expect("deletes");
    assert_eq!(api.principal(&jwt).await, None);
    nodes.stop_all().await;
}
