//! `ClusterService` on the local admin socket. It serves only `Init`, for a node that has no cluster yet, and
//! `GetTrustDocument`, which gives the initializing client the cluster's endpoints.

use std::sync::Arc;

use proto::cluster::v1 as wire;
use proto::cluster::v1::cluster_service_server::ClusterService;
use tonic::{Request, Response, Status};
use types::{Reason, Refusal};

use crate::common::errors::log_internal;
use crate::common::grpc_status::status;
use crate::node::Node;
use crate::node::trust_document;

/// `ClusterService` on the admin socket. The socket's file mode controls access.
#[derive(Clone, Debug)]
pub(crate) struct AdminSocketApi {
    pub(crate) node: Arc<Node>,
}

fn api_port_only<T>() -> Result<Response<T>, Status> {
    let text = "this method is not available on the admin socket: use the API port";
    Err(status(&Refusal::new(Reason::PermissionDenied, text)))
}

#[tonic::async_trait]
impl ClusterService for AdminSocketApi {
    async fn init(&self, request: Request<wire::InitRequest>) -> Result<Response<wire::InitResponse>, Status> {
        let (node, request) = (Arc::clone(&self.node), request.into_inner());
        // Spawned so that it completes even if the caller disconnects. A partial bootstrap would leave Raft running
        // without a node that owns it.
        let task = tokio::spawn(async move { node.lifecycle.init(&node, request).await });
        let result = task.await.unwrap_or_else(|error| Err(log_internal(error)));
        result.map(Response::new).map_err(|refusal| status(&refusal))
    }

    async fn get_status(
        &self,
        _request: Request<wire::GetStatusRequest>,
    ) -> Result<Response<wire::ClusterStatus>, Status> {
        api_port_only()
    }

    async fn create_join_token(
        &self,
        _request: Request<wire::CreateJoinTokenRequest>,
    ) -> Result<Response<wire::CreateJoinTokenResponse>, Status> {
        api_port_only()
    }

    async fn list_join_tokens(
        &self,
        _request: Request<wire::ListJoinTokensRequest>,
    ) -> Result<Response<wire::ListJoinTokensResponse>, Status> {
        api_port_only()
    }

    async fn revoke_join_token(
        &self,
        _request: Request<wire::RevokeJoinTokenRequest>,
    ) -> Result<Response<wire::RevokeJoinTokenResponse>, Status> {
        api_port_only()
    }

    async fn set_lease(
        &self,
        _request: Request<wire::SetLeaseRequest>,
    ) -> Result<Response<wire::SetLeaseResponse>, Status> {
        api_port_only()
    }

    async fn reset_time(
        &self,
        _request: Request<wire::ResetTimeRequest>,
    ) -> Result<Response<wire::ResetTimeResponse>, Status> {
        api_port_only()
    }

    async fn confirm_time(
        &self,
        _request: Request<wire::ConfirmTimeRequest>,
    ) -> Result<Response<wire::ConfirmTimeResponse>, Status> {
        api_port_only()
    }

    async fn redeem_node_token(
        &self,
        _request: Request<wire::RedeemNodeTokenRequest>,
    ) -> Result<Response<wire::RedeemNodeTokenResponse>, Status> {
        api_port_only()
    }

    async fn transfer_leader(
        &self,
        _request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderResponse>, Status> {
        api_port_only()
    }

    async fn drain_node(
        &self,
        _request: Request<wire::DrainNodeRequest>,
    ) -> Result<Response<wire::DrainNodeResponse>, Status> {
        api_port_only()
    }

    async fn remove_node(
        &self,
        _request: Request<wire::RemoveNodeRequest>,
    ) -> Result<Response<wire::RemoveNodeResponse>, Status> {
        api_port_only()
    }

    async fn promote_node(
        &self,
        _request: Request<wire::PromoteNodeRequest>,
    ) -> Result<Response<wire::PromoteNodeResponse>, Status> {
        api_port_only()
    }

    async fn upgrade(
        &self,
        _request: Request<wire::UpgradeRequest>,
    ) -> Result<Response<wire::UpgradeResponse>, Status> {
        api_port_only()
    }

    async fn who_am_i(&self, _request: Request<wire::WhoAmIRequest>) -> Result<Response<wire::WhoAmIResponse>, Status> {
        api_port_only()
    }

    async fn get_trust_document(
        &self,
        _request: Request<wire::GetTrustDocumentRequest>,
    ) -> Result<Response<wire::TrustDocument>, Status> {
        let document = self.node.unsealed().and_then(|unsealed| trust_document::document(&unsealed));
        document.map(Response::new).map_err(|refusal| status(&refusal))
    }
}
