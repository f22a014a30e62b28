//! Implements leases and fences (docs/spec/lease.md) on the simulated clock and network, using the server's own lease
//! table.
//!
//! A lease lets a node serve from its applied state. A fence waits until no node can serve the state from before a
//! change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raft::RaftHandle;
use serde::{Deserialize, Serialize};
use types::NodeId;

use crate::bugs::InjectedBug;
use crate::clocks::Clock;
use crate::machine::SimMachine;
use crate::table::{GrantId, LeaseTable};
use crate::wire::{self, SimRequest, SimResponse};

/// Lease duration. It is shorter than in production, so that leases expire within a short run.
const LEASE_DURATION: Duration = Duration::from_secs(3);
/// Maximum time that a request waits for a fence.
const FENCE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Timeout for asking a node for its applied index.
const APPLIED_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// A node's request for a lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RenewalRequest {
    node: NodeId,
    current_grant: (u64, u64),
    remaining: Duration,
    applied: u64,
}

/// Manages a node's own lease and, while it is leader, the lease table. Clones share the same state.
#[derive(Clone)]
pub(crate) struct LeaseManager {
    pub(crate) node: NodeId,
    pub(crate) raft: RaftHandle<SimMachine>,
    pub(crate) clock: Clock,
    pub(crate) bug: Option<InjectedBug>,
    leases: Arc<Mutex<LeaseState>>,
}

#[derive(Default)]
struct LeaseState {
    table: Option<LeaseTable>,
    lease: Option<(Duration, Duration, GrantId)>,
}

impl LeaseManager {
    pub(crate) fn new(node: NodeId, raft: RaftHandle<SimMachine>, clock: Clock, bug: Option<InjectedBug>) -> Self {
        Self { node, raft, clock, bug, leases: Arc::default() }
    }

    /// Returns whether this node may serve from its applied state.
    pub(crate) fn may_serve(&self) -> bool {
        self.remaining() > Duration::ZERO
    }

    /// Requests a lease from the leader, and starts using it once this node has caught up.
    pub(crate) async fn renew(&self) {
        let requested_at = self.clock.boot_time();
        let Some(leader) = self.raft.leader() else { return };
        let name = self.lock().lease.map_or_else(GrantId::default, |(_, _, name)| name);
        let renewal = RenewalRequest {
            node: self.node,
            current_grant: (name.term, name.number),
            remaining: self.remaining(),
            applied: self.raft.state().applied,
        };
        let Ok(SimResponse::Granted(length, (term, number))) =
            wire::call(leader, &SimRequest::Renew(renewal), APPLIED_QUERY_TIMEOUT * 3).await
        else {
            return;
        };
        // Catch up after the grant, so that this node has every write acknowledged in the meantime.
        if self.raft.read_index(Duration::from_secs(1)).await.is_ok() {
            self.lock().lease = Some((requested_at, length, GrantId { term, number }));
        }
    }

    /// Handles a node's lease request on the leader.
    pub(crate) async fn grant(&self, request: &RenewalRequest) -> SimResponse {
        let received = self.clock.boot_time();
        let Ok(term) = self.raft.confirm_leadership(Duration::from_secs(1)).await else { return SimResponse::Unknown };
        if !self.ensure_lease_table(term).await {
            return SimResponse::Unknown;
        }
        let mut leases = self.lock();
        let Some(table) = leases.table.as_mut().filter(|table| table.term() == term) else {
            return SimResponse::Unknown;
        };
        table.record_remaining(
            request.node,
            received,
            GrantId { term: request.current_grant.0, number: request.current_grant.1 },
            request.remaining,
        );
        // With time zero, `is_expired` is true only for a node that is not in the lease table.
        let ignored = self.bug == Some(InjectedBug::NewNodeIgnored) && table.is_expired(request.node, Duration::ZERO);
        if !ignored {
            table.record_applied(request.node, request.applied);
        }
        // As in the server, only the lease table decides whether the node has caught up. A more lenient condition here
        // would hide the table's bugs.
        if !table.is_applied(request.node, table.fenced_index()) {
            return SimResponse::Unknown;
        }
        let name = table.grant(request.node, received, LEASE_DURATION);
        SimResponse::Granted(LEASE_DURATION, (name.term, name.number))
    }

    /// Waits until no node can serve a state from before log index `index`, and returns `false` on timeout. `since` is
    /// the Raft term in which that entry was proposed, if known.
    pub(crate) async fn fence(&self, index: u64, since: Option<u64>) -> bool {
        if self.bug == Some(InjectedBug::FenceTooEarly) {
            return true;
        }
        let term = match since {
            Some(term) => term,
            None => match self.raft.confirm_leadership(FENCE_TIMEOUT).await {
                Ok(term) => term,
                Err(_) => return false,
            },
        };
        if !self.ensure_lease_table(term).await {
            return false;
        }
        if let Some(table) = &mut self.lock().table {
            table.fence(index);
        }
        let settled = async {
            loop {
                let pending = self.pending_nodes(index);
                let Some((node, remaining)) = pending.first_key_value().map(|(node, remaining)| (*node, *remaining))
                else {
                    return;
                };
                let message = SimRequest::AwaitApplied(index);
                let query = wire::call(node, &message, APPLIED_QUERY_TIMEOUT);
                if let Ok(Ok(SimResponse::AppliedIndex(applied))) = tokio::time::timeout(remaining, query).await
                    && let Some(table) = &mut self.lock().table
                {
                    table.record_applied(node, applied);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(FENCE_TIMEOUT, settled).await.is_ok()
    }

    async fn ensure_lease_table(&self, min_term: u64) -> bool {
        if self.lock().table.as_ref().is_some_and(|table| table.term() >= min_term) {
            return true;
        }
        let Ok(term) = self.raft.confirm_leadership(Duration::from_secs(1)).await else { return false };
        let elected = self.clock.boot_time();
        let view = self.raft.state();
        let members = self.raft.membership();
        let nodes = view.state.nodes().map(|(node, _)| node).chain(members.all.keys().copied());
        let others = nodes.filter(|node| *node != self.node);
        let table = LeaseTable::after_election(term, elected, others, LEASE_DURATION);
        let mut leases = self.lock();
        if leases.table.as_ref().is_none_or(|table| table.term() < term) {
            leases.table = Some(table);
        }
        true
    }

    /// Returns the nodes that may still serve a state from before `index`. If there is no lease table, returns this
    /// node, so that `fence` keeps waiting.
    fn pending_nodes(&self, index: u64) -> BTreeMap<NodeId, Duration> {
        let now = self.clock.boot_time();
        let pending = self.lock().table.as_ref().map(|table| table.blocking_nodes(index, now));
        pending.unwrap_or_else(|| BTreeMap::from([(self.node, FENCE_TIMEOUT)]))
    }

    fn remaining(&self) -> Duration {
        let now = self.clock.boot_time();
        self.lock().lease.map_or(Duration::ZERO, |(from, length, _)| length.saturating_sub(now.saturating_sub(from)))
    }

    fn lock(&self) -> MutexGuard<'_, LeaseState> {
        self.leases.lock()
    }
}
