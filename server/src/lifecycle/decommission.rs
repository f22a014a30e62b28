//! Decommissioning: the permanent removal of a node (docs/spec/membership.md).
//!
//! The node stops serving at the leader's request, learns that it was removed, and shuts down. A removed voter stays in
//! Raft until it loses its vote, because committing its removal may need that vote.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chancery_client::{Address, Client, Config as ClientConfig};
use state::Command;
use types::{NodeId, Refusal};

use crate::common::node_file::write_removed;
use crate::controllers::duties::build_node_report;
use crate::node::key_activity;
use crate::node::unsealed::UnsealedNode;
use crate::node::{Node, Phase};

/// Maximum time to wait for in-flight requests to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A retired node resumes serving if it is not removed within this time, for example because the leader failed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for asking the other nodes whether this node is still in the cluster.
const REMOVAL_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Stops accepting requests, waits for those in flight, and anchors the end of the audit log. Returns the size of the
/// audit log.
///
/// # Errors
/// Fails if the final node report is not committed.
pub(crate) async fn retire(node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) -> Result<u64, Refusal> {
    let was_draining = node.is_draining();
    node.drain();
    unsealed.raft.set_elections_enabled(false);
    node.in_flight_requests.close();
    if tokio::time::timeout(DRAIN_TIMEOUT, node.in_flight_requests.wait()).await.is_err() {
        tracing::warn!("requests are still in flight while this node retires; their audit records may not be anchored");
    }
    node.in_flight_requests.reopen();
    // Return the lease and stop renewing it, so that fences do not wait for this node.
    node.retired.store(true, Ordering::Relaxed);
    unsealed.suspend_lease().await;
    let report = build_node_report(node, unsealed);
    let size = report.audit_size;
    let reported = unsealed.propose_own(Command::ReportNode(report)).await;
    if let Err(refusal) = key_activity::flush(unsealed).await {
        tracing::warn!(%refusal, "failed to report this node's final key activity; no key version can be considered idle until a week after the node's removal");
    }
    let (node, unsealed) = (Arc::clone(node), Arc::clone(unsealed));
    Arc::clone(&unsealed).spawn_finite("removal timeout", async move {
        tokio::select! {
            () = unsealed.stop.cancelled() => {}
            () = tokio::time::sleep(REMOVAL_TIMEOUT) => {
                if node.check_not_removed(&unsealed).is_ok() {
                    tracing::warn!("this node's removal did not complete; resuming service");
                    node.retired.store(false, Ordering::Relaxed);
                    unsealed.lease.resume();
                    if !was_draining {
                        node.undrain();
                    }
                    unsealed.raft.set_elections_enabled(true);
                }
            }
        }
    });
    reported.map(|_| size)
}

/// Shuts down a removed node in a background task. The data directory is marked first, so that the node cannot start
/// again.
pub(crate) fn spawn_decommission(node: &Arc<Node>, id: NodeId) {
    let node = Arc::clone(node);
    Arc::clone(&node).spawn_finite("decommission", async move {
        let _guard = node.phase_lock.lock().await;
        let Phase::Unsealed(unsealed) = node.phase() else { return };
        if let Err(error) = write_removed(&node.data_dir, unsealed.cluster, id) {
            tracing::error!(%error, "failed to mark the data directory as removed");
        }
        node.set_phase(Phase::Removed(id));
        tracing::error!(
            "{id} was removed from the cluster: it no longer serves requests, and its data directory cannot be reused"
        );
        unsealed.close().await;
    });
}

/// Detects a removal that happened while this node was offline. Returns true if the trust document, signed by the
/// cluster key, no longer lists this node and no peer accepts its connections.
pub(crate) async fn is_removed_per_peers(node: &Arc<Node>, unsealed: &UnsealedNode) -> bool {
    let state = unsealed.state();
    let Some(row) = state.cluster() else { return false };
    let others = state.nodes().filter(|(id, _)| *id != unsealed.node);
    let endpoints: Vec<Address> =
        others.filter_map(|(_, other)| Address::parse(&other.info.api_address).ok()).collect();
    if endpoints.is_empty() {
        return false;
    }
    let config = ClientConfig {
        endpoints,
        identity: node.identity.clone(),
        cluster_key_hash: ca::spki_hash(&row.spki),
        trust_cache: None,
        timeout: REMOVAL_CHECK_TIMEOUT,
    };
    let Ok(client) = Client::connect(config).await else { return false };
    let trust = client.trust_document();
    let statement = trust.statement();
    let is_current = (statement.generation, statement.sequence) >= (row.generation.get(), state.trust_sequence());
    let own_spki = node.identity.spki();
    let is_listed = statement.nodes.iter().any(|trusted| trusted.spki == own_spki);
    is_current && !is_listed && !is_accepted_by_any_peer(unsealed).await
}

/// Returns whether any peer responds to this node on the peer port.
async fn is_accepted_by_any_peer(unsealed: &UnsealedNode) -> bool {
    for id in unsealed.raft.membership().all.keys().copied().filter(|id| *id != unsealed.node) {
        let Ok(mut client) = unsealed.peer_client(id) else { continue };
        let mut request = tonic::Request::new(proto::member::v1::HelloRequest {});
        request.set_timeout(Duration::from_millis(500));
        if client.hello(request).await.is_ok() {
            return true;
        }
    }
    false
}
