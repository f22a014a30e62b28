//! `AcmeService`: the admin calls, and the signed requests of ACME clients (docs/spec/pki.md §8).

mod admin;
mod changes;
mod read;
mod request;
mod resources;

use std::collections::BTreeSet;
use std::sync::Arc;

use crypto::Secret;
use kernel::keystore::keyring::Keyring;
use kernel::node::Node;
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::{mutation, query};
use proto::ca::v1 as wire;
use state::State;
use types::{AcmeKeyId, Action, CertificateProfileName, NamespaceName, Reason, Refusal, RequestId};

use self::request::AcmeRequest;

/// Runs the request that an ACME client posted to `url` as the RPC that it belongs to. A request that would change
/// nothing runs as a query, so that polling and retries stay out of the Raft log.
///
/// # Errors
/// Returns a refusal that `ca::acme::Problem::from_refusal` converts.
pub(crate) async fn dispatch(
    node: &Arc<Node>,
    context: RequestContext,
    url: String,
    jws: Vec<u8>,
) -> Result<wire::AcmeResponse, Refusal> {
    let action = {
        let request = AcmeRequest::parse(&url, &jws)?;
        let unsealed = node.accept_request(Action::ReadAcmeResource)?;
        request.mutation().filter(|_| !request.is_repeat(&unsealed.state()))
    };
    macro_rules! mutate {
        ($request:ident) => {
            mutation::serve(node, context, wire::$request { url, jws, request_id: String::new() }).await
        };
    }
    let response = match action {
        Some(Action::CreateAcmeAccount) => mutate!(CreateAcmeAccountRequest),
        Some(Action::UpdateAcmeAccount) => mutate!(UpdateAcmeAccountRequest),
        Some(Action::CreateAcmeOrder) => mutate!(CreateAcmeOrderRequest),
        Some(Action::UpdateAcmeAuthorization) => mutate!(UpdateAcmeAuthorizationRequest),
        Some(Action::FinalizeAcmeOrder) => mutate!(FinalizeAcmeOrderRequest),
        Some(Action::RevokeAcmeCertificate) => mutate!(RevokeAcmeCertificateRequest),
        _ => query::serve(node, context, wire::ReadAcmeResourceRequest { url, jws }).await,
    };
    response.map(|response| response.message)
}

/// Returns what policies see of a certificate that is ordered under a profile.
fn certificate_settings(
    state: &State,
    namespace: &NamespaceName,
    profile: &CertificateProfileName,
    names: BTreeSet<String>,
) -> policy::Settings {
    let ttl = state.certificate_profile(namespace, profile).map(|row| row.spec.default_ttl);
    policy::Settings { ttl, profile: Some(profile.to_string()), names, ..policy::Settings::default() }
}

/// Derives an ID from a request, so that its retries and its response find the same resource.
fn derive_id(owner: &str, request_id: RequestId) -> [u8; 16] {
    let digest = crypto::mac::hmac_sha256(&request_id.0, &[owner.as_bytes()]);
    digest.first_chunk().copied().unwrap_or_default()
}

/// Returns the HMAC secret of an ACME key.
fn key_secret(
    keyring: &Keyring,
    state: &State,
    namespace: &NamespaceName,
    id: AcmeKeyId,
) -> Result<Secret<32>, Refusal> {
    let cluster = state.cluster().ok_or_else(|| Refusal::new(Reason::Internal, "the cluster is not initialized"))?;
    keyring.acme_key_secret(state.root_epoch(), &cluster.key_wrapped, namespace, id)
}
