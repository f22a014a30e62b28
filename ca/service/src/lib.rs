//! The certificate authority of a node: SVIDs, registration entries, agents, federation, certificate issuers, CRLs and
//! ACME. The rules and formats are in the pure `ca` crate.
//!
//! - `handlers/identity` serves workloads and agents, `handlers/pki` certificate issuers, and `handlers/acme` ACME.
//! - `issuing` signs SVIDs from a queue that is fair between namespaces.
//! - `crls` and `ocsp` sign and cache CRLs and OCSP responses, within the limits of `signing_queue`.
//! - In `pki` and `acme`, an *issuer* is a certificate issuer. Elsewhere it is usually an identity provider.

pub mod connected_agents;
mod controllers;
pub mod crls;
mod handlers;
pub mod http;
mod issuing;
pub mod limits;
pub mod metrics;
pub mod node_svid;
pub mod ocsp;
mod operations;
mod signing_queue;
pub mod wire;

use std::sync::Arc;

use kernel::Feature;
use kernel::common::locals::Locals;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::operation::Operation;
use prometheus_client::registry::Registry;

use self::metrics::acme::AcmeMetrics;
use self::metrics::pki::PkiMetrics;

/// The certificate authority.
#[derive(Debug)]
pub struct CaFeature;

impl Feature for CaFeature {
    fn operations(&self) -> &'static [Operation] {
        operations::OPERATIONS
    }

    fn register_metrics(&self, locals: &Locals, registry: &mut Registry) {
        locals.get::<AcmeMetrics>().register(registry);
        locals.get::<PkiMetrics>().register(registry);
    }

    fn routes(&self) -> axum::Router<Arc<kernel::http::HttpApi>> {
        http::routes()
    }

    fn sample_metrics(&self, node: &Node, unsealed: Option<&UnsealedNode>) {
        if unsealed.is_none() {
            node.local::<PkiMetrics>().set_sample(None);
        }
    }

    fn start(&self, node: &Node) -> std::io::Result<()> {
        node.local::<issuing::Signers>().start(std::thread::available_parallelism().map_or(1, usize::from))
    }

    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) {
        controllers::spawn(node, unsealed);
    }
}
