//! Calls native operations with the credentials of one request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use http::HeaderMap;
use kernel::http::HttpApi;
use kernel::node::Node;
use kernel::node::unsealed::{StateView, expiry_time};
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::bearer::Bearer;
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::operation::FindOperation;
use prost::Message;
use proto::cluster::v1::WhoAmIRequest;
use proto::rpc::Rpc;
use types::{Action, CertificateIssuerName, Reason, Refusal, Time};

/// Returns the CRL of one version of an issuer, as PEM if the last argument is true, and otherwise as DER.
pub type ReadCrl = fn(Arc<Node>, CertificateIssuerName, u32, bool) -> BoxFuture<'static, Result<Vec<u8>, Refusal>>;

/// A node as a translator sees it.
pub struct Gateway {
    pub(crate) http: HttpApi,
    find_operation: FindOperation,
    pub(crate) read_crl: ReadCrl,
}

/// The caller of one request. The pipeline authenticates, authorizes, limits and audits each of its native calls.
pub struct Client<'a> {
    pub(crate) gateway: &'a Gateway,
    pub(crate) context: RequestContext,
    /// The connection's address and client certificate, without a token.
    pub(crate) connection: Credentials,
    has_invoked: AtomicBool,
}

impl Gateway {
    /// Wraps the node of a listener. The two functions come from the features.
    pub fn new(http: HttpApi, find_operation: FindOperation, read_crl: ReadCrl) -> Self {
        Self { http, find_operation, read_crl }
    }

    /// Returns a client with `credentials`. Of the request's `headers`, it reads only the trace context.
    pub(crate) fn client(&self, connection: Credentials, credentials: Credentials, headers: &HeaderMap) -> Client<'_> {
        let mut native = HeaderMap::new();
        if let Some(value) = headers.get("traceparent") {
            native.insert("traceparent", value.clone());
        }
        let context = RequestContext::new(credentials, &native);
        Client { gateway: self, context, connection, has_invoked: AtomicBool::new(false) }
    }
}

impl Client<'_> {
    /// Calls the native operation that takes `request`.
    pub async fn invoke<Q: Rpc + Message>(&self, request: Q) -> Result<Q::Response, Refusal> {
        let operation = (self.gateway.find_operation)(const { Action::of_rpc(Q::PATH) }.as_str());
        let operation = operation.ok_or_else(|| Refusal::new(Reason::Internal, "the action has no RPC"))?;
        self.has_invoked.store(true, Ordering::Relaxed);
        let call = operation.call(self.node(), self.context.clone(), &request.encode_to_vec());
        drop(request);
        Ok(call.await?.decode()?.message)
    }

    /// Authenticates, limits and audits the request, unless a native call already has. Call it before reporting an
    /// error, which only a known caller may learn.
    ///
    /// # Errors
    /// Fails if the credential is not valid, or the caller is over its rate limit.
    pub async fn authenticate(&self) -> Result<(), Refusal> {
        if !self.has_invoked.load(Ordering::Relaxed) {
            Box::pin(self.invoke(WhoAmIRequest {})).await?;
        }
        Ok(())
    }

    /// Makes later calls with a bearer token.
    pub fn use_token(&mut self, token: &str) {
        self.context.credentials = self.token_credentials(token);
    }

    /// Returns the time against which credentials expire.
    pub fn now(&self) -> Result<Time, Refusal> {
        Ok(expiry_time(&*self.state()?))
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

    /// Catches up with the leader. Only an authenticated caller may cause this.
    pub(crate) async fn fresh_state(&self) -> Result<StateView, Refusal> {
        Box::pin(self.node().unsealed()?.fresh_state()).await
    }
}

/// Returns the credentials of a client that has only the address of `connection`.
pub(crate) fn anonymous(connection: &Credentials) -> Credentials {
    Credentials { source: connection.source, ..Credentials::anonymous(connection.front_end) }
}
