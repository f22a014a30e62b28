//! Envoy's secret discovery service (SDS v3) on the workload socket. It serves the same SVIDs and bundles as the
//! Workload API, under these resource names:
//!
//! - `default`: the default SVID of the process.
//! - A workload's SPIFFE ID: the SVID with that ID.
//! - `ROOTCA`: the bundle of the local trust domain.
//! - `spiffe://td`: the bundle of that trust domain.
//! - `ALL`: every bundle available to the process, each valid only for its own trust domain.
//! - `default#db`, or a SPIFFE ID and `#db`: that identity's certificate from the profile `db`.
//! - `ROOTCA#db`: the roots of the default identity's certificate from that profile.
//!
//! Envoy does not send the Workload API security header, so it is not required here. As with SPIRE, a
//! process without an identity can get the local bundle.

use std::collections::{BTreeMap, BTreeSet};

use ca::Bundle;
use crypto::hash;
use futures::StreamExt;
use futures::stream::BoxStream;
use prost::Message as _;
use prost_types::Any;
use prost_types::value::Kind;
use proto::envoy as wire;
use proto::envoy::secret_discovery_service_server::SecretDiscoveryService;
use tonic::{Request, Response, Status, Streaming};
use types::CertificateProfileName;

use crate::endpoints::context::WorkloadContext;
use crate::endpoints::matching::{MatchedEntry, federated_bundles};
use crate::endpoints::response_builder::{BuildResult, MessageDigest, ResponseBuilder};
use crate::endpoints::socket::call_tracking::request_peer;
use crate::endpoints::status::upstream_status;
use crate::endpoints::update_stream::UpdateStream;
use crate::manager::svid::Svid;
use crate::manager::view::{PROFILES_PER_WORKLOAD_MAX, SvidStatus, View};
use crate::upstream::{Snapshot, Workload};

const SECRET_TYPE_URL: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret";
const VALIDATOR_TYPE_URL: &str =
    "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.SPIFFECertValidatorConfig";
const VALIDATOR_NAME: &str = "envoy.tls.cert_validator.spiffe";
const DEFAULT_SVID: &str = "default";
const LOCAL_BUNDLE: &str = "ROOTCA";
const ALL_BUNDLES: &str = "ALL";

/// The key in Envoy's node metadata that asks for bundles as plain lists of CAs, as it does for SPIRE.
const PLAIN_BUNDLES_KEY: &str = "disable_spiffe_cert_validation";

/// The names and encodings of secrets, in SPIRE's order: the local bundle, federated bundles, then SVIDs.
type Secrets = Vec<(String, Vec<u8>)>;

/// What an Envoy has asked for.
struct Subscription {
    names: ResourceNames,
    /// Whether a bundle is a plain list of CAs instead of a configuration of Envoy's SPIFFE validator.
    has_plain_bundles: bool,
    /// Whether one name that the process cannot have fails the request.
    needs_every_name: bool,
}

/// The resource names that an Envoy has subscribed to.
#[derive(Clone, PartialEq, Eq, Debug)]
enum ResourceNames {
    All,
    Only(BTreeSet<String>),
}

impl ResourceNames {
    fn from_list(mut names: Vec<String>) -> Self {
        names.retain(|name| !name.is_empty());
        if names.is_empty() { Self::All } else { Self::Only(names.into_iter().collect()) }
    }

    /// A wildcard does not include the aliases, which would repeat secrets.
    fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => ![DEFAULT_SVID, LOCAL_BUNDLE, ALL_BUNDLES].contains(&name),
            Self::Only(names) => names.contains(name),
        }
    }

    fn is_empty(&self) -> bool {
        matches!(self, Self::Only(names) if names.is_empty())
    }
}

impl ResponseBuilder for Subscription {
    type Message = Secrets;
    const NEEDS_CERTIFICATES: bool = true;
    const NEEDS_IDENTITY: bool = false;

    fn profile_certificates(&self, matched: &[MatchedEntry<'_>]) -> Vec<Workload> {
        self.profile_secrets(matched).into_iter().map(|(_, workload)| workload).collect()
    }

    fn build(
        &self,
        matched: &[MatchedEntry<'_>],
        view: &View,
        snapshot: &Snapshot,
    ) -> Result<BuildResult<Secrets>, Status> {
        let mut secrets = self.bundle_secrets(matched, snapshot);
        let mut failure = None;
        let has = |secrets: &Secrets, name: &str| secrets.iter().any(|(other, _)| other == name);
        for (index, entry_match) in matched.iter().enumerate() {
            let id = entry_match.identity.spiffe_id.to_string();
            let names = [Some(id.as_str()), (index == 0).then_some(DEFAULT_SVID)];
            for name in names.into_iter().flatten().filter(|name| self.names.contains(name)) {
                match view.deliverable(&entry_match.workload) {
                    _ if has(&secrets, name) => {}
                    SvidStatus::Pending => return Ok(BuildResult::Pending),
                    SvidStatus::Failed(error) => failure = Some(error),
                    SvidStatus::Ready(svid) | SvidStatus::Replacing(svid) => {
                        secrets.push((name.to_owned(), svid_secret(name, svid)));
                    }
                }
            }
        }
        for (name, workload) in self.profile_secrets(matched) {
            match view.deliverable(&workload) {
                SvidStatus::Pending => return Ok(BuildResult::Pending),
                SvidStatus::Failed(error) => failure = Some(error),
                SvidStatus::Ready(certificate) | SvidStatus::Replacing(certificate) => {
                    let secret = match certificate.profile().filter(|_| name.starts_with(LOCAL_BUNDLE)) {
                        Some(profile) => validation_secret(name, plain_validation_context(profile.roots_pem())),
                        None => svid_secret(name, certificate),
                    };
                    secrets.push((name.to_owned(), secret));
                }
            }
        }
        let missing: Vec<String> = match &self.names {
            ResourceNames::All => Vec::new(),
            ResourceNames::Only(names) => names
                .iter()
                .filter(|name| !has(&secrets, name))
                .take(16)
                .map(|name| format!("\"{name:.256}\""))
                .collect(),
        };
        if secrets.is_empty() || (self.needs_every_name && !missing.is_empty()) {
            let message = format!("workload is not authorized for the requested identities [{}]", missing.join(" "));
            return Err(failure.map_or_else(|| Status::invalid_argument(message), |error| upstream_status(error)));
        }
        let mut digest = MessageDigest::new();
        secrets.iter().for_each(|(_, secret)| digest.add_field(secret));
        Ok(BuildResult::Ready { message: secrets, digest: digest.finish() })
    }
}

impl Subscription {
    /// Returns the requested names that have a profile and an identity of the process, each with its certificate.
    fn profile_secrets(&self, matched: &[MatchedEntry<'_>]) -> Vec<(&str, Workload)> {
        let ResourceNames::Only(names) = &self.names else { return Vec::new() };
        let secrets = names.iter().filter_map(|name| {
            let (id, profile) = name.split_once('#')?;
            let owner = match id {
                DEFAULT_SVID | LOCAL_BUNDLE => matched.first()?,
                _ => matched.iter().find(|entry_match| entry_match.identity.spiffe_id.to_string() == id)?,
            };
            Some((name.as_str(), owner.workload.with_profile(Some(CertificateProfileName::parse(profile).ok()?))))
        });
        // Each profile has a certificate and roots.
        secrets.take(2 * PROFILES_PER_WORKLOAD_MAX).collect()
    }

    /// Returns the requested secrets among the bundles that are available to the process.
    fn bundle_secrets(&self, matched: &[MatchedEntry<'_>], snapshot: &Snapshot) -> Secrets {
        let local = snapshot.bundle();
        let federated = federated_bundles(matched, snapshot).into_iter().filter(|bundle| !bundle.roots.is_empty());
        let mut all: Vec<&Bundle> = federated.clone().chain([local]).collect();
        all.sort_by_key(|bundle| &bundle.trust_domain);
        let by_id = |bundle: &Bundle| bundle.trust_domain.id().to_string();
        let named =
            [(by_id(local), vec![local]), (LOCAL_BUNDLE.to_owned(), vec![local]), (ALL_BUNDLES.to_owned(), all)];
        let named = named.into_iter().chain(federated.map(|bundle| (by_id(bundle), vec![bundle])));
        let secrets = named.filter(|(name, _)| self.names.contains(name)).map(|(name, bundles)| {
            let context = validation_context(&bundles, self.has_plain_bundles && name != ALL_BUNDLES);
            let secret = validation_secret(&name, context);
            (name, secret)
        });
        secrets.collect()
    }
}

fn svid_secret(name: &str, svid: &Svid) -> Vec<u8> {
    let source = |pem: &str| Some(wire::DataSource { inline_bytes: pem.as_bytes().to_vec() });
    let pair =
        wire::TlsCertificate { certificate_chain: source(&svid.chain_pem()), private_key: source(&svid.key_pem()) };
    wire::Secret { name: name.to_owned(), tls_certificate: Some(pair), validation_context: None }.encode_to_vec()
}

fn validation_secret(name: &str, context: wire::CertificateValidationContext) -> Vec<u8> {
    wire::Secret { name: name.to_owned(), tls_certificate: None, validation_context: Some(context) }.encode_to_vec()
}

fn plain_validation_context(roots_pem: String) -> wire::CertificateValidationContext {
    let trusted_ca = Some(wire::DataSource { inline_bytes: roots_pem.into_bytes() });
    wire::CertificateValidationContext { trusted_ca, custom_validator_config: None }
}

fn validation_context(bundles: &[&Bundle], is_plain: bool) -> wire::CertificateValidationContext {
    let roots = |bundle: &Bundle| wire::DataSource { inline_bytes: bundle.roots_pem().into_bytes() };
    if let Some(bundle) = bundles.first().filter(|_| is_plain) {
        return plain_validation_context(bundle.roots_pem());
    }
    let to_domain = |bundle: &&Bundle| wire::SpiffeTrustDomain {
        name: bundle.trust_domain.to_string(),
        trust_bundle: Some(roots(bundle)),
    };
    let config = wire::SpiffeCertValidatorConfig { trust_domains: bundles.iter().map(to_domain).collect() };
    let typed_config = Some(Any { type_url: VALIDATOR_TYPE_URL.to_owned(), value: config.encode_to_vec() });
    let validator = wire::TypedExtensionConfig { name: VALIDATOR_NAME.to_owned(), typed_config };
    wire::CertificateValidationContext { trusted_ca: None, custom_validator_config: Some(validator) }
}

fn has_plain_bundles(node: &wire::Node) -> bool {
    match node.metadata.as_ref().and_then(|metadata| metadata.fields.get(PLAIN_BUNDLES_KEY)?.kind.as_ref()) {
        Some(Kind::BoolValue(is_set)) => *is_set,
        Some(Kind::StringValue(text)) => ["1", "t", "true"].contains(&text.to_ascii_lowercase().as_str()),
        _ => false,
    }
}

/// An xDS protocol variant: state-of-the-world or delta.
trait Protocol: Default + Send + 'static {
    type Request: Send + 'static;
    type Response: Send + 'static;
    /// See [`Subscription::needs_every_name`].
    const NEEDS_EVERY_NAME: bool;

    fn node(request: &Self::Request) -> Option<&wire::Node>;

    /// Updates the subscription from a request and classifies the request.
    fn handle_request(&mut self, request: Self::Request) -> Result<RequestKind, Status>;

    /// Builds the response for the current secrets.
    fn build_response(&mut self, secrets: Secrets) -> Self::Response;
}

/// The meaning of a discovery request.
enum RequestKind {
    /// The request refers to an outdated response and is ignored.
    Stale,
    /// Envoy accepted the last response.
    Ack,
    /// Envoy rejected the last response and keeps its previous secrets.
    Nack,
    /// Envoy subscribed to these names and needs a new response.
    Subscribe(ResourceNames),
}

/// The state-of-the-world protocol, in which every response contains all subscribed secrets.
#[derive(Default)]
struct StateOfTheWorld {
    subscription: Option<ResourceNames>,
    nonce: u64,
}

/// The delta protocol, in which a response contains only changed and removed secrets.
#[derive(Default)]
struct Delta {
    subscription: Option<ResourceNames>,
    nonce: u64,
    /// The version of each secret that Envoy has, by name.
    client_versions: BTreeMap<String, String>,
}

impl Protocol for StateOfTheWorld {
    type Request = wire::DiscoveryRequest;
    type Response = wire::DiscoveryResponse;
    const NEEDS_EVERY_NAME: bool = true;

    fn node(request: &Self::Request) -> Option<&wire::Node> {
        request.node.as_ref()
    }

    fn handle_request(&mut self, request: Self::Request) -> Result<RequestKind, Status> {
        check_type(&request.type_url)?;
        let ack = ack_or_nack(request.error_detail);
        if !request.response_nonce.is_empty() && request.response_nonce != self.nonce.to_string() {
            return Ok(RequestKind::Stale);
        }
        let names = match (&self.subscription, ResourceNames::from_list(request.resource_names)) {
            // An empty list of resource names is a wildcard only until Envoy has requested a specific name. After that,
            // an empty list unsubscribes from everything.
            (Some(ResourceNames::Only(_)), ResourceNames::All) => ResourceNames::Only(BTreeSet::new()),
            (_, names) => names,
        };
        if self.subscription.as_ref() == Some(&names) {
            return Ok(ack);
        }
        self.subscription = Some(names.clone());
        Ok(RequestKind::Subscribe(names))
    }

    fn build_response(&mut self, secrets: Secrets) -> Self::Response {
        self.nonce += 1;
        let version = secrets.iter().map(|(_, secret)| version(secret)).collect::<String>();
        wire::DiscoveryResponse {
            version_info: self::version(version.as_bytes()),
            resources: secrets.into_iter().map(|(_, secret)| to_any(secret)).collect(),
            type_url: SECRET_TYPE_URL.to_owned(),
            nonce: self.nonce.to_string(),
        }
    }
}

impl Protocol for Delta {
    type Request = wire::DeltaDiscoveryRequest;
    type Response = wire::DeltaDiscoveryResponse;
    const NEEDS_EVERY_NAME: bool = false;

    fn node(request: &Self::Request) -> Option<&wire::Node> {
        request.node.as_ref()
    }

    fn handle_request(&mut self, request: Self::Request) -> Result<RequestKind, Status> {
        check_type(&request.type_url)?;
        let ack = ack_or_nack(request.error_detail);
        if matches!(ack, RequestKind::Nack) {
            // The next response must repeat the rejected secrets, because accepting it counts for all of them.
            self.client_versions.values_mut().for_each(String::clear);
        }
        let subscribed = request.resource_names_subscribe;
        let unsubscribed = request.resource_names_unsubscribe;
        let is_first = self.subscription.is_none();
        let mut names = match self.subscription.take() {
            None => {
                self.client_versions = request.initial_resource_versions;
                ResourceNames::from_list(subscribed.clone())
            }
            Some(names) => names,
        };
        if let ResourceNames::Only(names) = &mut names {
            names.extend(subscribed.iter().cloned());
            names.retain(|name| !unsubscribed.contains(name));
        }
        // Subscribing to a name again must resend the resource.
        self.client_versions.retain(|name, _| !unsubscribed.contains(name) && (is_first || !subscribed.contains(name)));
        self.subscription = Some(names.clone());
        let has_changed = is_first || !subscribed.is_empty() || !unsubscribed.is_empty();
        let is_current_nonce = request.response_nonce == self.nonce.to_string();
        Ok(match (has_changed, is_current_nonce) {
            (true, _) => RequestKind::Subscribe(names),
            (false, true) => ack,
            (false, false) => RequestKind::Stale,
        })
    }

    fn build_response(&mut self, secrets: Secrets) -> Self::Response {
        self.nonce += 1;
        let versions: BTreeMap<_, _> = secrets.iter().map(|(name, secret)| (name.clone(), version(secret))).collect();
        let removed = self.client_versions.keys().filter(|name| !versions.contains_key(*name)).cloned().collect();
        let is_new = |(name, _): &(String, Vec<u8>)| self.client_versions.get(name) != versions.get(name);
        let resources = secrets.into_iter().filter(is_new).map(|(name, secret)| {
            let version = versions.get(&name).cloned().unwrap_or_default();
            wire::Resource { version, resource: Some(to_any(secret)), name }
        });
        let resources = resources.collect();
        self.client_versions = versions;
        wire::DeltaDiscoveryResponse {
            system_version_info: String::new(),
            resources,
            type_url: SECRET_TYPE_URL.to_owned(),
            nonce: self.nonce.to_string(),
            removed_resources: removed,
        }
    }
}

fn check_type(type_url: &str) -> Result<(), Status> {
    if type_url.is_empty() || type_url == SECRET_TYPE_URL {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("unsupported resource type: this agent serves only `{SECRET_TYPE_URL}`")))
}

fn ack_or_nack(error: Option<wire::ErrorDetail>) -> RequestKind {
    let Some(error) = error else { return RequestKind::Ack };
    tracing::warn!(error = error.message, "Envoy rejected an SDS response");
    RequestKind::Nack
}

fn to_any(secret: Vec<u8>) -> Any {
    Any { type_url: SECRET_TYPE_URL.to_owned(), value: secret }
}

/// Returns a version string for a secret. The truncated hash reveals nothing useful about a private key.
fn version(secret: &[u8]) -> String {
    hash::sha256(secret).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

/// One SDS stream. A response is sent only after Envoy has acknowledged or rejected the previous one. A bundle counts
/// as delivered only when Envoy has accepted it.
struct SdsStream<P: Protocol> {
    requests: Streaming<P::Request>,
    protocol: P,
    updates: UpdateStream<Subscription>,
    has_plain_bundles: bool,
    can_send: bool,
}

impl<P: Protocol> SdsStream<P> {
    async fn next(&mut self) -> Result<Option<P::Response>, Status> {
        loop {
            let Self { requests, protocol, updates, has_plain_bundles: is_plain, can_send } = self;
            let update = async { if *can_send { updates.next().await } else { Err(updates.closed().await) } };
            tokio::select! {
                biased;
                request = requests.message() => {
                    let Some(request) = request? else { return Ok(None) };
                    *is_plain = P::node(&request).map_or(*is_plain, has_plain_bundles);
                    match protocol.handle_request(request)? {
                        RequestKind::Stale => {}
                        RequestKind::Ack => *can_send = true,
                        RequestKind::Nack => {
                            updates.admit()?;
                            updates.mark_rejected();
                            *can_send = true;
                        }
                        RequestKind::Subscribe(names) => {
                            updates.admit()?;
                            *can_send = !names.is_empty();
                            let has_plain_bundles = *is_plain;
                            let needs_every_name = P::NEEDS_EVERY_NAME;
                            updates.reset(Subscription { names, has_plain_bundles, needs_every_name });
                        }
                    }
                }
                secrets = update => {
                    *can_send = false;
                    return Ok(Some(protocol.build_response(secrets?)));
                }
            }
        }
    }
}

/// The SDS gRPC service.
pub(crate) struct SdsService {
    pub(crate) context: WorkloadContext,
}

impl SdsService {
    fn open_stream<P: Protocol>(&self, request: Request<Streaming<P::Request>>) -> StreamResult<P::Response> {
        let nothing = Subscription {
            names: ResourceNames::Only(BTreeSet::new()),
            has_plain_bundles: false,
            needs_every_name: false,
        };
        let peer = request_peer(&request)?;
        self.context.admit(&peer)?;
        let updates = UpdateStream::new(self.context.clone(), peer, nothing);
        let stream = SdsStream {
            requests: request.into_inner(),
            protocol: P::default(),
            updates,
            has_plain_bundles: false,
            can_send: false,
        };
        let responses = futures::stream::unfold(Some(stream), |stream| async move {
            let mut stream = stream?;
            match stream.next().await {
                Ok(response) => response.map(|response| (Ok(response), Some(stream))),
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(Response::new(responses.boxed()))
    }
}

type StreamResult<R> = Result<Response<BoxStream<'static, Result<R, Status>>>, Status>;

impl SecretDiscoveryService for SdsService {
    type DeltaSecretsStream = BoxStream<'static, Result<wire::DeltaDiscoveryResponse, Status>>;
    type StreamSecretsStream = BoxStream<'static, Result<wire::DiscoveryResponse, Status>>;

    async fn delta_secrets(
        &self,
        request: Request<Streaming<wire::DeltaDiscoveryRequest>>,
    ) -> StreamResult<wire::DeltaDiscoveryResponse> {
        self.open_stream::<Delta>(request)
    }

    async fn stream_secrets(
        &self,
        request: Request<Streaming<wire::DiscoveryRequest>>,
    ) -> StreamResult<wire::DiscoveryResponse> {
        self.open_stream::<StateOfTheWorld>(request)
    }

    async fn fetch_secrets(
        &self,
        request: Request<wire::DiscoveryRequest>,
    ) -> Result<Response<wire::DiscoveryResponse>, Status> {
        let peer = request_peer(&request)?;
        let request = request.into_inner();
        self.context.admit(&peer)?;
        check_type(&request.type_url)?;
        let subscription = Subscription {
            names: ResourceNames::from_list(request.resource_names),
            has_plain_bundles: request.node.as_ref().is_some_and(has_plain_bundles),
            needs_every_name: true,
        };
        let secrets = UpdateStream::new(self.context.clone(), peer, subscription).next().await?;
        let resources = secrets.into_iter().map(|(_, secret)| to_any(secret)).collect();
        Ok(Response::new(wire::DiscoveryResponse { resources, type_url: request.type_url, ..Default::default() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delta_repeats_rejected_secrets() {
        let mut protocol = Delta::default();
        for (error_detail, expected) in [(None, 1), (None, 0), (Some(wire::ErrorDetail::default()), 1)] {
            let request = wire::DeltaDiscoveryRequest { error_detail, ..Default::default() };
            protocol.handle_request(request).expect("the request should be valid");
            assert_eq!(protocol.build_response(vec![(LOCAL_BUNDLE.to_owned(), vec![1])]).resources.len(), expected);
        }
    }

    #[test]
    fn handles_ack_nack_and_unsubscribe() {
        let mut protocol = StateOfTheWorld::default();
        let mut send = |names: &[&str], error_detail| {
            let resource_names = names.iter().map(|name| (*name).to_owned()).collect();
            let request = wire::DiscoveryRequest { resource_names, error_detail, ..Default::default() };
            protocol.handle_request(request).expect("the request should be valid")
        };
        assert!(matches!(send(&[DEFAULT_SVID], None), RequestKind::Subscribe(ResourceNames::Only(_))));
        assert!(matches!(send(&[DEFAULT_SVID], None), RequestKind::Ack));
        assert!(matches!(send(&[DEFAULT_SVID], Some(wire::ErrorDetail::default())), RequestKind::Nack));
        assert!(
            matches!(send(&[], None), RequestKind::Subscribe(names) if names.is_empty()),
            "an empty list should now unsubscribe from everything"
        );
    }
}
