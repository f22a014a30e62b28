//! Makes the Raft membership match the nodes in the state (docs/spec/membership.md). Runs on the leader, in its own
//! task because a change can wait for a slow node.

use std::sync::Arc;
use std::time::Duration;

use kernel::controllers::leader_tick::{TICK_INTERVAL, next_leader_tick};
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use raft::{ChangeError, Member, Members};
use state::{Command, NodeCommand, State};

use crate::audit_handover::take_over_log;
use crate::leadership::transfer_leadership;
use crate::peers::close_audit_log;

/// Timeout for one membership change.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reconciles the Raft membership until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    while next_leader_tick(&unsealed, TICK_INTERVAL).await {
        reconcile_membership(&node, &unsealed, &unsealed.state()).await;
    }
}

/// Reconciles the Raft membership with the state. Drops removed nodes, adds admitted nodes as learners, and
/// promotes intended voters once they have caught up.
async fn reconcile_membership(node: &Node, unsealed: &UnsealedNode, state: &State) {
    let members = unsealed.raft.membership();
    if members.is_joint {
        finish_change(node, unsealed).await;
        return;
    }
    if drop_removed_node(node, unsealed, state, &members).await {
        return;
    }
    finish_replacements(node, unsealed, state, &members).await;
    for (id, row) in state.nodes() {
        let result = match members.get(id) {
            None => {
                let member = Member { address: row.info.peer_address.clone(), spki: row.info.spki };
                unsealed.raft.add_learner(id, member, MEMBERSHIP_CHANGE_TIMEOUT).await
            }
            Some(_) if row.is_voter && !members.is_voter(id) && unsealed.raft.has_caught_up(id) => {
                unsealed.raft.promote(id, MEMBERSHIP_CHANGE_TIMEOUT).await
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
async fn finish_change(node: &Node, unsealed: &UnsealedNode) {
    match unsealed.raft.finish_membership_change(MEMBERSHIP_CHANGE_TIMEOUT).await {
        Ok(()) => tracing::info!("completed an interrupted membership change"),
        // This node is not a voter in the new membership.
        Err(ChangeError::Refused(_)) => {
            try_transfer_leadership(
                node,
                unsealed,
                "this node is leaving the voter set but failed to transfer leadership",
            )
            .await
        }
        Err(error) => tracing::warn!(%error, "failed to complete an interrupted membership change"),
    }
}

async fn try_transfer_leadership(node: &Node, unsealed: &UnsealedNode, failure_message: &str) {
    if let Err(refusal) = transfer_leadership(node, unsealed, None).await {
        tracing::warn!(%refusal, "{failure_message}");
    }
}

/// Drops one removed node from the Raft membership, and returns whether there was one.
///
/// Removed nodes are identified by their revoked key, not by their absence from the node table. A leader whose
/// state lags behind its log may not know every node yet.
async fn drop_removed_node(node: &Node, unsealed: &UnsealedNode, state: &State, members: &Members) -> bool {
    let removed = members.all.iter().find(|(_, member)| state.is_spki_revoked(&member.spki)).map(|(id, _)| *id);
    let Some(id) = removed else { return false };
    if id == unsealed.node {
        try_transfer_leadership(node, unsealed, "this node was removed but failed to transfer leadership").await;
        return true;
    }
    match unsealed.raft.remove(id, MEMBERSHIP_CHANGE_TIMEOUT).await {
        Ok(()) => tracing::info!(node = %id, "dropped a removed node from the Raft membership"),
        Err(error) => tracing::warn!(node = %id, %error, "failed to drop a removed node from the Raft membership"),
    }
    true
}

/// Removes a node whose replacement has become a voter. The operator who created the replacement's join token
/// authorized this, so it proceeds even if the old node cannot report the end of its audit log.
async fn finish_replacements(node: &Node, unsealed: &UnsealedNode, state: &State, members: &Members) {
    let voting = state.nodes().filter(|(id, _)| members.is_voter(*id));
    let replaced = voting.filter_map(|(_, row)| row.replaces).find(|old| state.node(*old).is_some());
    let Some(old) = replaced else { return };
    if old == unsealed.node {
        // The next leader removes it.
        try_transfer_leadership(node, unsealed, "this node is being replaced but failed to transfer leadership").await;
        return;
    }
    let audit_closed = match close_audit_log(unsealed, old).await {
        Ok(size) => Some(size),
        Err(error) => {
            tracing::warn!(node = %old, %error, "replacing a node although the end of its audit log is unknown");
            None
        }
    };
    let forced = audit_closed.is_none();
    let copied = match take_over_log(unsealed, old, forced).await {
        Ok(head) => head,
        Err(refusal) => {
            tracing::warn!(node = %old, %refusal, "cannot remove a replaced node yet");
            return;
        }
    };
    let command = Command::Node(NodeCommand::Remove {
        node: old,
        final_audit_size: audit_closed,
        copied_head: Some(copied),
        forced,
        compromised: false,
    });
    match unsealed.propose_as_leader(command).await {
        Ok(_) => tracing::info!(node = %old, "removed a replaced node"),
        Err(refusal) => tracing::warn!(node = %old, %refusal, "failed to remove a replaced node"),
    }
}
