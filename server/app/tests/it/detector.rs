//! Tests the leader's detector across a failover, with the security status and the service graph.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::ops::Range;
use std::time::Duration;

use chancery_client::Client;
use proto::access::v1 as access;
use proto::ca::v1 as ca;
use proto::kms::v1 as kms;
use proto::security::v1 as wire;

use crate::key_aliases::enroll_operator;
use crate::registration_entries::{enroll_agent, entry};
use crate::support::{Cluster, ClusterOptions, wait_until_every};

const NAMESPACE: &str = "namespaces/default";

async fn wait_for<F: Future<Output = bool>>(description: &str, condition: impl FnMut() -> F) {
    wait_until_every(Duration::from_millis(100), description, condition).await;
}

/// Returns whether the call succeeded.
async fn encrypt(client: &Client, key: &str) -> bool {
    let name = format!("{NAMESPACE}/keys/{key}");
    let plaintext = b"an order".to_vec();
    client.crypto().encrypt(kms::EncryptRequest { name, plaintext, ..Default::default() }).await.is_ok()
}

async fn probe(client: &Client, keys: Range<u32>) {
    for key in keys {
        assert!(!encrypt(client, &format!("guess-{key}")).await);
    }
}

/// Returns the subjects of a rule's findings, newest first.
async fn subjects(client: &Client, rule: &str) -> Vec<String> {
    let findings = client.findings().list(wire::ListFindingsRequest::default()).await.unwrap_or_default().findings;
    findings
        .into_iter()
        .filter(|finding| finding.rule == format!("rules/{rule}"))
        .map(|finding| finding.subject)
        .collect()
}

async fn status(client: &Client) -> wire::SecurityStatus {
    client.security().status(wire::GetSecurityStatusRequest::default()).await.unwrap_or_default()
}

/// Returns the allowed and denied calls of `caller` in the graph of `parent`.
async fn calls(client: &Client, parent: &str, caller: &str) -> (u64, u64) {
    let request = wire::GetServiceGraphRequest { parent: parent.to_owned(), ..Default::default() };
    let edges = client.security().service_graph(request).await.expect("returns the graph").edges;
    let own = edges.iter().filter(|edge| edge.caller == caller);
    own.fold((0, 0), |(allowed, denied), edge| (allowed + edge.allowed_count, denied + edge.denied_count))
}

/// Returns the number of events that the nodes other than `except` have evaluated.
async fn evaluated(cluster: &Cluster, except: usize) -> u64 {
    let mut total = 0;
    for node in (0..3).filter(|node| *node != except) {
        let metrics = cluster.metrics(node).await;
        let count = metrics.lines().find_map(|line| line.strip_prefix("chancery_detector_events_total "));
        total += count.and_then(|count| count.parse::<u64>().ok()).expect("has the metric");
    }
    total
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn findings_and_counts_survive_the_loss_of_the_leader() {
    // The leader must keep its role through a stall, but the test also waits for a failover.
    let election_timeout = Some(Duration::from_secs(3));
    let options = ClusterOptions { size: 3, election_timeout, ..ClusterOptions::default() };
    let mut cluster = Cluster::form_with_options(options).await;
    let leader = cluster.leader().await;
    // All calls go to a follower, because a killed node's newest records are not available.
    let follower = (leader + 1) % 3;
    let (address, _) = cluster.api_endpoint(follower);
    let at_follower = |client: Client| client.for_address(&address).expect("is a node");
    let admin = at_follower(cluster.client().await);
    let eve = at_follower(enroll_operator(&cluster, "eve", None).await);
    let mallory = at_follower(enroll_operator(&cluster, "mallory", None).await);
    let agent = at_follower(enroll_agent(&cluster, &admin, "edge", &[]).await);
    for key in ["orders", "backup"] {
        let request =
            kms::CreateKeyRequest { parent: NAMESPACE.to_owned(), key_id: key.to_owned(), ..Default::default() };
        admin.keys().create(request).await.expect("creates");
    }
    let other = proto::cluster::v1::CreateNamespaceRequest { namespace_id: "other".to_owned(), ..Default::default() };
    admin.namespaces().create(other).await.expect("creates");
    let mut request = entry("default", "api", vec!["unix:uid:1000".to_owned()]);
    request.entry = request.entry.map(|entry| ca::Entry { mesh: ca::MeshMode::Enforce.into(), ..entry });
    let destination = admin.entries().create(request).await.expect("registers").spiffe_id;

    // Deleting a canary right after it was used does not avoid the finding.
    let key = format!("{NAMESPACE}/keys/backup");
    let create = wire::CreateCanaryRequest { key: key.clone(), ..Default::default() };
    admin.detection().create_canary(create.clone()).await.expect("creates");
    wait_for("the detector to start", async || status(&admin).await.events_monitored.is_some()).await;
    for _ in 0..5 {
        assert!(encrypt(&admin, "orders").await);
    }
    wait_for("the key uses", async || calls(&admin, NAMESPACE, "operators/root").await == (5, 0)).await;
    assert!(!encrypt(&eve, "backup").await);
    admin.detection().delete_canary(wire::DeleteCanaryRequest { key, ..Default::default() }).await.expect("deletes");
    wait_for("the canary finding", async || subjects(&admin, "canary-key").await == ["operators/eve"]).await;

    // One of the two observed services is covered.
    let _stream = agent.mesh().watch(access::WatchMeshRequest::default()).await.expect("opens");
    let outcome = access::TrafficOutcome::Deny.into();
    let peer_address = "192.0.2.7".to_owned();
    let records = vec![access::TrafficRecord { destination, peer_address, outcome, count: 3, ..Default::default() }];
    let revisions = [("cluster".to_owned(), 0), (NAMESPACE.to_owned(), 0)].into();
    let report = access::ReportTrafficRequest { records, revisions, ..Default::default() };
    agent.mesh().report_traffic(report).await.expect("reports");
    wait_for("the coverage", async || {
        status(&admin).await.coverage.is_some_and(|all| (all.covered_count, all.observed_count) == (1, 2))
    })
    .await;
    let gauge = "\nchancery_security_coverage_ratio 0.5\n";
    assert!(cluster.metrics(leader).await.contains(gauge));
    assert!(!cluster.metrics(follower).await.contains("chancery_security_"));

    let has_checkpoint = || (0..3).all(|node| cluster.dir(node).join("detector.checkpoint").exists());
    wait_for("the followers to copy a checkpoint", async || has_checkpoint()).await;
    probe(&mallory, 0..40).await;
    wait_for("the probing finding", async || !subjects(&admin, "probing").await.is_empty()).await;
    let baselines = status(&admin).await.detector.expect("has a detector").baseline_count;
    let evaluated_before = evaluated(&cluster, leader).await;
    probe(&mallory, 40..45).await;
    cluster.kill(leader).await;
    probe(&mallory, 45..80).await;

    // The new leader replays the burst. It has finished when it reports a later event.
    admin.detection().create_canary(create).await.expect("creates");
    assert!(!encrypt(&mallory, "backup").await);
    wait_for("the second canary finding", async || subjects(&admin, "canary-key").await.len() > 1).await;
    wait_for("the graph", async || calls(&admin, "", "operators/mallory").await.1 >= 81).await;
    assert_eq!(subjects(&admin, "canary-key").await, ["operators/mallory", "operators/eve"]);
    assert_eq!(subjects(&admin, "probing").await, ["operators/mallory"]);
    assert_eq!(calls(&admin, "", "operators/mallory").await, (0, 81));
    let graph = admin.security().service_graph(wire::GetServiceGraphRequest::default()).await.expect("returns it");
    let probed = graph.edges.iter().filter(|edge| edge.caller == "operators/mallory").map(|edge| edge.target.as_str());
    assert_eq!(probed.collect::<Vec<_>>(), ["unknown keys", "namespaces/default/keys/backup"]);
    assert_eq!(calls(&admin, NAMESPACE, "operators/root").await, (5, 0));
    assert_eq!(calls(&admin, NAMESPACE, "192.0.2.7").await, (0, 3));
    assert_eq!(calls(&admin, "namespaces/other", "operators/root").await, (0, 0));
    for (parent, has_edges) in [(NAMESPACE, true), ("namespaces/other", false)] {
        let target = format!("{NAMESPACE}/keys/backup");
        let request = wire::GetServiceGraphRequest { parent: parent.to_owned(), target: target.clone(), max_edges: 0 };
        let edges = admin.security().service_graph(request).await.expect("returns it").edges;
        assert!(edges.iter().all(|edge| edge.target == target) && edges.is_empty() != has_edges, "{edges:?}");
    }
    // Without the checkpoint, the new leader would have evaluated every event that it counts.
    wait_for("events that only the checkpoint has", async || {
        let counted = status(&admin).await.events_monitored;
        counted > Some(evaluated(&cluster, leader).await - evaluated_before)
    })
    .await;
    let after = status(&admin).await;
    assert!(baselines > 0 && after.detector.expect("has a detector").baseline_count >= baselines);
    assert!(after.access_violations >= Some(3) && after.false_positives.is_none() && after.drills.is_none());
    cluster.stop_all().await;
}
