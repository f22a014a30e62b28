//! Tells the connection limiter which connections have a call in progress. Traffic alone does not show this, because a
//! workload's stream can be silent for hours.

use std::sync::Arc;
use std::task::{Context, Poll};

use daemon::ConnectionSlot;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::{Layer, Service};

use crate::attest::peer::Peer;
use crate::endpoints::proxy::ProxyAttestation;

/// Connection data attached to each request.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) peer: Arc<Peer>,
    pub(crate) slot: ConnectionSlot,
    pub(crate) proxy: Arc<ProxyAttestation>,
}

/// Wraps the agent's services in [`TrackCalls`].
#[derive(Clone, Debug)]
pub(crate) struct TrackCallsLayer;

/// A service wrapper that tracks the calls on a connection. The first call protects the connection from eviction by the
/// connection limiter, and every call suspends its idle timeout. Also passes the [`Peer`] and the [`ProxyAttestation`] to
/// the handler as request extensions.
#[derive(Clone, Debug)]
pub(crate) struct TrackCalls<S>(S);

impl<S> Layer<S> for TrackCallsLayer {
    type Service = TrackCalls<S>;

    fn layer(&self, inner: S) -> TrackCalls<S> {
        TrackCalls(inner)
    }
}

impl<S> Service<Request<Body>> for TrackCalls<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let call = request.extensions_mut().remove::<ConnectionInfo>().map(|ConnectionInfo { peer, slot, proxy }| {
            request.extensions_mut().insert(peer);
            request.extensions_mut().insert(proxy);
            slot.protect();
            slot.begin_call()
        });
        // The call lasts until its response body is dropped.
        let hold_call = move |frame| {
            let _call = &call;
            frame
        };
        self.0.call(request).map_ok(|response| response.map(|body| Body::new(body.map_frame(hold_call)))).boxed()
    }
}

/// Returns the process that made `request`.
pub(crate) fn request_peer<T>(request: &tonic::Request<T>) -> Result<Arc<Peer>, Status> {
    let peer = request.extensions().get::<Arc<Peer>>().map(Arc::clone);
    peer.ok_or_else(|| Status::internal("the connection has no peer process"))
}
