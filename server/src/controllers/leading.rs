//! The leader controller: adds and promotes nodes, rotates and destroys keys on schedule, and advances authorities.
//!
//! Each tick derives the pending work from the state, so nothing is lost when a leader fails. Membership changes run in
//! their own task because they can wait for a slow node.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use raft::{ChangeError, Member, Members};
use state::command::AuthorityStep;
use state::{Command, DestructionDue, Reply, RotationDue, State};
use types::{Reason, Refusal};

use crate::node::Node;
use crate::node::unsealed::{UnsealedNode, node_proposal};
use crate::services::{close_audit_log, next_version_command, pregenerate_next_version, transfer_leadership};

/// Interval between checks for pending work.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of rotations per tick, so that a burst does not starve the leader's other work.
const ROTATIONS_PER_TICK: usize = 64;
/// Maximum number of rotation proposals in flight.
const CONCURRENT_ROTATIONS_MAX: usize = 16;
/// Maximum number of destructions proposed per tick.
const DESTRUCTIONS_PER_TICK: usize = 64;
/// Maximum number of registration entries pruned per tick. Agents and keys each have the same limit.
const PRUNED_PER_TICK: usize = 64;
/// Timeout for one membership change.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long it takes to generate a key version's material.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GenerationSpeed {
    Fast,
    Slow,
}

/// The background tasks that run on every unsealed node and are idle unless it is the leader.
#[derive(Clone, Debug)]
pub(crate) struct LeaderController {
    pub(crate) node: Arc<Node>,
    pub(crate) unsealed: Arc<UnsealedNode>,
}

impl LeaderController {
    /// Runs scheduled rotations, destructions, pruning, and authority and lease maintenance until the node is sealed or
    /// stopped.
    pub(crate) async fn run_schedules(self) {
        let mut has_more = false;
        while self.next_leader_tick(if has_more { Duration::ZERO } else { TICK_INTERVAL }).await {
            let state = self.unsealed.state();
            has_more = self.rotate_due(&state, GenerationSpeed::Fast).await;
            self.destroy_due(&state).await;
            self.prune(&state).await;
            self.advance_authorities(&state).await;
            self.settle_lease().await;
            self.settle_departures().await;
        }
    }

    /// Rotates keys that are slow to generate until the node is sealed or stopped. Runs separately so that it does not
    /// delay other work.
    pub(crate) async fn run_slow_rotations(self) {
        while self.next_leader_tick(TICK_INTERVAL).await {
            self.rotate_due(&self.unsealed.state(), GenerationSpeed::Slow).await;
        }
    }

    /// Clears the previous, longer lease length from the state once no node can hold such a lease. Later leaders then
    /// need not allow for it.
    async fn settle_lease(&self) {
        let Some(revision) = self.unsealed.lease_to_settle().await else { return };
        let command = Command::SettleLease { revision };
        let proposed = self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await;
        match proposed.map_err(Refusal::from).and_then(|applied| applied.reply) {
            Ok(_) => tracing::info!("all leases of the previous, longer length have expired"),
            Err(refusal) => tracing::debug!(%refusal, "failed to clear the previous lease length"),
        }
    }

    /// Clears removed nodes from the state once their leases have expired, so that later leaders need not wait for
    /// them.
    async fn settle_departures(&self) {
        for node in self.unsealed.departures_to_settle().await {
            let command = Command::SettleDeparture { node };
            let proposed = self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await;
            match proposed.map_err(Refusal::from).and_then(|applied| applied.reply) {
                Ok(_) => tracing::info!(%node, "the lease of a removed node has expired"),
                Err(refusal) => {
                    tracing::debug!(%node, %refusal, "failed to record that a removed node's lease has expired")
                }
            }
        }
    }

    /// Reconciles the Raft membership until the node is sealed or stopped.
    pub(crate) async fn run_membership(self) {
        while self.next_leader_tick(TICK_INTERVAL).await {
            self.reconcile_membership(&self.unsealed.state()).await;
        }
    }

    /// Sleeps for `delay`, then waits until this node is the leader. Returns false if the node is sealed or stopped.
    pub(crate) async fn next_leader_tick(&self, mut delay: Duration) -> bool {
        loop {
            tokio::select! {
                () = self.unsealed.stop.cancelled() => return false,
                () = tokio::time::sleep(std::mem::replace(&mut delay, TICK_INTERVAL)) => {}
            }
            if self.unsealed.is_leader() && self.unsealed.state().is_initialized() {
                return true;
            }
        }
    }

    /// Reconciles the Raft membership with the state. Drops removed nodes, adds admitted nodes as learners, and
    /// promotes intended voters once they have caught up.
    async fn reconcile_membership(&self, state: &State) {
        let members = self.unsealed.raft.membership();
        if members.is_joint {
            self.finish_change().await;
            return;
        }
        if self.drop_removed_node(state, &members).await {
            return;
        }
        self.finish_replacements(state, &members).await;
        for (id, node) in state.nodes() {
            let result = match members.get(id) {
                None => {
                    let member = Member { address: node.info.peer_address.clone(), spki: node.info.spki };
                    self.unsealed.raft.add_learner(id, member, MEMBERSHIP_CHANGE_TIMEOUT).await
                }
                Some(_) if node.is_voter && !members.is_voter(id) && self.unsealed.raft.has_caught_up(id) => {
                    self.unsealed.raft.promote(id, MEMBERSHIP_CHANGE_TIMEOUT).await
                }
                Some(_) => continue,
            };
            match result {
                Ok(()) => tracing::info!(node = %id, "changed the Raft membership"),
                Err(error) => tracing::debug!(node = %id, %error, "failed to change the Raft membership"),
            }
            // Make one change at a time. The next tick continues.
            return;
        }
    }

    /// Completes a voter change that this leader or an earlier one left unfinished.
    async fn finish_change(&self) {
        match self.unsealed.raft.finish_membership_change(MEMBERSHIP_CHANGE_TIMEOUT).await {
            Ok(()) => tracing::info!("completed an interrupted membership change"),
            // This node is not a voter in the new membership.
            Err(ChangeError::Refused(_)) => {
                self.try_transfer_leadership("this node is leaving the voter set but failed to transfer leadership")
                    .await
            }
            Err(error) => tracing::warn!(%error, "failed to complete an interrupted membership change"),
        }
    }

    async fn try_transfer_leadership(&self, failure_message: &str) {
        if let Err(refusal) = transfer_leadership(&self.node, &self.unsealed, None).await {
            tracing::warn!(%refusal, "{failure_message}");
        }
    }

    /// Drops one removed node from the Raft membership, and returns whether there was one.
    ///
    /// Removed nodes are identified by their revoked key, not by their absence from the node table. A leader whose
    /// state lags behind its log may not know every node yet.
    async fn drop_removed_node(&self, state: &State, members: &Members) -> bool {
        let removed = members.all.iter().find(|(_, member)| state.is_spki_revoked(&member.spki)).map(|(id, _)| *id);
        let Some(id) = removed else { return false };
        if id == self.unsealed.node {
            self.try_transfer_leadership("this node was removed but failed to transfer leadership").await;
            return true;
        }
        match self.unsealed.raft.remove(id, MEMBERSHIP_CHANGE_TIMEOUT).await {
            Ok(()) => tracing::info!(node = %id, "dropped a removed node from the Raft membership"),
            Err(error) => tracing::warn!(node = %id, %error, "failed to drop a removed node from the Raft membership"),
        }
        true
    }

    /// Removes a node whose replacement has become a voter. The operator who created the replacement's join token
    /// authorized this, so it proceeds even if the old node cannot report the end of its audit log.
    async fn finish_replacements(&self, state: &State, members: &Members) {
        let voting = state.nodes().filter(|(id, _)| members.is_voter(*id));
        let replaced = voting.filter_map(|(_, node)| node.replaces).find(|old| state.node(*old).is_some());
        let Some(old) = replaced else { return };
        if old == self.unsealed.node {
            // The next leader removes it.
            self.try_transfer_leadership("this node is being replaced but failed to transfer leadership").await;
            return;
        }
        let audit_closed = match close_audit_log(&self.unsealed, old).await {
            Ok(prepared) => prepared.audit_closed,
            Err(error) => {
                tracing::warn!(node = %old, %error, "replacing a node although the end of its audit log is unknown");
                None
            }
        };
        let command = Command::RemoveNode {
            node: old,
            final_audit_size: audit_closed,
            forced: audit_closed.is_none(),
            compromised: false,
        };
        let proposed = self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await.map_err(Refusal::from);
        match proposed.and_then(|applied| applied.reply) {
            Ok(_) => tracing::info!(node = %old, "removed a replaced node"),
            Err(refusal) => tracing::warn!(node = %old, %refusal, "failed to remove a replaced node"),
        }
    }

    /// Rotates one batch of keys that are due by cluster time or by usage. Returns true if a full batch succeeded, in
    /// which case more may be due. `apply` refuses a duplicate rotation for the same cause.
    async fn rotate_due(&self, state: &State, speed: GenerationSpeed) -> bool {
        let due = state.rotations_due(state.time()).filter(|due| {
            let key = state.key(due.namespace, due.name);
            key.is_some_and(|key| key.algorithm.is_slow_to_generate()) == (speed == GenerationSpeed::Slow)
        });
        let due: Vec<_> = due.take(ROTATIONS_PER_TICK).collect();
        let mut rotations = Vec::with_capacity(due.len());
        for due in &due {
            rotations.push(self.rotate_one(state, due));
        }
        // Propose concurrently, so that the entries share log syncs.
        let concurrency = if speed == GenerationSpeed::Slow { 1 } else { CONCURRENT_ROTATIONS_MAX };
        let succeeded = futures::stream::iter(rotations)
            .buffer_unordered(concurrency)
            .filter(|succeeded| std::future::ready(*succeeded));
        succeeded.count().await == ROTATIONS_PER_TICK
    }

    /// Rotates one key and returns whether a new version was created.
    async fn rotate_one(&self, state: &State, due: &RotationDue<'_>) -> bool {
        if self.unsealed.stop.is_cancelled() || !self.unsealed.is_leader() {
            return false;
        }
        let rotated = self.rotate(state, due).await;
        match &rotated {
            Ok(_) => {
                self.node.metrics.record_rotation(due.cause);
                tracing::debug!(key = %due.name, cause = due.cause.as_str(), "rotated a key automatically");
            }
            Err(refusal) if refusal.reason == Reason::NotDue => {}
            Err(refusal) => tracing::warn!(key = %due.name, %refusal, "automatic key rotation failed"),
        }
        rotated.is_ok()
    }

    async fn rotate(&self, state: &State, due: &RotationDue<'_>) -> Result<Reply, Refusal> {
        let RotationDue { namespace, name, cause, .. } = *due;
        let material = pregenerate_next_version(&self.unsealed, namespace, name).await?;
        let command =
            next_version_command(state, &self.unsealed.keyring, (namespace, name), cause, material.as_deref())?;
        self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await.map_err(Refusal::from)?.reply
    }

    /// Destroys keys and namespaces whose waiting period has expired in cluster time. `apply` checks each again, so
    /// duplicates are harmless.
    async fn destroy_due(&self, state: &State) {
        let due: Vec<_> = state.destructions_due(state.time()).take(DESTRUCTIONS_PER_TICK).collect();
        for due in due {
            if self.unsealed.stop.is_cancelled() || !self.unsealed.is_leader() {
                return;
            }
            let command = match due {
                DestructionDue::Key { namespace, name, version } => {
                    Command::ExecuteDestruction { namespace: namespace.clone(), name: name.clone(), version }
                }
                DestructionDue::Namespace(name) => Command::ExecuteNamespaceDestruction { name: name.clone() },
            };
            let proposed =
                self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await.map_err(Refusal::from);
            match proposed.and_then(|applied| applied.reply) {
                Ok(_) => tracing::info!(?due, "destroyed after the waiting period"),
                Err(refusal) if refusal.reason == Reason::NotDue => {}
                Err(refusal) => tracing::warn!(?due, %refusal, "scheduled destruction failed"),
            }
        }
    }

    /// Removes registration entries that expired a while ago, agents that have been inactive for months, and the
    /// remains of keys that were destroyed long ago.
    async fn prune(&self, state: &State) {
        let entries = state.entries_due(state.time()).take(PRUNED_PER_TICK);
        let entries =
            entries.map(|(namespace, name)| Command::PruneEntry { namespace: namespace.clone(), name: name.clone() });
        let agents = state.agents_due(state.time()).take(PRUNED_PER_TICK);
        let agents = agents.map(|(name, _)| Command::PruneAgent { name: name.clone() });
        let keys = state.tombstones_due(state.time()).take(PRUNED_PER_TICK).map(|(namespace, name)| {
            let (namespace, name, version) = (namespace.clone(), name.clone(), None);
            Command::ExecuteDestruction { namespace, name, version }
        });
        let due: Vec<Command> = entries.chain(agents).chain(keys).collect();
        for command in due {
            let description = format!("{command:?}");
            let proposed =
                self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await.map_err(Refusal::from);
            match proposed.and_then(|applied| applied.reply) {
                Ok(_) => tracing::info!(description, "pruned an expired object"),
                Err(refusal) => tracing::debug!(description, %refusal, "failed to prune an expired object"),
            }
        }
    }

    /// Proposes the authority lifecycle steps that are due.
    async fn advance_authorities(&self, state: &State) {
        for (authority, step) in state.authority_steps_due(state.time()) {
            let step = match step {
                ca::Step::Activate => AuthorityStep::Activate,
                ca::Step::Drain => AuthorityStep::Drain,
                ca::Step::Retire => AuthorityStep::Retire,
                // Each voter publishes its own authorities, and only operators taint them.
                _ => continue,
            };
            let command = Command::AdvanceAuthority { authority, step };
            let proposed =
                self.unsealed.propose(&node_proposal(self.unsealed.node, command)).await.map_err(Refusal::from);
            if let Err(refusal) = proposed.and_then(|applied| applied.reply) {
                tracing::debug!(%authority, ?step, %refusal, "failed to advance an authority");
            }
        }
    }
}
