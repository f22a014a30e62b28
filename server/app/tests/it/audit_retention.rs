//! Tests for audit logs that reach their disk budget.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use audit::proof::verify_inclusion;
use audit::{Hash, Head, LogName};
use chancery_client::Client;
use proto::audit::v1 as wire;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use server::config::{AuditConfig, SealKind, WhenFull};
use tonic::transport::Channel;
use types::{Millis, NodeId};

use crate::support::{Cluster, ClusterOptions, WAIT_TIMEOUT, wait_until};

const FLOOD: &str = "namespaces/flood/keys/orders";
const QUIET: &str = "namespaces/default/keys/orders";
/// Far below the smallest setting, so that few calls fill the logs.
const BUDGET_BYTES: u64 = 96 * 1_024;

/// Forms a cluster with the keys [`FLOOD`] and [`QUIET`].
async fn form(size: usize, configure_audit: fn(&mut AuditConfig)) -> (Cluster, Client) {
    let cluster = Cluster::form_with_options(ClusterOptions { size, configure_audit, ..Default::default() }).await;
    let client = cluster.node_client(0).await;
    let request = cluster::CreateNamespaceRequest { namespace_id: "flood".into(), ..Default::default() };
    client.namespaces().create(request).await.expect("creates the namespace");
    for parent in ["namespaces/flood", "namespaces/default"] {
        let request = kms::CreateKeyRequest { parent: parent.into(), key_id: "orders".into(), ..Default::default() };
        client.keys().create(request).await.expect("creates the key");
    }
    (cluster, client)
}

/// Writes one record with many random context HMACs on the first node. Does not retry.
async fn encrypt(cluster: &Cluster, name: &str, items: usize) -> Result<(), tonic::Status> {
    encrypt_over(&cluster.channel(0), name, items).await
}

async fn encrypt_over(channel: &Channel, name: &str, items: usize) -> Result<(), tonic::Status> {
    let item = |_| {
        let context = [("id".to_owned(), hex::encode(crypto::entropy::array::<8>()))].into();
        kms::EncryptItem { plaintext: b"x".to_vec(), context, ..Default::default() }
    };
    let request =
        kms::BatchEncryptRequest { name: name.into(), items: (0..items).map(item).collect(), ..Default::default() };
    channel.unary(request).await.map(drop)
}

async fn heads(client: &Client) -> wire::GetHeadsResponse {
    client.audit().get_heads(wire::GetHeadsRequest { catch_up: true }).await.expect("returns the heads")
}

/// Floods until a call is refused, and returns the message.
async fn flood_until_refused(cluster: &Cluster) -> String {
    let channel = cluster.channel(0);
    let refusal = async {
        loop {
            if let Err(status) = encrypt_over(&channel, FLOOD, 100).await {
                return status.message().to_owned();
            }
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, refusal).await.expect("a call is refused")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_records_are_pruned_and_a_new_node_proves_the_rest() {
    let configure = |audit: &mut AuditConfig| {
        audit.max_bytes = Some(BUDGET_BYTES);
        audit.min_age = Millis(1);
    };
    let (mut cluster, client) = form(1, configure).await;
    wait_until("pruning", || async {
        for _ in 0..10 {
            // A call may be throttled before the next pruning.
            let _ = encrypt(&cluster, FLOOD, 100).await;
        }
        !heads(&client).await.gaps.is_empty()
    })
    .await;
    let search = wire::SearchRequest { action: "AuditService.Prune".into(), ..Default::default() };
    wait_until("the pruning to be recorded", || async {
        !client.audit().search(search.clone()).await.expect("searches").records.is_empty()
    })
    .await;

    let joined = cluster.add_node(SealKind::File).await;
    cluster.wait_for_voters(&client, 2).await;
    let joined = cluster.node_client(joined).await;
    let has_only_pruned_gaps = || async {
        let gaps = heads(&joined).await.gaps;
        !gaps.is_empty() && gaps.iter().all(|gap| (gap.log.as_str(), gap.cause.as_str()) == ("node-1", "pruned"))
    };
    wait_until("the new node's copies", has_only_pruned_gaps).await;
    heads(&client).await;
    let committed = heads(&joined).await.committed.into_iter().find(|head| head.log == "node-1").expect("is committed");
    let root = Hash(committed.root.try_into().expect("has 32 bytes"));
    let head = Head { log: LogName::Node(NodeId(1)), size: committed.size, root };
    let request = wire::GetInclusionProofRequest { log: committed.log, index: head.size - 1, log_size: head.size };
    let proof = joined.audit().get_inclusion_proof(request).await.expect("proves the newest record");
    let path: Vec<_> = proof.hashes.into_iter().map(|hash| Hash(hash.try_into().expect("has 32 bytes"))).collect();
    assert!(verify_inclusion(audit::leaf_hash(&proof.record.expect("is set").leaf), head.size - 1, &head, &path));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flood_is_throttled_instead_of_erasing_young_records() {
    let (cluster, client) = form(1, |audit| audit.max_bytes = Some(BUDGET_BYTES)).await;
    encrypt(&cluster, QUIET, 1).await.expect("encrypts");
    let message = flood_until_refused(&cluster).await;
    assert!(message.contains("`namespaces/flood` is over its share"), "{message}");
    encrypt(&cluster, QUIET, 1).await.expect("another namespace is not throttled");
    let heads = heads(&client).await;
    assert!(heads.gaps.is_empty() && heads.warning.contains("namespaces/flood"), "{heads:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_throttles_a_flood_that_fills_the_voters_disks() {
    let (mut cluster, _) = form(3, |audit| audit.max_bytes = Some(2 * BUDGET_BYTES)).await;
    // The learner has the default budget, so its own log never fills it.
    let learner = cluster.add_learner().await;
    cluster.wait_caught_up(learner).await;
    let channel = cluster.channel(learner);
    let is_throttled = |status: tonic::Status| status.message().contains("`namespaces/flood` is over its share");
    let flood = async { while !encrypt_over(&channel, FLOOD, 100).await.is_err_and(is_throttled) {} };
    tokio::time::timeout(WAIT_TIMEOUT, flood).await.expect("the flood is throttled");
    encrypt_over(&channel, QUIET, 1).await.expect("another namespace is not throttled");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_logs_refuse_calls_if_configured_but_an_admin_can_still_act() {
    let configure = |audit: &mut AuditConfig| {
        audit.max_bytes = Some(BUDGET_BYTES / 2);
        audit.min_age = Millis(1);
        audit.when_full = WhenFull::Refuse;
    };
    let (cluster, client) = form(1, configure).await;
    flood_until_refused(&cluster).await;
    wait_until("every call to be refused", || async {
        encrypt(&cluster, QUIET, 100).await.is_err_and(|status| status.message().contains("budget is used up"))
    })
    .await;
    let request = kms::DisableKeyRequest { name: FLOOD.into(), ..Default::default() };
    client.keys().disable(request).await.expect("disables the key");
    assert_eq!(heads(&client).await.gaps, []);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn node_keeps_the_files_of_young_records_that_another_node_pruned() {
    let (mut cluster, client) = form(1, |_| {}).await;
    encrypt(&cluster, QUIET, 1).await.expect("encrypts");
    cluster
        .add_node_with_audit(|audit| {
            audit.max_age = Millis(1);
            audit.min_age = Millis(1);
        })
        .await;
    // Node 1 closes a segment once all its records are pruned, so it must write no more while the test waits.
    let files = || std::fs::read_dir(cluster.dir(0).join("audit/node-1")).expect("lists").flatten();
    let count = || files().filter(|file| file.path().extension().is_some_and(|extension| extension == "zst")).count();
    wait_until("a pruned segment", || async { count() > 0 }).await;
    assert!(heads(&client).await.gaps.iter().any(|gap| gap.log == "node-1" && gap.cause == "pruned"));
    wait_until("a second pruned segment beside the first", || async { count() > 1 }).await;
    cluster.stop_all().await;
}
