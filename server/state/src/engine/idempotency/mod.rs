//! The idempotency table: a retry with the same request ID gets the same result and makes no second change (AIP-155;
//! `docs/spec/state.md` §4).

use types::limits::{REQUEST_ID_FUTURE_MAX, REQUEST_ID_PAST_MAX, REQUEST_IDS_MAX};
use types::{Principal, Reason, Refusal, RequestId};

use crate::model::{ApprovalCommand, ClusterCommand, Command, IdempotencyKey, IdempotencyRecord, Proposal, Reply};
use crate::store::State;

/// Maximum number of expired rows that one entry prunes from the idempotency table, and from the table of each
/// principal's highest evicted request ID (`horizons`).
const PRUNED_PER_ENTRY: usize = 8;

/// The result of looking up a proposal's request ID.
pub(crate) enum Lookup {
    /// The ID is new, or the proposal has none. Execute the command.
    New,
    /// The request was already handled by the entry at `index`.
    Duplicate { outcome: Result<Reply, Refusal>, index: u64 },
    /// The ID was reused or has expired. This refusal is not stored, because the ID may belong to another request.
    Refused(Refusal),
}

impl State {
    /// Returns the principal's highest request ID that was evicted from the idempotency table. Unknown IDs up to it are
    /// refused.
    #[must_use]
    pub fn request_horizon(&self, principal: &Principal) -> Option<RequestId> {
        self.horizon_table().get(principal).copied()
    }

    /// Returns the stored result of a request, so that a retry need not go through the log.
    #[must_use]
    pub fn idempotency_record(&self, principal: &Principal, id: RequestId) -> Option<&IdempotencyRecord> {
        self.idempotency_table().get(&(id, principal.clone()))
    }
}

/// Looks up a proposal's request ID.
pub(crate) fn lookup(state: &State, proposal: &Proposal) -> Lookup {
    let Some(IdempotencyKey { id, body_hash }) = proposal.request else { return Lookup::New };
    if let Some(record) = state.idempotency_table().get(&(id, proposal.actor.clone())) {
        if record.body_hash == body_hash {
            return Lookup::Duplicate { outcome: record.outcome.clone(), index: record.index };
        }
        let message = format!("request ID `{id}` was already used for a different request: use a new one");
        return Lookup::Refused(Refusal::new(Reason::RequestIdReused, message));
    }
    let at_or_below_horizon = state.request_horizon(&proposal.actor).is_some_and(|horizon| id <= horizon)
        // Refuse IDs that may have been pruned. This matters only after cluster time was reset; otherwise the age check
        // refuses them.
        || state.progress().max_pruned_request_id.is_some_and(|pruned| id <= pruned);
    // There is no cluster time to compare with before the first entry.
    let too_early = state.is_initialized() && id.time() > state.time().after(REQUEST_ID_FUTURE_MAX);
    let expired = is_id_expired(state, id) && !is_needed_for_time_reset(&proposal.command);
    if at_or_below_horizon || expired || too_early {
        let message = format!("request ID `{id}` is too old or in the future: check the clock and use a new one");
        return Lookup::Refused(Refusal::new(Reason::RequestIdExpired, message));
    }
    Lookup::New
}

/// Whether the command is needed to reset cluster time. Such commands must work while cluster time is days ahead, when
/// every new request ID looks expired. Executing them twice is harmless.
const fn is_needed_for_time_reset(command: &Command) -> bool {
    matches!(
        command,
        Command::Cluster(ClusterCommand::ResetTime)
            | Command::Approval(ApprovalCommand::Request { .. })
            | Command::Approval(ApprovalCommand::Approve { .. })
    )
}

/// Stores the result of a request. Records older than a day are pruned. If the table is full, the oldest record of the
/// busiest principal of the tenant with the most records is evicted, so that one busy principal cannot break another's
/// retries. A pruned or evicted ID is refused from then on, never executed twice.
pub(crate) fn store(state: &mut State, proposal: &Proposal, outcome: &Result<Reply, Refusal>, index: u64) {
    let Some(IdempotencyKey { id, body_hash }) = proposal.request else { return };
    // A failed join changed nothing, so repeating it is harmless. Storing it would let unauthenticated clients fill the
    // quota that all joining clients have in common.
    let is_failed_join = proposal.actor == Principal::JoinToken && outcome.is_err();
    if !is_final(outcome) || is_failed_join {
        return;
    }
    prune_expired(state);
    let fenced = outcome.is_ok() && proposal.command.requires_fence();
    let awaits_protection = outcome.is_ok()
        && proposal.durability() == crate::Durability::Required
        && !state.is_protected(types::Revision(index));
    state.put_idempotency_record(
        (id, proposal.actor.clone()),
        IdempotencyRecord { body_hash, outcome: outcome.clone(), index, fenced, awaits_protection },
    );
    while state.idempotency_table().len() > REQUEST_IDS_MAX {
        let Some(lowest) = state.indexes().request_shares.eviction_candidate() else { break };
        state.remove_idempotency_record(&lowest);
        let (id, principal) = lowest;
        let horizon = state.request_horizon(&principal).map_or(id, |horizon| horizon.max(id));
        state.put_horizon(principal, horizon);
    }
}

/// Whether the preconditions failed. That result is not final: the leader or the caller may retry with the same ID.
pub(crate) fn is_conflict(outcome: &Result<Reply, Refusal>) -> bool {
    matches!(outcome, Err(Refusal { reason: Reason::Conflict, .. }))
}

/// Whether a retry must get the same result. A request that lacked approvals may have them when it is retried.
fn is_final(outcome: &Result<Reply, Refusal>) -> bool {
    !is_conflict(outcome) && !matches!(outcome, Err(Refusal { reason: Reason::ApprovalRequired, .. }))
}

/// Whether a request ID is too old to be accepted.
fn is_id_expired(state: &State, id: RequestId) -> bool {
    state.is_initialized() && id.time().after(REQUEST_ID_PAST_MAX) <= state.time()
}

/// Prunes a few expired records and highest evicted request IDs. An entry adds at most one of each, so they are pruned
/// faster than they accumulate. Nothing is pruned during a pending clock jump, because cluster time may have to be
/// reset.
fn prune_expired(state: &mut State) {
    if state.pending_clock_jump().is_some() {
        return;
    }
    let mut pruned = state.progress().max_pruned_request_id;
    for _ in 0..PRUNED_PER_ENTRY {
        let Some(oldest) = state.idempotency_table().first().map(|(key, _)| key.clone()) else { break };
        if !is_id_expired(state, oldest.0) {
            break;
        }
        state.remove_idempotency_record(&oldest);
        pruned = pruned.max(Some(oldest.0));
    }
    for _ in 0..PRUNED_PER_ENTRY {
        let Some((lowest, principal)) = state.indexes().horizons.get_min().cloned() else { break };
        if !is_id_expired(state, lowest) {
            break;
        }
        state.remove_horizon(&principal);
        pruned = pruned.max(Some(lowest));
    }
    state.progress_mut().max_pruned_request_id = pruned;
}

#[cfg(test)]
mod tests;
