//! Follows an ACME client from its registration to the revocation of its certificate, with an `http-01` challenge that
//! the node really validates. tests/acceptance has the journeys with certbot and lego.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::net::Ipv4Addr;

use axum::extract::Path;
use axum::{Router, routing};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use ca::acme::{AccountKey, ProblemType};
use crypto::sign::P256Signer;
use hickory_resolver::proto::op::Message;
use hickory_resolver::proto::rr::{RData, Record, RecordType};
use http::HeaderMap;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use server::config::AcmeSettings;
use tokio::net::{TcpListener, UdpSocket};
use tonic::transport::Channel;
use tower::ServiceExt as _;
use transport::tls::Identity;
use types::Reason;

use crate::support::json_client::{JsonClient, text};
use crate::support::{Cluster, ClusterOptions, wait_until};

const PROFILE: &str = "namespaces/shop/certificateProfiles/web";
const HOST: &str = "www.shop.example.org";

/// An ACME client that has no other credential.
struct Client {
    channel: Channel,
    /// The URL of the directory, without its last segment.
    base: String,
    key: P256Signer,
    /// The URL of its account.
    account: Option<String>,
}

#[derive(Debug)]
struct Reply {
    status: u16,
    headers: HeaderMap,
    /// A JSON string if the body is not JSON.
    body: Value,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_registers_orders_and_revokes() {
    let key = P256Signer::generate();
    let acme = start_responders(&key).await;
    let cluster = Cluster::form_with_options(ClusterOptions { acme, ..ClusterOptions::default() }).await;
    let admin = JsonClient::admin(&cluster);
    let acme_key = set_up_profile(&admin).await;
    let key_id = text(&acme_key["keyId"]);
    let secret = URL_SAFE_NO_PAD.decode(text(&acme_key["hmacKey"])).expect("key");

    // Without a valid binding, a directory that exists looks like one that does not.
    let mut refusals = Vec::new();
    for directory in ["shop/web", "shop/missing", "missing/web"] {
        let mut unregistered = Client::new(&cluster, directory, P256Signer::generate());
        let forged = unregistered.register(key_id, b"wrong").await;
        unregistered.account = Some(unregistered.url(&format!("account/{key_id}")));
        let unknown = unregistered.post(&unregistered.url(&format!("order/{key_id}")), None).await;
        assert_eq!((forged.problem(), unknown.problem()), ("unauthorized", "accountDoesNotExist"));
        refusals.push((forged.body, unknown.body));
    }
    assert!(refusals.iter().all(|refusal| *refusal == refusals[0]), "{refusals:?}");

    let mut client = Client::new(&cluster, "shop/web", key);
    client.account = Some(client.register(key_id, &secret).await.created());
    let unregistered = Client::new(&cluster, "shop/web", P256Signer::generate());
    assert_eq!(unregistered.register(key_id, &secret).await.problem(), "unauthorized", "the ACME key is used up");

    let new_order = client.url("new-order");
    let identifiers = |name: &str| Some(json!({"identifiers": [{"type": "dns", "value": name}]}));
    assert_eq!(client.post(&new_order, identifiers("www.example.org")).await.problem(), "rejectedIdentifier");
    let request = client.sign(&new_order, identifiers(HOST)).await;
    let order = client.send("POST", &new_order, &request).await;
    let order_url = order.created();
    let finalize = text(&order.body["finalize"]);
    assert_eq!(client.send("POST", &new_order, &request).await.problem(), "badNonce");
    // The RPC does not know the used nonces, but treats the replay as a retry.
    let replay = json!({"url": new_order, "jws": STANDARD.encode(&request)});
    let replayed = admin.must("AcmeService.CreateAcmeOrder", &replay).await;
    assert!(order_url.ends_with(text(&replayed["order"]["id"])), "{replayed}");

    let holder = Client::new(&cluster, "shop/web", P256Signer::generate());
    let csr = |name: &str| Some(json!({"csr": encode(certificate_request(&holder.key, name))}));
    let authorization = client.post(text(&order.body["authorizations"][0]), None).await;
    let challenge = &authorization.body["challenges"][0];
    assert_eq!(challenge["type"], "http-01");
    assert_eq!(client.post(finalize, csr(HOST)).await.problem(), "orderNotReady");
    assert_eq!(client.post(text(&challenge["url"]), Some(json!({}))).await.status, 200);
    wait_until("the validation", || async { client.post(&order_url, None).await.body["status"] == "ready" }).await;
    assert_eq!(client.post(finalize, csr("other.shop.example.org")).await.problem(), "badCSR");
    let finalized = client.post(finalize, csr(HOST)).await;
    assert_eq!(finalized.body["status"], "valid", "{finalized:?}");
    assert_eq!(client.post(finalize, csr(HOST)).await.body, finalized.body, "a retry signs nothing");

    let chain = client.post(text(&finalized.body["certificate"]), None).await;
    let leaf: String = text(&chain.body).lines().skip(1).take_while(|line| !line.starts_with('-')).collect();
    let leaf = STANDARD.decode(leaf).expect("PEM");
    let info = ca::pki::inspect(&leaf).expect("a certificate");
    assert_eq!(info.spki, holder.key.spki_der());
    assert_eq!(info.names.iter().map(ToString::to_string).collect::<Vec<_>>(), [HOST]);

    let revoke = holder.url("revoke-cert");
    let revocation = Some(json!({"certificate": encode(&leaf), "reason": 1}));
    assert_eq!(unregistered.post(&revoke, revocation.clone()).await.problem(), "unauthorized");
    assert_eq!(holder.post(&revoke, revocation.clone()).await.status, 200);
    assert_eq!(client.post(&revoke, revocation.clone()).await.problem(), "alreadyRevoked");
    assert_eq!(holder.post(&revoke, revocation.clone()).await.problem(), "alreadyRevoked");
    let again = json!({"url": revoke, "jws": STANDARD.encode(holder.sign(&revoke, revocation).await)});
    let refusal = admin.call("AcmeService.RevokeAcmeCertificate", &again).await.expect_err("already revoked");
    assert_eq!(refusal.reason, Reason::CredentialRejected, "a revoked certificate's key is no credential");

    admin.must("PkiService.DeleteCertificateProfile", &json!({"name": PROFILE})).await;
    assert_eq!(client.post(&new_order, identifiers(HOST)).await.status, 404);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_govern_orders_and_acme_keys() {
    let key = P256Signer::generate();
    let acme = start_responders(&key).await;
    let cluster = Cluster::form_with_options(ClusterOptions { acme, ..ClusterOptions::default() }).await;
    let admin = JsonClient::admin(&cluster);
    let acme_key = set_up_profile(&admin).await;
    let secret = URL_SAFE_NO_PAD.decode(text(&acme_key["hmacKey"])).expect("key");
    let mut client = Client::new(&cluster, "shop/web", key);
    client.account = Some(client.register(text(&acme_key["keyId"]), &secret).await.created());
    let order = client.order(HOST).await;
    let authorization = client.post(text(&order.body["authorizations"][0]), None).await;
    client.post(text(&authorization.body["challenges"][0]["url"]), Some(json!({}))).await;
    wait_until("the validation", || async { client.post(&order.created(), None).await.body["status"] == "ready" })
        .await;

    let forbid = async |principal: &str| {
        let text = format!(
            r#"forbid ({principal}, action == Action::"CreateCertificate", resource)
            when {{ context.settings.names.contains("{HOST}") }};"#
        );
        admin.must("PolicyService.ApplyPolicies", &json!({"parent": "cluster", "changes": {"set": {"p": text}}})).await;
    };
    forbid("principal").await;
    let csr = Some(json!({"csr": encode(certificate_request(&P256Signer::generate(), HOST))}));
    let finalize = text(&order.body["finalize"]);
    for denied in
        [client.order(HOST).await, client.order("*.shop.example.org").await, client.post(finalize, csr.clone()).await]
    {
        assert_eq!(denied.problem(), "unauthorized");
        assert!(text(&denied.body["detail"]).contains("policies/p#1"), "{denied:?}");
    }
    client.order("other.shop.example.org").await.created();

    // A principal cannot get around a statement that applies to it alone by creating an ACME key.
    let contractor = admin.enroll_operator("contractor").await;
    admin.grant("operators/contractor", "certificate-admin", "namespaces/shop").await;
    let create_key = async |suffixes: &[&str]| {
        let result =
            contractor.call("AcmeService.CreateAcmeKey", &json!({"profile": PROFILE, "dnsSuffixes": suffixes})).await;
        result.map(drop).map_err(|refusal| refusal.reason)
    };
    assert_eq!(create_key(&[]).await, Ok(()), "the statement stops its accounts too");
    forbid(r#"principal == Operator::"contractor""#).await;
    assert_eq!(create_key(&[]).await, Err(Reason::PermissionDenied));
    assert_eq!(create_key(&[HOST]).await, Err(Reason::PermissionDenied));
    assert_eq!(create_key(&["other.shop.example.org"]).await, Ok(()));
    assert_eq!(client.post(finalize, csr).await.body["status"], "valid");
    cluster.stop_all().await;
}

impl Client {
    async fn order(&self, name: &str) -> Reply {
        self.post(&self.url("new-order"), Some(json!({"identifiers": [{"type": "dns", "value": name}]}))).await
    }

    fn new(cluster: &Cluster, directory: &str, key: P256Signer) -> Self {
        let base = format!("https://{}/acme/{directory}", cluster.api_endpoint(0).0.as_str());
        Self { channel: cluster.channel_as(0, &Identity::anonymous()), base, key, account: None }
    }

    fn url(&self, resource: &str) -> String {
        format!("{}/{resource}", self.base)
    }

    async fn register(&self, key_id: &str, secret: &[u8]) -> Reply {
        let url = self.url("new-account");
        let header = json!({"alg": "HS256", "kid": key_id, "url": url});
        let binding = jws(&header, Some(jwk(&self.key)), |input| crypto::mac::hmac_sha256(secret, &[input]).to_vec());
        self.post(&url, Some(json!({"externalAccountBinding": binding}))).await
    }

    /// Sends a signed request, which is POST-as-GET if there is no payload.
    async fn post(&self, url: &str, payload: Option<Value>) -> Reply {
        self.send("POST", url, &self.sign(url, payload).await).await
    }

    async fn sign(&self, url: &str, payload: Option<Value>) -> String {
        let reply = self.send("GET", &self.url("new-nonce"), "").await;
        let mut header = json!({"alg": "ES256", "url": url, "nonce": reply.header("replay-nonce")});
        match &self.account {
            Some(account) => header["kid"] = json!(account),
            None => header["jwk"] = jwk(&self.key),
        }
        jws(&header, payload, |input| crypto::jws::sign_es256(&self.key, input).to_vec()).to_string()
    }

    async fn send(&self, method: &str, url: &str, body: &str) -> Reply {
        let request = http::Request::builder().method(method).uri(url).header("content-type", "application/jose+json");
        let body = Full::new(Bytes::from(body.to_owned()));
        let request = request.body(tonic::body::Body::new(body)).expect("valid request");
        let (head, body) = self.channel.clone().oneshot(request).await.expect("responds").into_parts();
        let bytes = body.collect().await.expect("complete body").to_bytes();
        let body: Value = serde_json::from_slice(&bytes).unwrap_or_else(|_| json!(String::from_utf8_lossy(&bytes)));
        Reply { status: head.status.as_u16(), headers: head.headers, body }
    }
}

impl Reply {
    fn header(&self, name: &str) -> &str {
        self.headers[name].to_str().expect("ASCII")
    }

    /// Returns the URL of the resource that the request has created.
    fn created(&self) -> String {
        assert_eq!(self.status, 201, "{self:?}");
        self.header("location").to_owned()
    }

    fn problem(&self) -> &str {
        assert!(self.status >= 400, "{self:?}");
        text(&self.body["type"]).trim_start_matches(ProblemType::URN_PREFIX)
    }
}

/// Starts a DNS server that resolves every name to 127.0.0.1, and a web server that answers the challenges of `key`.
async fn start_responders(key: &P256Signer) -> AcmeSettings {
    let dns = UdpSocket::bind("127.0.0.1:0").await.expect("binds");
    let web = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let settings = AcmeSettings {
        dns_resolvers: Some(vec![dns.local_addr().expect("bound").to_string()]),
        http_port: Some(web.local_addr().expect("bound").port()),
        tls_port: None,
        allowed_networks: Some(vec!["127.0.0.1/32".to_owned()]),
    };
    tokio::spawn(async move {
        let mut buffer = [0; 1_500];
        while let Ok((length, client)) = dns.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..length]).expect("a query").into_response();
            let query = message.queries[0].clone();
            if query.query_type() == RecordType::A {
                message.add_answer(Record::from_rdata(query.name().clone(), 60, RData::from(Ipv4Addr::LOCALHOST)));
            }
            dns.send_to(&message.to_vec().expect("encodes"), client).await.expect("sends");
        }
    });
    let thumbprint = AccountKey::from_jwk(&jwk(key)).expect("valid JWK").thumbprint();
    let respond = move |Path(token): Path<String>| async move { format!("{token}.{thumbprint}") };
    let routes: Router = Router::new().route("/.well-known/acme-challenge/{token}", routing::get(respond));
    tokio::spawn(async move { axum::serve(web, routes).await });
    settings
}

/// Creates a namespace, an issuer and a profile, and returns a new ACME key.
pub(crate) async fn set_up_profile(admin: &JsonClient) -> Value {
    let issuer = "certificateIssuers/internal";
    let suffixes = ["shop.example.org"];
    let namespace = json!({"namespaceId": "shop", "namespace": {"dnsSuffixes": suffixes}});
    admin.must("NamespaceService.CreateNamespace", &namespace).await;
    let root = json!({"issuer": {"name": issuer, "subject": "CN=Internal CA"}, "selfSigned": true});
    admin.must("PkiService.CreateCertificateIssuer", &root).await;
    let profile = json!({"name": PROFILE, "issuer": issuer, "dnsSuffixes": suffixes, "acme": true});
    admin.must("PkiService.SetCertificateProfile", &json!({"profile": profile})).await;
    admin.must("AcmeService.CreateAcmeKey", &json!({"profile": PROFILE})).await
}

/// Returns a DER CSR whose only name is its common name.
fn certificate_request(key: &P256Signer, name: &str) -> Vec<u8> {
    const COMMON_NAME: &[u8] = &[6, 3, 0x55, 4, 3];
    const ECDSA_WITH_SHA256: &[u8] = &[0x30, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
    let attribute = der(0x30, &[COMMON_NAME, &der(0x0c, &[name.as_bytes()])]);
    let subject = der(0x30, &[&der(0x31, &[&attribute])]);
    let info = der(0x30, &[&[2, 1, 0], &subject, &key.spki_der(), &[0xa0, 0]]);
    der(0x30, &[&info, ECDSA_WITH_SHA256, &der(3, &[&[0], &key.sign(&info)])])
}

/// Encodes a DER value of less than 256 bytes.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = u8::try_from(content.len()).expect("a short value");
    [if length < 0x80 { vec![tag, length] } else { vec![tag, 0x81, length] }, content].concat()
}

fn jwk(key: &P256Signer) -> Value {
    let point = key.public_point();
    json!({"kty": "EC", "crv": "P-256", "x": encode(&point[1..33]), "y": encode(&point[33..])})
}

fn jws(header: &Value, payload: Option<Value>, sign: impl Fn(&[u8]) -> Vec<u8>) -> Value {
    let payload = payload.map(|payload| encode(payload.to_string())).unwrap_or_default();
    let protected = encode(header.to_string());
    let signature = encode(sign(format!("{protected}.{payload}").as_bytes()));
    json!({"protected": protected, "payload": payload, "signature": signature})
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
