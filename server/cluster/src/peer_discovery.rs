//! Peer discovery: nodes learned from other nodes, used until our own log catches up.
//!
//! A newly admitted node replays the log from the start, where the current leader may not be a member yet. A node that
//! was offline for a long time does not know the nodes that joined since. Without discovery, either would reject the
//! leader's calls and never catch up.
//!
//! Only node lists from a holder of the root key are trusted. Discovery merely lets a key connect to the peer port:
//! every call must still carry a root key proof (docs/spec/membership.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::is_host_and_port;
use futures::future::join_all;
use kernel::common::grpc_status;
use kernel::node::Node;
use kernel::node::peer_auth::{PeerAuthInterceptor, add_root_key_proof, has_root_key_proof};
use kernel::node::unsealed::{UnsealedNode, no_leader};
use parking_lot::Mutex;
use proto::member::v1::member_service_client::MemberServiceClient;
use proto::member::v1::{ListMembersRequest, ListMembersResponse, MemberInfo};
use raft::{Member, Members, PeerHeaders};
use tonic::Response;
use types::limits::NODES_MAX;
use types::{NodeId, Reason, Refusal, SpkiHash};

use crate::clones::CloneDetector;
use crate::peers::dial;

/// How often a node without a leader or lease queries one of its known peers.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for one query, including the connection.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum response size. A list of 16 nodes takes about 2 KB.
const RESPONSE_BYTES_MAX: usize = 64 * 1_024;

/// The peers that this node has learned about outside its Raft log.
#[derive(Debug)]
pub(crate) struct DiscoveredPeers(Mutex<PeerLists>);

#[derive(Debug)]
struct PeerLists {
    /// The nodes known at admission or from the previous run. Cleared once this node has caught up.
    initial: Members,
    /// The nodes listed by the most recently queried peer.
    latest: Members,
}

impl DiscoveredPeers {
    /// Creates the set from the nodes known at admission or from the previous run.
    pub(crate) fn new(initial: Members) -> Self {
        Self(Mutex::new(PeerLists { initial, latest: Members::default() }))
    }

    /// Returns whether node `id` was discovered with the key `spki`.
    pub(crate) fn contains(&self, id: NodeId, spki: &SpkiHash) -> bool {
        self.members().get(id).is_some_and(|member| member.spki == *spki)
    }

    /// Returns all discovered nodes. The initial key of a node ID takes precedence, because IDs are never reused.
    pub(crate) fn members(&self) -> Members {
        let lists = self.0.lock();
        let mut members = lists.initial.clone();
        for (id, member) in &lists.latest.all {
            members.all.entry(*id).or_insert_with(|| member.clone());
        }
        members
    }

    /// Stores a peer's node list, replacing the previous one.
    pub(crate) fn set_latest(&self, members: Members) {
        self.0.lock().latest = members;
    }

    /// Discards all discovered peers if `log_members`, the membership in our own log, includes this node. Call only
    /// when this node has a leader and a lease.
    pub(crate) fn clear_if_caught_up(&self, node: NodeId, log_members: &Members) {
        if log_members.get(node).is_some() {
            *self.0.lock() = PeerLists { initial: Members::default(), latest: Members::default() };
        }
    }
}

/// The background task that asks peers for the node list while this node has no lease or a peer address has changed.
pub(crate) struct PeerDiscovery {
    pub(crate) node: Arc<Node>,
    pub(crate) unsealed: Arc<UnsealedNode>,
    pub(crate) discovered_peers: Arc<DiscoveredPeers>,
}

impl PeerDiscovery {
    /// Runs until the node is sealed or stopped.
    pub(crate) async fn run(self) {
        self.unsealed.stop.run_until_cancelled(self.discovery_loop()).await;
    }

    async fn discovery_loop(&self) {
        let mut next_peer: usize = 0;
        if self.has_moved() {
            tracing::warn!(
                address = %self.node.peer_address,
                "this node's peer address has changed and is being announced to the other nodes; if all of them have moved \
                 too, stop the nodes and run `chancery cluster set-addresses` on each. For a rehearsal or staging, \
                 do not clone the disks, but use `chancery backup copy`"
            );
        }
        loop {
            if self.has_moved() {
                join_all(self.peers().iter().map(|(id, member)| self.query_peer(*id, member))).await;
            }
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
            let mut peers = self.peers();
            if self.unsealed.has_leader_and_lease() {
                peers.retain(|id, _| self.candidate_addresses(*id).len() > 1);
            }
            if let Some((id, member)) = peers.iter().nth(next_peer % peers.len().max(1)) {
                self.query_peer(*id, member).await;
                next_peer = next_peer.wrapping_add(1);
            }
        }
    }

    /// Returns whether this node's advertised peer address differs from the one in its state.
    fn has_moved(&self) -> bool {
        self.unsealed
            .state()
            .node(self.unsealed.node)
            .is_some_and(|own| own.info.peer_address != self.node.peer_address)
    }

    /// Returns all other known nodes that have not been removed.
    fn peers(&self) -> BTreeMap<NodeId, Member> {
        let state = self.unsealed.state();
        let mut known = self.discovered_peers.members().all;
        known.extend(self.unsealed.raft.membership().all.clone());
        known.retain(|id, member| *id != self.unsealed.node && !state.is_spki_revoked(&member.spki));
        known
    }

    /// Returns a peer's candidate addresses: the address in use, the address in the replicated state, and the address
    /// that another node reported.
    fn candidate_addresses(&self, id: NodeId) -> BTreeSet<String> {
        let recorded = self.unsealed.state().node(id).map(|node| node.info.peer_address.clone());
        let reported = self.discovered_peers.0.lock().latest.get(id).map(|member| member.address.clone());
        [self.unsealed.raft.peer_addresses().get(id), recorded, reported].into_iter().flatten().collect()
    }

    /// Announces this node's address to a peer, and learns the peer's address and its list of nodes.
    async fn query_peer(&self, id: NodeId, member: &Member) {
        let mut addresses = self.candidate_addresses(id);
        if addresses.is_empty() {
            addresses.insert(member.address.clone());
        }
        for address in addresses {
            let member = Member { address, spki: member.spki };
            match tokio::time::timeout(QUERY_TIMEOUT, self.fetch_members(id, &member)).await {
                Ok(Ok(members)) => {
                    if let Some(peer) = members.get(id) {
                        update_peer_address(&self.unsealed, id, &peer.address);
                    }
                    self.discovered_peers.set_latest(members);
                    return;
                }
                Ok(Err(refusal)) => {
                    tracing::debug!(node = %id, %refusal, "failed to fetch the node list from a peer")
                }
                Err(_) => tracing::debug!(node = %id, "timed out fetching the node list from a peer"),
            }
        }
    }

    /// Fetches a peer's node list. The response must carry a root key proof, because the listed keys gain access to the
    /// peer port.
    async fn fetch_members(&self, id: NodeId, member: &Member) -> Result<Members, Refusal> {
        let names = PeerHeaders { cluster: self.unsealed.cluster, from: self.unsealed.node, to: id };
        let interceptor = PeerAuthInterceptor::new(names, &self.unsealed.keyring);
        let mut service = MemberServiceClient::with_interceptor(dial(&self.node.identity, member)?, interceptor)
            .max_decoding_message_size(RESPONSE_BYTES_MAX);
        let instance = self.unsealed.local::<CloneDetector>().own_instance;
        let request = ListMembersRequest { peer_address: self.node.peer_address.clone(), instance };
        let response = service.list_members(request).await;
        let response = response.map_err(|error| grpc_status::refusal(&error).unwrap_or_else(no_leader))?;
        let response_names = PeerHeaders { from: id, to: self.unsealed.node, ..names };
        if !has_root_key_proof(response.metadata(), response_names, &self.unsealed.keyring) {
            return Err(Refusal::new(Reason::PermissionDenied, "the response has no valid root key proof"));
        }
        members(&response.into_inner())
    }
}

/// Stores the address that a peer announced, for future connections. The caller has verified the peer's key and root
/// key proof.
pub fn update_peer_address(unsealed: &UnsealedNode, id: NodeId, address: &str) {
    if !is_host_and_port(address) {
        return;
    }
    let state = unsealed.state();
    // A node and its clone would take turns, so keep to the address that the cluster has recorded.
    let is_cloned = unsealed.local::<CloneDetector>().clones(Instant::now()).contains_key(&id);
    let address = state.node(id).filter(|_| is_cloned).map_or(address, |row| row.info.peer_address.as_str());
    if let Some(old) = unsealed.raft.peer_addresses().set(id, address.to_owned()).filter(|old| old != address) {
        tracing::info!(node = %id, %old, new = %address, "a node announced a new peer address");
    }
}

/// Builds the node list for peer `to`, with a root key proof attached.
pub fn list_members_response(own: &Node, unsealed: &UnsealedNode, to: NodeId) -> Response<ListMembersResponse> {
    let state = unsealed.state();
    let to_entry = |(id, node): (NodeId, &state::rows::Node)| MemberInfo {
        node: id.0,
        peer_address: match unsealed.raft.peer_addresses().get(id) {
            _ if id == unsealed.node => own.peer_address.clone(),
            Some(address) => address,
            None => node.info.peer_address.clone(),
        },
        spki_sha256: node.info.spki.0.to_vec(),
    };
    let mut response = Response::new(ListMembersResponse { members: state.nodes().map(to_entry).collect() });
    add_root_key_proof(&mut response, unsealed.node, to, &unsealed.keyring);
    response
}

fn members(response: &ListMembersResponse) -> Result<Members, Refusal> {
    let invalid = || Refusal::invalid("the node list is empty, too long or malformed");
    if response.members.is_empty() || response.members.len() > NODES_MAX {
        return Err(invalid());
    }
    let member = |entry: &MemberInfo| {
        let spki = SpkiHash(entry.spki_sha256.as_slice().try_into().map_err(|_| invalid())?);
        Ok::<_, Refusal>((NodeId(entry.node), Member { address: entry.peer_address.clone(), spki }))
    };
    Ok(Members { all: response.members.iter().map(member).collect::<Result<_, Refusal>>()?, ..Members::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members_with_ids(ids: impl IntoIterator<Item = u8>) -> Members {
        let member = |id: u8| (NodeId(id.into()), Member { address: String::new(), spki: SpkiHash([id; 32]) });
        Members { all: ids.into_iter().map(member).collect(), ..Members::default() }
    }

    #[test]
    fn peers_are_kept_until_own_admission_is_applied() {
        let discovered = DiscoveredPeers::new(members_with_ids([1, 2]));
        let knows = |id: u8| discovered.contains(NodeId(id.into()), &SpkiHash([id; 32]));
        discovered.clear_if_caught_up(NodeId(3), &members_with_ids([1]));
        assert!(knows(2), "the node has not applied its own admission");
        discovered.set_latest(members_with_ids([1, 4]));
        assert!(knows(2) && knows(4));
        discovered.set_latest(members_with_ids([1, 5]));
        assert!(knows(2) && knows(5) && !knows(4), "only the last response is kept");
        discovered.clear_if_caught_up(NodeId(3), &members_with_ids([1, 2, 3]));
        assert!(!knows(2) && !knows(5));
    }

    #[test]
    fn discovery_cannot_replace_known_key() {
        let discovered = DiscoveredPeers::new(members_with_ids([1, 2]));
        let stolen = Member { address: String::new(), spki: SpkiHash([9; 32]) };
        discovered.set_latest(Members { all: [(NodeId(2), stolen)].into(), ..Members::default() });
        assert!(discovered.contains(NodeId(2), &SpkiHash([2; 32])));
        assert!(!discovered.contains(NodeId(2), &SpkiHash([9; 32])), "a different key must not replace the known one");
    }

    #[test]
    fn empty_oversized_or_malformed_lists_are_rejected() {
        let parse = |count: usize, bytes: usize| {
            let one = MemberInfo { node: 1, peer_address: "a:1".to_owned(), spki_sha256: vec![1; bytes] };
            members(&ListMembersResponse {
                members: (0..count).map(|n| MemberInfo { node: n as u64, ..one.clone() }).collect(),
            })
        };
        assert_eq!(parse(NODES_MAX, 32).map(|parsed| parsed.all.len()).ok(), Some(NODES_MAX));
        for (count, bytes) in [(0, 32), (NODES_MAX + 1, 32), (1, 31)] {
            assert!(parse(count, bytes).is_err(), "{count} nodes with key hashes of {bytes} bytes");
        }
    }
}
