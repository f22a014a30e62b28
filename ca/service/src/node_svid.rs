//! X.509-SVIDs for nodes. A voter signs its own; a node without an active CA asks a voter that has one.

use std::time::Duration;

use ca::{NodeSigningRequest, RequestedKey, SPIFFE_SERVER_NAME, Serial};
use kernel::common::errors::internal;
use kernel::node::authority::{signing_nodes, with_issuer};
use kernel::node::serving::SubjectAltNames;
use kernel::node::unsealed::UnsealedNode;
use proto::member::v1::{SignNodeSvidRequest, SignNodeSvidResponse};
use types::{NodeId, Reason, Refusal};

use crate::limits::SVID_TTL_DEFAULT;

/// How long to wait for one voter before asking the next.
const SIGN_TIMEOUT: Duration = Duration::from_secs(1);

/// Signs an SVID for `node` with this node's CA. The key must be that node's identity key, and the names come from the
/// cluster state, so a node cannot obtain a certificate for anything else.
///
/// # Errors
/// Fails if this node has no lease or no active CA, or the CSR is not for the identity key of `node`.
pub async fn sign(
    unsealed: &UnsealedNode,
    node: NodeId,
    request: &SignNodeSvidRequest,
) -> Result<SignNodeSvidResponse, Refusal> {
    if unsealed.state().index() < request.min_index {
        unsealed.raft.await_applied(request.min_index, SIGN_TIMEOUT).await.map_err(internal)?;
    }
    unsealed.check_serving()?;
    let state = unsealed.state();
    let key = RequestedKey::from_csr(&request.csr)?;
    if state.node(node).is_none_or(|row| row.info.spki != ca::spki_hash(key.spki_der())) {
        return Err(Refusal::new(Reason::PermissionDenied, "the CSR is not for the calling node's identity key"));
    }
    let trust_domain = state.trust_domain().ok_or_else(|| internal("the cluster is not initialized"))?;
    let mut names = SubjectAltNames::for_node(&state, node);
    let spiffe_id = if request.bundle_endpoint {
        ca::endpoint_id(trust_domain)
    } else {
        names.add(SPIFFE_SERVER_NAME);
        ca::server_id(trust_domain)
    };
    let spiffe_id = spiffe_id.map_err(internal)?;
    with_issuer(unsealed, &state, |issuer, now| {
        let issued = issuer.issue_node(&NodeSigningRequest {
            node,
            key: &key,
            dns_names: &names.dns,
            addresses: &names.addresses,
            spiffe_id: Some(&spiffe_id),
            ttl: SVID_TTL_DEFAULT,
            serial: Serial::from_random(crypto::entropy::array()),
            now,
        })?;
        Ok(SignNodeSvidResponse { certificate: issued.certificate.into_der(), authority: issuer.key().0.to_vec() })
    })
}

/// Obtains an SVID for this node from the first node that can sign one.
///
/// # Errors
/// Returns the last signer's error, or [`Reason::NoAuthority`] if no node has an active CA.
pub(crate) async fn obtain(
    unsealed: &UnsealedNode,
    request: SignNodeSvidRequest,
) -> Result<SignNodeSvidResponse, Refusal> {
    let mut result = Err(Refusal::new(Reason::NoAuthority, "no node has an active CA"));
    for signer in signing_nodes(unsealed) {
        result = match signer == unsealed.node {
            true => sign(unsealed, unsealed.node, &request).await,
            false => request_from_peer(unsealed, signer, request.clone()).await,
        };
        if result.is_ok() {
            break;
        }
    }
    result
}

async fn request_from_peer(
    unsealed: &UnsealedNode,
    signer: NodeId,
    request: SignNodeSvidRequest,
) -> Result<SignNodeSvidResponse, Refusal> {
    let failed = |reason: &str| Refusal::new(Reason::NoAuthority, format!("{signer} did not sign: {reason}"));
    match tokio::time::timeout(SIGN_TIMEOUT, unsealed.peer_client(signer)?.sign_node_svid(request)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(failed(status.message())),
        Err(_) => Err(failed("timeout")),
    }
}
