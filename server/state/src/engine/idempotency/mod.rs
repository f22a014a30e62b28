//! The idempotency table: a retry with the same request ID gets the same result and makes no second change (AIP-155;
//! `docs/spec/state.md` §4). Records are ordered by the log, and a request ID is accepted whatever time it contains.

use types::{Millis, Principal, Reason, Refusal, RequestId, RunningTime};

use crate::limits::{IDEMPOTENCY_RETENTION, REQUEST_IDS_MAX};
use crate::model::{Horizon, IdempotencyKey, IdempotencyRecord, Proposal, Reply};
use crate::store::State;

/// Maximum number of expired records, and of expired horizons, that one entry prunes.
const PRUNED_PER_ENTRY: usize = 8;
/// An evicted ID that is further ahead of wall time came from a wrong clock, and raises a separate horizon.
const EVICTED_LEAD_MAX: Millis = Millis::from_secs(60);
/// That horizon applies only to IDs that are further ahead than this, so it never refuses those of a correct clock.
const CORRECT_LEAD_MAX: Millis = Millis::from_secs(30);

/// The result of looking up a proposal's request ID.
pub(crate) enum Lookup {
    /// The ID is new, or the proposal has none. Execute the command.
    New,
    /// The request was already handled by the entry at `index`.
    Duplicate { outcome: Result<Reply, Refusal>, index: u64 },
    /// The ID was reused, or its record may have been evicted. This refusal is not stored, because the ID
    /// may belong to another request.
    Refused(Refusal),
}

impl State {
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
    if may_be_evicted(state, &proposal.actor, id) {
        let message = format!(
            "request ID `{id}` may already have been executed, but the caller has made too many changes since: check \
             the result and the caller's clock, and use a new ID"
        );
        return Lookup::Refused(Refusal::new(Reason::RequestIdExpired, message));
    }
    Lookup::New
}

/// Stores the result of a request. Records older than a day are pruned. If the table is full, the oldest record of the
/// busiest principal of the tenant with the most records is evicted, so that one busy principal cannot break another's
/// retries. An evicted ID is refused for a day, instead of being executed twice. If it is from a clock that is ahead,
/// it is refused only until wall time nears it.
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
    let stored = Some(state.now().running);
    state.put_idempotency_record(
        (id, proposal.actor.clone()),
        IdempotencyRecord { body_hash, outcome: outcome.clone(), index, fenced, awaits_protection, stored },
    );
    evict_down_to(state, REQUEST_IDS_MAX);
}

/// Whether the preconditions failed. That result is not final: the leader or the caller may retry with the same ID.
pub(crate) fn is_conflict(outcome: &Result<Reply, Refusal>) -> bool {
    matches!(outcome, Err(Refusal { reason: Reason::Conflict, .. }))
}

/// Whether a retry must get the same result. A request that lacked approvals may have them when it is retried.
fn is_final(outcome: &Result<Reply, Refusal>) -> bool {
    !is_conflict(outcome) && !matches!(outcome, Err(Refusal { reason: Reason::ApprovalRequired, .. }))
}

/// Whether an unknown ID is at or below one of the principal's horizons.
fn may_be_evicted(state: &State, principal: &Principal, id: RequestId) -> bool {
    let is_covered = |is_ahead| horizon(state, &(principal.clone(), is_ahead)).is_some_and(|horizon| id <= horizon);
    is_covered(false) || (id.time() > state.time().after(CORRECT_LEAD_MAX) && is_covered(true))
}

/// Evicts records until at most `capacity` remain.
fn evict_down_to(state: &mut State, capacity: usize) {
    while state.idempotency_table().len() > capacity {
        let Some(((_, id), principal)) = state.indexes().request_shares.eviction_candidate() else { break };
        state.remove_idempotency_record(&(id, principal.clone()));
        raise_horizon(state, principal, id);
    }
}

fn raise_horizon(state: &mut State, principal: Principal, id: RequestId) {
    let key = (principal, is_ahead(state, id));
    let id = horizon(state, &key).map_or(id, |horizon| horizon.max(id));
    state.put_horizon(key, Horizon { id, evicted: state.now().running });
}

/// Returns the ID of a horizon that has not expired. An ordinary horizon that is ahead was raised while all clocks were
/// wrong. It does not count, because it would refuse every ID of a correct clock.
fn horizon(state: &State, key: &(Principal, bool)) -> Option<RequestId> {
    let horizon = state.horizon_table().get(key).filter(|horizon| !has_expired(state, horizon.evicted))?;
    Some(horizon.id).filter(|id| key.1 || !is_ahead(state, *id))
}

fn is_ahead(state: &State, id: RequestId) -> bool {
    id.time() > state.time().after(EVICTED_LEAD_MAX)
}

/// Whether a record or horizon from the time `since` is no longer needed.
fn has_expired(state: &State, since: RunningTime) -> bool {
    state.now().running.since(since) >= IDEMPOTENCY_RETENTION
}

/// Prunes a few expired records and horizons. An entry adds at most one of each, so they are pruned faster than they
/// accumulate.
fn prune_expired(state: &mut State) {
    for _ in 0..PRUNED_PER_ENTRY {
        let Some((_, oldest)) = state.indexes().request_order.get_min().cloned() else { break };
        let stored = state.idempotency_table().get(&oldest).and_then(|record| record.stored);
        if stored.is_some_and(|stored| !has_expired(state, stored)) {
            break;
        }
        state.remove_idempotency_record(&oldest);
    }
    for _ in 0..PRUNED_PER_ENTRY {
        let Some((evicted, oldest)) = state.indexes().horizons.get_min().cloned() else { break };
        if !has_expired(state, evicted) {
            break;
        }
        state.remove_horizon(&oldest);
    }
}

#[cfg(test)]
mod tests;
