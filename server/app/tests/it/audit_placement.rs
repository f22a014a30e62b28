//! Tests that only some nodes keep copies of the audit logs, and that every node answers for all of them.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::collections::BTreeSet;

use chancery_client::{Client, Error, IndexToken};
use proto::audit::v1 as wire;
use proto::cluster::v1 as cluster;
use proto::compliance::v1 as compliance;
use proto::rpc::RpcChannel as _;
use types::Reason;

use crate::audit_search::{create_key, next_message};
use crate::support::keys::get_key;
use crate::support::{Cluster, reason, wait_until};

const KEY: &str = "namespaces/default/keys/orders";

/// Returns the nodes' logs that are on a node's disk.
fn stored(nodes: &Cluster, index: usize) -> Vec<String> {
    let names = std::fs::read_dir(nodes.dir(index).join("audit")).expect("lists").flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok());
    Vec::from_iter(BTreeSet::from_iter(names.filter(|name| name.starts_with("node-"))))
}

/// Returns the logs in which a node finds a `GetKey` call.
async fn found(client: &Client) -> usize {
    let search = wire::SearchRequest { action: "GetKey".into(), ..Default::default() };
    let page = client.audit().search(search).await.expect("searches");
    page.records.iter().map(|record| &record.log).collect::<BTreeSet<_>>().len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn learner_without_copies_relays_and_copies_move_at_a_promotion() {
    let mut nodes = Cluster::form(1).await;
    let voter = nodes.node_client(0).await;
    create_key(&voter, "namespaces/default").await;
    get_key(&voter, KEY).await;
    for _ in 0..3 {
        let index = nodes.add_learner().await;
        nodes.wait_caught_up(index).await;
        get_key(&nodes.client_with_cached_trust(index).await, KEY).await;
    }
    // With one voter, the first two learners keep copies.
    let has_only_its_own = |nodes: &Cluster, index: usize| stored(nodes, index) == [format!("node-{}", index + 1)];
    wait_until("three nodes to keep all logs", async || {
        (0..3).all(|index| stored(&nodes, index).len() == 4) && has_only_its_own(&nodes, 3)
    })
    .await;

    let learner = nodes.client_with_cached_trust(3).await;
    wait_until("a search of all logs", async || found(&learner).await == 4).await;
    // A catch-up that takes more than a second reports the newest records as gaps.
    let complete = std::sync::OnceLock::new();
    wait_until("heads without gaps", || async {
        let heads = learner.audit().get_heads(wire::GetHeadsRequest { catch_up: true }).await.expect("has heads");
        heads.gaps.is_empty() && complete.set(heads).is_ok()
    })
    .await;
    let heads: wire::GetHeadsResponse = complete.into_inner().expect("is set");
    assert!(heads.keeps_no_copies, "{heads:?}");
    let wire::TreeHead { log, size, .. } =
        heads.committed.into_iter().find(|head| head.log == "node-2").expect("has it");
    let prove = wire::GetInclusionProofRequest { log: log.clone(), index: size - 1, log_size: size };
    let proof = learner.audit().get_inclusion_proof(prove).await.expect("proves");
    let read = wire::ReadLeavesRequest { log, start_index: size - 1, end_index: size };
    assert_eq!(learner.audit().read_leaves(read).await.expect("reads").leaves, [proof.record.expect("is set").leaf]);
    let report = learner.compliance().generate_report(compliance::GenerateComplianceReportRequest::default()).await;
    let mut report = report.expect("starts");
    let mut last = String::new();
    while let Some(chunk) = report.next().await.expect("continues") {
        last = chunk.file;
    }
    assert_eq!(last, ::compliance::report::MANIFEST_NAME);
    let follow = wire::TailRequest { action: "GetKey".into(), follow: true, ..Default::default() };
    let mut tail = learner.audit().tail(follow).await.expect("tails");
    next_message(&mut tail).await;
    get_key(&voter, KEY).await;
    while next_message(&mut tail).await.record.is_none_or(|record| record.log != "node-1") {}
    drop(tail);
    let other_generation = learner.with_min_index(IndexToken(u64::MAX));
    let relayed = other_generation.audit().tail(wire::TailRequest::default()).await;
    assert_eq!(reason(relayed), Err(Some(Reason::PreconditionFailed)), "the token should be relayed");
    assert!(has_only_its_own(&nodes, 3));

    // The promoted node takes the place of node 3, which keeps its copies for as long as a holder is down.
    nodes.stop(1).await;
    let promote = cluster::PromoteNodeRequest { node: 4, ..Default::default() };
    voter.cluster().promote_node(promote).await.expect("promotes");
    wait_until("the new voter to copy all logs", async || found(&learner).await == 4).await;
    // Node 3 commits its head, and considers deleting its copies, about once a second each.
    let former = nodes.client_with_cached_trust(2).await;
    let heads_seen = std::sync::Mutex::new(BTreeSet::new());
    wait_until("node 3 to know of the promotion for two reports", async || {
        let heads = former.audit().get_heads(wire::GetHeadsRequest::default()).await.expect("has heads");
        let own = heads.committed.iter().filter(|head| heads.keeps_no_copies && head.log == "node-3");
        let mut seen = heads_seen.lock().expect("is not poisoned");
        seen.extend(own.map(|head| head.size));
        seen.len() > 2
    })
    .await;
    assert_eq!([stored(&nodes, 2).len(), stored(&nodes, 3).len()], [4, 4]);
    nodes.start(1).await;
    wait_until("the spare copies to be deleted", async || has_only_its_own(&nodes, 2)).await;

    // Without a holder, a learner must not answer from its own log alone.
    for index in [0, 1, 3] {
        nodes.kill(index).await;
    }
    let refused = nodes.channel(2).unary(wire::SearchRequest::default()).await.expect_err("has no copies");
    assert_eq!(Error::from_status(&refused).reason(), Some(Reason::NodeNotReady), "{refused}");
    nodes.kill(2).await;
}
