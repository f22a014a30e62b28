//! SVIDs as credentials of their workloads, and what ends them before their time; other trust domains.
#![expect(clippy::expect_used, reason = "a test that cannot be set up has failed")]

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chancery_client::freshness::IndexToken;
use chancery_client::tls::{Connector, Identity, PinSet, PinnedServers, channel, client_config};
use chancery_client::{Client, Error, Stream};
use crypto::sign::P256Signer;
use proto::ca::v1 as ca;
use proto::cluster::v1::cluster_service_client::ClusterServiceClient;
use proto::cluster::v1::{
    CreateNamespaceRequest, DestroyNamespaceRequest, Namespace, UpdateNamespaceRequest, WhoAmIRequest,
};
use tonic::transport::Channel;
use types::{Profile, Reason};

use crate::aliases::operator;
use crate::entries::{enrol, entry};
use crate::support::Cluster;

const API: &str = "spiffe://test.chancery/ns/default/api";

fn reason<T>(answer: Result<T, Error>) -> Result<(), Option<Reason>> {
    answer.map(drop).map_err(|error| error.reason())
}

/// A workload with what an agent got for it.
pub(crate) struct Workload {
    pub(crate) chain: Vec<Vec<u8>>,
    pub(crate) key: P256Signer,
    serial: String,
    /// One for all its calls: what ends an SVID must end it there too.
    connection: OnceLock<Channel>,
}

impl Workload {
    pub(crate) async fn signed(agent: &Client) -> Result<Self, Error> {
        Self::signed_in(agent, "default").await
    }

    async fn signed_in(agent: &Client, namespace: &str) -> Result<Self, Error> {
        let key = P256Signer::generate();
        let csr = ::ca::certificate_request(&key).expect("a request");
        let entry = format!("namespaces/{namespace}/entries/api");
        let issued = agent.svids().issue_x509(ca::IssueX509SvidRequest { entry, csr, ..Default::default() }).await?;
        Ok(Self { chain: issued.chain, key, serial: issued.serial, connection: OnceLock::new() })
    }

    /// Whom a node takes it for; none when it is turned away.
    async fn who_am_i(&self, nodes: &Cluster) -> Option<String> {
        let connection = self.connection.get_or_init(|| {
            let (address, spki) = nodes.api_of(0);
            let identity = Identity::of_chain(self.key.to_pkcs8().expose(), self.chain.clone()).expect("its own key");
            let tls = client_config(&identity, PinnedServers::new(PinSet::new([spki]))).expect("TLS 1.3");
            channel(Connector::new(address, Arc::new(tls))).expect("a channel")
        });
        let mut node = ClusterServiceClient::new(connection.clone());
        let rejected = |status| assert_eq!(Error::from_status(&status).reason(), Some(Reason::CredentialRejected));
        node.who_am_i(WhoAmIRequest {}).await.map_err(rejected).ok().map(|answer| answer.into_inner().principal)
    }
}

/// Changes that setting of the namespace `default`.
async fn set(client: &Client, path: &str, settings: Namespace) {
    let namespace = Some(Namespace { name: "namespaces/default".to_owned(), ..settings });
    let update_mask = Some(prost_types::FieldMask { paths: vec![path.to_owned()] });
    let update = UpdateNamespaceRequest { namespace, update_mask, ..Default::default() };
    client.namespaces().update(update).await.expect("changes");
}

/// Gives the namespace `default` the names under that one.
async fn grant(client: &Client, suffix: &str) {
    set(client, "dns_suffixes", Namespace { dns_suffixes: vec![suffix.to_owned()], ..Default::default() }).await;
}

/// A certificate for that host name and no workload, with its key.
pub(crate) async fn certificate(client: &Client, profile: ca::CertificateProfile, name: &str) -> Workload {
    let (ip_addresses, dns_names): (Vec<_>, Vec<_>) =
        [name.to_owned()].into_iter().partition(|name| name.parse::<std::net::IpAddr>().is_ok());
    if ip_addresses.is_empty() {
        grant(client, name).await;
    }
    let order = ca::IssueCertificateRequest {
        parent: "namespaces/default".to_owned(),
        profile: profile.into(),
        dns_names,
        ip_addresses,
        ..Default::default()
    };
    let issued = client.svids().issue_certificate(order).await.expect("signs");
    let key = P256Signer::from_pkcs8(&issued.private_key).expect("a key");
    Workload { chain: issued.chain, key, serial: issued.serial, connection: OnceLock::new() }
}

fn which() -> ca::RevokeSvidsRequest {
    ca::RevokeSvidsRequest { parent: "namespaces/default".to_owned(), spiffe_id: API.to_owned(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_svid_opens_nothing_after_its_revocation_and_a_quarantined_identity_gets_none() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enrol(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let first = Workload::signed(&agent).await.expect("signs");
    assert_eq!(first.who_am_i(&nodes).await.as_deref(), Some(API));

    client.identities().revoke(which()).await.expect("revokes");
    assert_eq!(first.who_am_i(&nodes).await, None);
    let second = Workload::signed(&agent).await.expect("signs");
    assert_eq!(second.who_am_i(&nodes).await.as_deref(), Some(API), "the workload goes on with a new one");
    let one = ca::RevokeSvidsRequest { spiffe_id: String::new(), serial: second.serial.clone(), ..which() };
    client.identities().revoke(one).await.expect("revokes");
    assert_eq!(second.who_am_i(&nodes).await, None);

    let third = Workload::signed(&agent).await.expect("signs");
    assert_eq!(third.who_am_i(&nodes).await.as_deref(), Some(API));
    let (parent, spiffe_id) = ("namespaces/default".to_owned(), API.to_owned());
    let quarantine = ca::QuarantineIdentityRequest {
        parent: parent.clone(),
        spiffe_id: spiffe_id.clone(),
        reason: "odd calls".to_owned(),
        ..Default::default()
    };
    client.identities().quarantine(quarantine).await.expect("quarantines");
    assert_eq!(third.who_am_i(&nodes).await, None);
    assert_eq!(reason(Workload::signed(&agent).await), Err(Some(Reason::PermissionDenied)));
    let list = ca::ListDistrustedRequest { parent: parent.clone(), ..Default::default() };
    let listed = client.identities().list(list).await.expect("lists");
    let held = listed.distrusted.iter().find(|one| one.quarantined).expect("is listed");
    assert_eq!(
        (held.spiffe_id.as_str(), held.reason.as_str(), held.principal.as_str()),
        (API, "odd calls", "operators/root")
    );
    let release = ca::ReleaseIdentityRequest { parent, spiffe_id, ..Default::default() };
    client.identities().release(release).await.expect("releases");
    assert_eq!(third.who_am_i(&nodes).await, None, "somebody else may have it");
    let fourth = Workload::signed(&agent).await.expect("signs");
    assert_eq!(fourth.who_am_i(&nodes).await.as_deref(), Some(API));

    let ban = ca::RevokeAgentRequest { name: "agents/edge".to_owned(), ..Default::default() };
    client.agents().revoke(ban).await.expect("bans");
    assert_eq!(fourth.who_am_i(&nodes).await, None, "what a banned agent got goes with it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_svid_opens_nothing_once_its_authority_is_tainted() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enrol(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let workload = Workload::signed(&agent).await.expect("signs");
    let authorities = client.authorities().list(ca::ListAuthoritiesRequest {}).await.expect("lists").authorities;
    assert_eq!(workload.who_am_i(&nodes).await.as_deref(), Some(API));
    for ca::Authority { name, .. } in authorities {
        let taint = ca::TaintAuthorityRequest { name, ..Default::default() };
        client.authorities().taint(taint).await.expect("taints");
    }
    assert_eq!(workload.who_am_i(&nodes).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_svid_opens_nothing_once_its_namespace_is_closed() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let create = CreateNamespaceRequest { namespace_id: "gone".to_owned(), ..Default::default() };
    let name = client.namespaces().create(create).await.expect("creates").name;
    let agent = enrol(&nodes, &client, "edge", &["gone"]).await;
    client.entries().create(entry("gone", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let workload = Workload::signed_in(&agent, "gone").await.expect("signs");
    assert!(workload.who_am_i(&nodes).await.is_some());
    client
        .namespaces()
        .destroy(DestroyNamespaceRequest { name, force: true, ..Default::default() })
        .await
        .expect("closes");
    assert_eq!(workload.who_am_i(&nodes).await, None);
}

/// What an agent is told next that concerns its beliefs.
async fn beliefs(stream: &mut Stream<ca::WatchResponse>) -> ca::WatchResponse {
    let next = async {
        loop {
            let message = stream.next().await.expect("no error").expect("goes on");
            if message.beliefs {
                return message;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), next).await.expect("is told")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn agents_are_told_at_once_what_not_to_believe_and_whom_else() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enrol(&nodes, &client, "edge", &["default"]).await;
    let mut told = agent.agents().watch(ca::WatchRequest {}).await.expect("opens");
    assert!(beliefs(&mut told).await.distrusted.is_empty());
    client.identities().revoke(which()).await.expect("revokes");
    let distrusted = beliefs(&mut told).await.distrusted;
    let one = distrusted.first().expect("is told");
    assert!(one.spiffe_id == API && !one.quarantined && one.sequence > 0 && one.principal.is_empty(), "{one:?}");

    let own = client.bundles().get(ca::GetBundleRequest {}).await.expect("a bundle").document;
    let relationship =
        ca::Relationship { trust_domain: "other.example".to_owned(), bundle: own.clone(), ..Default::default() };
    let set = ca::SetRelationshipRequest { relationship: Some(relationship), ..Default::default() };
    client.federations().set(set).await.expect("federates");
    let foreign = beliefs(&mut told).await.foreign_bundles;
    assert_eq!(foreign.first().map(|bundle| (&*bundle.trust_domain, &bundle.document)), Some(("other.example", &own)));
    let delete = ca::DeleteRelationshipRequest { trust_domain: "other.example".to_owned(), ..Default::default() };
    client.federations().delete(delete).await.expect("leaves it");
    assert!(beliefs(&mut told).await.foreign_bundles.is_empty());
}

/// Its orders wait for their turn while it is banned: what is signed at the ban or later says so in its serial number.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_agent_that_is_banned_gets_nothing_for_the_orders_that_wait() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let busy = enrol(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    Workload::signed(&busy).await.expect("signs");
    let until_refused = || async {
        let mut newest = 0;
        while let Ok(workload) = Workload::signed(&busy).await {
            let serial = ::ca::Serial::from_hex(&workload.serial).expect("a serial number");
            newest = newest.max(serial.sequence());
        }
        newest
    };
    let ban = ca::RevokeAgentRequest { name: "agents/edge".to_owned(), ..Default::default() };
    let orders = futures::future::join_all((0..128).map(|_| until_refused()));
    let (newest, IndexToken(banned)) = tokio::join!(orders, async {
        client.agents().revoke(ban).await.expect("bans");
        client.seen().expect("a change has a token")
    });
    assert!(newest.iter().all(|newest| *newest < banned), "signed at {banned} or later: {newest:?}");
}

/// Without it a banned agent would hand out what it has until that ends: it cannot tell a ban from having been forgotten.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_last_that_a_banned_agent_hears_is_that_it_delivers_nothing() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let banned = enrol(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let mut told = banned.agents().watch(ca::WatchRequest {}).await.expect("opens");
    let first = told.next().await.expect("goes on").expect("the first state");
    assert_eq!(first.entries.len(), 1);
    let ban = ca::RevokeAgentRequest { name: "agents/edge".to_owned(), ..Default::default() };
    client.agents().revoke(ban).await.expect("bans");
    let last = told.next().await.expect("goes on").expect("a last state");
    let is_whole = !last.changes && !last.more;
    assert!(is_whole && last.entries.is_empty(), "{last:?}");
    assert_eq!(told.next().await.map(drop).map_err(|error| error.reason()), Err(Some(Reason::CredentialRejected)));
}

/// Whoever can show a machine's evidence takes its agent's place: that must not take the identities from its workloads at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_agent_whose_place_another_key_has_taken_is_refused_and_told_nothing() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let replaced = enrol(&nodes, &client, "edge", &["default"]).await;
    let mut told = replaced.agents().watch(ca::WatchRequest {}).await.expect("opens");
    told.next().await.expect("goes on").expect("the first state");
    enrol(&nodes, &client, "edge", &[]).await;
    assert_eq!(told.next().await.map(drop).map_err(|error| error.reason()), Err(Some(Reason::CredentialRejected)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn whoever_follows_entries_sees_each_change_and_nothing_after_their_role_is_gone() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let auditor = operator(&nodes, "eve", Some(("auditor", "cluster"))).await;
    enrol(&nodes, &client, "edge", &["default"]).await;
    let entries = client.entries();
    entries.create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    let parent = "namespaces/default".to_owned();
    let mut changes = auditor.entries().watch(ca::WatchEntriesRequest { parent }).await.expect("opens");
    let mut next = async || changes.next().await.map(|message| message.expect("goes on"));
    let names =
        |message: &ca::WatchEntriesResponse| message.entries.iter().map(|one| one.name.clone()).collect::<Vec<_>>();
    assert_eq!(names(&next().await.expect("the first state")), ["namespaces/default/entries/api"]);
    entries.create(entry("default", "web", vec!["unix:uid:2".to_owned()])).await.expect("registers");
    assert_eq!(names(&next().await.expect("a change")), ["namespaces/default/entries/web"]);
    let name = "namespaces/default/entries/api".to_owned();
    entries.delete(ca::DeleteEntryRequest { name: name.clone(), ..Default::default() }).await.expect("deletes");
    assert_eq!(next().await.expect("a change").removed, [name]);
    let revoke = proto::cluster::v1::RevokeOperatorRequest { name: "operators/eve".to_owned(), ..Default::default() };
    client.operators().revoke(revoke).await.expect("revokes");
    assert_eq!(next().await.map(drop).map_err(|error| error.reason()), Err(Some(Reason::CredentialRejected)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn certificates_without_a_spiffe_id_are_for_names_that_the_namespace_owns() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let registrar = operator(&nodes, "rita", Some(("entry-admin", "namespaces/default"))).await;
    let order = |names: &[&str], addresses: &[&str]| ca::IssueCertificateRequest {
        parent: "namespaces/default".to_owned(),
        profile: ca::CertificateProfile::Server.into(),
        dns_names: names.iter().map(|name| (*name).to_owned()).collect(),
        ip_addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
        ..Default::default()
    };
    let refused = async |client: &Client, order| reason(client.svids().issue_certificate(order).await);
    let name = ["db.pay.example"];
    assert_eq!(refused(&registrar, order(&name, &[])).await, Err(Some(Reason::OutsideNamespace)));
    grant(&client, "pay.example").await;

    let issued = registrar.svids().issue_certificate(order(&name, &[])).await.expect("signs");
    let key = P256Signer::from_pkcs8(&issued.private_key).expect("a key");
    let leaf = issued.chain.first().expect("a certificate");
    assert_eq!(::ca::spki_hash_of_cert(leaf).expect("reads"), ::ca::spki_hash(&key.spki_der()));
    let own = ::ca::certificate_request(&key).expect("a request");
    let again =
        registrar.svids().issue_certificate(ca::IssueCertificateRequest { csr: own, ..order(&name, &[]) }).await;
    assert!(again.expect("signs").private_key.is_empty(), "it has its key");
    assert_eq!(refused(&registrar, order(&name, &["10.0.0.7"])).await, Err(Some(Reason::PermissionDenied)));
    assert_eq!(refused(&client, order(&name, &["10.0.0.7"])).await, Ok(()), "an admin of the whole cluster");
    assert_eq!(refused(&client, order(&[], &["10.0.0"])).await, Err(Some(Reason::InvalidArgument)));
    let stranger = Workload { chain: issued.chain, key, serial: issued.serial, connection: OnceLock::new() };
    assert_eq!(stranger.who_am_i(&nodes).await, None, "and it opens nothing here");
}

/// Has something of that kind signed: for the workload `api`, or for a host.
async fn sign(client: &Client, agent: &Client, profile: Profile) -> Result<(), Error> {
    let of_host = async |profile: ca::CertificateProfile| {
        let order = ca::IssueCertificateRequest {
            parent: "namespaces/default".to_owned(),
            profile: profile.into(),
            dns_names: vec!["db.pay.example".to_owned()],
            ..Default::default()
        };
        client.svids().issue_certificate(order).await.map(drop)
    };
    match profile {
        Profile::X509Svid => Workload::signed(agent).await.map(drop),
        Profile::JwtSvid => {
            let (entry, audience) = ("namespaces/default/entries/api".to_owned(), vec!["db".to_owned()]);
            let order = ca::IssueJwtSvidRequest { entry, audience, ..Default::default() };
            agent.svids().issue_jwt(order).await.map(drop)
        }
        Profile::Server => of_host(ca::CertificateProfile::Server).await,
        Profile::Client => of_host(ca::CertificateProfile::Client).await,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_profile_that_its_namespace_denies_is_not_signed_and_the_refusal_names_the_rule() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enrol(&nodes, &client, "edge", &["default"]).await;
    client.entries().create(entry("default", "api", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    grant(&client, "pay.example").await;
    for denied in Profile::ALL {
        let denied_profiles = vec![denied.to_string()];
        set(&client, "denied_profiles", Namespace { denied_profiles, ..Default::default() }).await;
        for profile in Profile::ALL {
            match sign(&client, &agent, profile).await {
                Ok(()) => assert_ne!(profile, denied, "it was signed"),
                Err(error) => {
                    assert_eq!((profile, error.reason()), (denied, Some(Reason::PermissionDenied)), "{error}");
                    assert!(error.to_string().contains(&format!("--allow-profile {denied}")), "{error}");
                }
            }
        }
    }
}
