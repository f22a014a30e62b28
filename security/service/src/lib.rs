//! Threat detection, automated responses and compliance on a node. The pure `detect` and `compliance` crates evaluate,
//! and the state decides what a finding leads to. The kernel's pipeline and the agents enforce responses.
//!
//! ```text
//! audit logs → events → detector → alerts → Raft → finding → Raft → response
//! ```
//!
//! - `controllers/detection` runs the detector on the leader; start at `term.rs`. `detection` shares its progress and
//!   checkpoint with handlers and peers.
//! - `controllers/responses` starts, confirms and expires responses.
//! - `assessment` gathers the facts for the compliance checks, which `controllers/compliance` runs on the leader.

mod assessment;
mod controllers;
pub mod detection;
mod handlers;
pub mod limits;
mod metrics;
mod operations;

use std::collections::BTreeMap;
use std::sync::Arc;

use access::mesh::AgentEnforcement;
use futures::future::BoxFuture;
use kernel::Feature;
use kernel::common::locals::Locals;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::operation::Operation;
use prometheus_client::registry::Registry;
use types::AgentName;

use self::metrics::SecurityMetrics;

/// A function that asks the nodes what each agent enforces.
pub type EnforcementSource = fn(&UnsealedNode) -> BoxFuture<'_, BTreeMap<AgentName, AgentEnforcement>>;

/// Detection, response and compliance.
#[derive(Debug)]
pub struct SecurityFeature {
    /// Tells whether agents enforce a response, and which services are covered.
    pub enforcement: EnforcementSource,
}

impl Feature for SecurityFeature {
    fn operations(&self) -> &'static [Operation] {
        operations::OPERATIONS
    }

    fn register_metrics(&self, locals: &Locals, registry: &mut Registry) {
        locals.get::<SecurityMetrics>().register(registry);
    }

    fn sample_metrics(&self, node: &Node, unsealed: Option<&UnsealedNode>) {
        node.local::<SecurityMetrics>().set_gauges(unsealed.map(detection::status::samples).unwrap_or_default());
    }

    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) {
        controllers::spawn(node, unsealed, self.enforcement);
    }
}
