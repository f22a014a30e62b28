//! The current peer addresses of the other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use types::NodeId;

/// The addresses at which this node dials its peers. Clones share the same addresses.
///
/// An address stored here takes precedence over [`Member::address`](crate::Member::address), because the membership
/// cannot be changed while a quorum is unreachable. Every connection is pinned to the member's key, so a wrong address
/// cannot reach another node.
#[derive(Clone, Debug, Default)]
pub struct PeerAddresses(Arc<Mutex<BTreeMap<NodeId, String>>>);

impl PeerAddresses {
    /// The address of a node, if one was set.
    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<String> {
        self.entries().get(&id).cloned()
    }

    /// Sets the address for new connections to a node, and returns the previous one.
    pub fn set(&self, id: NodeId, address: String) -> Option<String> {
        self.entries().insert(id, address)
    }

    /// Returns the address of a node, after setting it to `default` if there was none.
    pub fn get_or_set(&self, id: NodeId, default: &str) -> String {
        self.entries().entry(id).or_insert_with(|| default.to_owned()).clone()
    }

    /// Removes the addresses of the nodes for which `keep` returns false.
    pub fn retain(&self, keep: impl Fn(NodeId) -> bool) {
        self.entries().retain(|id, _| keep(*id));
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        self.0.lock()
    }
}
