//! Tests of `MeshService`: posture, the policy stream, traffic reports and the policy status.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::collections::BTreeMap;

use ::access::mesh::MeshChange;
use chancery_client::{Client, Error, ResponseStream};
use crypto::sign::P256Signer;
use proto::access::v1 as access;
use proto::audit::v1::SearchRequest;
use proto::ca::v1 as ca;
use tokio::time::timeout;
use types::Reason;

use crate::registration_entries::{enroll_agent, entry};
use crate::support::{Cluster, WAIT_TIMEOUT, wait_until};

fn reason<T>(result: Result<T, Error>) -> Option<Reason> {
    result.err().and_then(|error| error.reason())
}

/// Creates an entry of `agents/edge` in the default namespace.
async fn create_entry(client: &Client, name: &str, mode: ca::MeshMode) -> ca::Entry {
    let mut request = entry("default", name, vec!["unix:uid:1000".to_owned()]);
    request.entry = request.entry.map(|entry| ca::Entry { mesh: mode.into(), ..entry });
    client.entries().create(request).await.expect("registers")
}

/// Skips heartbeats, and returns the next changes or the error that ends the stream.
async fn next_changes(stream: &mut ResponseStream<access::WatchMeshResponse>) -> Result<Vec<MeshChange>, Error> {
    let next = async {
        loop {
            let message = stream.next().await?.expect("the stream stays open");
            if !message.changes.is_empty() {
                return Ok(serde_json::from_slice(&message.changes).expect("valid JSON"));
            }
        }
    };
    timeout(WAIT_TIMEOUT, next).await.expect("changes arrive")
}

async fn agent_status(client: &Client) -> access::AgentPolicyStatus {
    let status = client.mesh().policy_status(access::GetPolicyStatusRequest::default()).await.expect("answers");
    assert_eq!(status.agents.len(), 1, "only the agent with mesh entries is listed");
    status.agents.into_iter().next().expect("has one")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn agent_receives_policy_and_reports_only_its_own_services() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &[]).await;
    let other = enroll_agent(&nodes, &client, "other", &[]).await;
    assert_eq!(reason(client.mesh().watch(access::WatchMeshRequest::default()).await), Some(Reason::PermissionDenied));
    let mut stream = agent.mesh().watch(access::WatchMeshRequest::default()).await.expect("opens");
    let heartbeat = stream.next().await.expect("is open").expect("has a heartbeat");
    assert_eq!((heartbeat.changes.len(), heartbeat.heartbeat_interval.map(|time| time.seconds)), (0, Some(1)));
    let plain = create_entry(&client, "plain", ca::MeshMode::Unspecified).await;
    let api = create_entry(&client, "api", ca::MeshMode::Enforce).await;
    assert_eq!(
        next_changes(&mut stream).await.expect("is open").len(),
        2,
        "the cluster's and the namespace's policies"
    );

    let set = [("mesh".to_owned(), r#"permit (principal, action == Action::"TcpConnect", resource);"#.to_owned())];
    let changes = Some(access::PolicyChanges { set: set.into(), ..Default::default() });
    let apply = access::ApplyPoliciesRequest { parent: "namespaces/default".to_owned(), changes, ..Default::default() };
    let revision = client.policies().apply(apply).await.expect("applies").revision;
    let changes = next_changes(&mut stream).await.expect("is open");
    assert!(matches!(&changes[..], [MeshChange::Policies(Some(_), Some(set))] if set.revision == revision));
    for (reported, is_current) in [(0, false), (revision, true)] {
        let revisions = BTreeMap::from([("cluster".to_owned(), 0), ("namespaces/default".to_owned(), reported)]);
        let request = access::ReportTrafficRequest { revisions, ..Default::default() };
        agent.mesh().report_traffic(request).await.expect("reports");
        let status = agent_status(&client).await;
        assert_eq!((status.connected, status.expected_revision, status.up_to_date), (true, revision, is_current));
    }

    let denial = |destination: &str| access::TrafficRecord {
        destination: destination.to_owned(),
        peer_address: "192.0.2.7".to_owned(),
        certificate_sha256: vec![0xab; 32],
        http: true,
        path: "/x".repeat(500),
        outcome: access::TrafficOutcome::Deny.into(),
        reason: "policies/mesh#1".to_owned(),
        count: 3,
        period: Some(access::TrafficPeriod { start_age_ms: 9_000, end_age_ms: 2_000, peak: 2, plateau: 1 }),
        ..Default::default()
    };
    let rejected = async |reporter: &Client, records: Vec<access::TrafficRecord>| {
        let request = access::ReportTrafficRequest { records, ..Default::default() };
        reporter.mesh().report_traffic(request).await.map(|response| response.rejected_count)
    };
    let malformed = access::TrafficRecord { peer: "not an ID".to_owned(), ..denial(&api.spiffe_id) };
    let records = vec![denial(&api.spiffe_id), denial(&plain.spiffe_id), malformed];
    assert_eq!(rejected(&agent, records).await.ok(), Some(2));
    assert_eq!(rejected(&other, vec![denial(&api.spiffe_id)]).await.ok(), Some(1));
    assert_eq!(reason(rejected(&agent, vec![denial(&api.spiffe_id); 129]).await), Some(Reason::LimitExceeded));
    let search = async || {
        let namespace = "default".to_owned();
        let action = "MeshService.HttpRequest".to_owned();
        client
            .audit()
            .search(SearchRequest { namespace, action, ..Default::default() })
            .await
            .expect("searches")
            .records
    };
    wait_until("the denial is searchable", async || !search().await.is_empty()).await;
    let records = search().await;
    let record = records.first().expect("has one");
    assert_eq!((records.len(), record.principal.as_str(), record.outcome.as_str()), (1, "agents/edge", "deny"));
    assert_eq!(record.resource, "namespaces/default/services/api");
    let detail = |name: &str| record.detail.get(name).map_or("", String::as_str);
    assert_eq!([detail("peer_address"), detail("policy"), detail("count")], ["192.0.2.7", "policies/mesh#1", "3"]);
    let time = |name| detail(name).parse::<u64>().expect("is a time");
    assert_eq!((time("end_ms") - time("start_ms"), detail("peak"), detail("plateau")), (7_000, "2", "1"));
    assert_eq!((detail("path").len(), detail("certificate")), (256, format!("sha256:{}", "ab".repeat(32)).as_str()));

    let delete = ca::DeleteEntryRequest { name: api.name.clone(), ..Default::default() };
    client.entries().delete(delete).await.expect("deletes");
    let changes = next_changes(&mut stream).await.expect("is open");
    assert!(changes.iter().all(|change| matches!(change, MeshChange::Policies(_, None))), "{changes:?}");
    assert_eq!(rejected(&agent, vec![denial(&api.spiffe_id)]).await.ok(), Some(0), "the entry was deleted just now");

    let evict = ca::DeleteAgentRequest { name: "agents/edge".to_owned(), ..Default::default() };
    client.agents().delete(evict).await.expect("evicts");
    assert_eq!(reason(next_changes(&mut stream).await), Some(Reason::CredentialRejected));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn svids_name_the_agent_whose_posture_is_listed() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &[]).await;
    let posture = ca::Posture { os: "debian".to_owned(), secure_boot: true, ..Default::default() };
    let request = access::ReportPostureRequest { posture: Some(posture.clone()), ..Default::default() };
    assert_eq!(reason(client.mesh().report_posture(request.clone()).await), Some(Reason::PermissionDenied));
    agent.mesh().report_posture(request).await.expect("reports");
    let agents = client.agents().list(ca::ListAgentsRequest::default()).await.expect("lists").agents;
    assert_eq!(agents.into_iter().next().and_then(|agent| agent.posture), Some(posture));

    let entry = create_entry(&client, "api", ca::MeshMode::Unspecified).await.name;
    let csr = ::ca::certificate_request(&P256Signer::generate()).expect("creates a CSR");
    let issue = async || {
        let sequence = client.bundles().get(ca::GetBundleRequest::default()).await.ok()?.sequence;
        agent.agents().ack_bundle(ca::AckBundleRequest { sequence, ..Default::default() }).await.ok()?;
        let request = ca::IssueX509SvidRequest { entry: entry.clone(), csr: csr.clone(), ..Default::default() };
        agent.svids().issue_x509(request).await.ok()?.chain.into_iter().next()
    };
    wait_until("an authority signs", async || issue().await.is_some()).await;
    let leaf = issue().await.expect("issues");
    assert_eq!(::ca::delivering_agent(&leaf).map(String::from).as_deref(), Some("edge"));
    let search = SearchRequest { action: "SvidService.IssueX509Svid".to_owned(), ..Default::default() };
    let hash = format!("sha256:{}", hex::encode(crypto::hash::sha256(&leaf)));
    wait_until("a record with the certificate's hash", async || {
        let records = client.audit().search(search.clone()).await.expect("searches").records;
        records.iter().any(|record| record.detail.get("certificate") == Some(&hash))
    })
    .await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn agent_prefers_another_node_only_while_it_is_ready() {
    let mut nodes = Cluster::form(1).await;
    let agent = enroll_agent(&nodes, &nodes.client().await, "edge", &[]).await;
    let learner = nodes.add_learner().await;
    nodes.wait_caught_up(learner).await;
    let addresses = [0, learner].map(|index| nodes.api_endpoint(index).0);
    let agent = agent.for_addresses(&addresses).expect("valid addresses");
    let open = async || agent.mesh().watch(access::WatchMeshRequest::default()).await.expect("opens");
    assert_eq!(*open().await.address(), addresses[0]);
    wait_until("the agent to learn of the node", async || {
        agent.refresh_trust().await.is_ok() && agent.prefer(&addresses[1]).await
    })
    .await;
    assert_eq!(*open().await.address(), addresses[1]);
    // After a change of the membership, the agent's pins could include a removed node.
    nodes.add_learner().await;
    wait_until("the agent to refuse a move", async || !agent.prefer(&addresses[1]).await).await;
    agent.refresh_trust().await.expect("refreshes");
    nodes.stop(learner).await;
    assert!(!agent.prefer(&addresses[1]).await);
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn node_without_lease_ends_mesh_streams_but_shows_its_status() {
    let lease = types::limits::NODE_LEASE_MIN.to_std();
    let mut nodes = Cluster::form_with_lease(2, lease).await;
    let client = nodes.client().await;
    let agent = enroll_agent(&nodes, &client, "edge", &[]).await;
    create_entry(&client, "api", ca::MeshMode::Monitor).await;
    nodes.wait_caught_up(0).await;
    let (address, _) = nodes.api_endpoint(0);
    let agent = agent.for_address(&address).expect("is a node");
    let client = client.for_address(&address).expect("is a node");
    // A stall can outlast the short lease, and end a stream before its first message.
    let opened = async {
        loop {
            let mut stream = agent.mesh().watch(access::WatchMeshRequest::default()).await.expect("opens");
            match next_changes(&mut stream).await {
                Ok(_) => return stream,
                Err(error) => assert_eq!(error.reason(), Some(Reason::NodeNotReady)),
            }
        }
    };
    let mut stream = timeout(WAIT_TIMEOUT, opened).await.expect("a stream stays open");
    nodes.stop(1).await;
    let until_error = async {
        loop {
            match stream.next().await {
                Ok(message) => assert!(message.is_some(), "the stream ends with an error"),
                Err(error) => return error.reason(),
            }
        }
    };
    assert_eq!(timeout(lease + WAIT_TIMEOUT, until_error).await, Ok(Some(Reason::NodeNotReady)));
    assert!(!agent_status(&client).await.connected);
    nodes.stop_all().await;
}
