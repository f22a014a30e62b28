//! Root key proofs on peer requests and responses.
//!
//! TLS authentication alone is not enough: a node's key is stored unencrypted on its disk, and a copy of it must not
//! grant access to the cluster.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use tonic::transport::Channel;
use tonic::{Status, codegen::StdError};
use tower::Service;
use types::NodeId;

/// Name of the header that carries the proof in requests and responses.
pub const ROOT_PROOF_HEADER: &str = "chancery-root-proof";
const PROOF_HEADER_NAME: HeaderName = HeaderName::from_static(ROOT_PROOF_HEADER);
const GRPC_STATUS: &str = "grpc-status";

/// Creates and verifies the proof that nodes attach to every request and response.
pub trait PeerAuthenticator: Send + Sync {
    /// Returns this node's proof for node `to`, as visible ASCII.
    fn prove(&self, to: NodeId) -> String;
    /// Returns whether `proof` is a valid proof from node `from` to this node.
    fn verify(&self, from: NodeId, proof: &str) -> bool;
}

/// A channel to one peer that adds a proof to each request and requires one in each response.
#[derive(Clone)]
pub(crate) struct AuthenticatedChannel {
    channel: Channel,
    authenticator: Arc<dyn PeerAuthenticator>,
    to: NodeId,
}

impl AuthenticatedChannel {
    pub(super) fn new(channel: Channel, authenticator: Arc<dyn PeerAuthenticator>, to: NodeId) -> Self {
        Self { channel, authenticator, to }
    }
}

impl Service<Request<Body>> for AuthenticatedChannel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.channel.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        insert_proof(request.headers_mut(), &*self.authenticator, self.to);
        let authenticator = Arc::clone(&self.authenticator);
        let to = self.to;
        let response_future = self.channel.call(request);
        Box::pin(async move {
            let response = response_future.await?;
            // Error responses need no proof, because nothing relies on their contents.
            if response.headers().contains_key(GRPC_STATUS) || has_valid_proof(response.headers(), &*authenticator, to)
            {
                return Ok(response);
            }
            tracing::warn!(%to, "rejected a peer response: the node key is valid but the root key proof is missing or invalid");
            Err(Status::permission_denied(format!("{to} did not prove that it has the root key")).into())
        })
    }
}

/// Adds the proof for node `to` to the headers.
pub(super) fn insert_proof(headers: &mut HeaderMap, authenticator: &dyn PeerAuthenticator, to: NodeId) {
    if let Ok(mut proof) = HeaderValue::from_str(&authenticator.prove(to)) {
        proof.set_sensitive(true);
        headers.insert(PROOF_HEADER_NAME, proof);
    }
}

/// Returns whether the headers contain a valid proof from node `from`.
pub(super) fn has_valid_proof(headers: &HeaderMap, authenticator: &dyn PeerAuthenticator, from: NodeId) -> bool {
    headers
        .get(PROOF_HEADER_NAME)
        .and_then(|proof| proof.to_str().ok())
        .is_some_and(|proof| authenticator.verify(from, proof))
}
