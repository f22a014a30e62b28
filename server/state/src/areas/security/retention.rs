//! Bounds the findings by count and by age, and removes the windows and canaries that are no longer needed.

use std::collections::BTreeMap;

use types::detection::{EvidenceSource, WindowKind};
use types::{KeyName, Millis, NamespaceName, Reason, Refusal, WindowName};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::{DRILL_RETENTION, FINDING_RETENTION, FINDINGS_MAX, FINDINGS_PER_OWNER_MAX, SVID_TTL_MAX};
use crate::model::{Finding, FindingId, NamespaceLifecycle, Reply};
use crate::store::State;
use crate::store::indexes::findings::FindingOwner;

/// How long an ended maintenance window and a destroyed canary stay, because the detector may still replay their time.
const REPLAY_GRACE: Millis = Millis::from_days(1);
/// For this long, an open finding is evicted only by a more severe one of its owner, or by one that needs a response.
/// This limits how fast an owner at its quota can add to the cluster's audit log.
const EVICTION_GRACE: Millis = Millis::from_hours(1);
/// Maximum number of findings that one log entry removes.
const PRUNE_BATCH_MAX: usize = 1_000;

impl State {
    /// Returns whether [`FindingCommand::Prune`](crate::FindingCommand::Prune) would remove anything.
    #[must_use]
    pub fn findings_prune_due(&self) -> bool {
        old_findings(self).next().is_some() || old_windows(self).next().is_some() || old_canaries(self).next().is_some()
    }
}

/// Returns the finding that must be removed before `new` is added, if any.
///
/// An owner at its quota loses one of its own findings, and in a full table the owner with the most findings does. For
/// that, the proxies of a namespace count together. Resolved findings go first, then the least severe, then the oldest.
/// Those that keep a credential revoked go last, because their removal can end the revocation.
pub(super) fn make_room(state: &State, new: &Finding) -> Result<Option<FindingId>, Refusal> {
    let owners = &state.indexes().findings.by_owner;
    let own = owners.get(&FindingOwner::of(new)).filter(|ids| ids.len() >= FINDINGS_PER_OWNER_MAX);
    if own.is_none() && state.finding_table().len() < FINDINGS_MAX {
        return Ok(None);
    }
    let mut totals = BTreeMap::<&NamespaceName, usize>::new();
    for (owner, ids) in owners {
        if let FindingOwner::Proxies(namespace, _) = owner {
            *totals.entry(namespace).or_default() += ids.len();
        }
    }
    let mut largest_first: Vec<_> = owners.iter().collect();
    largest_first.sort_by_key(|(owner, ids)| {
        let total = if let FindingOwner::Proxies(namespace, _) = owner { totals.get(namespace).copied() } else { None };
        std::cmp::Reverse((total.unwrap_or(ids.len()), ids.len()))
    });
    let groups: Vec<_> = own.map_or_else(|| largest_first.into_iter().map(|(_, ids)| ids).collect(), |ids| vec![ids]);
    let needs_response =
        new.sources.get(&EvidenceSource::Node).is_some_and(|it| state.is_enforced(&new.rule, &it.steps));
    let keeps_revocation = |id| {
        let response = state.response(id).filter(|row| !row.created.at_least(SVID_TTL_MAX).has_passed(new.created));
        response.is_some_and(|row| row.revoked_credential().is_some())
    };
    let is_protected = |id, row: &Finding| {
        own.is_some()
            && !needs_response
            && (keeps_revocation(id) || (row.resolution.is_none() && row.severity >= new.severity))
            && new.created.running.since(row.created.running) < EVICTION_GRACE
    };
    let evicted = groups.into_iter().find_map(|ids| {
        let rows = ids.iter().filter_map(|id| Some((*id, state.finding(*id)?)));
        rows.filter(|(id, row)| !has_active_response(state, *id) && !is_protected(*id, row))
            .min_by_key(|(id, row)| (keeps_revocation(*id), row.resolution.is_none(), row.severity, *id))
    });
    match evicted {
        Some((id, _)) => Ok(Some(id)),
        None => refuse(Reason::LimitExceeded, "there are too many recent open findings like this one: resolve some"),
    }
}

/// Removes a finding with its response.
pub(super) fn remove(state: &mut State, id: FindingId) {
    state.remove_response(&id);
    state.remove_finding(&id);
}

pub(super) fn prune(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let findings: Vec<FindingId> = old_findings(ctx.state).take(PRUNE_BATCH_MAX).collect();
    let windows: Vec<WindowName> = old_windows(ctx.state).cloned().collect();
    let canaries: Vec<(NamespaceName, KeyName)> = old_canaries(ctx.state).cloned().collect();
    if findings.is_empty() && windows.is_empty() && canaries.is_empty() {
        return refuse(Reason::NotDue, "no finding, window or canary is due for removal");
    }
    ctx.audit_count("findings_removed", findings.len() as u64);
    ctx.audit_count("windows_removed", windows.len() as u64);
    ctx.audit_count("canaries_removed", canaries.len() as u64);
    findings.into_iter().for_each(|id| remove(ctx.state, id));
    for name in &windows {
        ctx.state.remove_window(name);
    }
    for key in &canaries {
        ctx.state.remove_canary(key);
    }
    Ok(Reply::Done)
}

/// A response that only revokes a credential does not keep its finding, because no cap limits the number of those.
fn has_active_response(state: &State, id: FindingId) -> bool {
    state.response(id).is_some_and(|row| row.is_active() && row.applies_to_identity())
}

fn old_findings(state: &State) -> impl Iterator<Item = FindingId> {
    state
        .findings()
        .filter(move |(id, row)| {
            let last_event = row.created.after(row.last_event.since(row.created.wall));
            last_event.at_least(FINDING_RETENTION).has_passed(state.now()) && !has_active_response(state, **id)
        })
        .map(|(id, _)| *id)
}

fn old_windows(state: &State) -> impl Iterator<Item = &WindowName> {
    state.windows().filter_map(move |(name, row)| {
        let retention = match row.value.kind {
            WindowKind::Maintenance => REPLAY_GRACE,
            WindowKind::Drill => DRILL_RETENTION,
        };
        row.end().then_at_least(retention).has_passed(state.now()).then_some(name)
    })
}

/// Returns the canaries whose key or namespace was destroyed. A destroyed key keeps its name for much longer than
/// [`REPLAY_GRACE`], so a new key never inherits the mark.
fn old_canaries(state: &State) -> impl Iterator<Item = &(NamespaceName, KeyName)> {
    state.canaries().map(|(key, _)| key).filter(move |(namespace, name)| {
        let Some(key) = state.key(namespace, name) else { return true };
        let destroyed = match state.namespace(namespace).map(|row| row.lifecycle) {
            Some(NamespaceLifecycle::Destroyed { at, .. }) => Some(at),
            _ => key.destroyed,
        };
        destroyed.is_some_and(|at| at.at_least(REPLAY_GRACE).has_passed(state.now()))
    })
}
