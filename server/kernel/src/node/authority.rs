//! Selects the authority that signs for this node: its own active one, or else another node's.

use std::sync::Arc;

use ca::{Authority, AuthorityState, IssueError};
use state::State;
use types::{NodeId, Reason, Refusal, SpkiHash, Time};

use crate::keystore::ca_keys::Issuer;
use crate::node::unsealed::UnsealedNode;

/// Returns the nodes to try for a signing request: this node if it can sign, otherwise the other nodes with an active
/// authority.
///
/// Learners have no authority, and a new voter's is not active yet. The leader comes first because it was recently
/// known to be up.
pub fn signing_nodes(unsealed: &UnsealedNode) -> Vec<NodeId> {
    let state = unsealed.state();
    if active_authority(&state, unsealed.node)
        .is_ok_and(|authority| matches!(load_issuer(unsealed, authority), Ok(Some(_))))
    {
        return vec![unsealed.node];
    }
    let can_sign = |authority: &&Authority| {
        authority.state_at(state.time()) == AuthorityState::Active && authority.node != unsealed.node
    };
    let mut nodes: Vec<NodeId> = state.authorities().filter(can_sign).map(|authority| authority.node).collect();
    let leader = unsealed.raft.leader();
    nodes.sort_unstable_by_key(|id| (Some(*id) != leader, *id));
    nodes.dedup();
    nodes
}

/// Returns the node's newest active authority that is valid now.
///
/// # Errors
/// Returns [`Reason::NoAuthority`] if it has none. Another node may have one.
pub fn active_authority(state: &State, node: NodeId) -> Result<&Authority, Refusal> {
    let own_authorities = state.authorities().filter(|authority| authority.node == node);
    own_authorities
        .filter(|authority| authority.state_at(state.time()) == AuthorityState::Active)
        .max_by_key(|authority| authority.generated)
        .ok_or_else(|| Refusal::new(Reason::NoAuthority, "this node has no active authority: try another node"))
}

/// Calls `sign` with this node's issuer and the signing time.
///
/// # Errors
/// Fails if the node has no active authority, its clock is skewed, the authority's key is not on its disk, or `sign`
/// fails.
pub fn with_issuer<T>(
    unsealed: &UnsealedNode,
    state: &State,
    sign: impl FnOnce(&Issuer, Time) -> Result<T, IssueError>,
) -> Result<T, Refusal> {
    let authority = active_authority(state, unsealed.node)?;
    let (issuer, now) =
        load_issuer(unsealed, authority).map_err(issue_error_to_refusal)?.ok_or_else(|| missing_key(&authority.key))?;
    sign(&issuer, now).map_err(issue_error_to_refusal)
}

/// Returns the SPKI hash that identifies an authority's JWT signing key on its node's disk.
pub fn jwt_key_hash(authority: &Authority) -> SpkiHash {
    ca::spki_hash(&crypto::sign::p256_spki(&authority.jwt_key))
}

/// Logs that an active authority's private key is not on this node's disk, and returns the error for the caller.
pub fn missing_key(key: &SpkiHash) -> Refusal {
    tracing::error!(%key, "a private key of an active authority is missing from this node's disk");
    Refusal::new(Reason::NoAuthority, "this node does not have its authority's private key: try another node")
}

/// Converts a failure to sign. An internal cause is logged, and not shown to the caller.
pub fn issue_error_to_refusal(error: IssueError) -> Refusal {
    match error {
        IssueError::Refused(refusal) => refusal,
        IssueError::Internal(cause) => {
            tracing::error!(%cause, "issuance failed");
            Refusal::new(Reason::Internal, "issuance failed because of an internal error: see the node's log")
        }
    }
}

/// Returns the authority's issuer and the signing time, or `None` if the key is not on this node's disk.
fn load_issuer(unsealed: &UnsealedNode, authority: &Authority) -> Result<Option<(Arc<Issuer>, Time)>, IssueError> {
    let now = unsealed.checked_time()?;
    Ok(unsealed.ca_keys.issuer(authority, now)?.map(|issuer| (issuer, now)))
}
