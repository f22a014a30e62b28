//! The client side of peer unseal. A sealed node asks its known peers for the root keys until it is unsealed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kernel::common::errors::log_internal;
use kernel::common::node_file::{Membership, read_members};
use kernel::keystore::root_key::Root;
use kernel::node::{Node, Phase};
use proto::member::v1::member_service_client::MemberServiceClient;
use proto::member::v1::{RootKeyRef, UnsealPeerRequest};
use raft::PeerHeaders;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use types::{NodeId, Reason, Refusal, RootId, limits};

use crate::key_transfer::{PeerTransfer, TransferRecipient};
use crate::lifecycle::unseal::unseal_from_peer;
use crate::peers::dial;
use crate::phase_control::PhaseControl;
use crate::seal;
use crate::seal::SealRecord;

/// The initial delay between rounds of requests. It doubles after each round.
const BACKOFF_INITIAL: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// A peer that may send the root keys. The connection is reused, because two connections with the same identity key
/// look like a cloned node.
struct Peer {
    id: NodeId,
    client: MemberServiceClient<InterceptedService<Channel, PeerHeaders>>,
}

/// Asks peers for the root keys until the node is unsealed or stopped. Does nothing if an operator sealed the node.
pub(crate) async fn request_unseal(node: Arc<Node>) {
    let Phase::Sealed(membership) = node.phase() else { return };
    let mut peers = match peers(&node, &membership) {
        Ok(peers) => peers,
        Err(refusal) => return tracing::debug!(%refusal, "cannot ask any peer for the root key"),
    };
    // A root key would not help a damaged node.
    if peers.is_empty() || node.is_damaged() {
        return;
    }
    let mut backoff = BACKOFF_INITIAL;
    let mut logged = BTreeSet::new();
    while node.local::<PhaseControl>().peer_unseal_allowed() && matches!(node.phase(), Phase::Sealed(_)) {
        for peer in &mut peers {
            match unseal_via_peer(&node, &membership, peer).await {
                Ok(()) => return tracing::info!(peer = %peer.id, "a peer unsealed this node"),
                // Log each distinct message once, because this can go on for hours.
                Err(refusal) if logged.insert(refusal.message.clone()) => {
                    tracing::info!(peer = %peer.id, error = %refusal.message, "peer unseal attempt failed");
                }
                Err(_) => {}
            }
        }
        tokio::select! {
            () = node.stop.cancelled() => return,
            () = tokio::time::sleep(backoff) => {}
        }
        backoff = backoff.saturating_mul(2).min(BACKOFF_MAX);
    }
}

/// Returns the other nodes in `members.json`, or none if this node is not listed as a voter.
fn peers(node: &Arc<Node>, membership: &Membership) -> Result<Vec<Peer>, Refusal> {
    let members = read_members(&node.data_dir).map_err(log_internal)?;
    if !members.is_voter(membership.node()) {
        return Ok(Vec::new());
    }
    let others = members.all.iter().filter(|(id, _)| **id != membership.node());
    let peer = |(id, member): (&NodeId, &raft::Member)| {
        let names = PeerHeaders { cluster: membership.cluster(), from: membership.node(), to: *id };
        Ok(Peer { id: *id, client: MemberServiceClient::with_interceptor(dial(&node.identity, member)?, names) })
    };
    others.map(peer).collect()
}

async fn unseal_via_peer(node: &Arc<Node>, membership: &Membership, peer: &mut Peer) -> Result<(), Refusal> {
    let record = seal::read(&node.data_dir)?;
    let record =
        record.ok_or_else(|| Refusal::new(Reason::UnsealFailed, "seal.json is missing from the data directory"))?;
    let recipient = TransferRecipient::generate()?;
    let names = record.root_ids();
    let staged = record.staged();
    let to_root_name = |(epoch, id): &(u32, RootId)| {
        let optional = staged == Some((*epoch, *id));
        RootKeyRef { epoch: *epoch, root_id: id.0.to_vec(), optional }
    };
    let roots = names.iter().map(to_root_name).collect();
    let mut request =
        tonic::Request::new(UnsealPeerRequest { recipient_public_key: recipient.public().to_vec(), roots });
    request.set_timeout(limits::CALL_TIMEOUT.to_std());
    let response = peer.client.unseal_peer(request).await;
    let response = response.map_err(|status| Refusal::new(Reason::NoQuorum, status.message()))?.into_inner();
    let transfer = PeerTransfer { cluster: membership.cluster(), from: peer.id, to: membership.node() };
    let mut received: Vec<Root> = Vec::new();
    for encrypted in &response.roots {
        let id = encrypted.root_id.as_slice().try_into().map(RootId);
        let id = id.map_err(|_| Refusal::new(Reason::Internal, "the root key ID is malformed"))?;
        // Accept only keys listed in our own seal.json. No other key can decrypt our log.
        if names.contains(&(encrypted.epoch, id)) {
            let aad = transfer.aad(encrypted.epoch, id);
            received.push(recipient.decrypt_with_aad(&aad, encrypted.epoch, id, &encrypted.ciphertext)?);
        }
    }
    check_complete(&record, &received)?;
    received.sort_by_key(|root| root.epoch);
    unseal_from_peer(node, received, peer.id).await
}

/// Checks that `received` contains every root key listed in seal.json. A staged key is optional.
fn check_complete(record: &SealRecord, received: &[Root]) -> Result<(), Refusal> {
    let staged = record.staged();
    let missing = record.root_ids().into_iter().find(|(epoch, id)| {
        Some((*epoch, *id)) != staged && !received.iter().any(|root| (root.epoch, root.id) == (*epoch, *id))
    });
    missing.map_or(Ok(()), |(epoch, _)| {
        let text =
            format!("the peer no longer has root key {epoch}, which this node's log needs: unseal this node manually");
        Err(Refusal::new(Reason::PreconditionFailed, text))
    })
}
