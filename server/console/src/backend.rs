//! What the console needs from the node that serves it.

use std::net::SocketAddr;

use futures::future::BoxFuture;
use prost::Message;
use proto::access::v1::LoginOption;
use proto::rpc::Rpc;
use types::{Action, Reason, Refusal, SpkiHash, Time};

/// The node that serves the console.
pub trait Backend: Send + Sync {
    /// Describes the cluster. The console makes no other call for a request unless this one succeeds.
    ///
    /// # Errors
    /// Fails if the node is sealed or without a quorum, or with [`Reason::PreconditionFailed`] if the cluster
    /// version is too old for the console.
    fn cluster(&self) -> Result<ClusterInfo, Refusal>;

    /// Returns the current time.
    fn now(&self) -> Time;

    /// Calls a unary API operation, and returns its encoded response.
    fn call<'a>(&'a self, call: Call<'a>) -> BoxFuture<'a, Result<Vec<u8>, Refusal>>;

    /// Sends an HTTPS request to an identity provider, and returns the body of a successful response.
    ///
    /// Unauthenticated clients cause these requests and see their errors. The implementation must therefore limit their
    /// rate and their targets, and must not return the details of a failure.
    fn call_provider<'a>(&'a self, request: ProviderRequest<'a>) -> BoxFuture<'a, Result<Vec<u8>, Refusal>>;
}

/// The public facts about a cluster that a login needs.
#[derive(Clone, Debug)]
pub struct ClusterInfo {
    /// The hash of the cluster key.
    pub key_hash: SpkiHash,
    /// The identity providers that allow logins.
    pub providers: Vec<LoginOption>,
}

/// A call of an API operation.
pub struct Call<'a> {
    /// The operation.
    pub action: Action,
    /// The encoded request message.
    pub request: &'a [u8],
    /// The session's bearer token. `None` for a login.
    pub token: Option<&'a str>,
    /// The browser's address.
    pub source: Option<SocketAddr>,
}

/// An HTTPS request to an identity provider.
pub struct ProviderRequest<'a> {
    /// The identity provider, with the CAs that authenticate it.
    pub provider: &'a LoginOption,
    /// The URL, which may come from the identity provider's discovery document.
    pub url: &'a str,
    /// The form to post. If `None`, the request is a GET.
    pub form: Option<&'a str>,
    /// The address of the browser that caused the request.
    pub source: Option<SocketAddr>,
}

/// Calls the operation that takes `request`.
pub(crate) async fn call<Q: Rpc + Message>(
    backend: &dyn Backend,
    token: Option<&str>,
    source: Option<SocketAddr>,
    request: Q,
) -> Result<Q::Response, Refusal> {
    let action = const { Action::of_rpc(Q::PATH) };
    let request = request.encode_to_vec();
    let response = backend.call(Call { action, request: &request, token, source }).await?;
    Q::Response::decode(response.as_slice())
        .map_err(|_| Refusal::new(Reason::Internal, format!("cannot decode the response of {}", action.as_str())))
}
