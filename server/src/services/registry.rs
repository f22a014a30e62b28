//! Registers the gRPC services on each listener, and dispatches requests forwarded by other nodes.

use std::sync::Arc;

use futures::future::BoxFuture;
use prost::Message as _;
use proto::audit::v1::audit_service_server::AuditServiceServer;
use proto::ca::v1 as ca;
use proto::ca::v1::svid_service_server::SvidService as _;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use proto::kms::v1::crypto_service_server::CryptoService as _;
use types::{Action, Reason, Refusal, limits};

use super::Api;
use super::cluster::init::AdminSocketApi;
use crate::frontend::grpc::health::Health;
use crate::frontend::{MethodKind, Services, UnaryMethod};
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;
use crate::pipeline::audit_scope::count_authn_failure;
use crate::pipeline::authn::{Credentials, authenticate};
use crate::pipeline::mutation::{ExecuteError, Mutation, authenticate_fresh, execute};
use crate::pipeline::query::Query;
use crate::pipeline::relay;
use crate::pipeline::relay::RelayedQuery;

const STREAMING_METHODS: &[(&str, MethodKind)] =
    &[("EncryptStream", MethodKind::Stream), ("DecryptStream", MethodKind::Stream)];
const REFLECTION_METHODS: &[(&str, MethodKind)] = &[("ServerReflectionInfo", MethodKind::OpenStream)];

/// Creates a service with the standard message size limits.
macro_rules! with_size_limits {
    ($server:path, $api:expr) => {
        <$server>::new($api)
            .max_decoding_message_size(limits::REQUEST_BYTES_MAX)
            .max_encoding_message_size(limits::MESSAGE_BYTES_MAX)
    };
}

/// Returns the services of the API port, including health and reflection. A sealed node serves `SealService` and
/// health, and refuses other calls.
///
/// # Errors
/// Fails if the reflection descriptors cannot be decoded.
pub(crate) fn api_routes(node: &Arc<Node>) -> Result<Services, tonic_reflection::server::Error> {
    let api = Api { node: Arc::clone(node) };
    let authn_node = Arc::clone(node);
    let is_authenticated = move |extensions: &http::Extensions| {
        authn_node
            .unsealed()
            .is_ok_and(|unsealed| authenticate(&unsealed.state(), &Credentials::from_extensions(extensions)).is_ok())
    };
    let services = Services::new(is_authenticated)
        .with_methods(
            with_size_limits!(kms::crypto_service_server::CryptoServiceServer::<Api>, api.clone()),
            STREAMING_METHODS,
        )
        // These use the inline fast path because each is a short symmetric operation.
        .inline_query(&api, |api, request| api.encrypt(request))
        .inline_query(&api, |api, request| api.decrypt(request))
        .inline_query(&api, |api, request| api.generate_data_key(request))
        .inline_query(&api, |api, request| api.re_encrypt(request))
        .inline_query(&api, |api, request| api.generate_mac(request))
        .inline_query(&api, |api, request| api.verify_mac(request))
        .with(Health::service(node).max_decoding_message_size(limits::PUBLIC_REQUEST_BYTES_MAX))
        .with(with_size_limits!(kms::key_service_server::KeyServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(ca::entry_service_server::EntryServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(ca::identity_service_server::IdentityServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(ca::federation_service_server::FederationServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(ca::agent_service_server::AgentServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(ca::svid_service_server::SvidServiceServer::<Api>, api.clone()))
        // These use the inline fast path because the signing threads do the work.
        .inline_query(&api, |api, request| api.issue_x509_svid(request))
        .inline_query(&api, |api, request| api.issue_jwt_svid(request))
        .inline_query(&api, |api, request| api.issue_certificate(request))
        .with(with_size_limits!(ca::bundle_service_server::BundleServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(ca::authority_service_server::AuthorityServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(cluster::cluster_service_server::ClusterServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(cluster::seal_service_server::SealServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(cluster::namespace_service_server::NamespaceServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(cluster::operator_service_server::OperatorServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(cluster::approval_service_server::ApprovalServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(cluster::backup_service_server::BackupServiceServer::<Api>, api.clone()))
        .with(with_size_limits!(AuditServiceServer::<Api>, api));
    with_reflection(services)
}

/// Adds both versions of gRPC reflection. They list exactly the services of this port, and also describe the
/// `google.rpc` types in error details.
fn with_reflection(services: Services) -> Result<Services, tonic_reflection::server::Error> {
    use tonic_reflection::pb::{v1, v1alpha};
    let reflection_names =
        [v1::server_reflection_server::SERVICE_NAME, v1alpha::server_reflection_server::SERVICE_NAME];
    let builder = || {
        let builder = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(v1alpha::FILE_DESCRIPTOR_SET);
        services.names().chain(reflection_names).fold(builder, tonic_reflection::server::Builder::with_service_name)
    };
    let (current, alpha) = (builder().build_v1()?, builder().build_v1alpha()?);
    Ok(services
        .with_methods(current.max_decoding_message_size(limits::PUBLIC_REQUEST_BYTES_MAX), REFLECTION_METHODS)
        .with_methods(alpha.max_decoding_message_size(limits::PUBLIC_REQUEST_BYTES_MAX), REFLECTION_METHODS))
}

impl Services {
    /// Registers a query with [`Services::with_inline`], under the method name of its action.
    fn inline_query<Q>(self, api: &Api, method: UnaryMethod<Api, Q, Q::Output>) -> Self
    where
        Q: Query<Output: prost::Message> + prost::Message + Default,
    {
        self.with_inline(Q::ACTION.as_str(), api.clone(), method)
    }
}

/// Returns the services of the local admin socket: cluster initialization and `SealService`.
pub(crate) fn admin_routes(node: &Arc<Node>) -> Services {
    let admin_api = AdminSocketApi { node: Arc::clone(node) };
    let api = Api { node: Arc::clone(node) };
    Services::new(|_| true)
        .with(with_size_limits!(cluster::cluster_service_server::ClusterServiceServer::<AdminSocketApi>, admin_api))
        .with(with_size_limits!(cluster::seal_service_server::SealServiceServer::<Api>, api))
}

/// Executes a mutation or query that another node forwarded, in the same way as a request received directly.
///
/// # Errors
/// Returns the refusal for the caller, or reports that this node is not the leader.
pub(crate) async fn execute_forwarded(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    action: Action,
    request: &[u8],
    credentials: &Credentials,
) -> Result<(Vec<u8>, u64), ExecuteError> {
    macro_rules! dispatch {
        (mutations: $($mutation:ty),*; queries: $($query:ty),*;) => {
            match action {
                $(<$mutation as Mutation>::ACTION => execute_mutation::<$mutation>(node, unsealed, request, credentials).await,)*
                $(<$query as Query>::ACTION => execute_query::<$query>(node, unsealed, request, credentials).await,)*
                _ => Err(ExecuteError::Refused(Refusal::new(
                    Reason::Unimplemented,
                    "this method cannot be forwarded",
                ))),
            }
        };
    }
    dispatch!(
        mutations:
        kms::CreateKeyRequest, kms::UpdateKeyRequest, kms::RotateKeyRequest,
        kms::EnableKeyRequest,
        kms::DisableKeyRequest,
        kms::DestroyKeyRequest,
        kms::RestoreKeyRequest,
        kms::ActivateKeyVersionRequest,
        ca::CreateEntryRequest, ca::UpdateEntryRequest, ca::DeleteEntryRequest, ca::BatchWriteEntriesRequest,
        ca::RedeemTokenRequest, ca::RevokeAgentRequest, ca::DeleteAgentRequest, ca::AckBundleRequest,
        ca::RotateAuthoritiesRequest, ca::TaintAuthorityRequest,
        ca::PrepareApiRootRequest, ca::ActivateApiRootRequest, ca::SetApiNamesRequest,
        ca::SetAttestorRequest, ca::DeleteAttestorRequest, ca::AttestRequest,
        ca::SetRelationshipRequest, ca::DeleteRelationshipRequest,
        ca::QuarantineIdentityRequest, ca::ReleaseIdentityRequest, ca::RevokeSvidsRequest,
        cluster::CreateJoinTokenRequest,
        cluster::RevokeJoinTokenRequest,
        cluster::SetLeaseRequest,
        cluster::ResetTimeRequest,
        cluster::ConfirmTimeRequest,
        cluster::RedeemNodeTokenRequest,
        cluster::CreateNamespaceRequest,
        cluster::UpdateNamespaceRequest,
        cluster::ReleaseNamespaceRequest,
        cluster::DestroyNamespaceRequest,
        cluster::RestoreNamespaceRequest,
        cluster::EnrollOperatorRequest,
        cluster::RevokeOperatorRequest,
        cluster::SuspendOperatorRequest, cluster::ResumeOperatorRequest, cluster::RenewOperatorRequest,
        cluster::GrantRoleRequest,
        cluster::RevokeRoleRequest,
        cluster::RemoveNodeRequest,
        cluster::PromoteNodeRequest,
        cluster::UpgradeRequest,
        cluster::RotateRootKeyRequest,
        cluster::CancelRootKeyRotationRequest,
        cluster::AddSealRequest, cluster::DeleteSealRequest, cluster::SealRequest,
        cluster::SetPeerUnsealRequest,
        cluster::ApproveUnsealRequest,
        cluster::CancelUnsealGrantRequest,
        kms::CreateAliasRequest, kms::UpdateAliasRequest, kms::DeleteAliasRequest,
        kms::ImportKeyRequest, kms::ImportKeyVersionRequest, kms::ExportKeyVersionRequest,
        cluster::CreateApprovalRequest,
        cluster::ApproveRequest,
        cluster::DeleteApprovalRequest,
        cluster::SetApprovalRulesRequest;
        queries:
        ca::IssueX509SvidRequest,
        ca::IssueJwtSvidRequest,
        ca::IssueCertificateRequest,
        cluster::TransferLeaderRequest,
        cluster::DrainNodeRequest;
    )
}

/// Boxed for the same reason as [`ResponseFuture`](crate::pipeline::ResponseFuture).
type ForwardedFuture<'a> = BoxFuture<'a, Result<(Vec<u8>, u64), ExecuteError>>;

fn execute_mutation<'a, M: Mutation>(
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    request: &'a [u8],
    credentials: &'a Credentials,
) -> ForwardedFuture<'a> {
    Box::pin(async move {
        if !unsealed.is_leader() {
            return Err(ExecuteError::NotLeader);
        }
        let message: M = decode_request(request)?;
        let caller = authenticate_fresh(unsealed, &message, credentials).await;
        let caller = caller.inspect_err(|refusal| count_authn_failure(node, M::ACTION, credentials.source, refusal));
        let (response, index) = execute(node, unsealed, message, caller.map_err(ExecuteError::Refused)?).await?;
        Ok((response.encode_to_vec(), index))
    })
}

fn execute_query<'a, Q: RelayedQuery>(
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    request: &'a [u8],
    credentials: &'a Credentials,
) -> ForwardedFuture<'a> {
    Box::pin(async move {
        let response = relay::execute(node, unsealed, decode_request::<Q>(request)?, credentials).await;
        response.map(|response| (response.encode_to_vec(), 0)).map_err(ExecuteError::Refused)
    })
}

fn decode_request<M: prost::Message + Default>(request: &[u8]) -> Result<M, ExecuteError> {
    M::decode(request).map_err(|_| {
        ExecuteError::Refused(Refusal::new(Reason::InvalidArgument, "cannot decode the forwarded request"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streaming_method_list_matches_descriptors() {
        let pool = prost_reflect::DescriptorPool::decode(proto::FILE_DESCRIPTOR_SET).expect("descriptors");
        let is_api_package = |package: &str| package.starts_with("chancery.") && package != "chancery.raft.v1";
        let mut listed_count = 0;
        for service in pool.services().filter(|service| is_api_package(service.package_name())) {
            let listed = match service.name() {
                "CryptoService" => STREAMING_METHODS,
                _ => &[],
            };
            for method in service.methods() {
                let kind = listed.iter().find(|(name, _)| *name == method.name()).map(|(_, kind)| *kind);
                assert_eq!(kind == Some(MethodKind::Stream), method.is_client_streaming(), "{}", method.full_name());
                listed_count += usize::from(kind.is_some());
            }
        }
        assert_eq!(listed_count, STREAMING_METHODS.len());
    }
}
