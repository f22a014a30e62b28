//! Assembles the gRPC services of the workload socket and sets their limits.

use std::sync::Arc;

use proto::envoy::secret_discovery_service_server::{self, SecretDiscoveryServiceServer};
use proto::envoy_auth::authorization_server::{self, AuthorizationServer};
use proto::workload::spiffe_workload_api_server::{self, SpiffeWorkloadApiServer};
use tonic::transport::Server;
use tonic::transport::server::Router;
use tower::layer::util::{Identity, Stack};

use crate::endpoints::context::WorkloadContext;
use crate::endpoints::ext_authz::Enforcer;
use crate::endpoints::ext_authz::envoy::AuthorizationService;
use crate::endpoints::sds::SdsService;
use crate::endpoints::socket::call_tracking::TrackCallsLayer;
use crate::endpoints::workload_api::WorkloadApi;
use crate::error::AgentError;
use crate::limits::{MESH_CHECK_BYTES_MAX, SDS_REQUEST_BYTES_MAX, WORKLOAD_REQUEST_BYTES_MAX, WORKLOAD_STREAMS_MAX};
use crate::manager::jwt_cache::JwtSvidCache;
use crate::upstream::Upstream;

/// Maximum size of a request's header list. The Workload API needs only one custom header.
const HEADER_LIST_BYTES_MAX: u32 = 16 * 1_024;

/// Returns a router for the Workload API, SDS, `ext_authz` and reflection.
pub(crate) fn router<U: Upstream>(
    context: WorkloadContext,
    tokens: JwtSvidCache<U>,
    enforcer: Arc<Enforcer>,
) -> Result<Router<Stack<TrackCallsLayer, Identity>>, AgentError> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET)
            .with_service_name(tonic_health::pb::health_server::SERVICE_NAME)
            .with_service_name(tonic_reflection::pb::v1::server_reflection_server::SERVICE_NAME)
            .with_service_name(tonic_reflection::pb::v1alpha::server_reflection_server::SERVICE_NAME)
            .with_service_name(spiffe_workload_api_server::SERVICE_NAME)
            .with_service_name(secret_discovery_service_server::SERVICE_NAME)
            .with_service_name(authorization_server::SERVICE_NAME)
    };
    let sds = SecretDiscoveryServiceServer::new(SdsService { context: context.clone() });
    let authorization = AuthorizationServer::new(AuthorizationService(enforcer));
    let api = SpiffeWorkloadApiServer::new(WorkloadApi::new(context, tokens));
    let api = api.max_decoding_message_size(WORKLOAD_REQUEST_BYTES_MAX);
    Ok(Server::builder()
        .max_concurrent_streams(WORKLOAD_STREAMS_MAX)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
        .layer(TrackCallsLayer)
        .add_service(api)
        .add_service(sds.max_decoding_message_size(SDS_REQUEST_BYTES_MAX))
        .add_service(authorization.max_decoding_message_size(MESH_CHECK_BYTES_MAX))
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?))
}
