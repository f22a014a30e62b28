//! Calls native operations with the credentials of one request.

mod hypothetical;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use ca::pki::OcspError;
use futures::future::BoxFuture;
use http::HeaderMap;
use http::request::Parts;
use kernel::common::clock;
use kernel::http::HttpApi;
use kernel::node::Node;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::bearer::Bearer;
use kernel::pipeline::budget::BatchCharge;
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::operation::FindOperation;
use kernel::pipeline::refused_request;
use kernel::pipeline::route::Route;
use kernel::pipeline::target::Target;
use prost::Message;
use proto::rpc::Rpc;
use types::{Action, CertificateIssuerName, Moment, Reason, Refusal, Time};

pub use self::hypothetical::GatewayFactory;
use self::hypothetical::HypotheticalCaller;

/// The size of a file, and its chunks.
pub type Download = (usize, Box<dyn Iterator<Item = std::io::Result<Bytes>> + Send>);

/// Returns the CRL of one version of an issuer, or of all, as PEM if the last argument is true.
pub type ReadCrl =
    for<'a> fn(&'a Node, &'a CertificateIssuerName, Option<u32>, bool) -> BoxFuture<'a, Result<Download, Refusal>>;

/// Answers an OCSP request from an address.
pub type ReadOcsp = for<'a> fn(
    &'a Node,
    &'a CertificateIssuerName,
    Option<SocketAddr>,
    &'a [u8],
) -> BoxFuture<'a, Result<Bytes, OcspError>>;

/// A node as a translator sees it.
pub struct Gateway {
    pub(crate) http: HttpApi,
    find_operation: FindOperation,
    pub(crate) read_crl: ReadCrl,
    pub(crate) read_ocsp: ReadOcsp,
}

/// Serves one request in another product's protocol.
pub type Translate = for<'a> fn(&'a mut Client, &'a Parts, Body) -> BoxFuture<'a, Response>;

/// The caller of one request. The pipeline authenticates, authorizes, limits and audits each of its native calls.
pub struct Client {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) context: RequestContext,
    /// The connection's address and client certificate, and the request's route, without a token.
    pub(crate) connection: Credentials,
    /// Whether the request has reached the pipeline.
    pub(crate) has_invoked: AtomicBool,
    /// Whether the latest call failed, so that its audit record explains the request's error.
    has_failed: AtomicBool,
    /// See [`Route::is_indirect`].
    pub(crate) is_indirect: AtomicBool,
    /// See [`Route::batch`].
    pub(crate) batch: OnceLock<Arc<BatchCharge>>,
    /// Set if the request is only evaluated.
    pub(crate) hypothetical: Option<Box<HypotheticalCaller>>,
    /// See [`crate::lookup::Lookup::hides_vault_path`].
    pub(crate) hides_vault_path: AtomicBool,
    /// Whether an encryption is creating its key, which Vault's policies call `create` instead of `update`.
    pub(crate) is_upsert: AtomicBool,
}

impl Gateway {
    /// Wraps the node of a listener. The functions come from the features.
    pub fn new(http: HttpApi, find_operation: FindOperation, read_crl: ReadCrl, read_ocsp: ReadOcsp) -> Self {
        Self { http, find_operation, read_crl, read_ocsp }
    }

    /// Passes every request to `translate`, with the client that `identify` creates. If it refuses a request that has
    /// no audit record, writes one.
    pub(crate) fn into_router(self, identify: fn(Arc<Self>, &Parts) -> Client, translate: Translate) -> Router {
        let serve = move |State(gateway): State<Arc<Self>>, request: Request| async move {
            let (head, body) = request.into_parts();
            let mut client = identify(gateway, &head);
            let response = translate(&mut client, &head, body).await;
            if response.status().is_client_error() && !client.has_invoked.load(Ordering::Relaxed) {
                refused_request::record_public(client.node(), &client.context.credentials, Reason::InvalidArgument)
                    .await;
            }
            response
        };
        Router::new().fallback(serve).with_state(Arc::new(self))
    }

    /// Returns a client with `credentials`. Of the request's `headers`, it reads only the trace context.
    pub(crate) fn client(
        self: Arc<Self>,
        connection: Credentials,
        credentials: Credentials,
        headers: &HeaderMap,
    ) -> Client {
        let mut native = HeaderMap::new();
        if let Some(value) = headers.get("traceparent") {
            native.insert("traceparent", value.clone());
        }
        let context = RequestContext::new(credentials, &native);
        let [has_invoked, has_failed, is_indirect, hides_vault_path, is_upsert] = [false; 5].map(AtomicBool::new);
        Client {
            gateway: self,
            context,
            connection,
            has_invoked,
            has_failed,
            is_indirect,
            batch: OnceLock::new(),
            hides_vault_path,
            is_upsert,
            hypothetical: None,
        }
    }
}

impl Client {
    /// Calls the native operation that takes `request`.
    pub async fn invoke<Q: Rpc + Message>(&self, request: Q) -> Result<Q::Response, Refusal> {
        let action = const { Action::of_rpc(Q::PATH) };
        let operation = (self.gateway.find_operation)(action.as_str());
        let operation = operation.ok_or_else(|| Refusal::new(Reason::Internal, "the action has no RPC"))?;
        if let Some(caller) = &self.hypothetical {
            let response = caller.evaluate(self, operation, action, request.encode_to_vec()).await?;
            return Ok(response.decode()?.message);
        }
        let call = operation.call(self.node(), self.start_call(), &request.encode_to_vec());
        drop(request);
        let result = call.await;
        self.has_failed.store(result.is_err(), Ordering::Relaxed);
        Ok(result?.decode()?.message)
    }

    /// Runs the `calls` of a batch with this many `items`, which budgets charge as a whole. If the result is an error,
    /// nothing is spent, so that error must not contain the result of any item.
    pub async fn run_batch<T, E>(&self, items: u64, calls: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let batch = Arc::new(BatchCharge::new(items));
        self.batch.get_or_init(|| Arc::clone(&batch));
        calls.await.inspect_err(|_| batch.refund())
    }

    /// Audits that the request is refused, unless its latest native call failed. Call it before reporting an error,
    /// which only a known caller may learn.
    ///
    /// # Errors
    /// Fails if the credential is not valid, or the caller is over its rate limit.
    pub async fn refuse(&self, reason: Reason) -> Result<(), Refusal> {
        let session = self.context.credentials.bearer.as_ref().and_then(|bearer| bearer.aws_session());
        self.record_refusal(session.map(|session| Target::Namespace(session.namespace.clone())), reason, false).await
    }

    /// Like [`Self::refuse`], with the arguments of [`refused_request::record`].
    pub(crate) async fn record_refusal(
        &self,
        target: Option<Target>,
        reason: Reason,
        is_denied: bool,
    ) -> Result<(), Refusal> {
        if self.has_failed.swap(true, Ordering::Relaxed) || self.hypothetical.is_some() {
            return Ok(());
        }
        let credentials = self.start_call().credentials;
        Box::pin(refused_request::record(self.node(), &credentials, target.as_ref(), reason, is_denied)).await
    }

    pub(crate) fn start_call(&self) -> RequestContext {
        self.has_invoked.store(true, Ordering::Relaxed);
        let mut context = self.context.clone();
        if let Some(route) = &mut context.credentials.route {
            route.is_indirect = self.is_indirect.load(Ordering::Relaxed);
            route.batch = self.batch.get().cloned();
            if self.hides_vault_path.load(Ordering::Relaxed) {
                route.vault = None;
            } else if let Some(request) = route.vault.as_mut().filter(|_| self.is_upsert.load(Ordering::Relaxed)) {
                request.operation = "create";
            }
        }
        context
    }

    /// Adds members of the request's body that name an operation or a resource to the route in its audit records.
    pub fn add_to_route<'n>(&mut self, members: impl Iterator<Item = (&'n str, &'n str)>) {
        let mut text = self.connection.route.as_ref().map_or("", Route::as_str).to_owned();
        for (position, (name, value)) in members.enumerate() {
            text.extend([if position == 0 { "?" } else { "&" }, name, "=", value]);
        }
        self.connection.route = Some(Route::new(&text));
        self.context.credentials.route.clone_from(&self.connection.route);
    }

    /// Makes later calls with a bearer token.
    pub fn use_token(&mut self, token: &str) {
        self.context.credentials = self.token_credentials(token);
    }

    /// Returns the time against which credentials expire.
    pub fn now(&self) -> Result<Moment, Refusal> {
        Ok(clock::now(&*self.state()?))
    }

    /// Returns the node's time, which it also has while it is sealed.
    pub fn node_time(&self) -> Time {
        self.node().now()
    }

    pub(crate) fn token_credentials(&self, token: &str) -> Credentials {
        Credentials { bearer: Some(Arc::new(Bearer::new(token))), ..self.connection.clone() }
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.gateway.http.node
    }

    pub(crate) fn state(&self) -> Result<StateView, Refusal> {
        Ok(self.node().unsealed()?.state())
    }

    /// Catches up with the leader. The caller must be authenticated, or the read rate limited.
    pub(crate) async fn fresh_state(&self) -> Result<StateView, Refusal> {
        Box::pin(self.node().unsealed()?.fresh_state()).await
    }
}

/// Returns the credentials of a client that has only the address and route of `connection`.
pub(crate) fn anonymous(connection: &Credentials) -> Credentials {
    Credentials {
        source: connection.source,
        route: connection.route.clone(),
        ..Credentials::anonymous(connection.front_end)
    }
}
