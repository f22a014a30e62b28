//! One request to the Vault-compatible API, and the native calls that it makes.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use kernel::node::Node;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::operation::{FindOperation, invoke};
use prost::Message;
use proto::cluster::v1::{WhoAmIRequest, WhoAmIResponse};
use types::{Action, CertificateIssuerName, Refusal};

use crate::fields::Fields;

/// Returns the CRL of one version of an issuer, as PEM if the last argument is true, and otherwise as DER.
pub type ReadCrl =
    fn(Arc<Node>, CertificateIssuerName, u32, bool) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, Refusal>> + Send>>;

/// What a request does. Vault treats PUT and POST alike.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Method {
    /// GET or HEAD.
    Read,
    /// LIST, or GET with `?list=true`.
    List,
    /// POST or PUT.
    Write,
    /// DELETE.
    Delete,
}

/// A decoded request.
pub(crate) struct Call<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) method: Method,
    /// The members of the body, or the query parameters of a read. Those that no handler takes cause a warning.
    pub(crate) fields: Fields,
    /// The request's token. Without one, the caller is anonymous even if it has a client certificate.
    pub(crate) context: RequestContext,
    /// The connection's client certificate, without the token.
    pub(crate) connection: Credentials,
    /// Sent with a successful response.
    pub(crate) warnings: Vec<String>,
    /// Whether a native operation was called, which authenticated, limited and audited the request.
    pub(crate) has_invoked: AtomicBool,
    pub(crate) find_operation: FindOperation,
    pub(crate) read_crl: ReadCrl,
}

impl Call<'_> {
    /// Calls the native operation `action` with the request's token. `O` must be its response message.
    pub(crate) async fn invoke<O: Message + Default>(
        &self,
        action: Action,
        request: impl Message,
    ) -> Result<O, Refusal> {
        self.invoke_as(self.context.clone(), action, request).await
    }

    /// Like [`Self::invoke`], with other credentials.
    pub(crate) async fn invoke_as<O: Message + Default>(
        &self,
        context: RequestContext,
        action: Action,
        request: impl Message,
    ) -> Result<O, Refusal> {
        self.has_invoked.store(true, Ordering::Relaxed);
        invoke((self.node, self.find_operation), context, action, request).await
    }

    /// Checks that the request has a valid token, which counts toward the caller's rate limit.
    pub(crate) async fn check_token(&self) -> Result<(), Refusal> {
        self.invoke::<WhoAmIResponse>(Action::WhoAmI, WhoAmIRequest {}).await.map(drop)
    }

    /// Returns this node's state. Nothing from it may reach the client before a native call has authorized that.
    pub(crate) fn state(&self) -> Result<StateView, Refusal> {
        Ok(self.node.unsealed()?.state())
    }

    /// Adds a warning to the response, unless it already has the same one.
    pub(crate) fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }
}

/// Returns the context for a request's token, which is in `X-Vault-Token` or else in `Authorization`.
pub(crate) fn token_context(connection: &Credentials, headers: &HeaderMap) -> RequestContext {
    let mut native = HeaderMap::new();
    let token = headers.get("x-vault-token").filter(|token| !token.is_empty());
    let bearer = token.and_then(|token| HeaderValue::from_bytes(&[b"Bearer ", token.as_bytes()].concat()).ok());
    if let Some(value) = bearer.or_else(|| headers.get(AUTHORIZATION).cloned()) {
        native.insert(AUTHORIZATION, value);
    }
    if let Some(value) = headers.get("traceparent") {
        native.insert("traceparent", value.clone());
    }
    let mut credentials = connection.clone().with_bearer(&native);
    if credentials.bearer.is_none() {
        // A browser would attach its client certificate to a request from any site.
        credentials = Credentials { source: connection.source, ..Credentials::anonymous(connection.front_end) };
    }
    RequestContext::new(credentials, &native)
}
