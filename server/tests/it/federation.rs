//! Two clusters that know one another over their web ports, and relying parties that know nothing of SPIFFE.
#![expect(clippy::expect_used, reason = "a test that cannot be set up has failed")]

use std::sync::Arc;
use std::time::Duration;

use chancery_client::Client;
use chancery_client::https::{self, Get};
use proto::ca::v1 as ca;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use server::config::WebSettings;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use types::TrustDomain;

use crate::entries::{enrol, entry};
use crate::identities::{Workload, certificate};
use crate::support::{Cluster, Shape, until};

const HERE: &str = "here.example";
const THERE: &str = "there.example";

pub(crate) async fn cluster(trust_domain: &'static str, web: WebSettings) -> (Cluster, Client) {
    let cluster = Cluster::form_shaped(Shape { trust_domain, web: Some(web), ..Shape::default() }).await;
    let client = cluster.client().await;
    (cluster, client)
}

pub(crate) async fn own_bundle(client: &Client) -> ca::Bundle {
    client.bundles().get(ca::GetBundleRequest {}).await.expect("a bundle")
}

/// Believes what that cluster's authorities have signed.
async fn tls_of(client: &Client) -> Arc<ClientConfig> {
    let roots = own_bundle(client).await.x509_authorities.into_iter().map(CertificateDer::from);
    https::tls_of_roots(roots).expect("a configuration")
}

async fn fetch(url: &str, tls: &Arc<ClientConfig>) -> Option<serde_json::Value> {
    let answer = https::get(Get { url, tls: Arc::clone(tls), bearer: None, bytes_max: 65_536 }).await.ok()?;
    serde_json::from_slice(&answer.body).ok().filter(|_| answer.status == 200)
}

/// Says where the bundle of the other one is, and waits until it is the newest there.
async fn federates(client: &Client, relationship: ca::Relationship, other: &Client) {
    let (name, newest) = (relationship.trust_domain.clone(), own_bundle(other).await.document);
    let set = ca::SetRelationshipRequest { relationship: Some(relationship), ..Default::default() };
    client.federations().set(set).await.expect("is set");
    until("the bundle of the other", Duration::from_secs(20), || async {
        let list = ca::ListRelationshipsRequest::default();
        let known = client.federations().list(list).await.expect("lists").relationships;
        known.iter().any(|one| one.trust_domain == name && one.bundle == newest)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn p48_p51_p52_p53_p54_p60_two_clusters_learn_one_anothers_bundles_in_both_profiles() {
    let (there, at_there) = cluster(THERE, WebSettings::default()).await;
    // A new cluster publishes a second authority by itself.
    until("an authority that stands by", Duration::from_secs(30), || async {
        own_bundle(&at_there).await.x509_authorities.len() == 2
    })
    .await;
    let tls = tls_of(&at_there).await;
    let url = there.web(0, "/bundle");
    until("an endpoint that says who it is", Duration::from_secs(20), || async { fetch(&url, &tls).await.is_some() })
        .await;
    let document = fetch(&url, &tls).await.expect("a bundle").to_string();
    let read = ::ca::Bundle::from_json(TrustDomain::parse(THERE).expect("a name"), &document).expect("reads");
    let served = own_bundle(&at_there).await.x509_authorities;
    assert!(read.roots == served, "p52: the newest, for everybody and without a credential (p51)");
    let older = ::ca::Bundle { sequence: read.sequence - 1, ..read.clone() }.to_json().expect("writes");

    let folder = tempfile::tempdir().expect("a folder");
    let authorities = folder.path().join("roots.pem");
    std::fs::write(&authorities, read.roots_pem()).expect("writes");
    let web = WebSettings { authorities: Some(authorities), ..WebSettings::default() };
    let (here, at_here) = cluster(HERE, web).await;
    let relationship = ca::Relationship {
        trust_domain: THERE.to_owned(),
        endpoint_profile: ca::EndpointProfile::HttpsSpiffe.into(),
        endpoint_url: url.clone(),
        endpoint_spiffe_id: format!("spiffe://{THERE}/chancery/bundle"),
        bundle: older,
        ..Default::default()
    };
    federates(&at_here, relationship.clone(), &at_there).await;

    let delete = ca::DeleteRelationshipRequest { trust_domain: THERE.to_owned(), ..Default::default() };
    at_here.federations().delete(delete).await.expect("deletes");
    let web = ca::Relationship {
        endpoint_profile: ca::EndpointProfile::HttpsWeb.into(),
        endpoint_spiffe_id: String::new(),
        bundle: String::new(),
        ..relationship
    };
    federates(&at_here, web, &at_there).await;
    let found = at_here.audit().search(proto::audit::v1::SearchRequest::default()).await;
    let records = found.expect("searches").records;
    assert!(records.iter().any(|record| record.action == "FederationService.LearnBundle"), "p60: each is recorded");
    here.stop_all().await;
    there.stop_all().await;
}

/// Somebody else's web server with an SVID of `there`, also an issuer of tokens: it answers `/real` with that document, sends `/go` there and `/away` elsewhere, and says what it was
/// shown under `/shown`. Its port.
pub(crate) async fn web_server(svid: Workload, document: String, elsewhere: String) -> u16 {
    web_server_at("127.0.0.1", svid, document, elsewhere).await
}

/// Like [`web_server`], on the given loopback address.
pub(crate) async fn web_server_at(address: &str, svid: Workload, document: String, elsewhere: String) -> u16 {
    let chain = svid.chain.iter().map(|der| CertificateDer::from(der.clone())).collect();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(svid.key.to_pkcs8().expose().to_vec()));
    let tls = rustls::ServerConfig::builder_with_provider(crypto::tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("a certificate and its key");
    let (acceptor, listener) =
        (TlsAcceptor::from(Arc::new(tls)), TcpListener::bind((address, 0)).await.expect("binds"));
    let bound = listener.local_addr().expect("bound");
    let port = bound.port();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(tcp).await else { continue };
            let (mut request, mut part) = (Vec::new(), [0; 4_096]);
            while !request.ends_with(b"\r\n\r\n") {
                match stream.read(&mut part).await {
                    Ok(bytes @ 1..) => request.extend(part.iter().take(bytes)),
                    _ => break,
                }
            }
            let request = String::from_utf8_lossy(&request).to_lowercase();
            let shown = request.lines().find_map(|line| line.strip_prefix("authorization: ")).unwrap_or_default();
            let (status, location, body) = match request.split(' ').nth(1) {
                Some("/real") => ("200 OK", String::new(), document.clone()),
                Some("/.well-known/openid-configuration") => {
                    let at = format!("https://{bound}");
                    let said = serde_json::json!({ "issuer": at, "jwks_uri": format!("{at}/real") });
                    ("200 OK", String::new(), said.to_string())
                }
                Some("/go") => ("302 Found", format!("https://localhost:{port}/real"), String::new()),
                Some("/away") => ("302 Found", elsewhere.clone(), String::new()),
                _ => ("200 OK", String::new(), shown.to_owned()),
            };
            let answer = format!(
                "HTTP/1.1 {status}\r\nlocation: {location}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(answer.as_bytes()).await.ok();
            stream.shutdown().await.ok();
        }
    });
    port
}

/// Its authority is believed and its name is not. Whoever is set later is asked at a later look, at which the first is left alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn p54_p56_a_server_with_the_certificate_of_another_host_is_refused_and_not_asked_again_at_once() {
    let folder = tempfile::tempdir().expect("a folder");
    let authorities = folder.path().join("roots.pem");
    let web = WebSettings { authorities: Some(authorities.clone()), ..WebSettings::default() };
    let (here, at_here) = cluster(HERE, web).await;
    let other = certificate(&at_here, ca::CertificateProfile::Server, "elsewhere.example").await;
    let roots = own_bundle(&at_here).await.x509_authorities;
    std::fs::write(&authorities, roots.iter().map(|root| ::ca::certificate_pem(root)).collect::<String>())
        .expect("writes");
    let port = web_server(other, String::new(), String::new()).await;

    let failures = async |name: &str| {
        let (resource, outcome) = (format!("trust-domains/{name}"), "fail".to_owned());
        let search = proto::audit::v1::SearchRequest { resource, outcome, ..Default::default() };
        at_here.audit().search(search).await.expect("searches").records
    };
    for name in ["first.example", "second.example", "third.example"] {
        let relationship = ca::Relationship {
            trust_domain: name.to_owned(),
            endpoint_profile: ca::EndpointProfile::HttpsWeb.into(),
            endpoint_url: format!("https://localhost:{port}/real"),
            ..Default::default()
        };
        let set = ca::SetRelationshipRequest { relationship: Some(relationship), ..Default::default() };
        at_here.federations().set(set).await.expect("is set");
        until("its endpoint to be asked", Duration::from_secs(20), async || !failures(name).await.is_empty()).await;
    }
    let first = failures("first.example").await;
    assert_eq!(first.len(), 1, "{first:?}");
    let why = first[0].detail.get("why").expect("is said");
    assert!(why.contains("not valid for name"), "{why}");
    here.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn p39_p55_a_redirect_is_followed_only_to_who_may_answer() {
    let (there, at_there) = cluster(THERE, WebSettings::default()).await;
    let agent = enrol(&there, &at_there, "edge", &["default"]).await;
    at_there.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let svid = Workload::signed(&agent).await.expect("signs");
    let document = own_bundle(&at_there).await.document;
    let port = web_server(svid, document.clone(), there.web(0, "/bundle")).await;

    let (here, at_here) = cluster(HERE, WebSettings::default()).await;
    let relationship = |path: &str| ca::Relationship {
        trust_domain: THERE.to_owned(),
        endpoint_profile: ca::EndpointProfile::HttpsSpiffe.into(),
        endpoint_url: format!("https://localhost:{port}{path}"),
        endpoint_spiffe_id: format!("spiffe://{THERE}/ns/default/api"),
        bundle: document.clone(),
        ..Default::default()
    };
    // What each fetch came to is in the log of the node that asked.
    let came_to = async |path: &str| {
        let set = ca::SetRelationshipRequest { relationship: Some(relationship(path)), ..Default::default() };
        at_here.federations().set(set).await.expect("is set");
        let url = format!("https://localhost:{port}{path}");
        let found = std::sync::Mutex::new(None);
        until("the endpoint to be asked", Duration::from_secs(20), || async {
            let answer = at_here.audit().search(proto::audit::v1::SearchRequest::default()).await.expect("searches");
            let asked = answer.records.into_iter().find(|record| format!("{record:?}").contains(&url));
            let is_asked = asked.as_ref().is_some_and(|record| record.action == "FederationService.LearnBundle");
            *found.lock().expect("not poisoned") = asked.map(|record| format!("{record:?}"));
            is_asked
        })
        .await;
        found.into_inner().expect("not poisoned").expect("is there")
    };
    assert!(came_to("/go").await.contains("sequence"), "the same server, under the same id");
    assert!(!came_to("/away").await.contains("sequence"), "the endpoint there has another id");

    let shown = Get {
        url: &format!("https://127.0.0.1:{port}/shown"),
        tls: https::tls_of_verifier(::ca::SpiffeVerifier::new(
            Arc::new(::ca::Bundles::new([::ca::Bundle::from_json(
                TrustDomain::parse(THERE).expect("a name"),
                &document,
            )
            .expect("reads")])),
            ::ca::Accept::Any,
        ))
        .expect("a configuration"),
        bearer: Some("a-token"),
        bytes_max: 100,
    };
    assert_eq!(https::get(shown).await.expect("answers").body, b"bearer a-token", "p39");
    here.stop_all().await;
    there.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_relying_party_finds_the_keys_of_a_token_by_its_issuer_alone() {
    let issuer = "https://id.example/tenant".to_owned();
    let (nodes, client) = cluster(HERE, WebSettings { issuer: Some(issuer.clone()), ..WebSettings::default() }).await;
    let agent = enrol(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let request = ca::IssueJwtSvidRequest {
        entry: "namespaces/default/entries/api".to_owned(),
        audience: vec!["sts.example".to_owned()],
        ..Default::default()
    };
    let token = agent.svids().issue_jwt(request).await.expect("signs").token;
    let part = |place: usize| -> serde_json::Value {
        let part = token.split('.').nth(place).expect("three parts");
        let decoded = base64::Engine::decode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, part);
        serde_json::from_slice(&decoded.expect("base64url")).expect("JSON")
    };
    assert_eq!(part(1)["iss"], serde_json::json!(issuer));

    let tls = tls_of(&client).await;
    let discovery = nodes.web(0, "/tenant/.well-known/openid-configuration");
    until("discovery", Duration::from_secs(20), || async { fetch(&discovery, &tls).await.is_some() }).await;
    let document = fetch(&discovery, &tls).await.expect("is there");
    assert_eq!(
        (&document["issuer"], &document["jwks_uri"]),
        (&part(1)["iss"], &serde_json::json!(format!("{issuer}/keys")))
    );
    let keys = fetch(&nodes.web(0, "/tenant/keys"), &tls).await.expect("keys");
    let named = |key: &serde_json::Value| key["kid"] == part(0)["kid"] && key["use"] == "sig" && key["alg"] == "ES256";
    assert!(keys["keys"].as_array().expect("a set").iter().any(named), "{keys}");
    nodes.stop_all().await;
}
