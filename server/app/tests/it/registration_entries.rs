//! Tests for registration entries: the API, what agents receive, and SVID issuance.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::collections::BTreeMap;

use chancery_client::{Client, ResponseStream};
use crypto::sign::P256Signer;
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::rpc::RpcChannel as _;
use serde_json::json;
use transport::headers::BACKOFF_MS_HEADER;
use transport::tls::Identity;
use types::Reason;
use types::limits::{AUDIENCE_BYTES_MAX, AUDIENCES_MAX};

use crate::support::json_client::JsonClient;
use crate::support::{Cluster, WAIT_TIMEOUT, now, reason, wait_until};
use crate::svid_revocation::Workload;

/// Enrolls an agent that may serve identities of the given namespaces, and returns its client.
pub(crate) async fn enroll_agent(nodes: &Cluster, client: &Client, name: &str, allowed_namespaces: &[&str]) -> Client {
    let request = cluster::CreateJoinTokenRequest {
        kind: cluster::JoinTokenKind::Agent.into(),
        agent_id: name.to_owned(),
        allowed_namespaces: allowed_namespaces.iter().map(|name| format!("namespaces/{name}")).collect(),
        ..Default::default()
    };
    let token = client.cluster().create_join_token(request).await.expect("create token").token;
    let identity = Identity::self_signed(&P256Signer::generate(), &format!("agents/{name}"), now())
        .expect("build self-signed identity");
    let agent = nodes.client_as(identity).await;
    agent.agents().redeem_token(ca::RedeemTokenRequest { token, ..Default::default() }).await.expect("enrolls");
    agent
}

async fn create_namespace(client: &Client, name: &str) {
    let request = cluster::CreateNamespaceRequest { namespace_id: name.to_owned(), ..Default::default() };
    client.namespaces().create(request).await.expect("create namespace");
}

pub(crate) fn entry(namespace: &str, name: &str, selectors: Vec<String>) -> ca::CreateEntryRequest {
    let entry = ca::Entry {
        path: format!("/ns/{namespace}/{name}"),
        parent_agent: "agents/edge".to_owned(),
        selectors,
        ..Default::default()
    };
    let parent = format!("namespaces/{namespace}");
    let entry_id = name.to_owned();
    ca::CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() }
}

/// An agent's watch stream and the state received on it: the bundle, and each entry's selectors by entry name.
struct AgentWatch {
    stream: ResponseStream<ca::WatchResponse>,
    bundle: ca::Bundle,
    entries: BTreeMap<String, Vec<String>>,
}

impl AgentWatch {
    async fn open(agent: &Client) -> Self {
        let stream = agent.agents().watch(ca::WatchRequest::default()).await.expect("opens");
        let mut watch = Self { stream, bundle: ca::Bundle::default(), entries: BTreeMap::new() };
        assert!(!watch.apply_next().await, "the first update should be a full snapshot");
        watch
    }

    /// Applies updates until `condition` holds. Returns whether all of them were deltas.
    ///
    /// The next update may not be the one that the test caused, because a new cluster still changes its bundle.
    async fn apply_until(&mut self, condition: impl Fn(&Self) -> bool) -> bool {
        let apply = async {
            let mut are_deltas = true;
            while !condition(&*self) {
                are_deltas &= self.apply_next().await;
            }
            are_deltas
        };
        tokio::time::timeout(WAIT_TIMEOUT, apply).await.expect("the update should arrive in time")
    }

    /// Receives and applies the next update. Returns `true` for a delta and `false` for a full snapshot.
    async fn apply_next(&mut self) -> bool {
        let mut is_first = true;
        loop {
            let part =
                tokio::time::timeout(WAIT_TIMEOUT, self.stream.next()).await.expect("message should arrive in time");
            let part = part.expect("stream should not fail").expect("stream should continue");
            let has_changes = !part.entries.is_empty() || !part.removed_entries.is_empty() || part.bundle.is_some();
            if is_first && part.incremental && !part.trust_replaced && !has_changes {
                continue;
            }
            assert!(!is_first || !has_changes || part.current_time.is_some(), "an update should start with the time");
            if is_first && !part.incremental {
                self.entries.clear();
            }
            is_first = false;
            self.entries.retain(|name, _| !part.removed_entries.contains(name));
            self.entries.extend(part.entries.into_iter().map(|entry| (entry.name, entry.selectors)));
            self.bundle = part.bundle.unwrap_or_else(|| std::mem::take(&mut self.bundle));
            if !part.has_more {
                return part.incremental;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn agent_receives_only_entries_of_allowed_namespaces() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    create_namespace(&client, "pay").await;
    let agent = enroll_agent(&nodes, &client, "edge", &["pay"]).await;
    let entries = client.entries();
    let foreign = entry("default", "thief", vec!["unix:uid:1000".to_owned()]);
    assert_eq!(reason(entries.create(foreign).await), Err(Some(Reason::OutsideNamespace)));

    // Create more entries than fit in one message.
    let large_entry = |number: usize| {
        let selector = format!("unix:path:/{number}/{}", "a".repeat(4_000));
        entry("pay", &format!("n{number}"), vec![selector])
    };
    for batch_index in 0..11 {
        let creates = (batch_index * 100..(batch_index + 1) * 100).map(large_entry).collect();
        let parent = "namespaces/pay".to_owned();
        let batch = ca::BatchWriteEntriesRequest { parent, creates, ..Default::default() };
        entries.batch_write(batch).await.expect("registers");
    }
    let mut watch = AgentWatch::open(&agent).await;
    assert_eq!(watch.entries.len(), 1_100);
    entries.create(entry("pay", "one-more", vec!["unix:uid:1".to_owned()])).await.expect("registers");
    assert!(watch.apply_until(|watch| watch.entries.len() != 1_100).await, "the update should be a delta");
    assert_eq!(watch.entries.len(), 1_101);

    let narrower = cluster::UpdateNamespaceRequest {
        namespace: Some(cluster::Namespace {
            name: "namespaces/pay".to_owned(),
            selectors: vec!["unix:gid:4001".to_owned()],
            ..Default::default()
        }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["selectors".to_owned()] }),
        ..Default::default()
    };
    client.namespaces().update(narrower).await.expect("update should succeed");
    let has_selector = |selectors: &Vec<String>| selectors.iter().any(|item| item == "unix:gid:4001");
    let is_delta = watch.apply_until(|watch| watch.entries.values().any(has_selector)).await;
    assert!(!is_delta, "the update should be a full snapshot");
    assert_eq!(watch.entries.len(), 1_101);
    assert!(watch.entries.values().all(has_selector));

    let binding = cluster::Binding {
        principal: "agents/edge".to_owned(),
        role: "deliverer".to_owned(),
        scope: "namespaces/pay".to_owned(),
        ..Default::default()
    };
    let revoke = cluster::RevokeRoleRequest { binding: Some(binding), ..Default::default() };
    client.operators().revoke_role(revoke).await.expect("revoke_role should succeed");
    watch.apply_until(|watch| watch.entries.len() != 1_101).await;
    assert_eq!(watch.entries.len(), 0);
    let csr = ::ca::certificate_request(&P256Signer::generate()).expect("build CSR");
    let request = ca::IssueX509SvidRequest { entry: "namespaces/pay/entries/n1".to_owned(), csr, ..Default::default() };
    assert_eq!(reason(agent.svids().issue_x509(request).await), Err(Some(Reason::PermissionDenied)));
    let orphaned = ca::ListEntriesRequest {
        parent: "namespaces/pay".to_owned(),
        filter: "state = ORPHANED".to_owned(),
        ..Default::default()
    };
    assert!(!entries.list(orphaned).await.expect("lists").entries.is_empty(), "entries should be listed as orphaned");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn entry_update_honors_mask_and_expiry() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &[]).await;
    let entries = client.entries();
    let created = entries.create(entry("default", "web", vec!["unix:uid:1000".to_owned()])).await.expect("registers");
    assert_eq!(created.state(), ca::EntryState::Active);
    let update = |entry: ca::Entry, paths: &[&str]| {
        let update_mask = Some(prost_types::FieldMask { paths: paths.iter().map(|path| (*path).to_owned()).collect() });
        entries.update(ca::UpdateEntryRequest { entry: Some(entry), update_mask, ..Default::default() })
    };
    let name_only = || ca::Entry { name: created.name.clone(), ..Default::default() };
    assert_eq!(reason(update(name_only(), &[]).await), Err(Some(Reason::InvalidArgument)), "an update needs a mask");
    assert_eq!(reason(update(name_only(), &["etag"]).await), Err(Some(Reason::InvalidArgument)));
    let labels = [("env".to_owned(), "prod".to_owned())].into();
    let labeled = update(ca::Entry { labels, ..name_only() }, &["labels"]).await.expect("labeled");
    assert_eq!((&labeled.selectors, &labeled.path, labeled.labels.len()), (&created.selectors, &created.path, 1));
    assert_eq!(
        reason(update(created.clone(), &["hint"]).await),
        Err(Some(Reason::PreconditionFailed)),
        "etag is outdated"
    );

    let mut watch = AgentWatch::open(&agent).await;
    assert_eq!(watch.entries.len(), 1);
    // After a stall, the time is already in the past, and is refused.
    wait_until("the expiry time to be set", || async {
        let expiry = now().after(types::Millis::from_secs(2));
        let expire_time =
            Some(prost_types::Timestamp { seconds: i64::try_from(expiry.as_unix_seconds()).expect("fits"), nanos: 0 });
        update(ca::Entry { expire_time, ..name_only() }, &["expire_time"]).await.is_ok()
    })
    .await;
    // The entry is removed from the agent when it expires.
    watch.apply_until(|watch| watch.entries.is_empty()).await;
    let expired = entries
        .get(ca::GetEntryRequest { name: created.name.clone() })
        .await
        .expect("expired entry should still be readable");
    assert_eq!(expired.state(), ca::EntryState::Expired);
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn entry_batch_is_atomic() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    create_namespace(&client, "pay").await;
    let entries = client.entries();
    let create_request = |name: &str, uid: u32| entry("default", name, vec![format!("unix:uid:{uid}")]);
    let old = entries.create(create_request("old", 1)).await.expect("registers");
    let web = entries.create(create_request("web", 2)).await.expect("registers");
    let changed = ca::UpdateEntryRequest {
        entry: Some(ca::Entry { selectors: vec!["unix:uid:3".to_owned()], ..web.clone() }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["selectors".to_owned()] }),
        ..Default::default()
    };
    let batch = |last: ca::CreateEntryRequest| ca::BatchWriteEntriesRequest {
        parent: "namespaces/default".to_owned(),
        deletes: vec![ca::DeleteEntryRequest { name: old.name.clone(), ..Default::default() }],
        updates: vec![changed.clone()],
        creates: vec![create_request("api", 4), last],
        ..Default::default()
    };
    let list_entries = async || {
        let list = ca::ListEntriesRequest { parent: "namespaces/default".to_owned(), ..Default::default() };
        entries.list(list).await.expect("lists").entries
    };
    let before = list_entries().await;
    let foreign = |name: &str| entry("pay", name, vec!["unix:uid:5".to_owned()]);
    let outdated = ca::Entry { etag: "r1".to_owned(), ..web.clone() };
    let outdated = vec![ca::UpdateEntryRequest { entry: Some(outdated), ..changed.clone() }];
    let too_many = vec![ca::DeleteEntryRequest::default(); types::limits::ENTRY_BATCH_MAX + 1];
    for (invalid, expected_reason, expected_text) in [
        (
            batch(ca::CreateEntryRequest { entry: foreign("db").entry, ..create_request("db", 5) }),
            Reason::OutsideNamespace,
            "db: ",
        ),
        // The caller was authorized only for the batch's namespace, not for this one.
        (batch(foreign("thief")), Reason::InvalidArgument, "thief: "),
        (
            ca::BatchWriteEntriesRequest { updates: outdated, ..batch(create_request("db", 5)) },
            Reason::PreconditionFailed,
            "web: ",
        ),
        (
            ca::BatchWriteEntriesRequest { deletes: too_many, ..batch(create_request("db", 5)) },
            Reason::LimitExceeded,
            "1000",
        ),
    ] {
        let error = entries.batch_write(invalid).await.expect_err(expected_text);
        assert!(error.reason() == Some(expected_reason) && error.to_string().contains(expected_text), "{error}");
    }
    let dry_run = ca::BatchWriteEntriesRequest { validate_only: true, ..batch(create_request("db", 5)) };
    assert_eq!(entries.batch_write(dry_run).await.expect("dry run should succeed").entries.len(), 3);
    assert_eq!(list_entries().await, before, "failed batches and dry runs should change nothing");

    let mut watch = AgentWatch::open(&agent).await;
    let written = entries.batch_write(batch(create_request("db", 5))).await.expect("batch should succeed").entries;
    let names = ["web", "api", "db"].map(|name| format!("namespaces/default/entries/{name}"));
    assert_eq!(written.iter().map(|entry| &entry.name).collect::<Vec<_>>(), names.iter().collect::<Vec<_>>());
    watch.apply_until(|watch| !watch.entries.contains_key(&old.name)).await;
    let expected: BTreeMap<_, _> = written.into_iter().map(|entry| (entry.name, entry.selectors)).collect();
    assert_eq!(watch.entries, expected, "the agent should see the whole batch at once");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn jwt_svids_verify_against_cluster_bundle() {
    let nodes = Cluster::form(3).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &[]).await;
    client.entries().create(entry("default", "web", vec!["unix:uid:1000".to_owned()])).await.expect("registers");
    let request = |audience: &[&str]| ca::IssueJwtSvidRequest {
        entry: "namespaces/default/entries/web".to_owned(),
        audience: audience.iter().map(|value| (*value).to_owned()).collect(),
        ..Default::default()
    };
    wait_until("the first JWT-SVID", async || agent.svids().issue_jwt(request(&["db"])).await.is_ok()).await;
    let issued = agent.svids().issue_jwt(request(&["db"])).await.expect("issue second JWT-SVID");
    let bundle = client.bundles().get(ca::GetBundleRequest {}).await.expect("get bundle");
    let trust_domain = types::TrustDomain::parse(&bundle.trust_domain).expect("parse trust domain");
    let parsed = ::ca::Bundle::from_json(trust_domain, &bundle.document).expect("parse bundle document");
    let svid =
        ::ca::jwt::verify(&issued.token, "db", &[&parsed], now()).expect("JWT should verify against the bundle alone");
    assert_eq!(svid.spiffe_id.to_string(), issued.spiffe_id);
    assert_eq!(reason(agent.svids().issue_jwt(request(&[])).await), Err(Some(Reason::InvalidArgument)));
    assert_eq!(reason(client.svids().issue_jwt(request(&["db"])).await), Err(Some(Reason::PermissionDenied)));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn jwt_audit_record_includes_every_audience() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &[]).await;
    let web = entry("default", "web", vec!["unix:uid:1000".to_owned()]);
    let entry = client.entries().create(web).await.expect("registers").name;
    let audience = (0..AUDIENCES_MAX).map(|n| n.to_string().repeat(AUDIENCE_BYTES_MAX)).collect();
    let request = ca::IssueJwtSvidRequest { entry, audience, ..Default::default() };
    wait_until("a JWT-SVID", async || agent.svids().issue_jwt(request.clone()).await.is_ok()).await;
    let records = crate::batch_crypto::records(&client, &request.entry, types::Action::IssueJwtSvid.as_str(), 1).await;
    let parts = records[0].detail.iter().filter(|(name, _)| name.starts_with("audience"));
    assert_eq!(parts.map(|(_, part)| part.as_str()).collect::<String>(), request.audience.join(" "));
    nodes.stop_all().await;
}

/// Uses one agent, one workload and a single node, so that no other node's authority can sign.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn tainted_authority_stops_signing_and_is_removed() {
    use ca::AuthorityState as S;
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &[]).await;
    client.entries().create(entry("default", "web", vec!["unix:uid:1000".to_owned()])).await.expect("registers");
    let list_authorities =
        async || client.authorities().list(ca::ListAuthoritiesRequest {}).await.expect("lists").authorities;
    let find_in_state = async |state| list_authorities().await.into_iter().find(|authority| authority.state() == state);
    wait_until("an active and a standby authority", async || {
        find_in_state(S::Active).await.is_some() && find_in_state(S::Published).await.is_some()
    })
    .await;
    let active = find_in_state(S::Active).await.expect("should be present");
    let standby = find_in_state(S::Published).await.expect("should be present");
    let acknowledge = async |sequence, replacing| {
        let request = ca::AckBundleRequest { sequence, replacement_pending: replacing, ..Default::default() };
        agent.agents().ack_bundle(request).await.expect("ack_bundle should succeed");
    };
    let mut watch = AgentWatch::open(&agent).await;
    let ready = find_in_state(S::Published).await.expect("should be present");
    assert_eq!(ready.pending_agents, ["agents/edge"], "{}", ready.blocked_reason);
    acknowledge(watch.bundle.sequence, false).await;
    let recorded_acks = async || {
        let search = proto::audit::v1::SearchRequest { principal: "agents/edge".into(), ..Default::default() };
        let records = client.audit().search(search).await.expect("searches").records;
        records.iter().filter(|record| record.action == "AgentService.AckBundle").count()
    };
    wait_until("the record of the acknowledgment", async || recorded_acks().await > 0).await;
    let before = recorded_acks().await;
    acknowledge(watch.bundle.sequence, false).await;
    acknowledge(0, true).await;
    assert_eq!(recorded_acks().await, before, "an outdated acknowledgment is not recorded");

    let taint = |force| ca::TaintAuthorityRequest { name: active.name.clone(), force, ..Default::default() };
    let tainted = client.authorities().taint(taint(false)).await.expect("tainted");
    assert_eq!((tainted.state(), tainted.pending_agents), (S::Tainted, vec!["agents/edge".to_owned()]));
    assert_eq!(reason(client.authorities().taint(taint(false)).await), Err(Some(Reason::PreconditionFailed)));
    watch.apply_until(|watch| !watch.bundle.tainted_x509_authorities.is_empty()).await;
    acknowledge(watch.bundle.sequence, true).await;

    // The standby authority signs as soon as every agent has acknowledged its root, even though that root has been in
    // the bundle for less than an hour.
    let csr = ::ca::certificate_request(&P256Signer::generate()).expect("build CSR");
    let issue_request = || ca::IssueX509SvidRequest {
        entry: "namespaces/default/entries/web".to_owned(),
        csr: csr.clone(),
        ..Default::default()
    };
    wait_until("the standby authority to sign", async || agent.svids().issue_x509(issue_request()).await.is_ok()).await;
    assert_eq!(find_in_state(S::Active).await.map(|authority| authority.name), Some(standby.name));
    assert!(
        find_in_state(S::Tainted).await.is_some(),
        "the tainted root should stay while the agent still has SVIDs from it"
    );
    acknowledge(watch.bundle.sequence, false).await;
    wait_until("the tainted root to be removed", async || find_in_state(S::Tainted).await.is_none()).await;
    watch.apply_until(|watch| watch.bundle.tainted_x509_authorities.is_empty()).await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_an_agent_in_the_selected_group_is_issued_an_svid() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let admin = JsonClient::admin(&nodes);
    let agent = enroll_agent(&nodes, &client, "edge", &["default"]).await;
    admin.must("GroupService.CreateGroup", &json!({"groupId": "web"})).await;
    let selectors = vec!["unix:uid:1".to_owned(), "agent:group:web".to_owned()];
    client.entries().create(entry("default", "api", selectors)).await.expect("registers");
    for (change, is_member) in [("addMembers", true), ("removeMembers", false)] {
        admin.must("GroupService.UpdateGroup", &json!({"name": "groups/web", change: ["agents/edge"]})).await;
        let issued = reason(Workload::issue(&agent).await);
        assert_eq!(issued, if is_member { Ok(()) } else { Err(Some(Reason::PermissionDenied)) });
        let mut watch = agent.agents().watch(ca::WatchRequest::default()).await.expect("opens");
        let first = watch.next().await.expect("streams").expect("has a first message");
        assert_eq!(first.node_selectors == ["agent:group:web"], is_member);
    }
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backoff_header_is_sent_only_to_agents() {
    let nodes = Cluster::form(1).await;
    let kind = cluster::JoinTokenKind::Agent.into();
    let agent_id = "edge".to_owned();
    let request = cluster::CreateJoinTokenRequest { kind, agent_id, ..Default::default() };
    let token = nodes.node_client(0).await.cluster().create_join_token(request).await.expect("create token").token;
    let identity = Identity::self_signed(&P256Signer::generate(), "agents/edge", now()).expect("build identity");
    let channel = nodes.channel_as(0, &identity);
    let agent = nodes.client_as(identity).await;
    agent.agents().redeem_token(ca::RedeemTokenRequest { token, ..Default::default() }).await.expect("enrolls");

    let watch = channel.server_streaming(ca::WatchRequest::default()).await.expect("opens");
    assert_eq!(watch.metadata().get(BACKOFF_MS_HEADER).expect("an agent should get the header"), "0");
    drop(watch);
    let response = nodes.channel(0).unary(cluster::WhoAmIRequest {}).await.expect("responds");
    assert!(!response.metadata().contains_key(BACKOFF_MS_HEADER));
    nodes.stop_all().await;
}
