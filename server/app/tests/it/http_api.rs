//! Tests for the JSON API on the API port.
#![expect(clippy::expect_used, reason = "tests panic if setup fails")]

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use serde_json::{Value, json};

use crate::support::{Cluster, wait_until};

const KEY: &str = "/v1/namespaces/default/keys/orders";
const JSON: (&str, &str) = ("content-type", "application/json");

/// An HTTP client for one node.
#[derive(Clone, Copy)]
pub(crate) struct Http<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) node: usize,
    /// The ALPN protocol: `h2` or `http/1.1`.
    pub(crate) protocol: &'static str,
    pub(crate) has_certificate: bool,
}

impl Http<'_> {
    pub(crate) async fn send(
        self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Response<Value> {
        let io = TokioIo::new(self.cluster.connect_tls(self.node, self.protocol, self.has_certificate).await);
        let request = Request::builder().method(method).uri(format!("https://node{path}"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.body(Full::new(bytes::Bytes::from(body))).expect("valid request");
        let response = if self.protocol == "h2" {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
            tokio::spawn(connection);
            sender.send_request(request).await
        } else {
            let (mut sender, connection) = http1::handshake(io).await.expect("HTTP/1.1");
            tokio::spawn(connection);
            sender.send_request(request).await
        };
        let (head, body) = response.expect("responds").into_parts();
        let body = body.collect().await.expect("complete body").to_bytes();
        let body = if body.is_empty() { Value::Null } else { serde_json::from_slice(&body).expect("the body is JSON") };
        Response::from_parts(head, body)
    }

    pub(crate) async fn post(self, path: &str, body: Value) -> Response<Value> {
        self.send("POST", path, &[JSON], body.to_string().into()).await
    }

    async fn get(self, path: &str) -> Response<Value> {
        self.send("GET", path, &[], Vec::new()).await
    }
}

fn field<'a>(response: &'a Response<Value>, pointer: &str) -> &'a str {
    response.body().pointer(pointer).and_then(Value::as_str).expect("the response has the field")
}

fn error(response: &Response<Value>) -> (u16, &str) {
    (response.status().as_u16(), field(response, "/error/details/0/reason"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn json_requests_pass_through_the_pipeline() {
    let cluster = Cluster::form(3).await;
    let node = (cluster.leader().await + 1) % 3;
    let admin = Http { cluster: &cluster, node, protocol: "http/1.1", has_certificate: true };

    let created = admin.post("/v1/namespaces/default/keys", json!({ "keyId": "orders" })).await;
    assert_eq!(field(&created, "/name"), "namespaces/default/keys/orders");
    assert!(created.headers().contains_key("x-chancery-index"));
    assert_eq!(created.headers()["cache-control"], "no-store");

    for protocol in ["http/1.1", "h2"] {
        let admin = Http { protocol, ..admin };
        let encrypted = admin.post(&format!("{KEY}:encrypt"), json!({ "plaintext": "aGk=" })).await;
        let ciphertext = json!({ "ciphertext": field(&encrypted, "/ciphertext") });
        assert_eq!(field(&admin.post("/v1/namespaces/default:decrypt", ciphertext).await, "/plaintext"), "aGk=");

        let anonymous = Http { has_certificate: false, ..admin };
        assert_eq!(error(&anonymous.get(KEY).await), (401, "CREDENTIAL_REJECTED"));
        assert_eq!(error(&admin.get("/v1/namespaces/default/keys/missing").await), (404, "NOT_FOUND"));
        let form = admin.send("POST", &format!("{KEY}:rotate"), &[], b"{}".into()).await;
        assert_eq!(error(&form), (415, "INVALID_ARGUMENT"));
    }
    // Like every change, adding a seal works without a request ID.
    let add_seal = json!({ "passphrase": { "passphrase": "Y29ycmVjdCBob3JzZSBiYXR0ZXJ5" }, "validateOnly": true });
    assert_eq!(admin.post("/v1/seal/slots", add_seal).await.status(), 200);
    // JSON within its own limit, but too large once decoded.
    let large = json!({ "plaintext": "AAAA".repeat(types::limits::REQUEST_BYTES_MAX / 3 + 1) });
    assert_eq!(error(&admin.post(&format!("{KEY}:encrypt"), large).await), (413, "INVALID_ARGUMENT"));
    let many_values = json!({ "items": vec![json!({}); server::limits::JSON_VALUES_MAX + 2] });
    let response = admin.post(&format!("{KEY}:batchEncrypt"), many_values).await;
    assert!(field(&response, "/error/message").contains("values: split the request"), "{response:?}");
    // A large body from an unauthenticated client is rejected before it is parsed.
    let malformed = vec![b'x'; types::limits::UNAUTHENTICATED_JSON_BYTES_MAX + 1];
    let response =
        Http { has_certificate: false, ..admin }.send("POST", &format!("{KEY}:encrypt"), &[JSON], malformed).await;
    assert_eq!(error(&response), (401, "CREDENTIAL_REJECTED"));

    wait_until("the audit records", || async {
        let records =
            admin.get("/v1/audit/records:search?resource=namespaces/default/keys/orders").await.into_body().to_string();
        records.contains("KeyService.CreateKey") && records.contains("CryptoService.Encrypt")
    })
    .await;
    cluster.stop_all().await;
}

/// A browser sends the user's client certificate with these requests, and needs no CORS preflight for them.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn web_pages_cannot_call_either_protocol() {
    let cluster = Cluster::form(1).await;
    let browser = Http { cluster: &cluster, node: 0, protocol: "h2", has_certificate: true };
    browser.post("/v1/namespaces/default/keys", json!({ "keyId": "orders" })).await;
    let headers = [("origin", "https://attacker.example"), ("content-type", "text/plain")];

    let response = browser.send("POST", &format!("{KEY}:rotate"), &headers, Vec::new()).await;
    assert_eq!(error(&response), (403, "PERMISSION_DENIED"));

    let name = "namespaces/default/keys/orders".to_owned();
    let message = proto::kms::v1::RotateKeyRequest { name, ..Default::default() }.encode_to_vec();
    let frame = [&[0, 0, 0, 0, u8::try_from(message.len()).expect("short")][..], &message].concat();
    let response = browser.send("POST", "/chancery.kms.v1.KeyService/RotateKey", &headers, frame).await;
    assert_eq!(error(&response), (403, "PERMISSION_DENIED"));

    assert_eq!(browser.get(KEY).await.body().get("primaryVersion"), Some(&json!(1)));
    cluster.stop_all().await;
}
