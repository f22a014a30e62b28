//! The fence: a change that revokes access is acknowledged only after no node can serve the earlier state
//! (docs/spec/lease.md §2).
//!
//! This module connects the pure lease table to the clock and the network.

mod table;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::member::v1::{AwaitAppliedRequest, RenewLeaseRequest};
pub(crate) use table::{GrantId, LeaseTable};
use tokio::time::Instant;
use types::{NodeId, Reason, Refusal, Revision};

use crate::common::clock::ClockReading;
use crate::common::grpc_status::refusal;
use crate::common::trace;
use crate::node::protection::UNPROTECTED_RISK;
use crate::node::unsealed::{ProposalError, UnsealedNode};

/// How long one `AwaitApplied` call waits for a node to apply an entry before it is repeated.
const AWAIT_APPLIED_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay before polling a node again.
const POLL_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Time limit for confirming leadership. During a lease renewal, it also limits the wait for the requesting node to
/// apply all log entries that revoke access.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The leader's view of the leases of all other nodes.
#[derive(Debug, Default)]
pub struct LeaseTracker {
    table: Mutex<Option<LeaseTable>>,
    /// Per-node locks that allow fences one `AwaitApplied` call to each node at a time.
    poll_locks: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<()>>>>,
}

/// A lease granted by the leader.
#[derive(Clone, Copy, Debug)]
pub struct LeaseGrant {
    /// The lease duration, measured from just before the request was sent.
    pub length: Duration,
    /// The ID that the holder quotes when it renews or returns the lease.
    pub id: GrantId,
}

/// Specifies which leaders may decide from their lease table that a fence is complete, meaning that no node can serve
/// the earlier state.
#[derive(Clone, Copy, Debug)]
pub enum FenceTerm {
    /// The leader of the given term or a later one. The given term is the one in which the log entry was proposed.
    AtLeast(u64),
    /// A leader that a quorum confirms now. Used when the entry's term is unknown.
    Confirmed,
}

impl UnsealedNode {
    /// Waits until no node can serve a state from before `index`.
    ///
    /// # Errors
    /// Returns [`Reason::PropagationPending`] on timeout, or `NotLeader` if this node is no longer the leader.
    pub async fn fence(&self, index: u64, fence_term: FenceTerm) -> Result<(), ProposalError> {
        let _span = trace::child("fence");
        let deadline = Instant::now() + self.fence_timeout;
        let min_term = match fence_term {
            FenceTerm::AtLeast(term) => term,
            FenceTerm::Confirmed => {
                self.confirm_leadership(deadline).await.map_err(|error| propagation_unconfirmed(&error))?
            }
        };
        self.ensure_lease_table(min_term, deadline).await.map_err(|error| propagation_unconfirmed(&error))?;
        self.with_leases(|table| table.fence(index));
        let blocking_nodes = self.blocking_nodes(index);
        if blocking_nodes.is_empty() {
            return Ok(());
        }
        let nodes = futures::future::join_all(
            blocking_nodes.into_keys().map(|node| self.await_applied_or_expired(node, index)),
        );
        match tokio::time::timeout_at(deadline, nodes).await {
            Ok(_) => Ok(()),
            Err(_) => match self.blocking_nodes(index) {
                blocking_nodes if blocking_nodes.is_empty() => Ok(()),
                blocking_nodes => Err(propagation_pending(&blocking_nodes).into()),
            },
        }
    }

    /// Waits until the revocation at `index` is complete: no node can serve the earlier state, and the entry is
    /// protected.
    ///
    /// # Errors
    /// Returns the errors of [`UnsealedNode::fence`] and [`UnsealedNode::await_protected`].
    pub async fn complete_revocation(&self, index: u64, fence_term: FenceTerm) -> Result<(), ProposalError> {
        match self.fence(index, fence_term).await {
            Err(ProposalError::Refused(refusal)) if !self.state().is_protected(Revision(index)) => {
                return Err(Refusal::new(refusal.reason, format!("{}; {UNPROTECTED_RISK}", refusal.message)).into());
            }
            fenced => fenced?,
        }
        self.await_protected(index).await.map_err(ProposalError::Refused)
    }

    /// Waits until no node can use the primary version from before the rotation at `index`. Returns the log index from
    /// which the new version is the primary.
    ///
    /// # Errors
    /// Returns the errors of [`UnsealedNode::await_protected`] and [`UnsealedNode::fence`].
    pub(crate) async fn complete_rotation(&self, index: u64, fence_term: FenceTerm) -> Result<u64, ProposalError> {
        self.await_protected(index).await?;
        // The version becomes the primary in the entry that protects it, which a later leader may have proposed.
        let applied = self.state().index();
        self.fence(applied, if applied == index { fence_term } else { FenceTerm::Confirmed }).await?;
        Ok(applied)
    }

    /// Waits for the fences that this node has started, if it is the leader. A timeout is not reported as
    /// [`Reason::PropagationPending`], which would tell the caller that its own change is committed.
    pub(super) async fn await_started_fences(&self) -> Result<(), Refusal> {
        let index = self.with_leases(|table| table.fenced_index()).unwrap_or(0);
        if index == 0 || !self.is_leader() {
            return Ok(());
        }
        Box::pin(self.fence(index, FenceTerm::AtLeast(0))).await.map_err(|_| {
            let text = "the resource is missing or cannot be changed, perhaps because of a recent change that has not \
                        reached every node yet: try again";
            Refusal::new(Reason::Conflict, text)
        })
    }

    /// Ensures that there is a lease table for `min_term` or a later term.
    async fn ensure_lease_table(&self, min_term: u64, deadline: Instant) -> Result<(), raft::ReadError> {
        if self.with_leases(|table| table.term()) >= Some(min_term) {
            return Ok(());
        }
        // Once leadership is confirmed, our state includes every lease duration setting that an earlier leader could
        // have used for a grant.
        let term = self.confirm_leadership(deadline).await?;
        let elected = ClockReading::now().boot;
        let state = self.state();
        let members = self.raft.membership();
        // Include recently removed nodes. A partitioned one may still be serving under a lease from an earlier leader.
        let departed = state.removed_nodes().map(|(id, _)| id);
        let nodes = state.nodes().map(|(id, _)| id).chain(members.all.keys().copied()).chain(departed);
        let others = nodes.filter(|id| *id != self.node);
        let mut table = self.fences.table.lock();
        if table.as_ref().is_none_or(|table| table.term() < term) {
            *table = Some(LeaseTable::after_election(term, elected, others, state.longest_lease().to_std()));
        }
        Ok(())
    }

    /// Grants a lease to `node` once it has applied all fenced log entries, which are those that revoke access.
    ///
    /// # Errors
    /// Fails if no quorum confirms this leader, or if the node was removed or does not apply those entries in time.
    pub async fn grant_lease(&self, node: NodeId, request: &RenewLeaseRequest) -> Result<LeaseGrant, Refusal> {
        let received = ClockReading::now().boot;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let to_no_leader = |_: raft::ReadError| crate::node::unsealed::no_leader();
        let term = self.confirm_leadership(deadline).await.map_err(to_no_leader)?;
        self.ensure_lease_table(term, deadline).await.map_err(to_no_leader)?;
        let fenced_index = self.with_leases(|table| {
            table.record_remaining(node, received, held_grant_id(request), Duration::from_millis(request.remaining_ms));
            table.record_applied(node, request.applied_index);
            table.fenced_index()
        });
        let fenced_index = fenced_index.ok_or_else(crate::node::unsealed::no_leader)?;
        if tokio::time::timeout_at(deadline, self.await_peer_applied(node, fenced_index)).await.is_err() {
            let text = "this node must apply a change that is still propagating before it can renew its lease";
            return Err(Refusal::new(Reason::PropagationPending, text));
        }
        let mut table = self.fences.table.lock();
        // Check for removal under the lease table lock. Otherwise a node removed in the meantime could get a lease that
        // the fence for its removal does not wait for.
        if self.state().node(node).is_none() {
            return Err(Refusal::new(Reason::Removed, "this node was removed from the cluster"));
        }
        // Read the lease duration under the lease table lock. Otherwise a lease of the previous, longer duration could
        // be granted after `lease_to_settle` has found that none remains.
        let length = self.state().settings().lease.to_std();
        let table = table.as_mut().filter(|table| table.term() == term).ok_or_else(crate::node::unsealed::no_leader)?;
        Ok(LeaseGrant { length, id: table.grant(node, received, length) })
    }

    /// Records that a node has returned its lease because it is stopping.
    pub fn handle_lease_return(&self, node: NodeId, request: &RenewLeaseRequest) {
        let now = ClockReading::now().boot;
        self.with_leases(|table| table.record_remaining(node, now, held_grant_id(request), Duration::ZERO));
    }

    /// Returns the revision of the cluster settings if the lease duration was reduced and no node can still hold a
    /// longer lease. The leader can then clear the previous duration from the state.
    pub(crate) async fn lease_to_settle(&self) -> Option<Revision> {
        self.state().settings().previous_lease?;
        let term = self.current_table_term().await?;
        let now = ClockReading::now();
        let table = self.fences.table.lock();
        let settings = self.state().settings();
        settings.previous_lease?;
        let table = table.as_ref().filter(|table| table.term() == term)?;
        let longest = table.longest_remaining(now.boot).max(self.lease.remaining(now));
        (longest <= table::expiry_with_drift(Duration::ZERO, settings.lease.to_std())).then_some(settings.revision)
    }

    /// Returns the removed nodes that can no longer hold a lease.
    pub(crate) async fn departures_to_settle(&self) -> Vec<NodeId> {
        let departed: Vec<NodeId> = self.state().removed_nodes().map(|(id, _)| id).collect();
        if departed.is_empty() {
            return Vec::new();
        }
        let Some(term) = self.current_table_term().await else { return Vec::new() };
        let now = ClockReading::now().boot;
        let expired = self.with_leases(|table| {
            let expired = departed.into_iter().filter(|id| table.term() == term && table.is_expired(*id, now));
            expired.collect()
        });
        expired.unwrap_or_default()
    }

    /// Confirms leadership, ensures that the lease table belongs to the current term, and returns that term. An older
    /// table would miss the grants of other leaders.
    async fn current_table_term(&self) -> Option<u64> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let term = self.confirm_leadership(deadline).await.ok()?;
        self.ensure_lease_table(term, deadline).await.ok()?;
        Some(term)
    }

    /// Waits until `node` has applied `index` or can no longer hold a lease.
    async fn await_applied_or_expired(&self, node: NodeId, index: u64) {
        while let Some(remaining) = self.blocking_nodes(index).get(&node).copied() {
            // The remaining time may shrink during the wait. Each poll is short, so the loop notices soon.
            tokio::select! {
                () = self.poll_peer_in_turn(node, index) => {}
                () = tokio::time::sleep(remaining) => {}
            }
        }
    }

    /// Waits until `node` has applied `index`, whether or not it holds a lease. It does not wait for its turn to poll,
    /// because a lease renewal must not queue behind the fences of clients.
    async fn await_peer_applied(&self, node: NodeId, index: u64) {
        while !self.has_applied(node, index) {
            self.poll_peer(node, index).await;
        }
    }

    /// Like [`Self::poll_peer`], but concurrent callers queue up and reuse the result.
    async fn poll_peer_in_turn(&self, node: NodeId, index: u64) {
        let poll_lock = self.fences.poll_lock(node);
        let _guard = poll_lock.lock().await;
        if !self.has_applied(node, index) {
            self.poll_peer(node, index).await;
        }
    }

    /// Polls `node` once for its applied index and updates the lease table.
    async fn poll_peer(&self, node: NodeId, index: u64) {
        let polled_at = ClockReading::now().boot;
        let newest = self.with_leases(|table| table.fenced_index()).unwrap_or(0).max(index);
        match self.fetch_applied_index(node, newest).await {
            Ok(applied) => {
                self.with_leases(|table| table.record_applied(node, applied));
            }
            // A node that is sealed, uninitialized or aware of its removal serves no requests, whatever it has applied.
            Err(Some(Reason::Sealed | Reason::NotInitialized | Reason::Removed)) => {
                self.with_leases(|table| table.record_no_lease(node, polled_at));
            }
            Err(_) => {}
        }
        // A node can respond immediately without having applied the entry, for example when it is sealed. Avoid a busy
        // loop.
        if !self.has_applied(node, index) {
            tokio::time::sleep(POLL_RETRY_DELAY).await;
        }
    }

    async fn fetch_applied_index(&self, node: NodeId, index: u64) -> Result<u64, Option<Reason>> {
        let mut client = self.peer_client(node).map_err(|_| None)?;
        let wait_ms = u64::try_from(AWAIT_APPLIED_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        let call = client.await_applied(AwaitAppliedRequest { index, wait_ms });
        let response = tokio::time::timeout(2 * AWAIT_APPLIED_TIMEOUT, call).await.map_err(|_| None)?;
        let response = response.map_err(|status| refusal(&status).map(|refusal| refusal.reason))?;
        Ok(response.into_inner().applied_index)
    }

    async fn confirm_leadership(&self, deadline: Instant) -> Result<u64, raft::ReadError> {
        self.raft.confirm_leadership(deadline.saturating_duration_since(Instant::now())).await
    }

    /// Returns the nodes that a fence at `index` is waiting for, with their remaining lease time. Without a lease
    /// table, returns this node with an unlimited time, so that the fence never completes.
    fn blocking_nodes(&self, index: u64) -> BTreeMap<NodeId, Duration> {
        let now = ClockReading::now().boot;
        let blocking_nodes = self.with_leases(|table| table.blocking_nodes(index, now));
        blocking_nodes.unwrap_or_else(|| BTreeMap::from([(self.node, Duration::MAX)]))
    }

    fn has_applied(&self, node: NodeId, index: u64) -> bool {
        self.with_leases(|table| table.is_applied(node, index)).unwrap_or(false)
    }

    /// Runs `work` on the lease table. Returns `None` if this node has not yet built one as the leader.
    fn with_leases<T>(&self, work: impl FnOnce(&mut LeaseTable) -> T) -> Option<T> {
        self.fences.table.lock().as_mut().map(work)
    }
}

impl LeaseTracker {
    /// Returns the lock that serializes polls of `node`.
    fn poll_lock(&self, node: NodeId) -> Arc<tokio::sync::Mutex<()>> {
        let mut poll_locks = self.poll_locks.lock();
        Arc::clone(poll_locks.entry(node).or_default())
    }
}

/// Returns the ID of the grant that the requesting node reports holding.
const fn held_grant_id(request: &RenewLeaseRequest) -> GrantId {
    GrantId { term: request.lease_term, number: request.lease_grant }
}

/// Builds the refusal for a change that is committed but may not have reached every node.
fn propagation_pending(blocking_nodes: &BTreeMap<NodeId, Duration>) -> Refusal {
    let nodes: Vec<_> = blocking_nodes.keys().map(ToString::to_string).collect();
    // Round up, so that the client does not retry too early.
    let longest = blocking_nodes.values().max().map_or(0, |remaining| remaining.as_secs().saturating_add(1));
    let text = format!(
        "the change is in effect, except on {}, which may serve the previous state for up to {longest} s more: \
         retry with the same request ID to wait until it is in effect everywhere",
        nodes.join(" and ")
    );
    Refusal::new(Reason::PropagationPending, text)
}

/// Builds the error for a committed change when this node cannot confirm that it has reached every node. Another leader
/// may be able to confirm that.
fn propagation_unconfirmed(error: &raft::ReadError) -> ProposalError {
    if matches!(error, raft::ReadError::NoLeader) {
        return ProposalError::NotLeader;
    }
    let text = format!(
        "the change is in effect on this node, which cannot confirm that it has reached every node ({error}): \
         try again with the same request ID"
    );
    Refusal::new(Reason::PropagationPending, text).into()
}
