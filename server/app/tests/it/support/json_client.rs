//! A client that calls any RPC by name with JSON messages, over one connection and with one credential.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chancery_client::{Address, Error};
use crypto::sign::P256Signer;
use http::uri::PathAndQuery;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use tower::ServiceExt as _;
use transport::tls::{self, Connector, Identity, PinSet, PinnedServerVerifier};
use types::action::ActionKind;
use types::{Action, Cause, Reason, Refusal, SpkiHash};

use super::{Cluster, WAIT_TIMEOUT, now};

/// The reasons for which a healthy cluster can refuse a call on a busy machine.
pub(crate) const TRANSIENT_REASONS: [Reason; 5] = [
    Reason::NodeNotReady,
    Reason::NoAuthority,
    Reason::NoQuorum,
    Reason::PropagationPending,
    Reason::ProtectionPending,
];

/// Every RPC that clients can call, with its name in the form `Service.Method`.
pub(crate) static PUBLIC_RPCS: LazyLock<Vec<(String, MethodDescriptor)>> = LazyLock::new(|| {
    let pool = proto::descriptors::pool().expect("valid descriptors");
    let mut rpcs: Vec<(String, MethodDescriptor)> = Vec::new();
    for service in pool.services() {
        let package = service.package_name();
        if package.starts_with("chancery.") && !["chancery.raft.v1", "chancery.member.v1"].contains(&package) {
            rpcs.extend(service.methods().map(|rpc| (format!("{}.{}", service.name(), rpc.name()), rpc)));
        }
    }
    rpcs.sort_by(|(a, _), (b, _)| a.cmp(b));
    rpcs
});

/// A connection to a cluster's first node. Unlike the SDK, it sends each call exactly as given.
#[derive(Clone)]
pub(crate) struct JsonClient {
    node: (Address, SpkiHash),
    channel: Channel,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
}

/// The responses of a call.
pub(crate) struct Responses(Streaming<Value>);

impl JsonClient {
    /// Returns a client that is authenticated with the initial operator's key.
    pub(crate) fn admin(cluster: &Cluster) -> Self {
        Self { node: cluster.api_endpoint(0), channel: cluster.channel(0), authorization: None }
    }

    /// Returns a client for the same node that presents `identity`.
    pub(crate) fn with_identity(&self, identity: &Identity) -> Self {
        let verifier = PinnedServerVerifier::new(PinSet::new([self.node.1]));
        let config = tls::client_config(identity, verifier).expect("build TLS config");
        let channel = tls::channel(Connector::new(self.node.0.clone(), Arc::new(config))).expect("build channel");
        Self { node: self.node.clone(), channel, authorization: None }
    }

    /// Returns a client for the same node that presents `key` in a self-signed certificate.
    pub(crate) fn with_key(&self, key: &P256Signer) -> Self {
        self.with_identity(&Identity::self_signed(key, "test", now()).expect("build identity"))
    }

    /// Returns a client for the same node that presents only a bearer credential.
    pub(crate) fn with_bearer(&self, token: &str) -> Self {
        Self { authorization: Some(format!("Bearer {token}")), ..self.with_identity(&Identity::anonymous()) }
    }

    /// Sends one request message over gRPC, and closes the request stream.
    pub(crate) async fn open(&self, name: &str, request: &Value) -> Result<Responses, Refusal> {
        let rpc = find_rpc(name);
        let message = DynamicMessage::deserialize(rpc.input(), request);
        let message = message.map_err(|error| format!("{name}: {error}")).expect("the request should fit its RPC");
        let mut request = tonic::Request::new(tokio_stream::once(message));
        if let Some(value) = &self.authorization {
            request.metadata_mut().insert("authorization", value.parse().expect("valid header"));
        }
        let path = format!("/{}/{}", rpc.parent_service().full_name(), rpc.name());
        let path: PathAndQuery = path.parse().expect("valid path");
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.expect("the channel should be ready");
        let response = grpc.streaming(request, path, JsonCodec(rpc.output())).await;
        response.map(|response| Responses(response.into_inner())).map_err(|status| refusal(&status))
    }

    /// Calls an RPC over gRPC, and returns its first response.
    pub(crate) async fn call(&self, name: &str, request: &Value) -> Result<Value, Refusal> {
        let mut responses = self.open(name, request).await?;
        let first = responses.next().await?;
        if !find_rpc(name).is_server_streaming() {
            responses.next().await?;
        }
        Ok(first.unwrap_or_default())
    }

    /// Like [`Self::call`], but panics if the call fails. It waits for a node that has just started, for an election,
    /// and for a change to be propagated and protected.
    pub(crate) async fn must(&self, name: &str, request: &Value) -> Value {
        let started = Instant::now();
        let request = with_request_id(name, request);
        loop {
            match self.call(name, &request).await {
                Err(refusal) if TRANSIENT_REASONS.contains(&refusal.reason) && started.elapsed() < WAIT_TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                result => return result.map_err(|refusal| (name, refusal)).expect("the call should succeed"),
            }
        }
    }

    /// Sends a request to the HTTP/JSON API.
    pub(crate) async fn http(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, Refusal> {
        let mut request = http::Request::builder().method(method).uri(path).header("content-type", "application/json");
        if let Some(value) = &self.authorization {
            request = request.header("authorization", value);
        }
        let body = Full::new(Bytes::from(body.map(Value::to_string).unwrap_or_default()));
        let request = request.body(tonic::body::Body::new(body)).expect("valid request");
        let (head, body) = self.channel.clone().oneshot(request).await.expect("responds").into_parts();
        let body = body.collect().await.expect("complete body").to_bytes();
        let body: Value = serde_json::from_slice(&body).expect("the body is JSON");
        if head.status.is_success() {
            return Ok(body);
        }
        let reason = Reason::parse(text(&body["error"]["details"][0]["reason"])).expect("known reason");
        let cause = body["error"]["details"][0]["metadata"]["cause"].as_str().and_then(Cause::parse);
        Err(Refusal::new(reason, text(&body["error"]["message"])).with_cause(cause))
    }

    /// Enrolls an operator without any role, and returns its client.
    pub(crate) async fn enroll_operator(&self, name: &str) -> Self {
        let key = P256Signer::generate();
        let request = json!({"operatorId": name, "spki": STANDARD.encode(key.spki_der())});
        self.must("OperatorService.EnrollOperator", &request).await;
        self.with_key(&key)
    }

    /// Enrolls an agent that delivers the SVIDs of `namespaces`, and returns its client.
    pub(crate) async fn enroll_agent(&self, name: &str, namespaces: &[&str]) -> Self {
        let request = json!({"kind": "JOIN_TOKEN_KIND_AGENT", "agentId": name, "allowedNamespaces": namespaces});
        let created = self.must("ClusterService.CreateJoinToken", &request).await;
        let agent = self.with_key(&P256Signer::generate());
        agent.must("AgentService.RedeemToken", &json!({"token": created["token"]})).await;
        agent
    }

    pub(crate) async fn grant(&self, principal: &str, role: &str, scope: &str) {
        let request = json!({"binding": {"principal": principal, "role": role, "scope": scope}});
        self.must("OperatorService.GrantRole", &request).await;
    }

    /// Registers `/ns/default/{name}` with the agent `edge`, and returns the entry's resource name.
    pub(crate) async fn create_entry(&self, name: &str) -> String {
        let created = self.must("EntryService.CreateEntry", &entry_request(name)).await;
        text(&created["name"]).to_owned()
    }

    /// Has this agent issue an X.509-SVID for `entry`, and returns a client that presents it.
    pub(crate) async fn with_x509_svid(&self, entry: &str) -> Self {
        let key = P256Signer::generate();
        let csr = STANDARD.encode(ca::certificate_request(&key).expect("build CSR"));
        let issued = self.must("SvidService.IssueX509Svid", &json!({"entry": entry, "csr": csr})).await;
        let chain = issued["chain"].as_array().expect("has a chain").iter().map(decode_bytes).collect();
        self.with_identity(&Identity::from_chain(key.to_pkcs8().expose(), chain).expect("the key should match"))
    }

    /// Creates an access token, and returns a client that presents it.
    pub(crate) async fn with_access_token(&self) -> Self {
        self.with_bearer(text(&self.must("TokenService.CreateAccessToken", &json!({})).await["token"]))
    }

    /// Encrypts a few bytes with `key` as a single message and as a stream. Returns both ciphertexts in base64.
    pub(crate) async fn ciphertexts(&self, key: &str) -> (String, String) {
        let single = self.must("CryptoService.Encrypt", &json!({"name": key, "plaintext": "aGk="})).await;
        let request = json!({"start": {"name": key}, "plaintext": "aGk="});
        let mut responses = self.open("CryptoService.EncryptStream", &request).await.expect("opens");
        let mut stream = Vec::new();
        while let Some(response) = responses.next().await.expect("encrypts") {
            stream.extend(response.get("ciphertext").map(decode_bytes).unwrap_or_default());
        }
        (text(&single["ciphertext"]).to_owned(), STANDARD.encode(stream))
    }
}

impl Responses {
    /// Returns the next response, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Value>, Refusal> {
        let message = tokio::time::timeout(WAIT_TIMEOUT, self.0.message()).await.expect("the node should respond");
        message.map_err(|status| refusal(&status))
    }
}

/// Returns the request that registers `/ns/default/{name}` with the agent `edge`.
pub(crate) fn entry_request(name: &str) -> Value {
    let entry =
        json!({"path": format!("/ns/default/{name}"), "parentAgent": "agents/edge", "selectors": ["unix:uid:1"]});
    json!({"parent": "namespaces/default", "entryId": name, "entry": entry})
}

/// Returns the text of a JSON string.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().expect("the value should be a string")
}

/// Asserts that `actual` has the members of `expected`, at any depth. An expected `null` also matches an absent member.
#[track_caller]
pub(crate) fn assert_contains(actual: &Value, expected: &Value, description: &str) {
    fn contains(actual: &Value, expected: &Value) -> bool {
        match (actual, expected) {
            (Value::Object(_), Value::Object(members)) => {
                members.iter().all(|(name, member)| contains(&actual[name], member))
            }
            (Value::Array(actual), Value::Array(items)) => {
                actual.len() == items.len() && actual.iter().zip(items).all(|(actual, item)| contains(actual, item))
            }
            _ => actual == expected,
        }
    }
    assert!(contains(actual, expected), "{description}: expected {expected}\nin {actual}");
}

/// Decodes a base64 string.
pub(crate) fn decode_bytes(value: &Value) -> Vec<u8> {
    STANDARD.decode(text(value)).expect("valid base64")
}

/// Returns the RPC with the name `Service.Method`.
pub(crate) fn find_rpc(name: &str) -> &'static MethodDescriptor {
    &PUBLIC_RPCS.iter().find(|(candidate, _)| candidate == name).ok_or(name).expect("the RPC should exist").1
}

/// Adds a request ID to a change that has none, so that a retry does not repeat it.
fn with_request_id(name: &str, request: &Value) -> Value {
    let mut request = request.clone();
    if Action::ALL.iter().any(|action| action.as_str() == name && action.kind() == ActionKind::Mutate)
        && find_rpc(name).input().get_field_by_name("request_id").is_some()
        && let Some(fields) = request.as_object_mut()
    {
        fields.entry("requestId").or_insert_with(|| chancery_client::api::request_id().into());
    }
    request
}

fn refusal(status: &Status) -> Refusal {
    let error = Error::from_status(status);
    Refusal::new(error.reason().expect("a status has a reason"), status.message()).with_cause(error.cause())
}

/// Encodes any request, and decodes responses of the given type to JSON.
#[derive(Clone)]
struct JsonCodec(MessageDescriptor);

impl Codec for JsonCodec {
    type Encode = DynamicMessage;
    type Decode = Value;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for JsonCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for JsonCodec {
    type Item = Value;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Value>, Status> {
        let message = DynamicMessage::decode(self.0.clone(), buffer).expect("valid response");
        Ok(Some(serde_json::to_value(&message).expect("the response has a JSON form")))
    }
}
