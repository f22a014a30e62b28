//! What a node keeps while it changes its phase: locks, unseal attempts and shares.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::key_transfers::KeyTransfers;
use crate::seal::ShareCollector;
use crate::unseal_queue::UnsealQueue;

/// Local state that outlives sealing.
#[derive(Default)]
pub(crate) struct PhaseControl {
    /// Serializes phase changes such as initializing, unsealing and sealing.
    pub(crate) phase_lock: tokio::sync::Mutex<()>,
    /// Orders the unseal attempts from the network.
    pub(crate) remote_unseal: UnsealQueue,
    /// Limits attempts on the local socket to one at a time.
    pub(crate) local_unseal: Arc<tokio::sync::Mutex<()>>,
    /// Calls with a wrong passphrase or share since the node was last unsealed, without its own retries. Reported in
    /// the audit record of the next unseal.
    pub(crate) failed_unseals: AtomicU64,
    /// Why the last automatic unseal failed. Set only while the node keeps retrying it.
    pub(crate) auto_unseal_error: Mutex<Option<String>>,
    /// Shamir shares submitted so far, kept until the threshold is reached.
    pub(crate) shares: Mutex<ShareCollector>,
    /// The task that serves the peer port while Raft is not running, and the token that stops it.
    pub(crate) sealed_port: tokio::sync::Mutex<Option<(JoinHandle<()>, CancellationToken)>>,
    /// True while the node is about to be removed. The node has returned its serving lease and does not request
    /// another.
    pub(crate) retired: AtomicBool,
    /// True while peers may unseal this node: from startup until the first unseal, unless an operator had sealed it.
    pub(crate) peer_unseal_allowed: AtomicBool,
    /// The peers to which this node is currently sending the root key.
    pub(crate) key_transfers: KeyTransfers,
}

impl PhaseControl {
    /// Returns whether peers may still unseal this node.
    pub(crate) fn peer_unseal_allowed(&self) -> bool {
        self.peer_unseal_allowed.load(Ordering::Relaxed)
    }

    /// Disables peer unseal for the rest of this process. Only the node's own seals can unseal it afterward.
    pub(crate) fn disable_peer_unseal(&self) {
        self.peer_unseal_allowed.store(false, Ordering::Relaxed);
    }
}
