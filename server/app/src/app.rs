//! Connects the kernel and each feature to the other features.

use std::sync::Arc;

use futures::future::BoxFuture;
use kernel::common::locals::Locals;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{App, Node};
use prometheus_client::registry::Registry;
use proto::member::v1::member_service_server::MemberServiceServer;
use types::Refusal;

use crate::features::FEATURES;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::peer_api::PeerService;

/// The application with all of [`FEATURES`].
#[derive(Debug)]
pub(crate) struct Chancery;

impl App for Chancery {
    fn register_metrics(&self, locals: &Locals, registry: &mut Registry) {
        for feature in FEATURES {
            feature.register_metrics(locals, registry);
        }
    }

    fn peer_routes(&self, node: &Arc<Node>) -> tonic::service::Routes {
        let service = MemberServiceServer::new(PeerService { node: Arc::clone(node) })
            .max_decoding_message_size(2 * MESSAGE_BYTES_MAX)
            .max_encoding_message_size(2 * MESSAGE_BYTES_MAX);
        tonic::service::Routes::new(service)
    }

    fn audit_observer(&self, locals: &Locals) -> audit_store::Observer {
        kms_service::key_activity::observer(locals)
    }

    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) {
        for feature in FEATURES {
            feature.spawn_controllers(node, unsealed);
        }
    }

    fn flush_activity<'a>(&self, unsealed: &'a UnsealedNode) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(kms_service::key_activity::flush(unsealed))
    }
}
