//! Tests that a revocation is written to the revocation journal before it is acknowledged, and is not acknowledged
//! while the journal is unwritable.

use std::path::Path;

use audit::JournalEvent;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::keys::{create_key, disable_request};
use crate::support::{Cluster, clear_waiting_period, wait_until};

fn read_journal(path: &Path) -> Vec<JournalEvent> {
    let bytes = std::fs::read(path).unwrap_or_default();
    let journal = audit::verify_journal(&bytes, None);
    journal.map(|journal| journal.lines.into_iter().map(|line| line.event).collect()).unwrap_or_default()
}

fn journal_contains(path: &Path, predicate: fn(&JournalEvent) -> bool) -> bool {
    read_journal(path).iter().any(predicate)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn revocation_is_journaled_before_acknowledgment() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cluster = Cluster::form_with_journals(3, dir.path()).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders").await;
    let leader = cluster.leader().await;
    let journal = |node: usize| dir.path().join(format!("{}.journal", node + 1));

    let dry_run = kms::DisableKeyRequest { validate_only: true, ..disable_request(&name, 0) };
    client.keys().disable(dry_run).await.expect("validates");
    client.keys().disable(disable_request(&name, 0)).await.expect("disables");
    assert!(
        journal_contains(&journal(leader), |fact| matches!(fact, JournalEvent::Disabled { .. })),
        "the journal should be written before the response"
    );
    assert!(!client.has_unjournaled_revocation());
    wait_until("the followers to write their journals", || async {
        (0..3).all(|node| journal_contains(&journal(node), |fact| matches!(fact, JournalEvent::Disabled { .. })))
    })
    .await;

    clear_waiting_period(&client, &name).await;
    // Make the journal unwritable. The change takes effect, but is not acknowledged.
    let moved_path = dir.path().join("away");
    std::fs::rename(journal(leader), &moved_path).expect("moved");
    let short_deadline_client = cluster.short_deadline_client().await;
    let request = kms::DestroyKeyRequest {
        name: name.clone(),
        force: true,
        request_id: uuid::Uuid::now_v7().to_string(),
        ..Default::default()
    };
    let error =
        short_deadline_client.keys().destroy(request.clone()).await.expect_err("journal write should be pending");
    assert_eq!(error.reason(), Some(Reason::JournalPending), "{error}");
    assert!(error.to_string().contains("is committed and in effect"), "{error}");
    assert!(!error.to_string().contains(".journal"), "tenants should not see the journal's location: {error}");
    let key = client.keys().get(kms::GetKeyRequest { name: name.clone() }).await.expect("describes");
    assert_eq!(key.receipts.len(), 1, "the key should be destroyed even so");
    wait_until("the status to report the lagging journal", || async {
        let status = client.cluster().status(cluster::GetStatusRequest {}).await.expect("should respond");
        let journals = status.nodes.into_iter().filter_map(|node| node.journal.map(|journal| (node.node, journal)));
        journals.filter(|(_, journal)| journal.failure_start_time.is_some()).any(|(node, _)| node == leader as u64 + 1)
    })
    .await;
    let metrics = cluster.metrics(leader).await;
    assert!(metrics.contains("chancery_journal_behind 1"), "{metrics}");

    // A retry of the same request succeeds once the journal is writable again.
    std::fs::rename(&moved_path, journal(leader)).expect("move journal back");
    client.keys().destroy(request).await.expect("retry should succeed once the journal is writable");
    assert!(journal_contains(&journal(leader), |fact| matches!(fact, JournalEvent::Destroyed { whole: true, .. })));
    assert!(cluster.metrics(leader).await.contains("chancery_journal_behind 0"));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_leader_writes_backlog_and_missing_journal_is_reported() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cluster = Cluster::form_with_journals(3, dir.path()).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders").await;
    let old_leader = cluster.leader().await;
    let journal = |node: usize| dir.path().join(format!("{}.journal", node + 1));
    wait_until("all journals to be initialized", || async {
        (0..3).all(|node| !read_journal(&journal(node)).is_empty())
    })
    .await;
    std::fs::remove_file(journal(old_leader)).expect("removed");
    let short_deadline_client = cluster.short_deadline_client().await;
    let request = kms::DisableKeyRequest { request_id: uuid::Uuid::now_v7().to_string(), ..disable_request(&name, 0) };
    let error =
        short_deadline_client.keys().disable(request.clone()).await.expect_err("journal write should be pending");
    assert_eq!(error.reason(), Some(Reason::JournalPending), "{error}");
    let transfer = cluster::TransferLeaderRequest::default();
    let leader_id = client.cluster().transfer_leader(transfer).await.expect("transfer leadership").leader;
    client.keys().disable(request).await.expect("new leader should write the journal and acknowledge");
    let new_leader = usize::try_from(leader_id).expect("small") - 1;
    assert_ne!(new_leader, old_leader);
    assert!(journal_contains(&journal(new_leader), |fact| matches!(fact, JournalEvent::Disabled { .. })));
    cluster.stop_all().await;

    let cluster = Cluster::form(2).await;
    for node in 0..2 {
        let client = cluster.node_client(node).await;
        let name = create_key(&client, &format!("orders-{node}")).await;
        assert!(!client.has_unjournaled_revocation(), "nothing has been revoked yet");
        client.keys().disable(disable_request(&name, 0)).await.expect("disables");
        assert!(client.has_unjournaled_revocation(), "node {node} should report that there is no journal");
    }
    cluster.stop_all().await;
}
