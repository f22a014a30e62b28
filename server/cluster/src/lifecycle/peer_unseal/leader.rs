//! The leader side of peer unseal: sends the root keys to a voter that restarted recently.
//!
//! This module checks what only the leader can observe: the connection, and which node responds at the voter's address.
//! `apply` checks the conditions that depend on the replicated state. It does so for a log entry that is committed
//! before the keys are sent.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use chancery_client::Address;
use kernel::common::clock;
use kernel::keystore::root_key::Root;
use kernel::node::Node;
use kernel::node::unsealed::{StateView, UnsealedNode, no_leader};
use proto::member::v1::{EncryptedRootKey, UnsealPeerRequest, UnsealPeerResponse};
use raft::PeerInfo;
use state::{Command, KeyTransfer, PeerUnsealCommand};
use types::{Action, NodeId, Reason, Refusal, ResourceKind, RootId, limits};

use crate::key_transfer::PeerTransfer;
use crate::peers::hello;
use crate::phase_control::PhaseControl;

/// Timeout for resolving the host name in a voter's address.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the requested root keys, encrypted for the voter, if it is allowed to have them.
///
/// # Errors
/// Fails if a safety check fails or `apply` refuses the release.
pub async fn release(
    node: &Arc<Node>,
    unsealed: &Arc<UnsealedNode>,
    to: NodeId,
    peer: &PeerInfo,
    request: &UnsealPeerRequest,
) -> Result<UnsealPeerResponse, Refusal> {
    let released = match node.local::<PhaseControl>().key_transfers.begin(to) {
        Ok(_guard) => try_release(node, unsealed, to, peer, request).await,
        Err(refusal) => Err(refusal),
    };
    if let Err(refusal) = &released
        && refusal.reason != Reason::NoQuorum
    {
        // Sealed nodes retry every few seconds, and an attacker might too. Record these refusals once a minute, like
        // other authentication failures.
        let is_first = node.authn_failures.count_node(Action::ReleaseRoot, peer.address, to);
        if is_first {
            tracing::warn!(node = %to, address = %peer.address, %refusal, "refused to send the root key to a sealed node");
        }
    }
    released
}

async fn try_release(
    node: &Arc<Node>,
    unsealed: &Arc<UnsealedNode>,
    to: NodeId,
    peer: &PeerInfo,
    request: &UnsealPeerRequest,
) -> Result<UnsealPeerResponse, Refusal> {
    if !unsealed.is_leader() {
        return Err(no_leader());
    }
    let state = unsealed.fresh_state().await?;
    if !state.peer_unseal().is_some_and(|row| row.enabled) {
        return Err(Refusal::new(Reason::PreconditionFailed, "peer unseal is off in this cluster"));
    }
    check_single_connection(peer)?;
    // Validate the request before proposing the log entry, because that entry uses up an operator's one-time `seal
    // approve` grant.
    let roots = encrypt_root_keys(unsealed, to, request)?;
    let at_home = is_at_registered_address(node, unsealed, &state, to, peer).await?;
    let address = peer.address.ip().to_string();
    let release = KeyTransfer { node: to, leader: unsealed.node, address, address_verified: at_home };
    state.check_key_transfer(&release, clock::now(&state))?;
    let proposal =
        unsealed.node_proposal(unsealed.node, Command::PeerUnseal(PeerUnsealCommand::TransferRootKey(release)));
    unsealed.propose(&proposal).await.map_err(Refusal::from)?.reply?;
    // Another connection with the same identity key may have opened in the meantime.
    check_single_connection(peer)?;
    tracing::warn!(node = %to, address = %peer.address, "sent the root key to a restarted voter");
    Ok(UnsealPeerResponse { roots })
}

/// Encrypts the requested root keys for the voter. They must not be sent until the log entry that records the transfer
/// is committed.
fn encrypt_root_keys(
    unsealed: &UnsealedNode,
    to: NodeId,
    request: &UnsealPeerRequest,
) -> Result<Vec<EncryptedRootKey>, Refusal> {
    let transfer = PeerTransfer { cluster: unsealed.cluster, from: unsealed.node, to };
    let sealed =
        requested_root_keys(request, |epoch, id| unsealed.keyring.find_root_key(epoch, id))?.into_iter().map(|root| {
            let sealed = transfer.encrypt(&root, &request.recipient_public_key)?;
            Ok(EncryptedRootKey { epoch: root.epoch, root_id: root.id.0.to_vec(), ciphertext: sealed })
        });
    sealed.collect()
}

/// Fails if another connection uses the same identity key. One of them may be a stolen copy, and we cannot tell which.
fn check_single_connection(peer: &PeerInfo) -> Result<(), Refusal> {
    if peer.session.has_duplicate() {
        let text = "another open connection uses the same identity key";
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    Ok(())
}

/// Looks up the requested root keys. Fails if a required key is missing, because the voter could not unseal and would
/// keep retrying.
fn requested_root_keys(
    request: &UnsealPeerRequest,
    lookup: impl Fn(u32, RootId) -> Option<Arc<Root>>,
) -> Result<Vec<Arc<Root>>, Refusal> {
    let malformed = || Refusal::invalid("`roots` is not a valid list of root key IDs");
    if request.roots.len() > limits::ROOT_EPOCHS_MAX + 1 {
        return Err(malformed());
    }
    let mut roots = Vec::new();
    for name in &request.roots {
        let id = name.root_id.as_slice().try_into().map(RootId).map_err(|_| malformed())?;
        match lookup(name.epoch, id) {
            Some(root) => roots.push(root),
            None if name.optional => {}
            None => {
                let text = format!(
                    "the leader no longer has root key {}: unseal the node with one of its own seals",
                    name.epoch
                );
                return Err(Refusal::new(Reason::PreconditionFailed, text));
            }
        }
    }
    if roots.is_empty() { Err(malformed()) } else { Ok(roots) }
}

/// Returns whether the request comes from the voter's registered address and a sealed node with its ID responds there.
async fn is_at_registered_address(
    node: &Arc<Node>,
    unsealed: &Arc<UnsealedNode>,
    state: &StateView,
    to: NodeId,
    peer: &PeerInfo,
) -> Result<bool, Refusal> {
    let row = state.node(to).ok_or_else(|| Refusal::not_found(ResourceKind::Node, &to))?;
    if !unsealed.raft.membership().is_voter(to) {
        let text = format!("{to} is not a voter: only voters can use peer unseal");
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    let responds = match hello(node, unsealed, to).await {
        Some(response) if !response.sealed => {
            let text = format!("{to} is already unsealed at {}", row.info.peer_address);
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        Some(response) => response.node == to.0,
        None => false,
    };
    Ok(responds && resolves_to(&row.info.peer_address, peer.address.ip()).await)
}

/// Returns whether the `registered` `host:port` resolves to `ip`. For a host name, the result is only as trustworthy as
/// DNS.
async fn resolves_to(registered: &str, ip: IpAddr) -> bool {
    let Ok(address) = Address::parse(registered) else { return false };
    let host = address.host().into_owned();
    let resolved = tokio::time::timeout(DNS_TIMEOUT, tokio::net::lookup_host((host.as_str(), 0))).await;
    let Ok(Ok(mut resolved)) = resolved else { return false };
    resolved.any(|resolved| resolved.ip().to_canonical() == ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use proto::member::v1::RootKeyRef;

    use super::*;

    fn names(names: &[(u32, u8, bool)]) -> UnsealPeerRequest {
        let roots = names.iter().map(|(epoch, id, optional)| RootKeyRef {
            epoch: *epoch,
            root_id: vec![*id; 16],
            optional: *optional,
        });
        UnsealPeerRequest { recipient_public_key: vec![9; 32], roots: roots.collect() }
    }

    #[test]
    fn missing_required_root_key_fails_request() {
        let root = Arc::new(Root::generate(1).expect("locks"));
        let count_keys = |request: &UnsealPeerRequest| {
            let lookup = |epoch, _: RootId| (epoch == 1).then(|| Arc::clone(&root));
            requested_root_keys(request, lookup).map(|roots| roots.len()).map_err(|refusal| refusal.reason)
        };
        assert_eq!(count_keys(&names(&[(1, 1, false)])), Ok(1));
        assert_eq!(count_keys(&names(&[(1, 1, false), (2, 2, true)])), Ok(1), "a missing staged key is skipped");
        assert_eq!(count_keys(&names(&[(1, 1, false), (2, 2, false)])), Err(Reason::PreconditionFailed));
        assert_eq!(count_keys(&names(&[(2, 2, true)])), Err(Reason::InvalidArgument), "no requested key was found");
        assert_eq!(count_keys(&names(&[])), Err(Reason::InvalidArgument));
        let short = RootKeyRef { epoch: 1, root_id: vec![1; 15], optional: false };
        let short = UnsealPeerRequest { recipient_public_key: vec![9; 32], roots: vec![short] };
        assert_eq!(count_keys(&short), Err(Reason::InvalidArgument));
    }

    #[tokio::test]
    async fn address_match_ignores_port() {
        let matches_ip =
            async |registered: &str, ip: &str| resolves_to(registered, ip.parse().expect("valid address")).await;
        assert!(
            matches_ip("127.0.0.1:7444", "127.0.0.1").await && matches_ip("127.0.0.1:7444", "::ffff:127.0.0.1").await
        );
        assert!(matches_ip("[::1]:7444", "::1").await && matches_ip("localhost:7444", "127.0.0.1").await);
        assert!(!matches_ip("127.0.0.1:7444", "127.0.0.2").await && !matches_ip("10.0.0.1:7444", "127.0.0.1").await);
        assert!(!matches_ip("", "127.0.0.1").await && !matches_ip("no-such-host.invalid:1", "127.0.0.1").await);
    }
}
