//! The `ClusterService` methods that transfer leadership and drain a node before it stops (`docs/spec/membership.md`).

use std::sync::Arc;

use audit::Detail;
use kernel::node::Node;
use kernel::node::unsealed::{UnsealedNode, no_leader};
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::relay::RelayedQuery;
use proto::cluster::v1 as wire;
use types::{NodeId, Reason, Refusal, ResourceKind};

use crate::ClusterFeature;
use crate::leadership::{choose_successor, transfer_leadership};

impl RelayedQuery<ClusterFeature> for wire::TransferLeaderRequest {
    const HAS_SIDE_EFFECTS: bool = true;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        unsealed.raft.leader().into_iter().collect()
    }
}

impl Query<ClusterFeature> for wire::TransferLeaderRequest {
    /// Local state is enough, because the request is relayed to the leader, whose state is current.
    const CONSISTENCY: Consistency = Consistency::Local;
    const REQUIRES_LEASE: bool = false;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::TransferLeaderResponse, Detail), Refusal> {
        let unsealed = context.unsealed;
        let leader = unsealed.raft.leader().ok_or_else(no_leader)?;
        let to = (self.node != 0).then_some(NodeId(self.node));
        // Either this is a retry of a completed transfer, or the caller's view of the leader is stale.
        let already_transferred =
            to == Some(leader) || (self.expected_leader != 0 && NodeId(self.expected_leader) != leader);
        let leader = match (already_transferred, self.validate_only) {
            (true, _) => leader,
            (false, true) => choose_successor(context.node, unsealed, to).await?,
            (false, false) => transfer_leadership(context.node, unsealed, to).await?,
        };
        let detail = mark_dry_run(Detail::new().count("leader", leader.0), self.validate_only);
        Ok((wire::TransferLeaderResponse { leader: leader.0 }, detail))
    }
}

/// Marks the audit details as those of a dry run if `validate_only` is set.
pub(crate) fn mark_dry_run(detail: Detail, validate_only: bool) -> Detail {
    if validate_only { detail.count("validate_only", 1) } else { detail }
}

impl RelayedQuery<ClusterFeature> for wire::DrainNodeRequest {
    const HAS_SIDE_EFFECTS: bool = true;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        unsealed.state().node(NodeId(self.node)).map(|_| NodeId(self.node)).into_iter().collect()
    }
}

impl Query<ClusterFeature> for wire::DrainNodeRequest {
    const CONSISTENCY: Consistency = Consistency::Local;
    const REQUIRES_LEASE: bool = false;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::DrainNodeResponse, Detail), Refusal> {
        let node = context.node;
        let unsealed = context.unsealed;
        let id = NodeId(self.node);
        if id != unsealed.node {
            // The request could not be relayed to the node that it names.
            return Err(match unsealed.state().node(id) {
                None => Refusal::not_found(ResourceKind::Node, &id),
                Some(_) => Refusal::new(
                    Reason::NoQuorum,
                    format!("cannot drain {id}: the node is unreachable, so it is not serving clients"),
                ),
            });
        }
        let successor = match (self.undo, self.validate_only) {
            (false, true) => check_drain(node, unsealed).await?,
            (false, false) => {
                drain(node, unsealed).await?;
                None
            }
            (true, true) => None,
            (true, false) => {
                node.drain.undo()?;
                unsealed.raft.set_elections_enabled(true);
                None
            }
        };
        let leader = successor.or_else(|| unsealed.raft.leader()).map_or(0, |leader| leader.0);
        let detail = Detail::new().text("node", &id.to_string()).count("undo", u64::from(self.undo));
        Ok((wire::DrainNodeResponse { leader }, mark_dry_run(detail, self.validate_only)))
    }
}

/// Checks that this node can be drained now. If it is the leader, returns its successor.
async fn check_drain(node: &Node, unsealed: &UnsealedNode) -> Result<Option<NodeId>, Refusal> {
    check_not_only_voter(unsealed)?;
    if unsealed.is_leader() { choose_successor(node, unsealed, None).await.map(Some) } else { Ok(None) }
}

/// Checks that this node is not the only voter, so that its clients have another node to use.
fn check_not_only_voter(unsealed: &UnsealedNode) -> Result<(), Refusal> {
    let members = unsealed.raft.membership();
    if members.is_voter(unsealed.node) && members.voters.len() == 1 {
        let text =
            "cannot drain the only voter, because its clients have no other node to use: stop it without this command";
        return Err(Refusal::new(Reason::PreconditionFailed, text));
    }
    Ok(())
}

/// Transfers leadership, then moves clients to other nodes. This order ensures that a drained node is never left as
/// the leader.
async fn drain(node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<(), Refusal> {
    check_not_only_voter(unsealed)?;
    // Stop campaigning before the transfer, or this node might be reelected immediately.
    unsealed.raft.set_elections_enabled(false);
    if unsealed.is_leader()
        && let Err(refusal) = transfer_leadership(node, unsealed, None).await
    {
        unsealed.raft.set_elections_enabled(true);
        return Err(refusal);
    }
    node.drain.start();
    tracing::info!("draining: clients move to other nodes until this one restarts");
    Ok(())
}
