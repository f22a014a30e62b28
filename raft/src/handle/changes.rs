//! Membership changes and leadership transfer. The leader makes one change at a time, each with a timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, RaftError};
use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::Instant;
use types::NodeId;

use crate::error::ChangeError;
use crate::handle::RaftHandle;
use crate::machine::Machine;
use crate::member::Member;
use crate::status::Role;
use crate::type_config::TypeConfig;

/// A learner is considered caught up when it is within this many entries of the leader.
const CAUGHT_UP_ENTRIES: u64 = 64;
/// Delay before retrying a change that could not be made yet.
const CHANGE_RETRY_INTERVAL: Duration = Duration::from_millis(20);

impl<M: Machine> RaftHandle<M> {
    /// Adds a learner, which receives the log but does not vote. Returns once the change is committed.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or on timeout. The timeout includes waiting for an earlier change.
    pub async fn add_learner(&self, id: NodeId, member: Member, timeout: Duration) -> Result<(), ChangeError> {
        let change = ChangeMembers::AddNodes(BTreeMap::from([(id.0, member)]));
        self.change_membership(change, Instant::now() + timeout).await
    }

    /// Waits until a learner is caught up and responsive, then promotes it to voter.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or if the learner is unknown or does not catch up in time. An interrupted
    /// promotion leaves the cluster in joint consensus (`Members::is_joint`). Call
    /// [`RaftHandle::finish_membership_change`] to complete it.
    pub async fn promote(&self, id: NodeId, timeout: Duration) -> Result<(), ChangeError> {
        let expires_at = Instant::now() + timeout;
        if self.membership().get(id).is_none() {
            return Err(ChangeError::Refused(format!("{id} is not in the cluster; add it as a learner first")));
        }
        // Promoting a learner that has died since catching up, or that has not received the current membership, could
        // cost the cluster its quorum.
        while !self.has_caught_up(id) {
            let status = self.status();
            if status.role != Role::Leader {
                return Err(ChangeError::NotLeader { leader: status.leader });
            }
            tokio::time::timeout_at(expires_at, tokio::time::sleep(CHANGE_RETRY_INTERVAL))
                .await
                .map_err(|_| ChangeError::NoQuorum)?;
        }
        self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id.0])), expires_at).await
    }

    /// Returns whether node `id` is ready to become a voter: it is close to the end of the log, has the current
    /// membership and is responsive. Always false if this node is not the leader.
    #[must_use]
    pub fn has_caught_up(&self, id: NodeId) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = openraft::async_runtime::WatchReceiver::borrow_watched(&metrics);
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&id.0).copied().flatten());
        let matched = matched.map(|log_id| log_id.index);
        let membership_index = metrics.membership_config.log_id().map(|log_id| log_id.index);
        let is_near_end =
            matched.is_some_and(|index| metrics.last_log_index.is_none_or(|last| last <= index + CAUGHT_UP_ENTRIES));
        is_near_end && matched >= membership_index && self.has_recent_ack(id, &metrics)
    }

    /// Returns whether this node is the leader and node `id` has responded to it recently.
    #[must_use]
    pub fn is_responsive(&self, id: NodeId) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = openraft::async_runtime::WatchReceiver::borrow_watched(&metrics);
        self.has_recent_ack(id, &metrics)
    }

    fn has_recent_ack(&self, id: NodeId, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let acks = metrics.heartbeat.as_ref().and_then(|acks| acks.get(&id.0).copied().flatten());
        acks.is_some_and(|last_ack_at| {
            openraft::Instant::elapsed(&*last_ack_at) <= self.inner.config.election_timeout_max
        })
    }

    /// Completes a voter change that is stuck in joint consensus, for example because its initiator crashed or lost
    /// leadership. No other membership change is possible until then.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or is not a voter in the new configuration. In the latter case, transfer
    /// leadership first.
    pub async fn finish_membership_change(&self, timeout: Duration) -> Result<(), ChangeError> {
        if !self.membership().is_joint {
            return Ok(());
        }
        let own_id = self.inner.config.node;
        let remains_voter = {
            let metrics = self.inner.raft.metrics();
            let metrics = openraft::async_runtime::WatchReceiver::borrow_watched(&metrics);
            let configs = metrics.membership_config.membership().get_joint_config();
            configs.last().is_some_and(|new_config| new_config.contains(&own_id.0))
        };
        if !remains_voter {
            return Err(ChangeError::Refused(format!(
                "{own_id} is being removed; transfer leadership to another voter first"
            )));
        }
        // An empty change makes openraft move from the joint configuration to the new one.
        self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), Instant::now() + timeout).await
    }

    /// Removes a voter or learner. Its ID must never be reused for another node.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or if `id` is the last voter. The leader cannot remove itself: transfer
    /// leadership first.
    pub async fn remove(&self, id: NodeId, timeout: Duration) -> Result<(), ChangeError> {
        let expires_at = Instant::now() + timeout;
        let status = self.status();
        if status.role == Role::Leader && id == status.node {
            // Removal takes two steps: demote the voter, then remove the node. In between, this node would be a
            // non-voting leader, from which openraft accepts no further changes.
            return Err(ChangeError::Refused(format!(
                "{id} is the leader; transfer leadership to another voter first"
            )));
        }
        if status.members.is_voter(id) {
            self.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([id.0])), expires_at).await?;
        }
        self.change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([id.0])), expires_at).await
    }

    /// Transfers leadership to another voter and waits until that voter is the leader.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or if the target does not take over in time. After a timeout, this node
    /// may still be the leader.
    pub async fn transfer_leader(&self, to: NodeId, timeout: Duration) -> Result<(), ChangeError> {
        let status = self.status();
        if status.role != Role::Leader {
            return Err(ChangeError::NotLeader { leader: status.leader });
        }
        if !status.members.is_voter(to) {
            return Err(ChangeError::Refused(format!("{to} is not a voter")));
        }
        if to == status.node {
            // This node is already the leader. Asking openraft anyway would make it wait for the node to take over from
            // itself, and reject log entries in the meantime.
            return Ok(());
        }
        let expires_at = Instant::now() + timeout;
        let trigger = self.inner.raft.trigger();
        // openraft takes no commands while it waits for a hung disk.
        let sent = tokio::time::timeout_at(expires_at, trigger.transfer_leader(to.0)).await;
        sent.map_err(|_| ChangeError::NoQuorum)?.map_err(|error| ChangeError::Fatal(error.to_string()))?;
        self.wait_for_status(expires_at, |status| status.leader == Some(to)).await?;
        Ok(())
    }

    /// Returns the other voters as candidates for a leadership transfer, ordered by increasing replication lag. The
    /// list is empty on any node but the leader.
    #[must_use]
    pub fn transfer_candidates(&self) -> Vec<NodeId> {
        let status = self.status();
        let lag = |id: &NodeId| status.lag.get(id).copied().flatten();
        let others = status.members.voters.iter().filter(|id| **id != status.node);
        let mut others: Vec<_> = others.filter_map(|id| lag(id).map(|lag_entries| (lag_entries, *id))).collect();
        others.sort_unstable();
        others.into_iter().map(|(_, id)| id).collect()
    }

    /// Changes the membership. Retries while an earlier change, or a new leader's first entry, is uncommitted.
    async fn change_membership(
        &self,
        change: ChangeMembers<u64, Member>,
        expires_at: Instant,
    ) -> Result<(), ChangeError> {
        loop {
            let attempt = self.inner.raft.change_membership(change.clone(), true);
            let result = tokio::time::timeout_at(expires_at, attempt).await.map_err(|_| ChangeError::NoQuorum)?;
            let error = match result {
                Ok(response) => {
                    // The status is updated asynchronously. Wait for it, so that the caller sees the new membership.
                    self.wait_for_status(expires_at, |status| status.applied >= Some(response.log_id.index)).await?;
                    return Ok(());
                }
                Err(RaftError::Fatal(fatal)) => return Err(ChangeError::Fatal(fatal.to_string())),
                Err(RaftError::APIError(error)) => error,
            };
            match error {
                ClientWriteError::ForwardToLeader(to) if to.reason == ForwardReason::LeaseExpired => {}
                ClientWriteError::ForwardToLeader(to) => {
                    return Err(ChangeError::NotLeader { leader: to.leader_id.map(NodeId) });
                }
                ClientWriteError::LogEntryDiscarded(_) => return Err(ChangeError::NoQuorum),
                ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
                ) => {}
                error => return Err(ChangeError::Refused(error.to_string())),
            }
            tokio::time::timeout_at(expires_at, tokio::time::sleep(CHANGE_RETRY_INTERVAL))
                .await
                .map_err(|_| ChangeError::NoQuorum)?;
        }
    }
}
