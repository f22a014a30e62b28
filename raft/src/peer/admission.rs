//! Admission checks for peer requests. Each request names its cluster, sender and recipient, and the sender's key must
//! match the key that the membership lists for its ID.
//!
//! The TLS handshake has already verified possession of the key, and stored its hash in [`PeerInfo`].

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::{Request, Response, Status};
use types::{ClusterId, NodeId};

use super::auth::{PeerAuthenticator, has_valid_proof, insert_proof};
use super::{PeerInfo, PeerTrustFn};
use crate::cipher::LocalNode;
use crate::type_config::TypeConfig;

/// gRPC metadata keys.
const CLUSTER: &str = "chancery-cluster";
const FROM: &str = "chancery-from";
const TO: &str = "chancery-to";
/// Minimum interval between log messages about unknown callers.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// Receiver for openraft's metrics, which contain the current membership.
pub(crate) type MetricsReceiver =
    <<<TypeConfig as openraft::RaftTypeConfig>::AsyncRuntime as openraft::AsyncRuntime>::Watch as openraft::async_runtime::Watch>::Receiver<RaftMetrics<TypeConfig>>;

/// Authenticates incoming peer requests.
#[derive(Clone)]
pub(crate) struct PeerAdmission {
    local_node: LocalNode,
    metrics: MetricsReceiver,
    trust: PeerTrustFn,
    authenticator: Arc<dyn PeerAuthenticator>,
    /// When an unknown caller was last logged. Such callers may retry many times per second.
    last_warning: Arc<Mutex<Option<Instant>>>,
}

impl PeerAdmission {
    pub(crate) fn new(
        local_node: LocalNode,
        metrics: MetricsReceiver,
        trust: PeerTrustFn,
        authenticator: Arc<dyn PeerAuthenticator>,
    ) -> Self {
        Self { local_node, metrics, trust, authenticator, last_warning: Arc::default() }
    }

    /// Authenticates a request and returns the ID of the calling node.
    pub(crate) fn admit<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let peer = request
            .extensions()
            .get::<PeerInfo>()
            .ok_or_else(|| Status::unauthenticated("the connection has no authenticated key"))?;
        let NodeId(from) = check_peer_headers(request, self.local_node.cluster, self.local_node.node)?;
        let expected_spki = {
            let metrics = self.metrics.borrow_watched();
            metrics.membership_config.membership().get_node(&from).map(|member| member.spki)
        };
        let is_known = match expected_spki {
            Some(spki) => spki == peer.spki,
            None => (self.trust)(NodeId(from), &peer.spki),
        };
        if is_known && has_valid_proof(request.metadata().as_ref(), &*self.authenticator, NodeId(from)) {
            return Ok(NodeId(from));
        }
        if is_known {
            tracing::warn!(peer = %peer.address, claims = from, "refused a peer request: the node key is valid but the root key proof is missing or invalid");
            return Err(Status::permission_denied("missing or invalid root key proof"));
        }
        if self.should_warn() {
            tracing::warn!(peer = %peer.address, spki = %peer.spki, claims = from, "refused a peer request: no known node has this id and key");
        }
        Err(Status::permission_denied("no node with this id has this key"))
    }

    fn should_warn(&self) -> bool {
        let mut last_warning = self.last_warning.lock();
        let now = Instant::now();
        let is_due = last_warning.is_none_or(|last| now.duration_since(last) >= WARN_INTERVAL);
        if is_due {
            *last_warning = Some(now);
        }
        is_due
    }
}

impl PeerAdmission {
    /// Builds a response to node `to` that includes this node's root key proof.
    pub(crate) fn respond<T>(&self, to: NodeId, message: T) -> Response<T> {
        let mut response = Response::new(message);
        insert_proof(response.metadata_mut().as_mut(), &*self.authenticator, to);
        response
    }
}

/// Builds a request to node `to` with the cluster, sender and recipient in its metadata.
pub(crate) fn peer_request<T>(local_node: &LocalNode, to: NodeId, message: T) -> Request<T> {
    let mut request = Request::new(message);
    PeerHeaders { cluster: local_node.cluster, from: local_node.node, to }.write(request.metadata_mut());
    request
}

/// The cluster, sender and recipient that every peer request carries in its metadata. Clients of the server's own peer
/// services use this as an interceptor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerHeaders {
    /// The cluster that both nodes belong to.
    pub cluster: ClusterId,
    /// The calling node.
    pub from: NodeId,
    /// The intended recipient.
    pub to: NodeId,
}

impl PeerHeaders {
    fn write(self, metadata: &mut MetadataMap) {
        // Hexadecimal and decimal digits are always valid metadata.
        let mut insert = |key: &'static str, value: String| {
            if let Ok(value) = value.parse() {
                metadata.insert(key, value);
            }
        };
        insert(CLUSTER, self.cluster.to_hex());
        insert(FROM, self.from.0.to_string());
        insert(TO, self.to.0.to_string());
    }
}

impl Interceptor for PeerHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.write(request.metadata_mut());
        Ok(request)
    }
}

/// Checks that a request is addressed to this cluster and node, and returns the claimed sender. The caller must still
/// verify the sender's key.
///
/// # Errors
/// Fails if the metadata is missing or malformed, or names another cluster or node.
pub fn check_peer_headers<T>(request: &Request<T>, cluster: ClusterId, own_id: NodeId) -> Result<NodeId, Status> {
    if metadata_str(request, CLUSTER)? != cluster.to_hex() {
        return Err(Status::permission_denied("this node belongs to another cluster"));
    }
    if metadata_u64(request, TO)? != own_id.0 {
        return Err(Status::permission_denied(format!("wrong recipient: this is {own_id}")));
    }
    metadata_u64(request, FROM).map(NodeId)
}

fn metadata_str<'r, T>(request: &'r Request<T>, key: &'static str) -> Result<&'r str, Status> {
    let value = request.metadata().get(key).and_then(|value| value.to_str().ok());
    value.ok_or_else(|| Status::invalid_argument(format!("`{key}` is missing from the request metadata")))
}

fn metadata_u64<T>(request: &Request<T>, key: &'static str) -> Result<u64, Status> {
    let value = metadata_str(request, key)?.parse().ok();
    value.ok_or_else(|| Status::invalid_argument(format!("`{key}` is not a valid node id")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_for_other_node_or_cluster_is_refused() {
        let cluster = ClusterId([1; 16]);
        let one = NodeId(1);
        let two = NodeId(2);
        let check = |headers: PeerHeaders| {
            let mut headers = headers;
            headers
                .call(Request::new(()))
                .map(|request| check_peer_headers(&request, cluster, two).map_err(|status| status.code()))
        };
        let headers = PeerHeaders { cluster, from: one, to: two };
        assert_eq!(check(headers).ok(), Some(Ok(one)));
        for wrong in [PeerHeaders { cluster: ClusterId([2; 16]), ..headers }, PeerHeaders { to: one, ..headers }] {
            assert_eq!(check(wrong).ok(), Some(Err(tonic::Code::PermissionDenied)), "{wrong:?}");
        }
        let without_headers = check_peer_headers(&Request::new(()), cluster, two).map_err(|status| status.code());
        assert_eq!(without_headers, Err(tonic::Code::InvalidArgument));
    }
}
