//! Transfers Raft leadership to another voter.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kernel::node::Node;
use kernel::node::unsealed::{UnsealedNode, no_leader};
use types::{NodeId, Reason, Refusal, ResourceKind, limits};

use crate::peers::hello_with_scaled_timeout;

/// Transfers leadership to `to`, or to the most up-to-date voter, and waits until that node is the leader.
pub async fn transfer_leadership(node: &Node, unsealed: &UnsealedNode, to: Option<NodeId>) -> Result<NodeId, Refusal> {
    let successor = choose_successor(node, unsealed, to).await?;
    let result = unsealed.raft.transfer_leader(successor, limits::CALL_TIMEOUT.to_std()).await;
    result
        .map(|()| successor)
        .map_err(|error| Refusal::new(Reason::NoQuorum, format!("leadership transfer failed: {error}")))
}

/// Chooses the next leader: `to`, or the most up-to-date voter. The node must respond first, because a transfer to a
/// node that is down would cause an election.
pub(crate) async fn choose_successor(
    node: &Node,
    unsealed: &UnsealedNode,
    to: Option<NodeId>,
) -> Result<NodeId, Refusal> {
    if !unsealed.is_leader() {
        return Err(no_leader());
    }
    let precondition_failed = |text: String| Refusal::new(Reason::PreconditionFailed, text);
    let successors = unsealed.raft.transfer_candidates();
    let candidates = match to {
        Some(to) if unsealed.state().node(to).is_none() => return Err(Refusal::not_found(ResourceKind::Node, &to)),
        Some(to) if !unsealed.raft.membership().is_voter(to) => {
            return Err(precondition_failed(format!(
                "{to} is a learner: promote it first with `chancery cluster promote {to}`"
            )));
        }
        Some(to) => vec![to],
        None => successors,
    };
    if candidates.is_empty() {
        return Err(precondition_failed("there is no other voter to transfer leadership to".to_owned()));
    }
    // Each candidate is probed shortly before the next, so that a hung one does not use up the caller's timeout.
    let probe_interval = node.config.raft.election_timeout / 4;
    let mut candidates = candidates.into_iter();
    let mut probes = FuturesUnordered::new();
    let mut last_refusal = no_leader();
    loop {
        if let Some(candidate) = candidates.next() {
            probes.push(check_candidate(node, unsealed, candidate));
        }
        match tokio::time::timeout(probe_interval, probes.next()).await {
            Ok(Some(Ok(successor))) => return Ok(successor),
            Ok(Some(Err(refusal))) => last_refusal = refusal,
            Ok(None) => return Err(last_refusal),
            Err(_) => {}
        }
    }
}

/// Returns `id` if that node responds and can become the leader.
async fn check_candidate(node: &Node, unsealed: &UnsealedNode, id: NodeId) -> Result<NodeId, Refusal> {
    let condition = match hello_with_scaled_timeout(node, unsealed, id).await {
        Some(status) if status.sealed => "sealed",
        Some(status) if status.draining => "draining",
        None => "unreachable",
        Some(_) => return Ok(id),
    };
    Err(Refusal::new(Reason::PreconditionFailed, format!("{id} is {condition} and cannot become the leader")))
}
