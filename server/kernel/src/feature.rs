//! The interface between a feature crate and the application.

use std::io;
use std::sync::Arc;

use axum::Router;
use prometheus_client::registry::Registry;

use crate::common::locals::Locals;
use crate::http::HttpApi;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;
use crate::pipeline::operation::Operation;

/// Everything that one feature adds to a node.
///
/// The implementing type is also the parameter of the feature's handlers, as in `impl Query<KmsFeature> for
/// EncryptRequest`. Rust would otherwise not allow a feature to implement the kernel's traits for a protobuf message.
pub trait Feature: Sync {
    /// Returns the feature's RPCs.
    fn operations(&self) -> &'static [Operation];

    /// Returns the routes of the feature's other HTTP protocols on the API port.
    fn routes(&self) -> Router<Arc<HttpApi>> {
        Router::new()
    }

    /// Adds the feature's metrics to `registry`. `locals` is what [`Node::local`] reads.
    fn register_metrics(&self, locals: &Locals, registry: &mut Registry);

    /// Updates the feature's gauges before a scrape. `unsealed` is `None` while the node is sealed.
    fn sample_metrics(&self, _node: &Node, _unsealed: Option<&UnsealedNode>) {}

    /// Runs once when the process starts, before the node serves requests.
    ///
    /// # Errors
    /// An error stops the node.
    fn start(&self, _node: &Node) -> io::Result<()> {
        Ok(())
    }

    /// Spawns the feature's background tasks with [`UnsealedNode::spawn`]. Runs each time that the node is unsealed.
    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>);
}
