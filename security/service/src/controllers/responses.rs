//! Starts, confirms and expires automated responses (docs/spec/detection.md §5). Runs on the leader.
//!
//! All work is derived from the state, so a new leader continues where the previous one stopped. Waiting for nodes and
//! agents is a separate loop, so that it never delays a start or an expiry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use access::mesh::AgentEnforcement;
use kernel::controllers::leader_tick::{TICK_INTERVAL, next_leader_tick};
use kernel::node::Node;
use kernel::node::fence::FenceTerm;
use kernel::node::unsealed::UnsealedNode;
use state::rows::Response;
use state::{Command, FindingId, ResponseCommand, State};
use tokio::time::Instant;
use types::{AgentName, Reason};

use crate::EnforcementSource;
use crate::metrics::SecurityMetrics;

/// How often the nodes are asked for acknowledgments while a response waits for some.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reconciles the responses until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>, enforcement: EnforcementSource) {
    while next_leader_tick(&unsealed, TICK_INTERVAL).await {
        tokio::select! {
            () = unsealed.stop.cancelled() => return,
            () = start_and_expire(&node, &unsealed) => {}
            () = confirm(&node, &unsealed, enforcement) => {}
        }
    }
}

/// Proposes the commands that are due, and counts the resulting states, while this node is the leader.
async fn start_and_expire(node: &Node, unsealed: &UnsealedNode) {
    let mut state = unsealed.state();
    while unsealed.is_leader() {
        for command in state.responses_due(state.now()) {
            // These commands can make other changes conflict. That must not keep an admin from turning enforcement off.
            let _turn = unsealed.revocation_gate.enter().await;
            let current = unsealed.state();
            let is_obsolete =
                matches!(command, ResponseCommand::Start(id) if !current.needs_response(id, current.now()));
            if !is_obsolete && !propose(unsealed, command).await {
                break;
            }
        }
        wait_for_change(unsealed, &state).await;
        let previous = std::mem::replace(&mut state, unsealed.state());
        for row in state.response_transitions(&previous) {
            let reached = row.state.as_str();
            tracing::info!(subject = %row.subject, steps = ?row.steps, state = reached, "automated response");
            node.local::<SecurityMetrics>().record_response(reached);
        }
    }
}

/// Fences the active responses and confirms those that agents have acknowledged, while this node is the leader.
async fn confirm(node: &Node, unsealed: &UnsealedNode, enforcement: EnforcementSource) {
    let mut fenced = 0;
    let mut deadlines = BTreeMap::<FindingId, Instant>::new();
    while unsealed.is_leader() {
        let state = unsealed.state();
        // This includes a response that was widened after its confirmation.
        let newest = state.active_responses().map(|(_, row)| row.revision.0).max().unwrap_or(0).min(state.index());
        if newest > fenced {
            if unsealed.fence(newest, FenceTerm::Confirmed).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            fenced = newest;
        }
        let waiting: BTreeMap<FindingId, &Response> =
            state.active_responses().filter(|(_, row)| row.effective.is_none()).collect();
        deadlines.retain(|id, _| waiting.contains_key(id));
        if waiting.is_empty() {
            wait_for_change(unsealed, &state).await;
            continue;
        }
        let agents = enforcement(unsealed).await;
        for (id, row) in waiting {
            let deadline = *deadlines.entry(id).or_insert_with(|| Instant::now() + node.config.acknowledgment_timeout);
            let late = late_agents(&agents, row, state.sequence_at(row.revision));
            if let Some(agent) = late.first() {
                if Instant::now() < deadline {
                    continue;
                }
                tracing::warn!(response = id, count = late.len(), %agent, "agents did not acknowledge a response");
            }
            // The response may have been widened or ended during the wait.
            let is_unchanged = unsealed.state().response(id) == Some(row);
            if is_unchanged && !propose(unsealed, ResponseCommand::Confirm(id)).await {
                break;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the connected agents that must enforce a response, but have not acknowledged its `sequence`.
fn late_agents<'a>(
    agents: &'a BTreeMap<AgentName, AgentEnforcement>,
    row: &Response,
    sequence: u64,
) -> Vec<&'a AgentName> {
    let behind = agents.iter().filter(|(_, status)| status.connected && status.acknowledged < sequence);
    behind.map(|(name, _)| name).filter(|name| row.concerns_agent(Some(*name))).collect()
}

/// Returns false if the command failed for a reason that would also fail the next one.
async fn propose(unsealed: &UnsealedNode, command: ResponseCommand) -> bool {
    match unsealed.propose_as_leader(Command::Response(command.clone())).await {
        Ok(_) => true,
        Err(refusal) if matches!(refusal.reason, Reason::NotDue | Reason::NotFound) => true,
        Err(refusal) => {
            tracing::warn!(?command, %refusal, "failed to advance an automated response");
            false
        }
    }
}

/// Waits until the findings, responses or settings differ from `seen`, or for one tick, because time also makes
/// commands due.
async fn wait_for_change(unsealed: &UnsealedNode, seen: &State) {
    let mut states = unsealed.raft.watch_state();
    let changed = async {
        while !unsealed.state().response_inputs_changed(seen) {
            if states.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    };
    let _timed_out = tokio::time::timeout(TICK_INTERVAL, changed).await;
}
