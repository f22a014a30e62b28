//! The audit service of a node. The kernel writes the records, and `audit_store` keeps them on disk.
//!
//! - `handlers` serves search, tail, proofs and signed checkpoints. Export and verification run in the CLI.
//! - `controllers` copies other nodes' logs, prunes and throttles, uploads to the archive, and delivers to sinks.

pub mod controllers;
mod handlers;
pub mod limits;
mod metrics;
mod operations;
pub mod wire;

use std::sync::Arc;

use kernel::Feature;
use kernel::common::locals::Locals;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::operation::Operation;
use prometheus_client::registry::Registry;

use self::metrics::AuditMetrics;

/// The audit service.
#[derive(Debug)]
pub struct AuditFeature;

impl Feature for AuditFeature {
    fn operations(&self) -> &'static [Operation] {
        operations::OPERATIONS
    }

    fn register_metrics(&self, locals: &Locals, registry: &mut Registry) {
        locals.get::<AuditMetrics>().register(registry);
    }

    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) {
        controllers::spawn(node, unsealed);
    }
}
