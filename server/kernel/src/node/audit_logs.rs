//! This node's view of all audit logs: copies other nodes' records, and reports what is missing
//! (docs/spec/audit.md §1).
//!
//! A copy grows only up to the head that the log's node has committed to Raft, and each fetched chunk is verified
//! against that head. A copy is therefore always a prefix of the committed log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use audit::proof::verify_consistency;
use audit::{Chunk, Frontier, Gap, GapCause, Hash, Head, LogName};
use futures::future::join_all;
use parking_lot::Mutex;
use proto::member::v1::{
    AuditRange, CommitAuditHeadRequest, FetchAuditLeavesRequest, FetchAuditLeavesResponse, GetAuditPressureResponse,
    ListAuditRangesRequest, ListAuditRangesResponse,
};
use state::State;
use tokio::sync::Notify;
use tokio::time::timeout;
use types::{NodeId, Reason, Refusal, ResourceKind};

use crate::limits;
use crate::node::audit_placement::keeps;
use crate::node::unsealed::UnsealedNode;

/// Maximum size of the leaves in one response.
const FETCH_BYTES_MAX: usize = limits::MESSAGE_BYTES_MAX / 2;
/// Timeout for fetching one chunk, or a list of ranges, from one peer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for each of the two steps of [`catch_up`].
const CATCH_UP_STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// State that the audit controllers share with request handlers.
#[derive(Debug, Default)]
pub struct AuditLogs {
    /// Asks for this node's head to be committed before the next periodic report.
    pub report_now: Notify,
    /// The logs whose copy is more than one fetch behind, or whose last fetch failed.
    behind: Mutex<BTreeSet<LogName>>,
    /// The current storage warning, set by the retention controller.
    pub warning: Mutex<Option<String>>,
    /// The restrictions that this node's disk use calls for, set by the retention controller. Nodes that are not
    /// holders fetch and apply them, because their records fill the holders' disks.
    pub pressure: Mutex<GetAuditPressureResponse>,
    /// Why the archive or a sink is failing, by destination.
    failures: Mutex<BTreeMap<String, String>>,
}

impl AuditLogs {
    /// Records why writing to `destination` failed, or `None` after a success. A reason that differs from the previous
    /// one only in its figures is ignored, because each new warning is logged.
    pub fn set_failure(&self, destination: &str, reason: Option<&str>) {
        let mut failures = self.failures.lock();
        let Some(reason) = reason else {
            failures.remove(destination);
            return;
        };
        let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        if failures.get(destination).is_none_or(|previous| words(previous) != words(reason)) {
            failures.insert(destination.to_owned(), reason.to_owned());
        }
    }

    /// Returns a warning for each destination whose latest attempt failed.
    pub fn failure_warnings(&self) -> Vec<String> {
        self.failures.lock().iter().map(|(destination, reason)| format!("{destination} is failing: {reason}")).collect()
    }
}

/// The disk use of this node's audit logs.
#[derive(Clone, Debug)]
pub struct StorageStatus {
    /// The disk space that the logs take.
    pub used_bytes: u64,
    /// The disk space that they may take.
    pub budget_bytes: u64,
    /// A problem that needs an operator, if any.
    pub warning: Option<String>,
}

/// Which fetched chunks are accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Accept {
    /// Only chunks that are proven to be part of the committed log.
    Proven,
    /// Also chunks from a peer whose own copy is incomplete, and which therefore cannot give a proof.
    Unproven,
}

/// Returns the disk use of this node's audit logs.
pub fn status(unsealed: &UnsealedNode) -> StorageStatus {
    let warning = unsealed.local::<AuditLogs>().warning.lock().clone();
    StorageStatus { used_bytes: unsealed.audit.used_bytes(), budget_bytes: unsealed.audit.budget_bytes(), warning }
}

/// Returns the committed records that this node cannot serve, ordered by log and index. Records that are being copied
/// with the usual delay are not included.
pub fn gaps(unsealed: &UnsealedNode, state: &State) -> Vec<Gap> {
    let mut gaps = state.audit_gaps();
    for Head { log, size, .. } in state.audit_heads() {
        let mut missing = unsealed.audit.missing(log);
        if !keeps(unsealed, state, log) || unsealed.local::<AuditLogs>().behind.lock().contains(&log) {
            missing.push(local_head(unsealed, log).size..size);
        }
        let row = state.audit_log(log);
        let missing = missing.into_iter().map(|range| range.start.max(row.pruned.size())..range.end.min(size));
        let missing = missing.flat_map(|range| row.without_lost(range));
        gaps.extend(missing.map(|Range { start, end }| Gap { log, start, end, cause: GapCause::Missing }));
    }
    gaps.sort_by_key(|gap| (gap.log, gap.start));
    gaps
}

/// Like [`gaps`], without the records that are missing only because this node does not keep their log.
pub fn unexpected_gaps(unsealed: &UnsealedNode, state: &State) -> Vec<Gap> {
    let mut gaps = gaps(unsealed, state);
    gaps.retain(|gap| gap.cause != GapCause::Missing || keeps(unsealed, state, gap.log));
    gaps
}

/// What [`catch_up`] could not get.
pub struct CatchUpReport {
    /// The nodes whose newest records may be missing: peers whose new heads this node has not seen, and this node itself
    /// if its cluster log is behind.
    pub unreachable: Vec<NodeId>,
    /// The [`gaps`] up to the heads that were committed.
    pub gaps: Vec<Gap>,
}

/// Makes every node commit its head, and copies the logs that this node keeps up to those heads. Afterward it has the
/// records of all calls that were answered earlier, unless the report says otherwise.
pub async fn catch_up(unsealed: &UnsealedNode) -> CatchUpReport {
    let nodes: Vec<NodeId> = unsealed.state().nodes().map(|(node, _)| node).collect();
    let commit = async |node| {
        if node == unsealed.node {
            return commit_head(unsealed).await.is_ok();
        }
        let Ok(mut peer) = unsealed.peer_client(node) else { return false };
        matches!(timeout(CATCH_UP_STEP_TIMEOUT, peer.commit_audit_head(CommitAuditHeadRequest {})).await, Ok(Ok(_)))
    };
    let committed = join_all(nodes.iter().copied().map(commit)).await;
    let fresh = timeout(CATCH_UP_STEP_TIMEOUT, unsealed.fresh_state()).await.ok().and_then(Result::ok);
    let is_fresh = fresh.is_some();
    let state = fresh.unwrap_or_else(|| unsealed.state());
    let heads = state.audit_heads();
    let cluster_size = state.cluster_audit_head().size;
    let copy_all = async {
        let copies = heads.iter().filter(|head| head.log != LogName::Cluster && keeps(unsealed, &state, head.log));
        join_all(copies.map(|head| extend_copy(unsealed, head, Accept::Proven))).await;
        // This node writes the cluster log itself, a few milliseconds after it applies an entry.
        if let Some(mut local) = unsealed.audit.subscribe(LogName::Cluster) {
            let _ = local.wait_for(|local| local.size() >= cluster_size).await;
        }
    };
    if timeout(CATCH_UP_STEP_TIMEOUT, copy_all).await.is_err() {
        let lagging = heads.iter().filter(|head| local_head(unsealed, head.log).size < head.size);
        lagging.filter(|head| head.log != LogName::Cluster).for_each(|head| mark_behind(unsealed, head.log));
    }
    let has_cluster_log = local_head(unsealed, LogName::Cluster).size >= cluster_size;
    let is_current = |node, committed| if node == unsealed.node { has_cluster_log } else { committed && is_fresh };
    let failed = nodes.into_iter().zip(committed).filter(|(node, committed)| !is_current(*node, *committed));
    // An older state would omit the newest gaps, and a newer one has records that are not copied yet.
    CatchUpReport { unreachable: failed.map(|(node, _)| node).collect(), gaps: gaps(unsealed, &state) }
}

/// Waits up to a second for the first `size` records of `log`, if this node lacks some. The caller may have learned
/// that size from a node that is ahead of this one.
pub async fn await_copy(unsealed: &UnsealedNode, log: LogName, size: u64) {
    if log == LogName::Cluster || local_head(unsealed, log).size >= size {
        return;
    }
    let copy = async {
        let state = unsealed.fresh_state().await.unwrap_or_else(|_| unsealed.state());
        if let Some(head) = state.audit_head(log) {
            extend_copy(unsealed, &head, Accept::Proven).await;
        }
    };
    let _ = timeout(CATCH_UP_STEP_TIMEOUT, Box::pin(copy)).await;
}

/// Waits until the current head of this node's log is committed.
///
/// # Errors
/// Returns [`Reason::NoQuorum`] after a second.
pub async fn commit_head(unsealed: &UnsealedNode) -> Result<(), Refusal> {
    let timed_out = || Refusal::new(Reason::NoQuorum, "timed out committing the head of the audit log");
    timeout(CATCH_UP_STEP_TIMEOUT, unsealed.sync_audit()).await.map_err(|_| timed_out())??;
    let size = unsealed.audit_head().size;
    let is_committed = |state: &State| state.report(unsealed.node).map_or(0, |report| report.audit_size) >= size;
    if is_committed(&unsealed.state()) {
        return Ok(());
    }
    unsealed.local::<AuditLogs>().report_now.notify_one();
    let mut views = unsealed.raft.watch_state();
    match timeout(CATCH_UP_STEP_TIMEOUT, views.wait_for(|view| is_committed(&view.state.state))).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(timed_out()),
    }
}

/// Copies as much of a log as any peer has, up to the committed `head`. Returns the head of the local copy.
pub async fn copy_log(unsealed: &UnsealedNode, head: &Head) -> Head {
    extend_copy(unsealed, head, Accept::Proven).await;
    extend_copy(unsealed, head, Accept::Unproven).await;
    local_head(unsealed, head.log)
}

/// Fetches the records between the end of the local copy and the committed `head`.
pub async fn extend_copy(unsealed: &UnsealedNode, head: &Head, accept: Accept) {
    let log = head.log;
    if log == unsealed.audit.node_log() {
        return;
    }
    let row = unsealed.state().audit_log(log);
    if unsealed.audit.head(log).is_none_or(|local| local.size < row.pruned.size()) {
        store(unsealed, log, Chunk { start: row.pruned.clone(), leaves: Vec::new() }).await;
    }
    let size = || row.skip_lost(local_head(unsealed, log).size);
    let mut peers = sources(unsealed, log);
    while size() < head.size {
        let start = size();
        let target = row.proving_head(start, head);
        let progressed = fetch_and_store(unsealed, &mut peers, &target, start..target.size, accept).await;
        if size() < head.size {
            mark_behind(unsealed, log);
            if !progressed {
                return;
            }
        }
    }
    mark_caught_up(unsealed, log);
}

/// Makes [`gaps`] report the records that the copy of `log` lacks, until the copy has caught up.
pub fn mark_behind(unsealed: &UnsealedNode, log: LogName) {
    unsealed.local::<AuditLogs>().behind.lock().insert(log);
}

/// Reverts [`mark_behind`].
pub(crate) fn mark_caught_up(unsealed: &UnsealedNode, log: LogName) {
    unsealed.local::<AuditLogs>().behind.lock().remove(&log);
}

/// Fetches committed records that are missing before the end of a local log, for example because a file was deleted.
pub async fn repair(unsealed: &UnsealedNode, head: &Head) {
    let row = unsealed.state().audit_log(head.log);
    let mut peers = sources(unsealed, head.log);
    let wanted = |gap: Range<u64>| row.without_lost(gap.start.max(row.pruned.size())..gap.end.min(head.size));
    let gaps: Vec<Range<u64>> = unsealed.audit.missing(head.log).into_iter().flat_map(wanted).collect();
    for Range { start, end } in gaps {
        let head = &row.proving_head(start, head);
        // Each chunk that is stored shortens the gap from its start.
        let remaining = || {
            let gap = unsealed.audit.missing(head.log).into_iter().find(|gap| gap.start < end && start < gap.end)?;
            Some(gap.start.max(start)..end)
        };
        while let Some(range) = remaining().filter(|range| !range.is_empty()) {
            if !fetch_and_store(unsealed, &mut peers, head, range.clone(), Accept::Proven).await {
                break;
            }
            tracing::info!(log = %head.log, start = range.start, "fetched missing audit records from another node");
        }
    }
}

/// Serves a peer's request for leaves.
///
/// # Errors
/// Fails if the log is unknown, or the first leaf is pruned, missing or damaged.
pub async fn serve_leaves(
    unsealed: &UnsealedNode,
    request: &FetchAuditLeavesRequest,
) -> Result<FetchAuditLeavesResponse, Refusal> {
    let log = LogName::parse(&request.log).ok_or_else(|| Refusal::not_found(ResourceKind::AuditLog, &request.log))?;
    let chunk = unsealed.audit.read(log, request.start_index, request.end_index, FETCH_BYTES_MAX).await?;
    let proof = unsealed.audit.prove_consistency(log, chunk.end(), request.tree_size).await.ok().flatten();
    Ok(FetchAuditLeavesResponse {
        start_peaks: chunk.start.peak_bytes(),
        leaves: chunk.leaves,
        unproven: proof.is_none(),
        proof: proof.unwrap_or_default().iter().flat_map(|hash| hash.0).collect(),
    })
}

/// Returns the ranges of `log` that this node stores, without the pruned records.
///
/// # Errors
/// Fails if the end of a range cannot be read, for example because its file was deleted a moment ago.
pub async fn stored_ranges(unsealed: &UnsealedNode, log: &str) -> Result<ListAuditRangesResponse, Refusal> {
    let log = LogName::parse(log).ok_or_else(|| Refusal::not_found(ResourceKind::AuditLog, &log))?;
    let size = local_head(unsealed, log).size;
    let mut start = unsealed.state().audit_log(log).pruned.size();
    let mut ranges = Vec::new();
    for gap in unsealed.audit.missing(log).into_iter().chain(std::iter::once(size..size)) {
        if start < gap.start {
            let end = unsealed.audit.read(log, gap.start, gap.start, 0).await?.start;
            ranges.push(AuditRange { start_index: start, end_index: end.size(), end_root: end.root().0.to_vec() });
        }
        start = start.max(gap.end);
    }
    Ok(ListAuditRangesResponse { ranges })
}

/// Returns the ranges of `log` that `node` stores, or `None` if it does not say. `node` may be this node.
pub async fn ranges_at(unsealed: &UnsealedNode, node: NodeId, log: LogName) -> Option<Vec<AuditRange>> {
    let log = log.to_string();
    if node == unsealed.node {
        return Some(stored_ranges(unsealed, &log).await.ok()?.ranges);
    }
    let mut peer = unsealed.peer_client(node).ok()?;
    let response = timeout(FETCH_TIMEOUT, peer.list_audit_ranges(ListAuditRangesRequest { log })).await;
    Some(response.ok()?.ok()?.into_inner().ranges)
}

/// Returns whether this node's own log contains the head that the node has committed. If not, its disk was rolled back.
pub async fn contains_committed_head(unsealed: &UnsealedNode) -> bool {
    // Read the state first: a head is durable before it is committed.
    let Some(committed) = unsealed.state().audit_head(unsealed.audit.node_log()) else { return true };
    let local = unsealed.audit_head();
    if local.size <= committed.size {
        return local == committed;
    }
    // Records that cannot be read are reported as missing or damaged instead.
    let chunk = unsealed.audit.read(local.log, committed.size, committed.size, 0).await;
    chunk.ok().is_none_or(|chunk| chunk.start.root() == committed.root)
}

fn local_head(unsealed: &UnsealedNode, log: LogName) -> Head {
    unsealed.audit.head(log).unwrap_or_else(|| Head::empty(log))
}

/// Returns the peers to ask for records of `log`, starting with the log's own node.
fn sources(unsealed: &UnsealedNode, log: LogName) -> Vec<NodeId> {
    let mut peers: Vec<NodeId> = unsealed.raft.membership().all.keys().copied().collect();
    peers.retain(|peer| *peer != unsealed.node);
    peers.sort_by_key(|peer| LogName::Node(*peer) != log);
    peers
}

/// Fetches the first chunk of `range` from any of `peers`, and returns whether it was stored. The peer that supplied it
/// moves to the front, so that a long copy waits only once for a peer that does not respond.
async fn fetch_and_store(
    unsealed: &UnsealedNode,
    peers: &mut [NodeId],
    head: &Head,
    range: Range<u64>,
    accept: Accept,
) -> bool {
    for (position, peer) in (0..).zip(Vec::from(&*peers)) {
        // A node can always prove its own committed records.
        let accept = if LogName::Node(peer) == head.log { Accept::Proven } else { accept };
        if let Some(chunk) = fetch(unsealed, peer, head, range.clone(), accept).await {
            peers.swap(0, position);
            return store(unsealed, head.log, chunk).await;
        }
    }
    false
}

async fn fetch(unsealed: &UnsealedNode, peer: NodeId, head: &Head, range: Range<u64>, accept: Accept) -> Option<Chunk> {
    let Range { start: start_index, end: end_index } = range;
    let request = FetchAuditLeavesRequest { log: head.log.to_string(), start_index, end_index, tree_size: head.size };
    let mut client = unsealed.peer_client(peer).ok()?;
    let response = timeout(FETCH_TIMEOUT, client.fetch_audit_leaves(request)).await.ok()?.ok()?.into_inner();
    let start = Frontier::from_peak_bytes(start_index, &response.start_peaks)?;
    let chunk = Chunk { start, leaves: response.leaves };
    if chunk.leaves.is_empty() || chunk.end() > end_index {
        return None;
    }
    if response.unproven {
        let extends_copy = chunk.start.head(head.log) == local_head(unsealed, head.log) && chunk.end() < head.size;
        return (accept == Accept::Unproven && extends_copy).then_some(chunk);
    }
    let head = *head;
    let proof: Vec<_> = response.proof.as_chunks().0.iter().copied().map(Hash).collect();
    let verify = move || verify_consistency(&chunk.end_frontier().head(head.log), &head, &proof).then_some(chunk);
    let verified = tokio::task::spawn_blocking(verify).await.ok()?;
    if verified.is_none() {
        tracing::error!(%peer, log = %head.log, start_index, "a peer sent audit records that differ from the committed head");
    }
    verified
}

async fn store(unsealed: &UnsealedNode, log: LogName, chunk: Chunk) -> bool {
    let stored = unsealed.audit.insert(log, chunk).await;
    stored.inspect_err(|error| tracing::warn!(%error, "cannot store a copy of audit records")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_reported_until_the_next_success() {
        let logs = AuditLogs::default();
        logs.set_failure("the archive", Some("denied"));
        logs.set_failure("the archive", Some("no response in 12ms"));
        logs.set_failure("the archive", Some("no response in 7ms"));
        logs.set_failure("sink `a`", None);
        assert_eq!(logs.failure_warnings(), ["the archive is failing: no response in 12ms"]);
        logs.set_failure("the archive", None);
        assert!(logs.failure_warnings().is_empty());
    }
}
