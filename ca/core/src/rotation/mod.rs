//! Authority rotation: decides when each state transition of an authority is due.
//!
//! These are pure functions of the authority records. They are evaluated on every tick and again in `apply`, so it does
//! not matter how often or by which node a transition is proposed. ADR 0004 explains the schedule.
//!
//! ```text
//! voter's own time     0          60 h         120 h        148 h    168 h
//!   n        publish → stand by → active     → drain      → retire   NotAfter
//!   n + 1                         publish    → stand by … → active …
//! ```
//!
//! An authority that is not valid by wall time counts as neither active nor standby ([`Authority::state_at`]), so it
//! gets a successor at once. Only running time or a full bundle removes it (`docs/spec/time.md`).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use types::{Millis, Moment, NodeId, Reason, Refusal, SpkiHash, Time};

use crate::limits::{
    AUTHORITY_ACTIVE_PERIOD, AUTHORITY_CERTIFICATE_TIMEOUT, AUTHORITY_DRAIN_PERIOD, BUNDLE_ROOTS_MAX,
    EMERGENCY_ACK_TIMEOUT, UNCERTIFIED_ROTATION_LEAD,
};
use crate::{Authority, AuthorityState, Step};

/// A rotation action that is due now.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DueAction {
    /// The voter has no valid standby authority, that is, none in the `Generated` or `Published` state. The voter must
    /// generate a key, store it encrypted on its disk and propose the certificate.
    Generate(NodeId),
    /// The authority with this key hash must make this transition.
    Step(SpkiHash, Step),
}

/// An agent that may hold unexpired SVIDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SvidHolder {
    /// The sequence number of the latest bundle that the agent has pushed to all of its open workload streams, or zero
    /// if none.
    pub acknowledged: u64,
    /// The sequence number of the latest bundle for which the agent has reported replacing all SVIDs signed by tainted
    /// authorities.
    pub replaced: u64,
}

/// The cluster state that rotation depends on, apart from the authority records.
#[derive(Clone, Copy, Debug)]
pub struct RotationContext<'a> {
    /// The current voters. Each has its own authority.
    pub voters: &'a BTreeSet<NodeId>,
    /// The voters that cannot sign, because they have stopped or their clock is wrong.
    pub unavailable: &'a [NodeId],
    /// Every agent that may hold unexpired SVIDs. Omitting an agent can activate a new authority too early, whereas
    /// listing an extra one only delays the activation.
    pub holders: &'a [SvidHolder],
    /// The largest TTL that an unexpired SVID can have: the maximum over all registration entries, or
    /// [`crate::limits::SVID_TTL_DEFAULT`] if there are none. When an entry's TTL is lowered, its old TTL still counts
    /// until SVIDs issued with it have expired.
    pub svid_ttl_max: Millis,
    /// How often federated trust domains fetch the bundle, or zero if there are none. While another authority is
    /// active, a new root must be in the bundle for three of these intervals before it signs.
    pub federation_refresh_interval: Millis,
    /// The sequence number of the latest bundle whose roots the external issuer has given to its workloads, or `None`
    /// if no sync reports that.
    pub external_sequence: Option<u64>,
    /// The authorities whose SVIDs chain to the lasting root, or `None` if there is no such root.
    pub certified: Option<&'a [SpkiHash]>,
}

/// Returns all actions that are due, in the order in which to propose them. A successor is activated before its
/// predecessor is drained (stops signing).
#[must_use]
pub fn due_actions(now: Moment, authorities: &[Authority], context: RotationContext<'_>) -> Vec<DueAction> {
    use AuthorityState as S;
    let is_standby = |a: &Authority| matches!(a.state, S::Generated | S::Published) && a.is_valid(now.wall);
    let lacking_standby = context.voters.iter().filter(|node| !node_has_authority(authorities, **node, is_standby));
    let (early, urgent): (Vec<NodeId>, Vec<NodeId>) =
        lacking_standby.partition(|node| node_has_authority(authorities, **node, |a| is_in_active_period(a, now)));
    let space = BUNDLE_ROOTS_MAX.saturating_sub(authorities.iter().filter(|a| a.is_in_bundle()).count());
    let displaced = if space == 0 && !urgent.is_empty() { root_to_displace(now, authorities, context) } else { None };
    let mut due = Vec::new();
    for authority in authorities {
        let step = match authority.state {
            S::Active if displaced == Some(authority.key) => Step::Drain,
            _ if displaced == Some(authority.key) => Step::Retire,
            S::Generated | S::Published if is_obsolete(authority, now, context) => Step::Retire,
            S::Generated if space > 0 => Step::Publish,
            S::Published if check_activation(now, authority, authorities, context).is_ok() => Step::Activate,
            S::Active if must_drain(now, authority, authorities, context) => Step::Drain,
            S::Draining if has_been_inactive_for(authority, AUTHORITY_DRAIN_PERIOD, now) => Step::Retire,
            S::Tainted if is_replaced(authority, now, context) => Step::Retire,
            _ => continue,
        };
        due.push(DueAction::Step(authority.key, step));
    }
    // Activate first, so that between the two log entries the voter has two active authorities rather than none.
    due.sort_by_key(|due| !matches!(due, DueAction::Step(_, Step::Activate)));
    // A voter whose rotation is not due yet leaves the last places in the bundle to the others.
    let early = if space > urgent.len() { early } else { Vec::new() };
    if space > 0 {
        due.extend(urgent.into_iter().chain(early).map(DueAction::Generate));
    }
    due
}

/// Returns the root that must leave a full bundle early, to make space for a voter that needs a new authority now.
///
/// Wrong clocks, downtime and restores fill the bundle. A root that is valid, or whose SVIDs may be valid by either wall
/// time or running time, is displaced only if no authority can sign or be activated.
///
/// The choice is then the root that spent the least time signing SVIDs that are valid now. Of equals, the one with the
/// fewest hours in service goes first, and then a voter's latest: those are the likeliest to come from wrong clocks.
fn root_to_displace(now: Moment, authorities: &[Authority], context: RotationContext<'_>) -> Option<SpkiHash> {
    let roots = || authorities.iter().filter(|authority| authority.is_in_bundle());
    let is_stalled = !roots().any(|root| is_usable(root, now.wall));
    let valid_svids = |root: &Authority| valid_signing_period(root, now.wall, context);
    let signed_recently =
        |root: &Authority| root.last_signed.is_some_and(|at| now.running.since(at) < context.svid_ttl_max);
    let is_unused =
        |root: &Authority| !root.is_valid(now.wall) && valid_svids(root).is_none() && !signed_recently(root);
    let importance = |root: &&Authority| {
        let in_service = root.activated.zip(root.last_signed).map(|(start, end)| end.since(start.running));
        let hours = in_service.map_or(0, |period| period.0 / Millis::from_hours(1).0);
        let earlier = roots().filter(|a| a.node == root.node && a.published_sequence < root.published_sequence);
        (valid_svids(root), signed_recently(root), hours, Reverse(earlier.count()))
    };
    roots().filter(|root| is_stalled || is_unused(root)).min_by_key(importance).map(|root| root.key)
}

/// Checks that an authority may start signing (invariant 8). `apply` repeats this check for every proposed activation.
///
/// A voter's first authority is activated as soon as its root has propagated. Later ones also wait for their
/// predecessor's active period to end. A root has propagated in either of these cases:
///
/// - No agent can hold an SVID that is valid now.
/// - The root has been in the bundle for the largest TTL in use, and every agent that may hold an unexpired SVID has
///   acknowledged it.
///
/// If a sync carries the roots to an external issuer, that issuer must have the root too.
///
/// Under a lasting root, an authority without the issuer's certificate waits until [`chain_end`].
///
/// If no authority can sign, because the previous ones are tainted, lost, not valid or on unavailable voters, these
/// acknowledgments alone suffice. After [`EMERGENCY_ACK_TIMEOUT`] in that state, the authority is activated even
/// without them, because one unresponsive agent would otherwise let SVIDs expire everywhere (ADR 0014).
///
/// # Errors
/// Returns `PreconditionFailed` with a description of what the authority is waiting for.
pub fn check_activation(
    now: Moment,
    authority: &Authority,
    authorities: &[Authority],
    context: RotationContext<'_>,
) -> Result<(), Refusal> {
    let not_ready = |message: String| Err(Refusal::new(Reason::PreconditionFailed, message));
    let Some(published) = authority.published.filter(|_| authority.state == AuthorityState::Published) else {
        return not_ready(format!("authority `{}` is {}, not published", authority.key, authority.state));
    };
    if !authority.is_valid(now.wall) {
        return not_ready(format!("authority `{}` is not valid now; its voter will generate a new one", authority.key));
    }
    if let Some(certified) = context.certified.filter(|certified| !certified.contains(&authority.key))
        && (now.running.since(published.running) < AUTHORITY_CERTIFICATE_TIMEOUT
            || chain_end(now.wall, authorities, certified).is_some_and(|end| now.wall < end))
    {
        return not_ready(format!("authority `{}` is waiting for its certificate from the issuer", authority.key));
    }
    let is_active = |other: &Authority| other.state_at(now.wall) == AuthorityState::Active;
    // An early activation helps only if this voter can sign where the others cannot.
    let is_available = |node: NodeId| !context.unavailable.contains(&node);
    let counts = |other: &&Authority| is_available(other.node) || !is_available(authority.node);
    let any_active = authorities.iter().filter(counts).any(is_active);
    let mut changes = authorities.iter().filter_map(|other| other.deactivated).chain([published]);
    if !any_active && changes.all(|at| now.running.since(at.running) >= EMERGENCY_ACK_TIMEOUT) {
        return Ok(());
    }
    if context.external_sequence.is_some_and(|sequence| sequence < authority.published_sequence) {
        return not_ready(format!(
            "authority `{}` is waiting for the sync to give its root to the external issuer",
            authority.key
        ));
    }
    if node_has_authority(authorities, authority.node, |other| is_in_active_period(other, now)) {
        return not_ready(format!(
            "authority `{}` is on standby until its predecessor's active period ends",
            authority.key
        ));
    }
    // Wait for federated trust domains even if there are no agents, because the bundle endpoint's own SVID also
    // switches to the new authority. A trust domain that has not fetched the new root by then can no longer
    // authenticate the endpoint to fetch it. It can fetch only while this cluster runs.
    let fetched = published.at_least(fetch_delay(context));
    if node_has_authority(authorities, authority.node, is_active) && !fetched.has_passed(now) {
        let fetched_at = fetched.time(now);
        return not_ready(format!(
            "authority `{}` waits until {fetched_at} for other trust domains to fetch its root",
            authority.key
        ));
    }
    let has_valid_svids = |other: &Authority| valid_signing_period(other, now.wall, context).is_some();
    if context.holders.is_empty() || !authorities.iter().any(has_valid_svids) {
        return Ok(());
    }
    let propagated = published.at_most(propagation_delay(context));
    if any_active && !propagated.has_passed(now) {
        let propagated_at = propagated.time(now);
        return not_ready(format!(
            "authority `{}` must be in the bundle until {propagated_at} before it signs",
            authority.key
        ));
    }
    match context.holders.iter().filter(|holder| is_awaited(holder, authority, now, context)).count() {
        0 => Ok(()),
        pending => {
            not_ready(format!("authority `{}` is waiting for {pending} agents to acknowledge its root", authority.key))
        }
    }
}

/// Returns when the last of the `certified` authorities is replaced by one without a certificate. That is shortly
/// before its signing deadline, so that issuance has no gap.
#[must_use]
pub fn chain_end<'a>(
    now: Time,
    authorities: impl IntoIterator<Item = &'a Authority>,
    certified: &[SpkiHash],
) -> Option<Time> {
    let can_sign = |authority: &&Authority| is_usable(authority, now) && certified.contains(&authority.key);
    let deadline = authorities.into_iter().filter(can_sign).map(Authority::signing_deadline).max()?;
    Some(deadline.before(UNCERTIFIED_ROTATION_LEAD))
}

/// Checks that an SVID may be issued to an agent.
///
/// Once a root has been in the bundle for `svid_ttl_max`, an agent gets no more SVIDs until it acknowledges that root.
/// The SVIDs of an unresponsive agent therefore expire, so the agent can delay a new authority's activation by at most
/// one TTL.
///
/// An agent acknowledges a bundle after pushing it to all of its open workload streams, so an agent without streams
/// acknowledges immediately.
///
/// # Errors
/// Returns `PreconditionFailed` with the bundle sequence number that the agent must acknowledge.
pub fn check_holder<'a>(
    now: Moment,
    acknowledged: u64,
    authorities: impl IntoIterator<Item = &'a Authority>,
    svid_ttl_max: Millis,
) -> Result<(), Refusal> {
    let is_propagated = |authority: &&Authority| {
        matches!(authority.state, AuthorityState::Published | AuthorityState::Active)
            && authority.published.is_some_and(|published| published.at_most(svid_ttl_max).has_passed(now))
    };
    let required = authorities.into_iter().filter(is_propagated).map(|authority| authority.published_sequence).max();
    match required {
        Some(sequence) if sequence > acknowledged => Err(Refusal::new(
            Reason::PreconditionFailed,
            format!(
                "this agent has acknowledged only bundle {acknowledged}; push bundle {sequence} to its workloads first"
            ),
        )),
        _ => Ok(()),
    }
}

/// Returns true if the authority is waiting for this agent.
///
/// A published authority waits for the agent to acknowledge a bundle with the new root. A tainted authority waits for
/// the agent to replace the SVIDs that the authority signed.
#[must_use]
pub fn is_awaited(holder: &SvidHolder, authority: &Authority, now: Moment, context: RotationContext<'_>) -> bool {
    match authority.state_at(now.wall) {
        AuthorityState::Published => {
            // Once the root has propagated, an agent that has not acknowledged it gets no more SVIDs (`check_holder`).
            let propagated = authority.published.unwrap_or(now).after(propagation_delay(context));
            holder.acknowledged < authority.published_sequence
                && !propagated.at_most(context.svid_ttl_max).has_passed(now)
        }
        AuthorityState::Tainted => holder.replaced < authority.tainted_sequence,
        _ => false,
    }
}

/// Returns true if the authority can sign at `now`, or can be activated.
fn is_usable(authority: &Authority, now: Time) -> bool {
    matches!(authority.state_at(now), AuthorityState::Published | AuthorityState::Active)
}

/// Returns true if the authority signs, and its rotation is not due yet.
fn is_in_active_period(authority: &Authority, now: Moment) -> bool {
    authority.state_at(now.wall) == AuthorityState::Active
        && authority.rotation_requested.is_none()
        && authority.activated.is_some_and(|at| !at.at_most(AUTHORITY_ACTIVE_PERIOD).has_passed(now))
}

/// Returns true if an active authority must stop signing for good.
///
/// Normally it stops when its successor is ready. If an unresponsive agent delays the successor, the current authority
/// stays active so that the voter can still sign.
fn must_drain(now: Moment, authority: &Authority, authorities: &[Authority], context: RotationContext<'_>) -> bool {
    let is_successor = |other: &Authority| {
        is_in_active_period(other, now) || check_activation(now, other, authorities, context).is_ok()
    };
    // Only the clocks may be wrong about one that is not valid, so it stays unless an operator wants it replaced.
    let is_due = authority.rotation_requested.is_some()
        || (authority.is_valid(now.wall) && !is_in_active_period(authority, now));
    is_obsolete(authority, now, context) || (is_due && node_has_authority(authorities, authority.node, is_successor))
}

/// Returns true if at least `period` has really passed since the authority stopped signing.
fn has_been_inactive_for(authority: &Authority, period: Millis, now: Moment) -> bool {
    authority.deactivated.is_none_or(|at| at.at_least(period).has_passed(now))
}

/// Returns true if all SVIDs of a tainted authority have been replaced: every agent has reported replacing them, or the
/// largest TTL in use has passed. Removing the root from the bundle earlier would break authentication for all
/// workloads that still use those SVIDs.
fn is_replaced(authority: &Authority, now: Moment, context: RotationContext<'_>) -> bool {
    has_been_inactive_for(authority, context.svid_ttl_max, now)
        || !context.holders.iter().any(|holder| is_awaited(holder, authority, now, context))
}

/// Returns true if an authority can never sign again: its voter is gone, or it is not valid, and running time has
/// reached its signing deadline.
fn is_obsolete(authority: &Authority, now: Moment, context: RotationContext<'_>) -> bool {
    let has_run_out = |published: Moment| published.until(authority.signing_deadline()).has_passed_for_good(now);
    !context.voters.contains(&authority.node)
        || (!authority.is_valid(now.wall) && authority.published.is_none_or(has_run_out))
}

fn node_has_authority(authorities: &[Authority], node: NodeId, predicate: impl Fn(&Authority) -> bool) -> bool {
    authorities.iter().any(|authority| authority.node == node && predicate(authority))
}

/// Returns for how long the authority has signed SVIDs that may be valid at `now`, or `None` if there can be none.
fn valid_signing_period(authority: &Authority, now: Time, context: RotationContext<'_>) -> Option<Millis> {
    let start = authority.activated.filter(|_| authority.is_in_bundle() && authority.not_before() <= now)?.wall;
    let end = authority.deactivated.map_or(now, |at| at.wall).min(authority.signing_deadline());
    let valid_since = now.before(context.svid_ttl_max);
    (valid_since < end).then(|| end.since(start.max(valid_since)))
}

/// Returns how long every bundle consumer may need to fetch a root.
fn propagation_delay(context: RotationContext<'_>) -> Millis {
    context.svid_ttl_max.max(fetch_delay(context))
}

/// Returns how long federated trust domains get to fetch a new root: three refresh intervals.
fn fetch_delay(context: RotationContext<'_>) -> Millis {
    Millis(context.federation_refresh_interval.0.saturating_mul(3))
}

#[cfg(test)]
mod tests;
