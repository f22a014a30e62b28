//! Tests for SVIDs as API credentials: revocation, quarantine, agent bans and tainted authorities, and how agents learn
//! of them. Also covers the kinds of SVIDs that a namespace denies.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use chancery_client::{Client, Error, IndexToken, ResponseStream};
use crypto::sign::P256Signer;
use proto::ca::v1 as ca;
use proto::cluster::v1::{
    CreateNamespaceRequest, DestroyNamespaceRequest, Namespace, UpdateNamespaceRequest, WhoAmIRequest,
};
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use transport::tls::{Connector, Identity, PinSet, PinnedServerVerifier, channel, client_config};
use types::{Millis, NodeId, Profile, Reason};

use crate::key_aliases::enroll_operator;
use crate::registration_entries::{enroll_agent, entry};
use crate::support::{Cluster, WAIT_TIMEOUT, now, reason};

const API: &str = "spiffe://test.chancery/ns/default/api";

/// A workload's certificate chain and private key.
pub(crate) struct Workload {
    pub(crate) chain: Vec<Vec<u8>>,
    pub(crate) key: P256Signer,
    serial: String,
    /// Reused for all calls, to check that revocation also applies to established connections.
    connection: OnceLock<Channel>,
}

impl Workload {
    pub(crate) async fn issue(agent: &Client) -> Result<Self, Error> {
        Self::issue_in(agent, "default").await
    }

    async fn issue_in(agent: &Client, namespace: &str) -> Result<Self, Error> {
        let key = P256Signer::generate();
        let csr = ::ca::certificate_request(&key).expect("build CSR");
        let entry = format!("namespaces/{namespace}/entries/api");
        let issued = agent.svids().issue_x509(ca::IssueX509SvidRequest { entry, csr, ..Default::default() }).await?;
        Ok(Self { chain: issued.chain, key, serial: issued.serial, connection: OnceLock::new() })
    }

    /// Returns the principal that node 0 authenticates this workload as, or `None` if the credential is rejected.
    async fn who_am_i(&self, nodes: &Cluster) -> Option<String> {
        let connection = self.connection.get_or_init(|| {
            let (address, spki) = nodes.api_endpoint(0);
            let identity = Identity::from_chain(self.key.to_pkcs8().expose(), self.chain.clone())
                .expect("key should match certificate");
            let tls = client_config(&identity, PinnedServerVerifier::new(PinSet::new([spki]))).expect("TLS 1.3");
            channel(Connector::new(address, Arc::new(tls))).expect("build channel")
        });
        let node = connection.clone();
        let assert_rejected =
            |status| assert_eq!(Error::from_status(&status).reason(), Some(Reason::CredentialRejected));
        node.unary(WhoAmIRequest {}).await.map_err(assert_rejected).ok().map(|response| response.into_inner().principal)
    }
}

/// Updates the field `path` of the `default` namespace.
async fn update_namespace(client: &Client, path: &str, settings: Namespace) {
    let namespace = Some(Namespace { name: "namespaces/default".to_owned(), ..settings });
    let update_mask = Some(prost_types::FieldMask { paths: vec![path.to_owned()] });
    let update = UpdateNamespaceRequest { namespace, update_mask, ..Default::default() };
    client.namespaces().update(update).await.expect("changes");
}

/// Returns a TLS certificate for a DNS name or IP address with its key, and its root, which no cluster knows.
pub(crate) fn host_certificate(name: &str) -> (Workload, Vec<u8>) {
    let root_key = P256Signer::generate();
    let key = P256Signer::generate();
    let serial = || ::ca::Serial::from_random(crypto::entropy::array());
    let root = ::ca::generate_api_root(&root_key, serial()).expect("creates a root");
    let request = ::ca::NodeSigningRequest {
        node: NodeId(1),
        key: &::ca::RequestedKey::from_spki(&key.spki_der()).expect("valid key"),
        dns_names: &Vec::from_iter(::ca::DnsName::parse(name).ok().filter(|_| name.parse::<IpAddr>().is_err())),
        addresses: &Vec::from_iter(name.parse::<IpAddr>().ok()),
        spiffe_id: None,
        ttl: Millis::from_hours(1),
        serial: serial(),
        now: now(),
    };
    let issued = ::ca::ApiRootIssuer::new(&root, &root_key).expect("key matches").issue_node(&request).expect("signs");
    let serial = issued.serial.to_hex();
    let chain = vec![issued.certificate.into_der()];
    (Workload { chain, key, serial, connection: OnceLock::new() }, root)
}

fn revoke_request() -> ca::RevokeSvidsRequest {
    ca::RevokeSvidsRequest { parent: "namespaces/default".to_owned(), spiffe_id: API.to_owned(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn revoked_or_quarantined_svid_is_rejected() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let first = Workload::issue(&agent).await.expect("signs");
    assert_eq!(first.who_am_i(&nodes).await.as_deref(), Some(API));

    client.identities().revoke(revoke_request()).await.expect("revokes");
    assert_eq!(first.who_am_i(&nodes).await, None);
    let second = Workload::issue(&agent).await.expect("signs");
    assert_eq!(second.who_am_i(&nodes).await.as_deref(), Some(API), "a newly issued SVID should be accepted");
    let item = ca::RevokeSvidsRequest { spiffe_id: String::new(), serial: second.serial.clone(), ..revoke_request() };
    client.identities().revoke(item).await.expect("revokes");
    assert_eq!(second.who_am_i(&nodes).await, None);

    let third = Workload::issue(&agent).await.expect("signs");
    assert_eq!(third.who_am_i(&nodes).await.as_deref(), Some(API));
    let parent = "namespaces/default".to_owned();
    let spiffe_id = API.to_owned();
    let quarantine = ca::QuarantineIdentityRequest {
        parent: parent.clone(),
        spiffe_id: spiffe_id.clone(),
        reason: "odd calls".to_owned(),
        ..Default::default()
    };
    client.identities().quarantine(quarantine).await.expect("quarantines");
    assert_eq!(third.who_am_i(&nodes).await, None);
    assert_eq!(reason(Workload::issue(&agent).await), Err(Some(Reason::PermissionDenied)));
    let list = ca::ListRevocationsRequest { parent: parent.clone(), ..Default::default() };
    let listed = client.identities().list(list).await.expect("lists");
    let quarantined = listed.revocations.iter().find(|item| item.quarantined).expect("quarantine should be listed");
    assert_eq!(
        (quarantined.spiffe_id.as_str(), quarantined.reason.as_str(), quarantined.principal.as_str()),
        (API, "odd calls", "operators/root")
    );
    let release = ca::ReleaseIdentityRequest { parent, spiffe_id, ..Default::default() };
    client.identities().release(release).await.expect("releases");
    assert_eq!(third.who_am_i(&nodes).await, None, "an SVID issued before the quarantine should stay revoked");
    let fourth = Workload::issue(&agent).await.expect("signs");
    assert_eq!(fourth.who_am_i(&nodes).await.as_deref(), Some(API));

    let ban = ca::RevokeAgentRequest { name: "agents/edge".to_owned(), ..Default::default() };
    client.agents().revoke(ban).await.expect("bans");
    assert_eq!(fourth.who_am_i(&nodes).await, None, "banning an agent should revoke the SVIDs issued to it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn svid_is_rejected_after_authority_is_tainted() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let workload = Workload::issue(&agent).await.expect("signs");
    let authorities = client.authorities().list(ca::ListAuthoritiesRequest {}).await.expect("lists").authorities;
    assert_eq!(workload.who_am_i(&nodes).await.as_deref(), Some(API));
    for ca::Authority { name, .. } in authorities {
        let taint = ca::TaintAuthorityRequest { name, ..Default::default() };
        client.authorities().taint(taint).await.expect("taints");
    }
    assert_eq!(workload.who_am_i(&nodes).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn svid_is_rejected_after_namespace_is_closed() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let create = CreateNamespaceRequest { namespace_id: "gone".to_owned(), ..Default::default() };
    let name = client.namespaces().create(create).await.expect("creates").name;
    let agent = enroll_agent(&nodes, &client, "edge", &["gone"]).await;
    client.entries().create(entry("gone", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let workload = Workload::issue_in(&agent, "gone").await.expect("signs");
    assert!(workload.who_am_i(&nodes).await.is_some());
    client
        .namespaces()
        .destroy(DestroyNamespaceRequest { name, force: true, ..Default::default() })
        .await
        .expect("closes");
    assert_eq!(workload.who_am_i(&nodes).await, None);
}

/// Returns the next watch message that replaces the agent's revocations and federated bundles.
async fn next_trust_update(stream: &mut ResponseStream<ca::WatchResponse>) -> ca::WatchResponse {
    let next = async {
        loop {
            let message = stream.next().await.expect("stream should not fail").expect("stream should continue");
            if message.trust_replaced {
                return message;
            }
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, next).await.expect("trust update should arrive in time")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn svid_under_path_prefix_authenticates_until_revoked() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    let mut create = entry("default", "api", vec!["unix:uid:1".to_owned()]);
    create.entry.as_mut().expect("has an entry").path = "/billing/api".to_owned();
    assert_eq!(reason(client.entries().create(create.clone()).await), Err(Some(Reason::OutsideNamespace)));
    let settings = Namespace { path_prefixes: vec!["/billing".to_owned()], ..Default::default() };
    update_namespace(&client, "path_prefixes", settings).await;
    client.entries().create(create).await.expect("registers");

    let spiffe_id = "spiffe://test.chancery/billing/api".to_owned();
    let workload = Workload::issue(&agent).await.expect("signs");
    assert_eq!(workload.who_am_i(&nodes).await.as_ref(), Some(&spiffe_id));
    client.identities().revoke(ca::RevokeSvidsRequest { spiffe_id, ..revoke_request() }).await.expect("revokes");
    assert_eq!(workload.who_am_i(&nodes).await, None);

    let mut updates = agent.agents().watch(ca::WatchRequest {}).await.expect("opens");
    let update = next_trust_update(&mut updates).await;
    assert_eq!((update.entries.len(), update.path_prefixes.len(), update.revocations.len()), (1, 1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn agents_receive_revocations_and_federated_bundles() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    let mut updates = agent.agents().watch(ca::WatchRequest::default()).await.expect("opens");
    assert!(next_trust_update(&mut updates).await.revocations.is_empty());
    client.identities().revoke(revoke_request()).await.expect("revokes");
    let revocations = next_trust_update(&mut updates).await.revocations;
    let revocation = revocations.first().expect("revocation should be delivered");
    assert!(
        revocation.spiffe_id == API
            && !revocation.quarantined
            && revocation.sequence > 0
            && revocation.principal.is_empty(),
        "{revocation:?}"
    );

    let own_bundle = client.bundles().get(ca::GetBundleRequest {}).await.expect("get bundle").document;
    let relationship =
        ca::Relationship { trust_domain: "other.example".to_owned(), bundle: own_bundle.clone(), ..Default::default() };
    let set_request = ca::SetRelationshipRequest { relationship: Some(relationship), ..Default::default() };
    client.federations().set(set_request).await.expect("federates");
    let foreign = next_trust_update(&mut updates).await.federated_bundles;
    assert_eq!(
        foreign.first().map(|bundle| (&*bundle.trust_domain, &bundle.document)),
        Some(("other.example", &own_bundle))
    );
    let delete = ca::DeleteRelationshipRequest { trust_domain: "other.example".to_owned(), ..Default::default() };
    client.federations().delete(delete).await.expect("delete relationship");
    assert!(next_trust_update(&mut updates).await.federated_bundles.is_empty());
}

/// Bans an agent while its signing requests are queued. Each SVID's serial number contains the log position at which it
/// was signed, which must be before the ban.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn ban_rejects_queued_signing_requests() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    Workload::issue(&agent).await.expect("signs");
    let issue_until_refused = || async {
        let mut newest = 0;
        while let Ok(workload) = Workload::issue(&agent).await {
            let serial = ::ca::Serial::from_hex(&workload.serial).expect("parse serial number");
            newest = newest.max(serial.sequence());
        }
        newest
    };
    let ban = ca::RevokeAgentRequest { name: "agents/edge".to_owned(), ..Default::default() };
    let requests = futures::future::join_all((0..128).map(|_| issue_until_refused()));
    let (newest, IndexToken(ban_index)) = tokio::join!(requests, async {
        client.agents().revoke(ban).await.expect("bans");
        client.last_index().expect("a write should return an index token")
    });
    assert!(newest.iter().all(|newest| *newest < ban_index), "signed at or after the ban at {ban_index}: {newest:?}");
}

/// An agent cannot tell a ban from being unknown to the cluster. Without the final empty snapshot, it would keep
/// serving its SVIDs until they expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn banned_agent_receives_final_empty_snapshot() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let banned = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let mut updates = banned.agents().watch(ca::WatchRequest::default()).await.expect("opens");
    let first = updates.next().await.expect("stream should continue").expect("initial snapshot");
    assert_eq!(first.entries.len(), 1);
    let ban = ca::RevokeAgentRequest { name: "agents/edge".to_owned(), ..Default::default() };
    client.agents().revoke(ban).await.expect("bans");
    let last = loop {
        // A new cluster may still change its bundle.
        let update = updates.next().await.expect("stream should continue").expect("final snapshot");
        if !update.incremental {
            break update;
        }
    };
    assert!(!last.has_more && last.entries.is_empty(), "{last:?}");
    assert_eq!(updates.next().await.map(drop).map_err(|error| error.reason()), Err(Some(Reason::CredentialRejected)));
}

/// Anyone with a machine's attestation evidence can replace its agent. The replaced agent must therefore not be told to
/// drop its workloads' SVIDs.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn replaced_agent_is_rejected_without_final_snapshot() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let replaced = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    let mut updates = replaced.agents().watch(ca::WatchRequest::default()).await.expect("opens");
    updates.next().await.expect("stream should continue").expect("initial snapshot");
    enroll_agent(&nodes, &client, "edge", &[]).await;
    let error = loop {
        match updates.next().await {
            // A new cluster may still change its bundle.
            Ok(update) => assert!(update.as_ref().is_some_and(|update| update.incremental), "{update:?}"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.reason(), Some(Reason::CredentialRejected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn entry_watch_streams_changes_until_operator_is_revoked() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let auditor = enroll_operator(&nodes, "eve", Some(("auditor", "cluster"))).await;
    enroll_agent(&nodes, &client, "edge", &["default"]).await;
    let entries = client.entries();
    entries.create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let parent = "namespaces/default".to_owned();
    let mut changes = auditor.entries().watch(ca::WatchEntriesRequest { parent }).await.expect("opens");
    let mut next = async || changes.next().await.map(|message| message.expect("stream should continue"));
    let names =
        |message: &ca::WatchEntriesResponse| message.entries.iter().map(|item| item.name.clone()).collect::<Vec<_>>();
    assert_eq!(names(&next().await.expect("initial snapshot")), ["namespaces/default/entries/api"]);
    entries.create(entry("default", "web", vec!["unix:uid:2".to_owned()])).await.expect("registers");
    assert_eq!(names(&next().await.expect("update for the created entry")), ["namespaces/default/entries/web"]);
    let name = "namespaces/default/entries/api".to_owned();
    entries.delete(ca::DeleteEntryRequest { name: name.clone(), ..Default::default() }).await.expect("deletes");
    assert_eq!(next().await.expect("update for the deleted entry").removed_entries, [name]);
    let revoke = proto::cluster::v1::RevokeOperatorRequest { name: "operators/eve".to_owned(), ..Default::default() };
    client.operators().revoke(revoke).await.expect("revokes");
    assert_eq!(next().await.map(drop).map_err(|error| error.reason()), Err(Some(Reason::CredentialRejected)));
}

/// Requests an SVID of the given kind for the workload `api`.
async fn issue_profile(agent: &Client, profile: Profile) -> Result<(), Error> {
    match profile {
        Profile::X509Svid => Workload::issue(agent).await.map(drop),
        Profile::JwtSvid => {
            let entry = "namespaces/default/entries/api".to_owned();
            let audience = vec!["db".to_owned()];
            let request = ca::IssueJwtSvidRequest { entry, audience, ..Default::default() };
            agent.svids().issue_jwt(request).await.map(drop)
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn denied_profile_is_refused_with_hint() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    for denied in Profile::ALL {
        let denied_profiles = vec![denied.to_string()];
        update_namespace(&client, "denied_profiles", Namespace { denied_profiles, ..Default::default() }).await;
        for profile in Profile::ALL {
            match issue_profile(&agent, profile).await {
                Ok(()) => assert_ne!(profile, denied, "a denied profile was issued"),
                Err(error) => {
                    assert_eq!((profile, error.reason()), (denied, Some(Reason::PermissionDenied)), "{error}");
                    assert!(error.to_string().contains(&format!("--allow-profile {denied}")), "{error}");
                }
            }
        }
    }
}
