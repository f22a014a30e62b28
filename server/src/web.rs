//! The web port: this trust domain's bundle for other trust domains (SPIFFE Federation §5), and the keys of its tokens for relying parties that know
//! OpenID Connect and nothing of SPIFFE (Discovery 1.0). All of it is public, and nobody is asked who they are (§5.2).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State as Shared;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use ca::Bundle;
use futures::StreamExt;
use serde_json::json;
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;
use types::Action;
use types::limits::WEB_CONNECTION_LIFE;

use crate::lease::Clocks;
use crate::net::{self, ApiStream};
use crate::node::Node;
use crate::run::RunError;

const HTTP_1: &[u8] = b"http/1.1";

/// Serves until the node stops.
///
/// # Errors
/// If TLS cannot be set up or the listener fails.
pub(crate) async fn serve(listener: TcpListener, node: Arc<Node>) -> Result<(), RunError> {
    let slot = Arc::clone(&node.web_certificate);
    let tls = chancery_client::https::server_config(slot);
    let mut tls = tls.map_err(|error| RunError::Setup(error.to_string()))?;
    tls.alpn_protocols = vec![HTTP_1.to_vec()];
    let address = listener.local_addr()?;
    let incoming = net::incoming(listener, Arc::new(tls), &node.limiters.web, &node.supervisor);
    let connections = Connections { incoming, address };
    let stopped = node.stop.clone().cancelled_owned();
    Ok(axum::serve(connections, routes(&node)).with_graceful_shutdown(stopped).await?)
}

/// Where the issuer has a path, discovery stands below it.
fn routes(node: &Arc<Node>) -> Router {
    let issuer = node.config.web.issuer.as_deref().unwrap_or_default();
    let path = issuer.splitn(4, '/').nth(3).map(|path| format!("/{path}")).unwrap_or_default();
    Router::new()
        .route("/bundle", get(bundle))
        .route(&format!("{path}/.well-known/openid-configuration"), get(discovery))
        .route(&format!("{path}/keys"), get(keys))
        .with_state(Arc::clone(node))
}

/// The SPIFFE bundle document.
async fn bundle(Shared(node): Shared<Arc<Node>>) -> Response {
    answer(&node, |bundle| bundle.to_json().ok())
}

/// The keys that sign tokens, as any relying party reads them.
async fn keys(Shared(node): Shared<Arc<Node>>) -> Response {
    answer(&node, |bundle| Some(bundle.signers_json()))
}

/// What OpenID Connect asks of every issuer (Discovery 1.0 §3). There is nowhere to log in: workloads get their tokens from their agent.
async fn discovery(Shared(node): Shared<Arc<Node>>) -> Response {
    let Some(issuer) = &node.config.web.issuer else {
        return (StatusCode::NOT_FOUND, "no issuer is configured here\n").into_response();
    };
    let document = json!({
        "issuer": issuer,
        "jwks_uri": format!("{issuer}/keys"),
        "authorization_endpoint": "",
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    });
    as_json(document.to_string())
}

/// From the state of a node that is in touch with the others: one that is cut off does not know what has been taken from the bundle.
fn answer(node: &Node, write: impl FnOnce(&Bundle) -> Option<String>) -> Response {
    // Not `Node::ready`: this writes nothing, so it continues when the audit log cannot be written.
    let core = node.serving(Action::GetBundle).ok().filter(|core| core.lease.check(Clocks::now()).is_ok());
    let bundle = core.and_then(|core| core.state().bundle());
    match bundle.as_ref().and_then(write) {
        Some(document) => as_json(document),
        None => (StatusCode::SERVICE_UNAVAILABLE, "this node cannot say now what is to be believed: ask another\n")
            .into_response(),
    }
}

fn as_json(document: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], document).into_response()
}

/// Connections whose handshake is done, as axum takes them.
struct Connections {
    incoming: ReceiverStream<io::Result<ApiStream>>,
    address: SocketAddr,
}

impl axum::serve::Listener for Connections {
    type Io = ApiStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (ApiStream, SocketAddr) {
        loop {
            match self.incoming.next().await {
                Some(Ok(stream)) => return (stream.lasting(WEB_CONNECTION_LIFE.to_std()), self.address),
                Some(Err(_)) => {}
                // The node stops, and whoever serves is told so.
                None => std::future::pending().await,
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
