//! The key service of a node: keys, cryptographic operations, masking, data subjects, rotation and destruction. The
//! rules and formats are in the pure `kms` crate.
//!
//! - `handlers/keys` manages keys, `handlers/crypto` uses them, and `handlers/subjects` serves data subjects and holds.
//! - `quota` holds this node's share of a key's usage limit, and `key_activity` counts key uses from the audit log.
//! - *Destruction* removes key material from the state, and *erasure* then removes it from each node's disk.

mod controllers;
mod handlers;
pub mod key_activity;
mod key_generation;
pub mod limits;
mod metrics;
mod operations;
mod quota;
pub mod wire;

use std::sync::Arc;

use kernel::Feature;
use kernel::common::locals::Locals;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::operation::Operation;
use prometheus_client::registry::Registry;

use self::metrics::KmsMetrics;

/// The key service.
#[derive(Debug)]
pub struct KmsFeature;

impl Feature for KmsFeature {
    fn operations(&self) -> &'static [Operation] {
        operations::OPERATIONS
    }

    fn register_metrics(&self, locals: &Locals, registry: &mut Registry) {
        locals.get::<KmsMetrics>().register(registry);
    }

    fn sample_metrics(&self, node: &Node, unsealed: Option<&UnsealedNode>) {
        if let Some(unsealed) = unsealed {
            node.local::<KmsMetrics>().sample(&unsealed.state());
        }
    }

    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) {
        controllers::spawn(node, unsealed);
    }
}
