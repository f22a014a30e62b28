//! Which services answer where, and the table by which the leader finds a forwarded call.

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
use super::health::Health;
use super::init::Local;
use crate::core::Core;
use crate::net::{Method, Services, Unary};
use crate::node::Node;
use crate::request::authn::{Proof, authenticate};
use crate::request::mutation::{Mutation, NotCarriedOut, carry_out, recognise};
use crate::request::query::Query;
use crate::request::record::note_stranger;
use crate::request::relay::{self, Relayed};

const STREAMS: &[(&str, Method)] = &[("EncryptStream", Method::Stream), ("DecryptStream", Method::Stream)];
const REFLECTION: &[(&str, Method)] = &[("ServerReflectionInfo", Method::OpenStream)];

/// One service with the bounds that all have.
macro_rules! bounded {
    ($server:path, $api:expr) => {
        <$server>::new($api)
            .max_decoding_message_size(limits::REQUEST_BYTES_MAX)
            .max_encoding_message_size(limits::MESSAGE_BYTES_MAX)
    };
}

/// The API: every service, health and reflection. A sealed node answers `SealService` and health, and refuses the rest.
///
/// # Errors
/// When the descriptors for reflection cannot be read.
pub(crate) fn api_routes(node: &Arc<Node>) -> Result<Services, tonic_reflection::server::Error> {
    let api = Api { node: Arc::clone(node) };
    let asked = Arc::clone(node);
    let is_known = move |proved: &http::Extensions| {
        asked.core().is_ok_and(|core| authenticate(&core.state(), &Proof::among(proved)).is_ok())
    };
    let services = Services::new(is_known)
        .with_methods(bounded!(kms::crypto_service_server::CryptoServiceServer::<Api>, api.clone()), STREAMS)
        // One symmetric operation each.
        .brief_query(&api, |api, request| api.encrypt(request))
        .brief_query(&api, |api, request| api.decrypt(request))
        .brief_query(&api, |api, request| api.generate_data_key(request))
        .brief_query(&api, |api, request| api.re_encrypt(request))
        .brief_query(&api, |api, request| api.generate_mac(request))
        .brief_query(&api, |api, request| api.verify_mac(request))
        .with(Health::service(node).max_decoding_message_size(limits::OPEN_REQUEST_BYTES_MAX))
        .with(bounded!(kms::key_service_server::KeyServiceServer::<Api>, api.clone()))
        .with(bounded!(ca::entry_service_server::EntryServiceServer::<Api>, api.clone()))
        .with(bounded!(ca::identity_service_server::IdentityServiceServer::<Api>, api.clone()))
        .with(bounded!(ca::federation_service_server::FederationServiceServer::<Api>, api.clone()))
        .with(bounded!(ca::agent_service_server::AgentServiceServer::<Api>, api.clone()))
        .with(bounded!(ca::svid_service_server::SvidServiceServer::<Api>, api.clone()))
        // Their work is done by the threads that sign.
        .brief_query(&api, |api, request| api.issue_x509_svid(request))
        .brief_query(&api, |api, request| api.issue_jwt_svid(request))
        .brief_query(&api, |api, request| api.issue_certificate(request))
        .with(bounded!(ca::bundle_service_server::BundleServiceServer::<Api>, api.clone()))
        .with(bounded!(ca::authority_service_server::AuthorityServiceServer::<Api>, api.clone()))
        .with(bounded!(cluster::cluster_service_server::ClusterServiceServer::<Api>, api.clone()))
        .with(bounded!(cluster::seal_service_server::SealServiceServer::<Api>, api.clone()))
        .with(bounded!(cluster::namespace_service_server::NamespaceServiceServer::<Api>, api.clone()))
        .with(bounded!(cluster::operator_service_server::OperatorServiceServer::<Api>, api.clone()))
        .with(bounded!(cluster::approval_service_server::ApprovalServiceServer::<Api>, api.clone()))
        .with(bounded!(cluster::backup_service_server::BackupServiceServer::<Api>, api.clone()))
        .with(bounded!(AuditServiceServer::<Api>, api));
    with_reflection(services)
}

/// Adds both versions of gRPC reflection. They list exactly the services of this port, and also describe the
/// `google.rpc` types in error details.
fn with_reflection(services: Services) -> Result<Services, tonic_reflection::server::Error> {
    use tonic_reflection::pb::{v1, v1alpha};
    let own = [v1::server_reflection_server::SERVICE_NAME, v1alpha::server_reflection_server::SERVICE_NAME];
    let builder = || {
        let builder = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(v1alpha::FILE_DESCRIPTOR_SET);
        services.names().chain(own).fold(builder, tonic_reflection::server::Builder::with_service_name)
    };
    let (current, alpha) = (builder().build_v1()?, builder().build_v1alpha()?);
    Ok(services
        .with_methods(current.max_decoding_message_size(limits::OPEN_REQUEST_BYTES_MAX), REFLECTION)
        .with_methods(alpha.max_decoding_message_size(limits::OPEN_REQUEST_BYTES_MAX), REFLECTION))
}

impl Services {
    /// [`Services::brief`], under the name that the message's own action has.
    fn brief_query<Q>(self, api: &Api, method: Unary<Api, Q, Q::Answer>) -> Self
    where
        Q: Query<Answer: prost::Message> + prost::Message + Default,
    {
        self.brief(Q::ACTION.as_str(), api.clone(), method)
    }
}

/// The local admin socket: forming the cluster, and the seal.
pub(crate) fn admin_routes(node: &Arc<Node>) -> Services {
    let local = Local { node: Arc::clone(node) };
    let api = Api { node: Arc::clone(node) };
    Services::new(|_| true)
        .with(bounded!(cluster::cluster_service_server::ClusterServiceServer::<Local>, local))
        .with(bounded!(cluster::seal_service_server::SealServiceServer::<Api>, api))
}

/// Carries out a mutation that another member has forwarded, or a query that it could not answer: the same way as one that
/// arrived here.
///
/// # Errors
/// The refusal that the caller is to see, or that another node leads.
pub(crate) async fn forwarded(
    node: &Arc<Node>,
    core: &Core,
    action: Action,
    request: &[u8],
    proof: &Proof,
) -> Result<(Vec<u8>, u64), NotCarriedOut> {
    macro_rules! table {
        (mutations: $($mutation:ty),*; queries: $($query:ty),*;) => {
            match action {
                $(<$mutation as Mutation>::ACTION => run::<$mutation>(node, core, request, proof).await,)*
                $(<$query as Query>::ACTION => ask::<$query>(node, core, request, proof).await,)*
                _ => Err(NotCarriedOut::Answered(Refusal::new(
                    Reason::Unimplemented,
                    "this call is not one that is forwarded",
                ))),
            }
        };
    }
    table!(
        mutations:
        kms::CreateKeyRequest, kms::UpdateKeyRequest, kms::RotateKeyRequest,
        kms::EnableKeyRequest,
        kms::DisableKeyRequest,
        kms::DestroyKeyRequest,
        kms::RestoreKeyRequest,
        kms::ActivateKeyVersionRequest,
        ca::CreateEntryRequest, ca::UpdateEntryRequest, ca::DeleteEntryRequest, ca::BatchWriteEntriesRequest,
        ca::RedeemAgentTokenRequest, ca::RevokeAgentRequest, ca::DeleteAgentRequest, ca::AckBundleRequest,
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
        cluster::EnrolOperatorRequest,
        cluster::RevokeOperatorRequest,
        cluster::SuspendOperatorRequest, cluster::ResumeOperatorRequest, cluster::RenewOperatorRequest,
        cluster::GrantRoleRequest,
        cluster::RevokeRoleRequest,
        cluster::RemoveNodeRequest,
        cluster::PromoteNodeRequest,
        cluster::UpgradeRequest,
        cluster::RekeyRequest,
        cluster::CancelRekeyRequest,
        cluster::AddSealRequest, cluster::DropSealRequest, cluster::SealRequest,
        cluster::SetPeerUnsealRequest,
        cluster::ApproveUnsealRequest,
        cluster::CancelApprovalRequest,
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

/// Boxed for the same reason as [`Served`](crate::request::Served).
type Carried<'a> = BoxFuture<'a, Result<(Vec<u8>, u64), NotCarriedOut>>;

fn run<'a, M: Mutation>(node: &'a Arc<Node>, core: &'a Core, request: &'a [u8], proof: &'a Proof) -> Carried<'a> {
    Box::pin(async move {
        if !core.leads() {
            return Err(NotCarriedOut::LedByAnother);
        }
        let message: M = read(request)?;
        let caller = recognise(core, &message, proof).await;
        let caller = caller.inspect_err(|refusal| note_stranger(node, M::ACTION, proof.source, refusal));
        let (answer, index) = carry_out(node, core, message, caller.map_err(NotCarriedOut::Answered)?).await?;
        Ok((answer.encode_to_vec(), index))
    })
}

fn ask<'a, Q: Relayed>(node: &'a Arc<Node>, core: &'a Core, request: &'a [u8], proof: &'a Proof) -> Carried<'a> {
    Box::pin(async move {
        let answer = relay::carry_out(node, core, read::<Q>(request)?, proof).await;
        answer.map(|answer| (answer.encode_to_vec(), 0)).map_err(NotCarriedOut::Answered)
    })
}

fn read<M: prost::Message + Default>(request: &[u8]) -> Result<M, NotCarriedOut> {
    M::decode(request).map_err(|_| {
        NotCarriedOut::Answered(Refusal::new(Reason::InvalidArgument, "the forwarded request cannot be read"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_that_are_listed_exist_and_every_one_that_takes_a_stream_is_listed() {
        let pool = prost_reflect::DescriptorPool::decode(proto::FILE_DESCRIPTOR_SET).expect("descriptors");
        let of_api = |package: &str| package.starts_with("chancery.") && package != "chancery.raft.v1";
        let mut found = 0;
        for service in pool.services().filter(|service| of_api(service.package_name())) {
            let listed = match service.name() {
                "CryptoService" => STREAMS,
                _ => &[],
            };
            for method in service.methods() {
                let served = listed.iter().find(|(name, _)| *name == method.name()).map(|(_, served)| *served);
                assert_eq!(served == Some(Method::Stream), method.is_client_streaming(), "{}", method.full_name());
                found += usize::from(served.is_some());
            }
        }
        assert_eq!(found, STREAMS.len());
    }
}
