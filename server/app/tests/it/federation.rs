//! Tests for SPIFFE federation between two clusters through their bundle endpoints, and for OIDC discovery by relying
//! parties that do not support SPIFFE.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::sync::Arc;

use chancery_client::Client;
use proto::ca::v1 as ca;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use server::config::WebSettings;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use transport::https::{self, GetRequest};
use types::TrustDomain;

use crate::registration_entries::{enroll_agent, entry};
use crate::support::{Cluster, ClusterOptions, wait_until};
use crate::svid_revocation::{Workload, host_certificate};

const LOCAL_DOMAIN: &str = "here.example";
const REMOTE_DOMAIN: &str = "there.example";

pub(crate) async fn start_cluster(trust_domain: &'static str, web: WebSettings) -> (Cluster, Client) {
    let nodes =
        Cluster::form_with_options(ClusterOptions { trust_domain, web: Some(web), ..ClusterOptions::default() }).await;
    let client = nodes.client().await;
    (nodes, client)
}

pub(crate) async fn own_bundle(client: &Client) -> ca::Bundle {
    client.bundles().get(ca::GetBundleRequest {}).await.expect("get bundle")
}

/// Returns a TLS configuration that trusts the X.509 authorities of the client's cluster.
pub(crate) async fn tls_trusting(client: &Client) -> Arc<ClientConfig> {
    let roots = own_bundle(client).await.x509_authorities.into_iter().map(CertificateDer::from);
    https::tls_from_roots(roots).expect("build TLS config")
}

pub(crate) async fn fetch_json(url: &str, tls: &Arc<ClientConfig>) -> Option<serde_json::Value> {
    let response =
        https::get(GetRequest { url, tls: Arc::clone(tls), bearer_token: None, max_bytes: 65_536 }).await.ok()?;
    serde_json::from_slice(&response.body).ok().filter(|_| response.status == 200)
}

/// Sets a federation relationship, and waits until the cluster has fetched the latest bundle of `other`.
async fn federate_and_wait(client: &Client, relationship: ca::Relationship, other: &Client) {
    let name = relationship.trust_domain.clone();
    let newest = own_bundle(other).await.document;
    let set = ca::SetRelationshipRequest { relationship: Some(relationship), ..Default::default() };
    client.federations().set(set).await.expect("set request should succeed");
    wait_until("the foreign bundle to be fetched", || async {
        let list = ca::ListRelationshipsRequest::default();
        let known = client.federations().list(list).await.expect("lists").relationships;
        known.iter().any(|candidate| candidate.trust_domain == name && candidate.bundle == newest)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn p48_p51_p52_p53_p54_p60_clusters_federate_with_both_profiles() {
    let (remote, remote_client) = start_cluster(REMOTE_DOMAIN, WebSettings::default()).await;
    // A new cluster publishes a standby authority automatically.
    wait_until("a standby authority", || async { own_bundle(&remote_client).await.x509_authorities.len() == 2 }).await;
    let tls = tls_trusting(&remote_client).await;
    let url = remote.web_url(0, "/bundle");
    wait_until("the bundle endpoint to serve with a valid certificate", || async {
        fetch_json(&url, &tls).await.is_some()
    })
    .await;
    let document = fetch_json(&url, &tls).await.expect("get bundle").to_string();
    let parsed = ::ca::Bundle::from_json(TrustDomain::parse(REMOTE_DOMAIN).expect("parse trust domain"), &document)
        .expect("reads");
    let served = own_bundle(&remote_client).await.x509_authorities;
    assert!(
        parsed.roots == served,
        "p52: the endpoint should serve the latest bundle, without client authentication (p51)"
    );
    let older = ::ca::Bundle { sequence: parsed.sequence - 1, ..parsed.clone() }.to_json().expect("writes");

    let dir = tempfile::tempdir().expect("create temp dir");
    let authorities = dir.path().join("roots.pem");
    std::fs::write(&authorities, parsed.roots_pem()).expect("writes");
    let web = WebSettings { authorities: Some(authorities), ..WebSettings::default() };
    let (local, local_client) = start_cluster(LOCAL_DOMAIN, web).await;
    let relationship = ca::Relationship {
        trust_domain: REMOTE_DOMAIN.to_owned(),
        endpoint_profile: ca::EndpointProfile::HttpsSpiffe.into(),
        endpoint_url: url.clone(),
        endpoint_spiffe_id: format!("spiffe://{REMOTE_DOMAIN}/chancery/bundle"),
        bundle: older,
        ..Default::default()
    };
    federate_and_wait(&local_client, relationship.clone(), &remote_client).await;

    let delete = ca::DeleteRelationshipRequest { trust_domain: REMOTE_DOMAIN.to_owned(), ..Default::default() };
    local_client.federations().delete(delete).await.expect("deletes");
    let web = ca::Relationship {
        endpoint_profile: ca::EndpointProfile::HttpsWeb.into(),
        endpoint_spiffe_id: String::new(),
        bundle: String::new(),
        ..relationship
    };
    federate_and_wait(&local_client, web, &remote_client).await;
    let result = local_client.audit().search(proto::audit::v1::SearchRequest::default()).await;
    let records = result.expect("searches").records;
    assert!(
        records.iter().any(|record| record.action == "FederationService.LearnBundle"),
        "p60: each bundle update should be audited"
    );
    local.stop_all().await;
    remote.stop_all().await;
}

/// Starts a third-party HTTPS server that presents `svid`, and returns its port.
///
/// The server returns `document` at `/real`, redirects `/go` to `/real` and `/away` to `redirect_url`, and echoes the
/// `Authorization` header at `/shown`. It also serves OIDC discovery, so that it can act as a JWT issuer.
pub(crate) async fn start_web_server(svid: Workload, document: String, redirect_url: String) -> u16 {
    start_web_server_at("127.0.0.1", svid, move || document.clone(), redirect_url).await
}

/// Like [`start_web_server`], but listens on the given loopback address, and its document can change.
pub(crate) async fn start_web_server_at(
    address: &str,
    svid: Workload,
    document: impl Fn() -> String + Send + 'static,
    redirect_url: String,
) -> u16 {
    let chain = svid.chain.iter().map(|der| CertificateDer::from(der.clone())).collect();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(svid.key.to_pkcs8().expose().to_vec()));
    let tls = rustls::ServerConfig::builder_with_provider(crypto::tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("certificate should match key");
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind((address, 0)).await.expect("binds");
    let local_addr = listener.local_addr().expect("bound");
    let port = local_addr.port();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(tcp).await else { continue };
            let mut request = Vec::new();
            let mut part = [0; 4_096];
            while !request.ends_with(b"\r\n\r\n") {
                match stream.read(&mut part).await {
                    Ok(bytes @ 1..) => request.extend(part.iter().take(bytes)),
                    _ => break,
                }
            }
            let request = String::from_utf8_lossy(&request).to_lowercase();
            let authorization =
                request.lines().find_map(|line| line.strip_prefix("authorization: ")).unwrap_or_default();
            let (status, location, body) = match request.split(' ').nth(1) {
                Some("/real") => ("200 OK", String::new(), document()),
                Some("/.well-known/openid-configuration") => {
                    let base_url = format!("https://{local_addr}");
                    let discovery = serde_json::json!({ "issuer": base_url, "jwks_uri": format!("{base_url}/real") });
                    ("200 OK", String::new(), discovery.to_string())
                }
                Some("/go") => ("302 Found", format!("https://localhost:{port}/real"), String::new()),
                Some("/away") => ("302 Found", redirect_url.clone(), String::new()),
                _ => ("200 OK", String::new(), authorization.to_owned()),
            };
            let response = format!(
                "HTTP/1.1 {status}\r\nlocation: {location}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes()).await.ok();
            stream.shutdown().await.ok();
        }
    });
    port
}

/// The bundle endpoint's CA is trusted, but its certificate is for another host, so the fetch fails. Adding more
/// relationships triggers more polling passes, which must not retry the failed fetch.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn p54_p56_wrong_host_certificate_fails_without_immediate_retry() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let authorities = dir.path().join("roots.pem");
    let web = WebSettings { authorities: Some(authorities.clone()), ..WebSettings::default() };
    let (local, local_client) = start_cluster(LOCAL_DOMAIN, web).await;
    let (other, root) = host_certificate("elsewhere.example");
    std::fs::write(&authorities, ::ca::certificate_pem(&root)).expect("writes");
    let port = start_web_server(other, String::new(), String::new()).await;

    let failures = async |name: &str| {
        let resource = format!("trust-domains/{name}");
        let outcome = "fail".to_owned();
        let search = proto::audit::v1::SearchRequest { resource, outcome, ..Default::default() };
        local_client.audit().search(search).await.expect("searches").records
    };
    for name in ["first.example", "second.example", "third.example"] {
        let relationship = ca::Relationship {
            trust_domain: name.to_owned(),
            endpoint_profile: ca::EndpointProfile::HttpsWeb.into(),
            endpoint_url: format!("https://localhost:{port}/real"),
            ..Default::default()
        };
        let set = ca::SetRelationshipRequest { relationship: Some(relationship), ..Default::default() };
        local_client.federations().set(set).await.expect("set request should succeed");
        wait_until("the endpoint to be polled", async || !failures(name).await.is_empty()).await;
    }
    let first = failures("first.example").await;
    assert_eq!(first.len(), 1, "{first:?}");
    let error = first[0].detail.get("error").expect("record should include the error");
    assert!(error.contains("not valid for name"), "{error}");
    local.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn p39_p55_redirect_target_must_have_expected_identity() {
    let (remote, remote_client) = start_cluster(REMOTE_DOMAIN, WebSettings::default()).await;
    let agent = enroll_agent(&remote, &remote_client, "edge", &["default"]).await;
    remote_client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let svid = Workload::issue(&agent).await.expect("signs");
    let document = own_bundle(&remote_client).await.document;
    let port = start_web_server(svid, document.clone(), remote.web_url(0, "/bundle")).await;

    let (local, local_client) = start_cluster(LOCAL_DOMAIN, WebSettings::default()).await;
    let relationship = |path: &str| ca::Relationship {
        trust_domain: REMOTE_DOMAIN.to_owned(),
        endpoint_profile: ca::EndpointProfile::HttpsSpiffe.into(),
        endpoint_url: format!("https://localhost:{port}{path}"),
        endpoint_spiffe_id: format!("spiffe://{REMOTE_DOMAIN}/ns/default/api"),
        bundle: document.clone(),
        ..Default::default()
    };
    // The result of each fetch is in the audit log of the node that made it.
    let fetch_record = async |path: &str| {
        let set = ca::SetRelationshipRequest { relationship: Some(relationship(path)), ..Default::default() };
        local_client.federations().set(set).await.expect("set request should succeed");
        let url = format!("https://localhost:{port}{path}");
        let last_record = parking_lot::Mutex::new(None);
        wait_until("the endpoint to be polled", || async {
            let response =
                local_client.audit().search(proto::audit::v1::SearchRequest::default()).await.expect("searches");
            let matching = response.records.into_iter().find(|record| format!("{record:?}").contains(&url));
            let is_fetched = matching.as_ref().is_some_and(|record| record.action == "FederationService.LearnBundle");
            *last_record.lock() = matching.map(|record| format!("{record:?}"));
            is_fetched
        })
        .await;
        last_record.into_inner().expect("fetch should be audited")
    };
    assert!(fetch_record("/go").await.contains("sequence"), "a redirect to the same SPIFFE ID should be followed");
    assert!(
        !fetch_record("/away").await.contains("sequence"),
        "a redirect to a different SPIFFE ID should be rejected"
    );

    let echo_request = GetRequest {
        url: &format!("https://127.0.0.1:{port}/shown"),
        tls: https::tls_from_verifier(::ca::SpiffeVerifier::new(
            Arc::new(::ca::Bundles::new([::ca::Bundle::from_json(
                TrustDomain::parse(REMOTE_DOMAIN).expect("parse trust domain"),
                &document,
            )
            .expect("reads")])),
            ::ca::AcceptedPeers::Any,
        ))
        .expect("build TLS config"),
        bearer_token: Some("a-token"),
        max_bytes: 100,
    };
    assert_eq!(https::get(echo_request).await.expect("should respond").body, b"bearer a-token", "p39");
    local.stop_all().await;
    remote.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn relying_party_discovers_jwt_keys_from_issuer() {
    let issuer = "https://id.example/tenant".to_owned();
    let (nodes, client) =
        start_cluster(LOCAL_DOMAIN, WebSettings { issuer: Some(issuer.clone()), ..WebSettings::default() }).await;
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let request = ca::IssueJwtSvidRequest {
        entry: "namespaces/default/entries/api".to_owned(),
        audience: vec!["sts.example".to_owned()],
        ..Default::default()
    };
    let token = agent.svids().issue_jwt(request).await.expect("signs").token;
    let part = |index: usize| -> serde_json::Value {
        let part = token.split('.').nth(index).expect("JWT should have three parts");
        let decoded = base64::Engine::decode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, part);
        serde_json::from_slice(&decoded.expect("base64url")).expect("JSON")
    };
    assert_eq!(part(1)["iss"], serde_json::json!(issuer));

    let tls = tls_trusting(&client).await;
    let discovery = nodes.web_url(0, "/tenant/.well-known/openid-configuration");
    wait_until("discovery", || async { fetch_json(&discovery, &tls).await.is_some() }).await;
    let document = fetch_json(&discovery, &tls).await.expect("fetch discovery document");
    assert_eq!(
        (&document["issuer"], &document["jwks_uri"]),
        (&part(1)["iss"], &serde_json::json!(format!("{issuer}/keys")))
    );
    let keys = fetch_json(&nodes.web_url(0, "/tenant/keys"), &tls).await.expect("keys");
    let is_signing_key =
        |key: &serde_json::Value| key["kid"] == part(0)["kid"] && key["use"] == "sig" && key["alg"] == "ES256";
    assert!(keys["keys"].as_array().expect("keys should be an array").iter().any(is_signing_key), "{keys}");
    nodes.stop_all().await;
}
