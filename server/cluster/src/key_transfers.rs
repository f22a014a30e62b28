//! Tracks the peers to which this node is sending the root key.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use types::{NodeId, Reason, Refusal};

/// The nodes with a peer unseal request in progress. Each node may have one at a time.
#[derive(Debug, Default)]
pub(crate) struct KeyTransfers(Mutex<BTreeSet<NodeId>>);

/// Marks a node's request as in progress until it is dropped.
#[derive(Debug)]
pub(crate) struct TransferGuard<'a>(&'a KeyTransfers, NodeId);

impl KeyTransfers {
    pub(crate) fn begin(&self, node: NodeId) -> Result<TransferGuard<'_>, Refusal> {
        if self.0.lock().insert(node) {
            return Ok(TransferGuard(self, node));
        }
        Err(Refusal::new(Reason::LimitExceeded, format!("a peer unseal request from {node} is already in progress")))
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_transfer_per_node_at_once() {
        let transfers = KeyTransfers::default();
        let first = transfers.begin(NodeId(2)).expect("begin should succeed");
        assert_eq!(transfers.begin(NodeId(2)).expect_err("a request is in progress").reason, Reason::LimitExceeded);
        transfers.begin(NodeId(3)).expect("begin should succeed");
        drop(first);
        transfers.begin(NodeId(2)).expect("begins after the first has finished");
    }
}
