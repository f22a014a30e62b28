//! A fake node that serves the agent's RPCs and a signed trust document on a real TLS port. It tracks enrolled keys and
//! used join tokens in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use agent::Upstream;
use agent::upstream::{BundleProgress, Workload};
use agent_tests::{Cluster, now};
use chancery_client::Address;
use crypto::jws::PublicKey;
use crypto::sign::P256Signer;
use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use proto::ca::v1 as ca_wire;
use proto::cluster::v1 as wire;
use proto::rpc::Rpc;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::server::Grpc;
use tonic::service::Routes;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;
use transport::headers::BACKOFF_MS_HEADER;
use transport::join_token::{JoinToken, TokenKind};
use transport::tls::{AnyKeyClientVerifier, CertificateSlot, Identity, peer_spki_hash, server_config};
use transport::trust::sign;
use transport::trust::{TrustStatement, TrustedNode};
use types::{AgentName, ClusterId, NodeId, SpkiHash, TokenId};

/// The fake node. Clones share state.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) cluster: Cluster,
    key: Arc<Mutex<P256Signer>>,
    identity: Identity,
    address: Address,
    enrolled: Arc<Mutex<BTreeSet<SpkiHash>>>,
    used_tokens: Arc<Mutex<BTreeSet<TokenId>>>,
    /// How many more requests for the trust document the node answers with `SEALED`.
    pub(crate) sealed_responses: Arc<Mutex<u32>>,
    pub(crate) controls: Arc<Mutex<Controls>>,
    /// The task that accepts connections.
    accept_task: Arc<Mutex<Option<JoinHandle<()>>>>,
}

/// The settings and observations of one node, which its peers do not share.
#[derive(Default)]
pub(crate) struct Controls {
    /// The backoff header of `WhoAmI` responses.
    pub(crate) backoff_ms: Option<u64>,
    /// The reason with which the node refuses the next `WhoAmI` call.
    pub(crate) next_refusal: Option<&'static str>,
    /// The client's address for each accepted connection.
    pub(crate) sources: Vec<IpAddr>,
    /// Whether the node says that every agent's enrollment has expired.
    pub(crate) are_agents_expired: bool,
    has_crashed: bool,
}

impl Node {
    pub(crate) async fn start(cluster: Cluster) -> Self {
        let identity = Identity::self_signed(&P256Signer::generate(), "nodes/1", now()).expect("create TLS identity");
        let (listener, address) = listen().await;
        let node = Self {
            cluster,
            key: Arc::new(Mutex::new(P256Signer::generate())),
            identity,
            address,
            enrolled: Arc::default(),
            used_tokens: Arc::default(),
            sealed_responses: Arc::default(),
            controls: Arc::default(),
            accept_task: Arc::default(),
        };
        node.serve(listener)
    }

    /// Starts another node with the same keys and enrolled agents.
    pub(crate) async fn start_peer(&self) -> Self {
        let (listener, address) = listen().await;
        Self { address, controls: Arc::default(), accept_task: Arc::default(), ..self.clone() }.serve(listener)
    }

    fn serve(self, listener: TcpListener) -> Self {
        let tls = server_config(CertificateSlot::new(&self.identity), AnyKeyClientVerifier::required()).expect("TLS");
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let state = (listener, acceptor, Arc::clone(&self.controls));
        let connections = futures::stream::unfold(state, |(listener, acceptor, controls)| async move {
            let (tcp, source) = listener.accept().await.ok()?;
            controls.lock().sources.push(source.ip());
            let connection = acceptor.accept(tcp).await.map(|tls| Connection(tls, Arc::clone(&controls)));
            Some((connection, (listener, acceptor, controls)))
        });
        let router = tonic::transport::Server::builder().add_routes(self.routes());
        let server = router.serve_with_incoming(Box::pin(connections));
        let accept_task = tokio::spawn(async move { server.await.expect("serves") });
        *self.accept_task.lock() = Some(accept_task);
        self
    }

    /// Replaces the cluster key, and returns the hash of the new one.
    pub(crate) fn replace_cluster_key(&self) -> SpkiHash {
        let key = P256Signer::generate();
        let hash = ca::spki_hash(&key.spki_der());
        *self.key.lock() = key;
        hash
    }

    /// Stops accepting connections. Existing connections stay open.
    pub(crate) async fn stop(&self) {
        let accept_task = self.accept_task.lock().take().expect("listens");
        accept_task.abort();
        accept_task.await.expect_err("the task should be canceled");
    }

    /// Stops accepting connections, and breaks the existing ones when they are next used.
    pub(crate) async fn crash(&self) {
        self.stop().await;
        self.controls.lock().has_crashed = true;
    }

    pub(crate) fn token(&self) -> JoinToken {
        JoinToken {
            cluster_id: ClusterId([7; 16]),
            kind: TokenKind::Agent(AgentName::parse("dev").expect("valid name")),
            endpoints: vec![self.address.clone()],
            cluster_key_hash: ca::spki_hash(&self.key.lock().spki_der()),
            id: TokenId(crypto::entropy::array()),
            secret: crypto::entropy::secret(),
            expires: now().after(types::Millis::from_hours(1)),
        }
    }

    /// Returns attestation settings that present the content of `file`. The node accepts only [`Node::evidence`].
    pub(crate) fn attestation(&self, file: &std::path::Path) -> agent::Attestation {
        agent::Attestation {
            attestor: types::AttestorName::parse("platform").expect("valid name"),
            cluster_id: ClusterId([7; 16]),
            cluster_key_hash: ca::spki_hash(&self.key.lock().spki_der()),
            evidence: agent::Evidence::Token(file.to_owned()),
        }
    }

    pub(crate) fn evidence(&self) -> &'static str {
        "a token of the platform"
    }

    pub(crate) fn address(&self) -> Address {
        self.address.clone()
    }

    /// Removes all enrolled agents.
    pub(crate) fn remove_agents(&self) {
        self.enrolled.lock().clear();
    }

    pub(crate) fn is_token_used(&self, token: TokenId) -> bool {
        self.used_tokens.lock().contains(&token)
    }

    fn caller<T>(&self, request: &Request<T>) -> Result<SpkiHash, Status> {
        let key = *request.extensions().get::<SpkiHash>().expect("TLS should require a client certificate");
        if self.controls.lock().are_agents_expired {
            use tonic_types::{ErrorDetails, StatusExt};
            let cause = types::Cause::AgentExpired(self.cluster.now()).to_string();
            let metadata = [(types::Cause::METADATA_KEY.to_owned(), cause)];
            let details = ErrorDetails::with_error_info("CREDENTIAL_REJECTED", "chancery", metadata);
            return Err(Status::with_error_details(tonic::Code::Unauthenticated, "expired", details));
        }
        let is_enrolled = self.enrolled.lock().contains(&key);
        if is_enrolled { Ok(key) } else { Err(refusal("CREDENTIAL_REJECTED")) }
    }

    fn state(&self) -> ca_wire::WatchResponse {
        let bundle = self.cluster.bundle();
        let external = self.cluster.external().map(|external| external.to_json().expect("encodes"));
        let entries = self.cluster.entries();
        ca_wire::WatchResponse {
            entries: entries.iter().map(|(name, entry)| wire_entry(name, entry)).collect(),
            bundle: Some(ca_wire::Bundle {
                trust_domain: bundle.trust_domain.to_string(),
                sequence: bundle.sequence,
                refresh_hint: None,
                x509_authorities: bundle.roots,
                jwt_authorities: jwt_points(&bundle.jwt_keys),
                external_document: external.unwrap_or_default(),
                ..Default::default()
            }),
            current_time: timestamp(self.cluster.now()),
            ..ca_wire::WatchResponse::default()
        }
    }
}

async fn listen() -> (TcpListener, Address) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind listener");
    let address = listener.local_addr().expect("get local address").to_string();
    (listener, Address::parse(&address).expect("parse address"))
}

fn refusal(reason: &str) -> Status {
    use tonic_types::{ErrorDetails, StatusExt};
    let details = ErrorDetails::with_error_info(reason, "chancery", []);
    Status::with_error_details(tonic::Code::Unauthenticated, "refused", details)
}

fn timestamp(time: types::Time) -> Option<prost_types::Timestamp> {
    let nanos = i32::try_from(time.0 % 1_000 * 1_000_000).expect("nanoseconds should fit in i32");
    Some(prost_types::Timestamp { seconds: i64::try_from(time.0 / 1_000).expect("seconds should fit in i64"), nanos })
}

fn workload(entry: String, values: BTreeMap<String, String>) -> Workload {
    Workload { entry: entry.into(), values: ca::TemplateValues::new(values).expect("values"), profile: None }
}

fn wire_entry(name: &str, entry: &ca::Entry) -> ca_wire::Entry {
    let spec = entry.spec();
    ca_wire::Entry {
        name: name.to_owned(),
        spiffe_id: spec.spiffe_id.to_string(),
        selectors: spec.selectors.iter().map(ToString::to_string).collect(),
        hint: spec.hint.clone(),
        create_time: timestamp(entry.created().wall),
        ..ca_wire::Entry::default()
    }
}

/// The RPCs that the agent calls. All others fail with `UNIMPLEMENTED`.
impl Node {
    fn routes(&self) -> Routes {
        let node = self.clone();
        let watch = service_fn(move |request| node.clone().watch(request));
        let watch = service_fn(move |request| {
            let watch = watch.clone();
            async move { Ok::<_, Infallible>(Grpc::new(ProstCodec::default()).server_streaming(watch, request).await) }
        });
        let mut routes = Routes::default().into_axum_router().route_service(ca_wire::WatchRequest::PATH, watch).into();
        self.add_unary(&mut routes, Self::redeem_token);
        self.add_unary(&mut routes, Self::ack_bundle);
        self.add_unary(&mut routes, Self::attest);
        self.add_unary(&mut routes, Self::issue_x509_svid);
        self.add_unary(&mut routes, Self::issue_jwt_svid);
        self.add_unary(&mut routes, Self::get_trust_document);
        self.add_unary(&mut routes, Self::who_am_i);
        routes
    }

    fn add_unary<Q, F>(&self, routes: &mut Routes, handler: fn(Self, Request<Q>) -> F)
    where
        Q: Rpc + prost::Message + Default + 'static,
        F: Future<Output = Result<Response<Q::Response>, Status>> + Send + 'static,
    {
        let node = self.clone();
        let handler = service_fn(move |request| handler(node.clone(), request));
        let service = service_fn(move |request| {
            let handler = handler.clone();
            async move { Ok::<_, Infallible>(Grpc::new(ProstCodec::default()).unary(handler, request).await) }
        });
        *routes = std::mem::take(routes).into_axum_router().route_service(Q::PATH, service).into();
    }

    async fn redeem_token(
        self,
        request: Request<ca_wire::RedeemTokenRequest>,
    ) -> Result<Response<ca_wire::Agent>, Status> {
        let key = *request.extensions().get::<SpkiHash>().expect("TLS should require a client certificate");
        let token = JoinToken::parse(&request.get_ref().token).map_err(|_| refusal("TOKEN_REJECTED"))?;
        assert!(
            types::RequestId::parse(&request.get_ref().request_id).is_some(),
            "a mutation should have a request ID"
        );
        if !self.used_tokens.lock().insert(token.id) {
            return Err(refusal("TOKEN_REJECTED"));
        }
        self.enrolled.lock().insert(key);
        Ok(Response::new(ca_wire::Agent { name: "agents/dev".to_owned(), ..ca_wire::Agent::default() }))
    }

    async fn watch(
        self,
        request: Request<ca_wire::WatchRequest>,
    ) -> Result<Response<BoxStream<'static, Result<ca_wire::WatchResponse, Status>>>, Status> {
        self.caller(&request)?;
        let states =
            futures::stream::unfold((self.clone(), self.cluster.changes()), |(node, mut changes)| async move {
                changes.changed().await.ok()?;
                Some((futures::stream::iter(split_snapshot(node.state()).into_iter().map(Ok)), (node, changes)))
            });
        Ok(Response::new(states.flatten().boxed()))
    }

    async fn ack_bundle(
        self,
        request: Request<ca_wire::AckBundleRequest>,
    ) -> Result<Response<ca_wire::AckBundleResponse>, Status> {
        self.caller(&request)?;
        assert!(
            types::RequestId::parse(&request.get_ref().request_id).is_some(),
            "a mutation should have a request ID"
        );
        let progress =
            BundleProgress { sequence: request.get_ref().sequence, replaced: !request.get_ref().replacement_pending };
        self.cluster.acknowledge(progress).await.expect("acknowledge should succeed");
        Ok(Response::new(ca_wire::AckBundleResponse {}))
    }

    async fn attest(self, request: Request<ca_wire::AttestRequest>) -> Result<Response<ca_wire::Agent>, Status> {
        let key = *request.extensions().get::<SpkiHash>().expect("TLS should require a client certificate");
        if request.get_ref().token != self.evidence() {
            return Err(refusal("TOKEN_REJECTED"));
        }
        self.enrolled.lock().insert(key);
        Ok(Response::new(ca_wire::Agent { name: "agents/dev".to_owned(), ..ca_wire::Agent::default() }))
    }

    async fn issue_x509_svid(
        self,
        request: Request<ca_wire::IssueX509SvidRequest>,
    ) -> Result<Response<ca_wire::IssueX509SvidResponse>, Status> {
        self.caller(&request)?;
        let ca_wire::IssueX509SvidRequest { entry, csr, variables: values } = request.into_inner();
        let issued = self.cluster.issue_x509(&workload(entry, values), csr).await;
        let issued = issued.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(ca_wire::IssueX509SvidResponse {
            chain: issued.chain,
            expire_time: timestamp(issued.expires),
            ..ca_wire::IssueX509SvidResponse::default()
        }))
    }

    async fn issue_jwt_svid(
        self,
        request: Request<ca_wire::IssueJwtSvidRequest>,
    ) -> Result<Response<ca_wire::IssueJwtSvidResponse>, Status> {
        self.caller(&request)?;
        let ca_wire::IssueJwtSvidRequest { entry, audience, variables: values } = request.into_inner();
        let issued = self.cluster.issue_jwt(&workload(entry, values), &audience).await;
        let issued = issued.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let expire_time = timestamp(issued.expires);
        Ok(Response::new(ca_wire::IssueJwtSvidResponse { token: issued.token, expire_time, ..Default::default() }))
    }

    async fn get_trust_document(
        self,
        _request: Request<wire::GetTrustDocumentRequest>,
    ) -> Result<Response<wire::TrustDocument>, Status> {
        let mut remaining = self.sealed_responses.lock();
        if *remaining > 0 {
            *remaining -= 1;
            return Err(refusal("SEALED"));
        }
        let statement = TrustStatement {
            cluster_id: ClusterId([7; 16]),
            generation: 0,
            sequence: 1,
            nodes: vec![TrustedNode {
                node: NodeId(1),
                spki: self.identity.spki(),
                api_address: self.address.clone(),
                site: String::new(),
            }],
            trust_domain: self.cluster.trust_domain(),
            x509_authorities: self.cluster.bundle().roots,
        };
        Ok(Response::new(sign(&statement, &self.key.lock())))
    }

    async fn who_am_i(self, request: Request<wire::WhoAmIRequest>) -> Result<Response<wire::WhoAmIResponse>, Status> {
        self.caller(&request)?;
        let mut controls = self.controls.lock();
        if let Some(reason) = controls.next_refusal.take() {
            return Err(refusal(reason));
        }
        let principal = "agents/dev".to_owned();
        let mut response = Response::new(wire::WhoAmIResponse { principal, ..wire::WhoAmIResponse::default() });
        if let Some(millis) = controls.backoff_ms {
            response.metadata_mut().insert(BACKOFF_MS_HEADER, millis.into());
        }
        Ok(response)
    }
}

/// A TLS connection that exposes the hash of the client's public key.
struct Connection(TlsStream<TcpStream>, Arc<Mutex<Controls>>);

impl Connected for Connection {
    type ConnectInfo = SpkiHash;

    fn connect_info(&self) -> SpkiHash {
        peer_spki_hash(self.0.get_ref().1).expect("TLS should require a client certificate")
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        if self.1.lock().has_crashed {
            return Poll::Ready(Err(std::io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.0).poll_read(cx, out)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Splits a snapshot into one message per entry, as the cluster splits large snapshots.
fn split_snapshot(mut state: ca_wire::WatchResponse) -> Vec<ca_wire::WatchResponse> {
    let entries = std::mem::take(&mut state.entries).into_iter();
    let entries =
        entries.map(|entry| ca_wire::WatchResponse { entries: vec![entry], has_more: true, ..Default::default() });
    entries.chain([state]).collect()
}

fn jwt_points(keys: &[ca::JwtKey]) -> Vec<Vec<u8>> {
    let point = |key: &ca::JwtKey| if let PublicKey::P256(point) = &key.key { Some(point.clone()) } else { None };
    keys.iter().filter_map(point).collect()
}
