//! The requests that a new client or cluster needs before any credential exists: `Init` and `GetTrustDocument`.

use std::sync::Arc;

use kernel::node::Node;
use kernel::pipeline::context::{RequestContext, Response};
use kernel::pipeline::operation::CustomRequest;
use kernel::pipeline::run_to_completion;
use proto::cluster::v1 as wire;
use types::{Reason, Refusal, SpkiHash};

use crate::lifecycle::init;
use crate::{ClusterFeature, trust_document};

/// Available only on the admin socket, whose file mode controls access.
impl CustomRequest<ClusterFeature> for wire::InitRequest {
    async fn handle(self, node: &Arc<Node>, context: RequestContext) -> Result<Response<wire::InitResponse>, Refusal> {
        if !context.is_local() {
            let text = "a cluster can only be initialized through its first node's admin socket: run `chancery init` on that host";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        let node = Arc::clone(node);
        // Finish even if the caller disconnects. An interrupted `init` would leave Raft running with nothing to stop
        // it.
        run_to_completion(async move { init::init_cluster(&node, self).await }).await.map(Response::new)
    }
}

/// Unauthenticated by design: the document is signed, holds only public keys and addresses, and is needed to bootstrap
/// trust.
impl CustomRequest<ClusterFeature> for wire::GetTrustDocumentRequest {
    const NAME: &'static str = "ClusterService.GetTrustDocument";

    async fn handle(self, node: &Arc<Node>, context: RequestContext) -> Result<Response<wire::TrustDocument>, Refusal> {
        let pin = match self.cluster_key_hash.as_str() {
            "" => None,
            text => Some(SpkiHash::from_hex(text).ok_or_else(|| {
                Refusal::new(Reason::InvalidArgument, "`cluster_key_hash` must be 64 lowercase hexadecimal digits")
            })?),
        };
        let document = if context.is_local() {
            trust_document::document(&*node.unsealed()?, pin)
        } else {
            trust_document::document_to_serve(node, pin)
        };
        document.map(Response::new)
    }
}
