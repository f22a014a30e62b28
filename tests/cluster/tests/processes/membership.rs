//! Tests membership changes: a removed node stops serving and cannot rejoin, a learner serves requests and can be
//! promoted, and a new node can replace an old one.

use chancery_client::Client;
use crypto::sign::P256Signer;
use proto::audit::v1 as audit;
use proto::ca::v1 as ca_wire;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::{
    Cluster, ClusterSpec, Operator, create_join_token, create_key, expect_refusal, seconds, status, wait_for_refusal,
    wait_until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_stops_serving_and_cannot_rejoin() {
    let mut cluster = Cluster::start(ClusterSpec { stable_leader: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let leader = cluster.leader(&client).await;
    let victim = (leader + 1) % 3;
    let node_id = victim as u64 + 1;
    let node_client = cluster.short_timeout_client(victim).await;
    let remaining_nodes = cluster.client_excluding(victim).await;
    cluster.node_client(victim).await.keys().list(list_request()).await.expect("serves");

    let output = remove(&cluster, victim, &[]);
    assert!(output.contains(&format!("node-{node_id} was removed")), "{output}");
    // A follower may not have the last membership change yet.
    let cluster_status = status(&cluster.node_client(leader).await).await.expect("should get the cluster status");
    assert_eq!(cluster_status.nodes.iter().filter(|node| node.node == node_id).count(), 0, "{cluster_status:?}");
    wait_for_removed_error(&node_client).await;
    let rotated = remaining_nodes.keys().rotate(rotate_request()).await.expect("remaining nodes should accept writes");
    assert_eq!(rotated.primary_version, 2);
    let removal_record = wait_for_removal_record(&remaining_nodes).await;
    assert!(format!("{removal_record:?}").contains("fully committed"), "{removal_record:?}");
    for node in (0..3).filter(|node| *node != victim) {
        wait_for_record(&cluster.node_client(node).await, node_id, "KeyService.ListKeys").await;
    }

    // The node refuses requests at once, but it can still start until Raft no longer needs its vote.
    let marker = cluster.nodes[victim].dir().join("removed.json");
    wait_until("the node to mark its data directory", async || marker.exists()).await;
    cluster.nodes[victim].stop();
    cluster.nodes[victim].start(&[]);
    let error = cluster.nodes[victim].expect_startup_error();
    assert!(error.contains(&format!("node-{node_id}, which was removed from cluster {}", cluster.id)), "{error}");
    // A join token does not let the removed node rejoin either. With an empty data directory, it joins as a new node.
    let token = create_join_token(&remaining_nodes, None).await;
    cluster.nodes[victim].join(&token);
    assert!(cluster.nodes[victim].expect_startup_error().contains("cannot rejoin"));
    std::fs::remove_dir_all(cluster.nodes[victim].dir()).expect("should remove the data directory");
    cluster.nodes[victim].join(&token);
    wait_until("the new node to vote under a new ID", async || voters(&remaining_nodes).await.contains(&4)).await;
    assert!(!voters(&remaining_nodes).await.contains(&node_id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_are_removable_until_one_voter_remains() {
    let cluster = Cluster::start(ClusterSpec { stable_leader: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let first = cluster.leader(&client).await;
    let node_client = cluster.short_timeout_client(first).await;
    remove(&cluster, first, &[]);
    wait_for_removed_error(&node_client).await;
    let remaining_nodes = cluster.client_excluding(first).await;
    assert_eq!(
        remaining_nodes
            .keys()
            .rotate(rotate_request())
            .await
            .expect("remaining nodes should accept writes")
            .primary_version,
        2
    );
    // With two voters, the node being removed is part of the quorum that commits its removal.
    let second = cluster.leader(&remaining_nodes).await;
    remove(&cluster, second, &[]);
    let last = (0..3).find(|node| *node != first && *node != second).expect("one node should remain");
    let last_client = cluster.node_client(last).await;
    assert_eq!(
        last_client.keys().rotate(rotate_request()).await.expect("last node should accept writes").primary_version,
        3
    );
    let request = wire::RemoveNodeRequest { node: last as u64 + 1, force: true, ..Default::default() };
    let (reason, text) = expect_refusal(last_client.cluster().remove_node(request).await);
    assert_eq!((reason, text.contains("last voter")), (Reason::PreconditionFailed, true), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn offline_node_learns_of_its_removal() {
    let mut cluster = Cluster::start(ClusterSpec { short_lease: true, ..ClusterSpec::with_nodes(3) }).await;
    let client = cluster.client().await;
    let leader = cluster.leader(&client).await;
    let victim = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.nodes[victim].kill();
    let remaining_nodes = cluster.client_excluding(victim).await;
    let request = |node: usize, force| {
        let request_id = chancery_client::api::request_id();
        wire::RemoveNodeRequest { node: node as u64 + 1, force, request_id, ..Default::default() }
    };
    let (reason, text) = expect_refusal(remaining_nodes.cluster().remove_node(request(victim, false)).await);
    assert_eq!((reason, text.contains("cannot close the audit log")), (Reason::PreconditionFailed, true), "{text}");
    let (reason, text) = expect_refusal(remaining_nodes.cluster().remove_node(request(other, false)).await);
    assert_eq!((reason, text.contains("1 are up and 2 are needed")), (Reason::PreconditionFailed, true), "{text}");
    assert_eq!(
        status(&remaining_nodes).await.expect("should get the cluster status").nodes.len(),
        3,
        "no node should have been removed"
    );

    remove(&cluster, victim, &["--force"]);
    let removal_record = wait_for_removal_record(&remaining_nodes).await;
    assert!(format!("{removal_record:?}").contains("unknown after audit_size"), "{removal_record:?}");
    cluster.nodes[victim].start(&[]);
    wait_for_removed_error(&cluster.short_timeout_client(victim).await).await;
    cluster.nodes[victim].stop();
    cluster.nodes[victim].start(&[]);
    assert!(cluster.nodes[victim].expect_startup_error().contains("cannot rejoin"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_serves_requests_and_can_be_promoted() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    let key = create_key(&client, "orders").await;
    let agent = enroll_agent_with_entry(&cluster, &client).await;
    let token = create_join_token(&client, None).await;
    let learner = cluster.join(&token, &["--learner"]);
    wait_until("the learner to join", async || {
        let status = status(&client).await;
        let node = status.as_ref().and_then(|status| status.nodes.iter().find(|node| node.node == 2));
        node.is_some_and(|node| node.role() == wire::NodeRole::Learner && !node.voter)
    })
    .await;
    let address = cluster.nodes[learner].api_address();
    client.refresh_trust().await.expect("should refresh the trust document");
    let node_client = client.for_address(&address).expect("should create a client for the learner");
    node_client.keys().list(list_request()).await.expect("reads");
    let request = kms::EncryptRequest { name: key, plaintext: b"x".to_vec(), ..Default::default() };
    wait_until("the learner's lease", async || node_client.crypto().encrypt(request.clone()).await.is_ok()).await;
    // A learner has no CA. A voter signs the certificate and records it in its own audit log.
    let agent_client =
        cluster.client_as(&agent, &[0]).await.for_address(&address).expect("should create a client for the learner");
    let before = issuance_logs(&client).await;
    let issued = agent_client.svids().issue_x509(issue_request()).await.expect("issues");
    assert_eq!(issued.spiffe_id, "spiffe://test.chancery/ns/default/api");
    let mut after = Vec::new();
    wait_until("the audit record of the issuance", async || {
        after = issuance_logs(&node_client).await;
        after.len() > before.len()
    })
    .await;
    assert_eq!(after.len(), before.len() + 1, "signing node should record the issuance once");
    assert!(after.iter().all(|log| log == "node-1"), "learner should not record the issuance: {after:?}");
    // An unenrolled client cannot get a certificate through the learner either.
    let unenrolled = Operator::new(&cluster.scratch_dir().join("unenrolled"), "agents/unenrolled");
    let unenrolled = cluster
        .client_as(&unenrolled, &[0])
        .await
        .for_address(&address)
        .expect("should create a client for the learner");
    assert_eq!(expect_refusal(unenrolled.svids().issue_x509(issue_request()).await).0, Reason::CredentialRejected);

    let output = cluster.cli(&cluster.root, &["cluster", "promote", "2"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "node-2 is now a voter\n");
    wait_until("two voters", async || voters(&client).await == [1, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replace_works_for_dead_node_and_leader() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
    let client = cluster.client().await;
    let leader = cluster.leader(&client).await;
    let dead = (leader + 1) % 3;
    let old = leader;
    let node_client = cluster.short_timeout_client(old).await;
    cluster.node_client(dead).await.keys().list(list_request()).await.expect("serves");
    wait_for_record(&node_client, dead as u64 + 1, "KeyService.ListKeys").await;
    // Replace a dead node first, then the leader.
    cluster.nodes[dead].kill();
    for replaced in [dead, old] {
        let output = cluster.cli(&cluster.root, &["cluster", "replace", &format!("node-{}", replaced + 1)]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let new = cluster.join(String::from_utf8_lossy(&output.stdout).trim(), &[]);
        let remaining_nodes = cluster.client_excluding(dead).await;
        wait_until("the old node to be removed and the new node to vote", async || {
            let voters = voters(&remaining_nodes).await;
            voters.len() == 3 && voters.contains(&(new as u64 + 1)) && !voters.contains(&(replaced as u64 + 1))
        })
        .await;
    }
    wait_for_removed_error(&node_client).await;
    let remaining_nodes = cluster.client_as(&cluster.root, &[3, 4]).await;
    create_key(&remaining_nodes, "orders").await;
    // Both nodes joined after the dead node was lost.
    wait_for_record(&remaining_nodes, dead as u64 + 1, "KeyService.ListKeys").await;
}

/// Waits until the responding node's copy of a node's audit log has a record of `action`.
pub(crate) async fn wait_for_record(client: &Client, node_id: u64, action: &str) {
    wait_until("a record in the copy of a node's audit log", async || {
        let request =
            audit::ListRecordsRequest { log: format!("node-{node_id}"), page_size: 1_000, ..Default::default() };
        let page = client.audit().list(request).await;
        page.is_ok_and(|page| page.records.iter().any(|record| record.action == action))
    })
    .await;
}

/// Runs `cluster remove` and returns its stdout.
fn remove(cluster: &Cluster, node: usize, flags: &[&str]) -> String {
    let node_id = (node + 1).to_string();
    let output = cluster.cli(&cluster.root, &[&["cluster", "remove", &node_id], flags].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until the node refuses requests with `Removed`. This takes time: a running node drains first, and a node that
/// was down finds out by asking its peers.
async fn wait_for_removed_error(node_client: &Client) {
    wait_for_refusal(Reason::Removed, async || node_client.keys().list(list_request()).await).await;
    let get_status = async || node_client.cluster().status(wire::GetStatusRequest {}).await;
    let text = wait_for_refusal(Reason::Removed, get_status).await;
    assert!(text.contains("permanently removed"), "{text}");
}

/// Returns the IDs of the voters, as reported by the node that responds.
async fn voters(client: &Client) -> Vec<u64> {
    let is_voter = |node: &&wire::NodeStatus| matches!(node.role(), wire::NodeRole::Leader | wire::NodeRole::Follower);
    let status = status(client).await;
    status.map(|status| status.nodes.iter().filter(is_voter).map(|node| node.node).collect()).unwrap_or_default()
}

/// Waits for the audit record of a node removal and returns it.
async fn wait_for_removal_record(client: &Client) -> audit::Record {
    let mut matched = None;
    wait_until("the audit record of the removal", async || {
        let request = audit::SearchRequest { resource: "nodes/".into(), ..Default::default() };
        let records = client.audit().search(request).await.map(|matched| matched.records).unwrap_or_default();
        matched =
            records.into_iter().find(|record| record.action == "ClusterService.RemoveNode" && record.log == "cluster");
        matched.is_some()
    })
    .await;
    matched.expect("record should exist after the wait")
}

/// Returns the name of the audit log that recorded each SVID issuance.
async fn issuance_logs(client: &Client) -> Vec<String> {
    let request = audit::SearchRequest { principal: "agents/edge".into(), ..Default::default() };
    let records = client.audit().search(request).await.expect("searches").records;
    let is_issuance =
        |record: &audit::Record| record.action == "SvidService.IssueX509Svid" && record.outcome == "allow";
    records.into_iter().filter(is_issuance).map(|record| record.log).collect()
}

/// Enrolls an agent and registers an entry for it. Waits for one successful issuance, to confirm that the first voter
/// can sign.
async fn enroll_agent_with_entry(cluster: &Cluster, client: &Client) -> Operator {
    let agent = Operator::new(&cluster.scratch_dir().join("edge"), "agents/edge");
    let agent_client = cluster.client_as(&agent, &[0]).await;
    let token = create_join_token(client, Some("edge")).await;
    agent_client
        .agents()
        .redeem_token(ca_wire::RedeemTokenRequest { token, ..Default::default() })
        .await
        .expect("enrolls");
    let entry = ca_wire::Entry {
        path: "/ns/default/api".into(),
        parent_agent: "agents/edge".into(),
        selectors: vec!["unix:uid:1000".into()],
        svid_ttl: Some(seconds(3_600)),
        ..Default::default()
    };
    let request = ca_wire::CreateEntryRequest {
        parent: "namespaces/default".into(),
        entry_id: "api".into(),
        entry: Some(entry),
        ..Default::default()
    };
    client.entries().create(request).await.expect("registers");
    wait_until("the first certificate", async || agent_client.svids().issue_x509(issue_request()).await.is_ok()).await;
    agent
}

fn issue_request() -> ca_wire::IssueX509SvidRequest {
    let csr = ca::certificate_request(&P256Signer::generate()).expect("should create a CSR");
    ca_wire::IssueX509SvidRequest { entry: "namespaces/default/entries/api".into(), csr, ..Default::default() }
}

fn list_request() -> kms::ListKeysRequest {
    kms::ListKeysRequest { parent: "namespaces/default".into(), ..Default::default() }
}

fn rotate_request() -> kms::RotateKeyRequest {
    kms::RotateKeyRequest { name: "namespaces/default/keys/orders".into(), ..Default::default() }
}
