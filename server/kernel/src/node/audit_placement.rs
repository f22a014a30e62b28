//! Which nodes keep which audit logs (docs/spec/audit.md §1, ADR 0023).
//!
//! Every node keeps its own log and the cluster log. A *holder* also keeps a copy of every other log. Any other node
//! relays the calls that need those copies to a holder.

use std::collections::BTreeSet;

use audit::LogName;
use state::State;
use types::{NodeId, Reason, Refusal};

use crate::limits::AUDIT_HOLDERS_MIN;
use crate::node::unsealed::UnsealedNode;

/// A holder relays calls while a copy lacks more records than this, as after its promotion. It fetches fewer on demand.
const LAG_RECORDS_MAX: u64 = 20_000;

/// Returns the holders: the voters, any of which may have to run the detector, the archive and the sinks, and as many
/// of the oldest learners as make [`AUDIT_HOLDERS_MIN`] in all.
pub fn holders(state: &State) -> BTreeSet<NodeId> {
    let mut holders = state.voters();
    let learners = AUDIT_HOLDERS_MIN.saturating_sub(holders.len());
    holders.extend(state.nodes().filter(|(_, row)| !row.is_voter).map(|(node, _)| node).take(learners));
    holders
}

/// Returns whether this node is a holder.
pub fn is_holder(unsealed: &UnsealedNode, state: &State) -> bool {
    holders(state).contains(&unsealed.node)
}

/// Returns whether this node is meant to keep `log`.
pub fn keeps(unsealed: &UnsealedNode, state: &State, log: LogName) -> bool {
    log == LogName::Cluster || log == unsealed.audit.node_log() || is_holder(unsealed, state)
}

/// Returns the nodes to which a call about all logs is relayed, or none if this node serves it.
pub fn relays_for_all(unsealed: &UnsealedNode) -> Vec<NodeId> {
    let state = unsealed.state();
    let is_current = || state.audit_heads().iter().all(|head| is_near(unsealed, &state, head.log, head.size));
    if is_holder(unsealed, &state) && is_current() { Vec::new() } else { other_holders(unsealed, &state) }
}

/// Like [`relays_for_all`], for a call about the first `size` records of one log. A node always serves the records that
/// it keeps and has, so that a client can verify each node's copy.
pub fn relays_for(unsealed: &UnsealedNode, log: &str, size: u64) -> Vec<NodeId> {
    let state = unsealed.state();
    let is_served = LogName::parse(log).is_none_or(|log| {
        let committed = state.audit_head(log).map_or(0, |head| head.size);
        keeps(unsealed, &state, log) && is_near(unsealed, &state, log, size.min(committed))
    });
    if is_served { Vec::new() } else { other_holders(unsealed, &state) }
}

/// Checks that this node keeps `log`, or all logs if it is `None`. A call that no holder served ends here.
///
/// # Errors
/// Returns [`Reason::NodeNotReady`], so that the client tries another node.
pub fn require(unsealed: &UnsealedNode, log: Option<LogName>) -> Result<(), Refusal> {
    let state = unsealed.state();
    if log.map_or_else(|| is_holder(unsealed, &state), |log| keeps(unsealed, &state, log)) {
        return Ok(());
    }
    let text =
        "this learner keeps no copies of other nodes' audit logs, and no node that does has responded: ask a voter";
    Err(Refusal::new(Reason::NodeNotReady, text))
}

/// Returns whether this node has nearly all of the first `size` records of `log`.
fn is_near(unsealed: &UnsealedNode, state: &State, log: LogName, size: u64) -> bool {
    let row = state.audit_log(log);
    let stored = unsealed.audit.head(log).map_or(0, |head| head.size).max(row.pruned.size());
    size.saturating_sub(row.skip_lost(stored)) <= LAG_RECORDS_MAX
}

/// Returns the holders that a call can be relayed to. The leader is first, because it is known to be up.
fn other_holders(unsealed: &UnsealedNode, state: &State) -> Vec<NodeId> {
    let mut others: Vec<NodeId> = holders(state).into_iter().filter(|node| *node != unsealed.node).collect();
    let leader = unsealed.raft.leader();
    others.sort_by_key(|node| Some(*node) != leader);
    others
}
