//! Access management on a node: namespaces, operators, roles, approvals, policies, logins, tokens, SCIM, security events
//! and the mesh. The kernel's pipeline enforces what is managed here, and the pure `policy` crate decides.
//!
//! `handlers/mesh` streams policies to agents and takes their reports, and `mesh_agents` tracks which revision each
//! agent enforces.

mod controllers;
#[doc(hidden)]
pub mod fuzzing;
mod handlers;
mod http;
pub mod limits;
pub mod mesh_agents;
mod metrics;
mod operations;
mod security_event;
pub mod wire;

use std::sync::Arc;

use kernel::Feature;
use kernel::common::locals::Locals;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::operation::Operation;
use prometheus_client::registry::Registry;

pub use self::handlers::tokens::login_options;
use self::metrics::AccessMetrics;

/// Access management.
#[derive(Debug)]
pub struct AccessFeature;

impl Feature for AccessFeature {
    fn operations(&self) -> &'static [Operation] {
        operations::OPERATIONS
    }

    fn register_metrics(&self, locals: &Locals, registry: &mut Registry) {
        locals.get::<AccessMetrics>().register(registry);
    }

    fn routes(&self) -> axum::Router<Arc<kernel::http::HttpApi>> {
        http::routes()
    }

    fn sample_metrics(&self, node: &Node, unsealed: Option<&UnsealedNode>) {
        if let Some(unsealed) = unsealed {
            node.local::<AccessMetrics>().sample(&unsealed.state());
        }
    }

    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) {
        controllers::spawn(node, unsealed);
    }
}
