//! Registrations over the API, and what an agent sees of them.
#![expect(clippy::expect_used, reason = "a test that cannot be set up has failed")]

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_client::tls::Identity;
use chancery_client::{Client, Error, Stream};
use crypto::sign::P256Signer;
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use types::Reason;
use types::limits::{AUDIENCE_BYTES_MAX, AUDIENCES_MAX};

use crate::support::{Cluster, now, until};

const PATIENCE: Duration = Duration::from_secs(20);

fn reason<T>(answer: Result<T, Error>) -> Result<(), Option<Reason>> {
    answer.map(drop).map_err(|error| error.reason())
}

/// An agent that delivers the identities of those namespaces.
pub(crate) async fn enrol(nodes: &Cluster, client: &Client, name: &str, delivers: &[&str]) -> Client {
    let request = cluster::CreateJoinTokenRequest {
        kind: cluster::JoinTokenKind::Agent.into(),
        agent_id: name.to_owned(),
        delivers: delivers.iter().map(|name| format!("namespaces/{name}")).collect(),
        ..Default::default()
    };
    let token = client.cluster().create_join_token(request).await.expect("a token").token;
    let identity =
        Identity::self_signed(&P256Signer::generate(), &format!("agents/{name}"), now()).expect("a certificate");
    let agent = nodes.client_as(identity).await;
    agent.agents().redeem_token(ca::RedeemAgentTokenRequest { token, ..Default::default() }).await.expect("enrols");
    agent
}

async fn create_namespace(client: &Client, name: &str) {
    let request = cluster::CreateNamespaceRequest { namespace_id: name.to_owned(), ..Default::default() };
    client.namespaces().create(request).await.expect("a namespace");
}

pub(crate) fn entry(namespace: &str, name: &str, selectors: Vec<String>) -> ca::CreateEntryRequest {
    let entry = ca::Entry {
        path: format!("/ns/{namespace}/{name}"),
        parent_agent: "agents/edge".to_owned(),
        selectors,
        ..Default::default()
    };
    let (parent, entry_id) = (format!("namespaces/{namespace}"), name.to_owned());
    ca::CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() }
}

/// An agent's stream, and what it was told: the entries by name, with their selectors.
struct Told {
    stream: Stream<ca::WatchResponse>,
    bundle: ca::Bundle,
    entries: BTreeMap<String, Vec<String>>,
}

impl Told {
    async fn follow(agent: &Client) -> Self {
        let stream = agent.agents().watch(ca::WatchRequest {}).await.expect("opens");
        let mut told = Self { stream, bundle: ca::Bundle::default(), entries: BTreeMap::new() };
        assert!(!told.next().await, "the first state is whole");
        told
    }

    /// Takes what comes next. Whether it was only what has changed.
    async fn next(&mut self) -> bool {
        let mut is_first = true;
        loop {
            let part = tokio::time::timeout(PATIENCE, self.stream.next()).await.expect("a message");
            let part = part.expect("no error").expect("the stream goes on");
            if is_first && !part.changes {
                self.entries.clear();
            }
            is_first = false;
            self.entries.retain(|name, _| !part.removed.contains(name));
            self.entries.extend(part.entries.into_iter().map(|entry| (entry.name, entry.selectors)));
            self.bundle = part.bundle.unwrap_or_else(|| std::mem::take(&mut self.bundle));
            if !part.more {
                return part.changes;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_agent_gets_all_of_its_entries_and_none_of_a_namespace_that_it_does_not_deliver() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    create_namespace(&client, "pay").await;
    let agent = enrol(&nodes, &client, "edge", &["pay"]).await;
    let entries = client.entries();
    let foreign = entry("default", "thief", vec!["unix:uid:1000".to_owned()]);
    assert_eq!(reason(entries.create(foreign).await), Err(Some(Reason::OutsideNamespace)));

    // More than fits into one message.
    let long = |number: usize| {
        let selector = format!("unix:path:/{number}/{}", "a".repeat(4_000));
        entry("pay", &format!("n{number}"), vec![selector])
    };
    for some in 0..11 {
        let creates = (some * 100..(some + 1) * 100).map(long).collect();
        let parent = "namespaces/pay".to_owned();
        let batch = ca::BatchWriteEntriesRequest { parent, creates, ..Default::default() };
        entries.batch_write(batch).await.expect("registers");
    }
    let mut told = Told::follow(&agent).await;
    assert_eq!(told.entries.len(), 1_100);
    entries.create(entry("pay", "one-more", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    assert!(told.next().await, "only the new one is told");
    assert_eq!(told.entries.len(), 1_101);

    let narrower = cluster::UpdateNamespaceRequest {
        namespace: Some(cluster::Namespace {
            name: "namespaces/pay".to_owned(),
            selectors: vec!["unix:gid:4001".to_owned()],
            ..Default::default()
        }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["selectors".to_owned()] }),
        ..Default::default()
    };
    client.namespaces().update(narrower).await.expect("narrows");
    assert!(!told.next().await);
    assert_eq!(told.entries.len(), 1_101);
    assert!(told.entries.values().all(|selectors| selectors.iter().any(|one| one == "unix:gid:4001")));

    let binding = cluster::Binding {
        principal: "agents/edge".to_owned(),
        role: "deliverer".to_owned(),
        scope: "namespaces/pay".to_owned(),
    };
    let take = cluster::RevokeRoleRequest { binding: Some(binding), ..Default::default() };
    client.operators().revoke_role(take).await.expect("taken");
    told.next().await;
    assert_eq!(told.entries.len(), 0);
    let csr = ::ca::certificate_request(&P256Signer::generate()).expect("a request");
    let order = ca::IssueX509SvidRequest { entry: "namespaces/pay/entries/n1".to_owned(), csr, ..Default::default() };
    assert_eq!(reason(agent.svids().issue_x509(order).await), Err(Some(Reason::PermissionDenied)));
    let orphaned = ca::ListEntriesRequest {
        parent: "namespaces/pay".to_owned(),
        filter: "state = ORPHANED".to_owned(),
        ..Default::default()
    };
    assert!(!entries.list(orphaned).await.expect("lists").entries.is_empty(), "and whoever looks is told");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_entry_changes_as_its_mask_says_and_ends_when_it_says() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enrol(&nodes, &client, "edge", &[]).await;
    let entries = client.entries();
    let made = entries.create(entry("default", "web", vec!["unix:uid:1000".to_owned()])).await.expect("registers");
    assert_eq!(made.state(), ca::EntryState::Delivered);
    let update = |entry: ca::Entry, paths: &[&str]| {
        let update_mask = Some(prost_types::FieldMask { paths: paths.iter().map(|path| (*path).to_owned()).collect() });
        entries.update(ca::UpdateEntryRequest { entry: Some(entry), update_mask, ..Default::default() })
    };
    let named = || ca::Entry { name: made.name.clone(), ..Default::default() };
    assert_eq!(reason(update(named(), &[]).await), Err(Some(Reason::InvalidArgument)), "no mask, no change");
    assert_eq!(reason(update(named(), &["etag"]).await), Err(Some(Reason::InvalidArgument)));
    let labels = [("env".to_owned(), "prod".to_owned())].into();
    let labelled = update(ca::Entry { labels, ..named() }, &["labels"]).await.expect("labelled");
    assert_eq!((&labelled.selectors, &labelled.path, labelled.labels.len()), (&made.selectors, &made.path, 1));
    assert_eq!(reason(update(made.clone(), &["hint"]).await), Err(Some(Reason::PreconditionFailed)), "an old etag");

    let mut told = Told::follow(&agent).await;
    assert_eq!(told.entries.len(), 1);
    let soon = now().after(types::Millis::from_secs(2));
    let expire_time =
        Some(prost_types::Timestamp { seconds: i64::try_from(soon.as_unix_seconds()).expect("fits"), nanos: 0 });
    update(ca::Entry { expire_time, ..named() }, &["expire_time"]).await.expect("it will end");
    // It leaves by itself.
    while !told.entries.is_empty() {
        told.next().await;
    }
    let seen = entries.get(ca::GetEntryRequest { name: made.name.clone() }).await.expect("it is still shown");
    assert_eq!(seen.state(), ca::EntryState::Expired);
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_batch_changes_all_of_its_entries_for_everybody_or_none() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    create_namespace(&client, "pay").await;
    let agent = enrol(&nodes, &client, "edge", &["default", "pay"]).await;
    let entries = client.entries();
    let of = |name: &str, uid: u32| entry("default", name, vec![format!("unix:uid:{uid}")]);
    let old = entries.create(of("old", 1)).await.expect("registers");
    let web = entries.create(of("web", 2)).await.expect("registers");
    let changed = ca::UpdateEntryRequest {
        entry: Some(ca::Entry { selectors: vec!["unix:uid:3".to_owned()], ..web.clone() }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["selectors".to_owned()] }),
        ..Default::default()
    };
    let batch = |last: ca::CreateEntryRequest| ca::BatchWriteEntriesRequest {
        parent: "namespaces/default".to_owned(),
        deletes: vec![ca::DeleteEntryRequest { name: old.name.clone(), ..Default::default() }],
        updates: vec![changed.clone()],
        creates: vec![of("api", 4), last],
        ..Default::default()
    };
    let held = async || {
        let list = ca::ListEntriesRequest { parent: "namespaces/default".to_owned(), ..Default::default() };
        entries.list(list).await.expect("lists").entries
    };
    let before = held().await;
    let foreign = |name: &str| entry("pay", name, vec!["unix:uid:5".to_owned()]);
    let outdated = ca::Entry { etag: "r1".to_owned(), ..web.clone() };
    let outdated = vec![ca::UpdateEntryRequest { entry: Some(outdated), ..changed.clone() }];
    let too_many = vec![ca::DeleteEntryRequest::default(); types::limits::ENTRY_BATCH_MAX + 1];
    for (wrong, why, about) in [
        (batch(ca::CreateEntryRequest { entry: foreign("db").entry, ..of("db", 5) }), Reason::OutsideNamespace, "db: "),
        // Whether the caller may do that was asked about the one namespace, not about the other.
        (batch(foreign("thief")), Reason::InvalidArgument, "thief: "),
        (ca::BatchWriteEntriesRequest { updates: outdated, ..batch(of("db", 5)) }, Reason::PreconditionFailed, "web: "),
        (ca::BatchWriteEntriesRequest { deletes: too_many, ..batch(of("db", 5)) }, Reason::LimitExceeded, "1000"),
    ] {
        let refused = entries.batch_write(wrong).await.expect_err(about);
        assert!(refused.reason() == Some(why) && refused.to_string().contains(about), "{refused}");
    }
    let tried = ca::BatchWriteEntriesRequest { validate_only: true, ..batch(of("db", 5)) };
    assert_eq!(entries.batch_write(tried).await.expect("would do").entries.len(), 3);
    assert_eq!(held().await, before, "nothing of all that was done");

    let mut told = Told::follow(&agent).await;
    let written = entries.batch_write(batch(of("db", 5))).await.expect("all of it").entries;
    let names = ["web", "api", "db"].map(|name| format!("namespaces/default/entries/{name}"));
    assert_eq!(written.iter().map(|entry| &entry.name).collect::<Vec<_>>(), names.iter().collect::<Vec<_>>());
    while told.entries.contains_key(&old.name) {
        told.next().await;
    }
    let all: BTreeMap<_, _> = written.into_iter().map(|entry| (entry.name, entry.selectors)).collect();
    assert_eq!(told.entries, all, "whoever hears of one hears of all");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn any_node_signs_tokens_that_the_bundle_of_every_node_vouches_for() {
    let nodes = Cluster::form(3).await;
    let client = nodes.client().await;
    let agent = enrol(&nodes, &client, "edge", &[]).await;
    client.entries().create(entry("default", "web", vec!["unix:uid:1000".to_owned()])).await.expect("registers");
    let order = |audience: &[&str]| ca::IssueJwtSvidRequest {
        entry: "namespaces/default/entries/web".to_owned(),
        audience: audience.iter().map(|one| (*one).to_owned()).collect(),
        ..Default::default()
    };
    until("the first token", PATIENCE, async || agent.svids().issue_jwt(order(&["db"])).await.is_ok()).await;
    let issued = agent.svids().issue_jwt(order(&["db"])).await.expect("and another");
    let bundle = client.bundles().get(ca::GetBundleRequest {}).await.expect("a bundle");
    let trust_domain = types::TrustDomain::parse(&bundle.trust_domain).expect("a name");
    let read = ::ca::Bundle::from_json(trust_domain, &bundle.document).expect("a document");
    let svid = ::ca::jwt::verify(&issued.token, "db", &[&read], now()).expect("verifies by the document alone");
    assert_eq!(svid.spiffe_id.to_string(), issued.spiffe_id);
    assert_eq!(reason(agent.svids().issue_jwt(order(&[])).await), Err(Some(Reason::InvalidArgument)));
    assert_eq!(reason(client.svids().issue_jwt(order(&["db"])).await), Err(Some(Reason::PermissionDenied)));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_record_of_a_token_names_every_audience_however_long() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enrol(&nodes, &client, "edge", &[]).await;
    let web = entry("default", "web", vec!["unix:uid:1000".to_owned()]);
    let entry = client.entries().create(web).await.expect("registers").name;
    let audience = (0..AUDIENCES_MAX).map(|n| n.to_string().repeat(AUDIENCE_BYTES_MAX)).collect();
    let order = ca::IssueJwtSvidRequest { entry, audience, ..Default::default() };
    until("a token", PATIENCE, async || agent.svids().issue_jwt(order.clone()).await.is_ok()).await;
    let records = crate::batches::records(&client, &order.entry, types::Action::IssueJwtSvid.as_str(), 1).await;
    let parts = records[0].detail.iter().filter(|(name, _)| name.starts_with("audience"));
    assert_eq!(parts.map(|(_, part)| part.as_str()).collect::<String>(), order.audience.join(" "));
    nodes.stop_all().await;
}

/// One agent with one workload, on a cluster of one node: nobody else can sign.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_tainted_authority_signs_no_more_and_leaves_once_all_that_it_signed_is_replaced() {
    use ca::AuthorityState as S;
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enrol(&nodes, &client, "edge", &[]).await;
    client.entries().create(entry("default", "web", vec!["unix:uid:1000".to_owned()])).await.expect("registers");
    let all = async || client.authorities().list(ca::ListAuthoritiesRequest {}).await.expect("lists").authorities;
    let first = async |state| all().await.into_iter().find(|held| held.state() == state);
    until("an authority that signs and one that stands by", PATIENCE, async || {
        first(S::Active).await.is_some() && first(S::Published).await.is_some()
    })
    .await;
    let (signing, next) = (first(S::Active).await.expect("one"), first(S::Published).await.expect("one"));
    let acknowledge = async |sequence, replacing| {
        let request = ca::AckBundleRequest { sequence, replacing, ..Default::default() };
        agent.agents().ack_bundle(request).await.expect("noted");
    };
    let mut told = Told::follow(&agent).await;
    let ready = first(S::Published).await.expect("one");
    assert_eq!(ready.awaited_agents, ["agents/edge"], "{}", ready.waits_for);
    acknowledge(told.bundle.sequence, false).await;

    let taint = |force| ca::TaintAuthorityRequest { name: signing.name.clone(), force, ..Default::default() };
    let tainted = client.authorities().taint(taint(false)).await.expect("tainted");
    assert_eq!((tainted.state(), tainted.awaited_agents), (S::Tainted, vec!["agents/edge".to_owned()]));
    assert_eq!(reason(client.authorities().taint(taint(false)).await), Err(Some(Reason::PreconditionFailed)));
    while told.bundle.tainted_x509_authorities.is_empty() {
        told.next().await;
    }
    acknowledge(told.bundle.sequence, true).await;

    // The next one signs as soon as every agent has its root, though it has not been in the bundle for an hour.
    let csr = ::ca::certificate_request(&P256Signer::generate()).expect("a request");
    let order = || ca::IssueX509SvidRequest {
        entry: "namespaces/default/entries/web".to_owned(),
        csr: csr.clone(),
        ..Default::default()
    };
    until("another certificate", PATIENCE, async || agent.svids().issue_x509(order()).await.is_ok()).await;
    assert_eq!(first(S::Active).await.map(|held| held.name), Some(next.name));
    assert!(first(S::Tainted).await.is_some(), "its root stays while the agent has something of it");
    acknowledge(told.bundle.sequence, false).await;
    until("its root to leave", PATIENCE, async || first(S::Tainted).await.is_none()).await;
    while !told.bundle.tainted_x509_authorities.is_empty() {
        told.next().await;
    }
    nodes.stop_all().await;
}
