//! Maintains the keys that the peer port accepts: those of Raft members, discovered peers, and admitted nodes that are
//! not yet members.
//!
//! This is separate from the node loop, which waits for responses from peers. Those responses may not arrive until the
//! accepted keys are updated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kernel::common::node_file::write_members;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use raft::Members;
use tokio::sync::watch;
use types::SpkiHash;

use crate::peer_discovery::DiscoveredPeers;

/// How often to check the state for newly admitted nodes.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// The background task that updates the pinned peer keys and `members.json`.
pub(crate) struct PeerPinner {
    pub(crate) node: Arc<Node>,
    pub(crate) unsealed: Arc<UnsealedNode>,
    pub(crate) discovered_peers: Arc<DiscoveredPeers>,
    pub(crate) members: watch::Receiver<Members>,
}

/// The most recently installed pins and the most recently written membership.
#[derive(Default)]
struct LastUpdate {
    pinned: BTreeSet<SpkiHash>,
    written: Option<Members>,
}

impl PeerPinner {
    /// Runs until the node is sealed or stopped.
    pub(crate) async fn run(mut self) {
        let mut last = LastUpdate::default();
        loop {
            self.reconcile(&mut last);
            tokio::select! {
                () = self.unsealed.stop.cancelled() => return,
                () = tokio::time::sleep(TICK_INTERVAL) => {}
                changed = self.members.changed() => if changed.is_err() { return },
            }
        }
    }

    fn reconcile(&mut self, last: &mut LastUpdate) {
        let members = self.members.borrow_and_update().clone();
        let state = self.unsealed.state();
        let discovered = &self.discovered_peers;
        if self.unsealed.has_leader_and_lease() {
            discovered.clear_if_caught_up(self.unsealed.node, &members);
        }
        let no_membership_applied = members.all.is_empty();
        let mut known = discovered.members();
        known.all.retain(|_, member| !state.is_spki_revoked(&member.spki));
        known.all.extend(members.all);
        known.voters = members.voters;
        // Raft's membership keeps the address that a node was added with, which may be outdated.
        let addresses = self.unsealed.raft.peer_addresses();
        addresses.retain(|id| id == self.unsealed.node || known.all.contains_key(&id) || state.node(id).is_some());
        for (id, member) in &mut known.all {
            let recorded = state.node(*id).map_or(&member.address, |node| &node.info.peer_address);
            member.address = addresses.get_or_set(*id, recorded);
        }
        let admitted = state.nodes().map(|(_, node)| node.info.spki);
        let pins: BTreeSet<_> = known.all.values().map(|member| member.spki).chain(admitted).collect();
        if !pins.is_empty() && pins != last.pinned {
            self.node.pins.replace(pins.iter().copied());
            last.pinned = pins;
        }
        // Voter status is stored too, so that a voter that has lost its log cannot restart with an empty one.
        if no_membership_applied || last.written.as_ref() == Some(&known) {
            return;
        }
        if let Err(error) = write_members(&self.node.data_dir, &known) {
            tracing::warn!(%error, "failed to write members.json; after a restart, the sealed node may not know all its peers");
            return;
        }
        last.written = Some(known);
    }
}
