//! A node as part of a cluster: initializing, joining, seals, membership, root keys, backups and recovery.
//!
//! - `lifecycle` changes the node's phase, and restores or recovers a stopped node.
//! - `seal` protects the root key on disk with one of five seal types. `key_transfer` encrypts it for a peer, and
//!   `storage_cipher` encrypts the Raft files under it.
//! - `backup` is the file format, and `prepared_backup` takes one on a running node.
//! - `peers` dials other nodes, and `peer_discovery` learns of those that this node's log does not have yet.
//! - `health` asks every node for its status, and `survival` derives from that which losses the cluster survives.
//!   `clones` notices a node that runs twice.

mod audit_handover;
pub mod backup;
pub mod clones;
mod controllers;
mod handlers;
mod health;
pub mod key_transfer;
mod key_transfers;
pub mod leadership;
pub mod lifecycle;
mod manual_seal;
mod metrics;
mod operations;
pub mod peer_discovery;
mod peers;
mod phase_control;
mod prepared_backup;
pub mod seal;
pub mod status;
mod storage_cipher;
mod survival;
mod trust_document;
mod unseal_queue;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kernel::Feature;
use kernel::common::locals::Locals;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::operation::Operation;
use prometheus_client::registry::Registry;

use self::metrics::BackupMetrics;

/// Membership, seals, backups and recovery.
#[derive(Debug)]
pub struct ClusterFeature;

impl Feature for ClusterFeature {
    fn operations(&self) -> &'static [Operation] {
        operations::OPERATIONS
    }

    fn register_metrics(&self, locals: &Locals, registry: &mut Registry) {
        locals.get::<BackupMetrics>().register(registry);
        locals.get::<controllers::SurvivalMetric>().register(registry);
    }

    fn start(&self, node: &Node) -> std::io::Result<()> {
        let is_allowed = !manual_seal::is_marked(&node.data_dir);
        node.local::<phase_control::PhaseControl>().peer_unseal_allowed.store(is_allowed, Ordering::Relaxed);
        Ok(())
    }

    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) {
        match unsealed.locals.find::<lifecycle::startup::RaftResources>() {
            Some(resources) => controllers::spawn(node, unsealed, resources.clone()),
            // A task that ends stops the node, and names itself as the cause.
            None => unsealed.spawn("node controller", std::future::ready(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    /// Creates a directory that is private enough to be a data directory.
    pub(crate) fn temporary() -> tempfile::TempDir {
        let private = std::fs::Permissions::from_mode(0o700);
        tempfile::Builder::new().permissions(private).tempdir().expect("creates a temporary directory")
    }
}
