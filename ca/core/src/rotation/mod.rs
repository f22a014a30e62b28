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

use std::collections::BTreeSet;

use types::{Millis, NodeId, Reason, Refusal, SpkiHash, Time};

use crate::authority::check_bundle_capacity;
use crate::limits::{
    AUTHORITY_ACTIVE_PERIOD, AUTHORITY_CERTIFICATE_TIMEOUT, AUTHORITY_DRAIN_PERIOD, EMERGENCY_ACK_TIMEOUT, SVID_TTL_MAX,
};
use crate::{Authority, AuthorityState, Step};

/// A rotation action that is due now.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DueAction {
    /// The voter has no standby authority, that is, none in the `Generated` or `Published` state. The voter must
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
    /// When the last SVID issued to the agent expires, or [`Time::NEVER`] if unknown.
    pub svids_expire: Time,
}

/// The cluster state that rotation depends on, apart from the authority records.
#[derive(Clone, Copy, Debug)]
pub struct RotationContext<'a> {
    /// The current voters. Each has its own authority.
    pub voters: &'a BTreeSet<NodeId>,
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
pub fn due_actions(now: Time, authorities: &[Authority], context: RotationContext<'_>) -> Vec<DueAction> {
    use AuthorityState as S;
    let has_space = check_bundle_capacity(authorities).is_ok();
    let displaced = if has_space { None } else { root_to_displace(now, authorities, context) };
    let mut due = Vec::new();
    for authority in authorities {
        let step = match authority.state {
            S::Generated | S::Published if is_obsolete(authority, now, context) => Step::Retire,
            S::Generated if has_space => Step::Publish,
            S::Published if check_activation(now, authority, authorities, context).is_ok() => Step::Activate,
            S::Active if must_drain(now, authority, authorities, context) => Step::Drain,
            S::Draining if now >= trusted_until(authority) || displaced == Some(authority.key) => Step::Retire,
            S::Tainted if is_replaced(authority, now, context) => Step::Retire,
            _ => continue,
        };
        due.push(DueAction::Step(authority.key, step));
    }
    // Activate first, so that between the two log entries the voter has two active authorities rather than none.
    due.sort_by_key(|due| !matches!(due, DueAction::Step(_, Step::Activate)));
    let lacks_standby =
        |node: &&NodeId| !node_has_authority(authorities, **node, |a| is_standby(a) && !is_obsolete(a, now, context));
    if has_space {
        due.extend(context.voters.iter().filter(lacks_standby).map(|node| DueAction::Generate(*node)));
    }
    due
}

/// Returns the draining root that must leave a full bundle early, because no root in the bundle can ever sign again.
///
/// Each lost voter leaves a draining root behind, so several restores in a day fill the bundle. Without space for a new
/// root, nothing would be issued for up to [`AUTHORITY_DRAIN_PERIOD`]. The choice is the root that spent the least time
/// signing SVIDs that may still be valid.
fn root_to_displace(now: Time, authorities: &[Authority], context: RotationContext<'_>) -> Option<SpkiHash> {
    use AuthorityState as S;
    if authorities.iter().any(|authority| matches!(authority.state, S::Published | S::Active)) {
        return None;
    }
    let valid_since = now.before(context.svid_ttl_max);
    let signing_time = |authority: &Authority| {
        let start = authority.activated.unwrap_or(now).max(valid_since);
        authority.deactivated.unwrap_or(now).0.saturating_sub(start.0)
    };
    let draining = authorities.iter().filter(|authority| authority.state == S::Draining);
    draining.min_by_key(|authority| (signing_time(authority), authority.deactivated)).map(|authority| authority.key)
}

/// Checks that an authority may start signing (invariant 8). `apply` repeats this check for every proposed activation.
///
/// A voter's first authority is activated as soon as its root has propagated. Later ones also wait for their
/// predecessor's active period to end. A root has propagated in either of these cases:
///
/// - No agent can hold an SVID.
/// - The root has been in the bundle for the largest TTL in use, and every agent that may hold an unexpired SVID has
///   acknowledged it.
///
/// If a sync carries the roots to an external issuer, that issuer must have the root too.
///
/// Under a lasting root, an authority without the issuer's certificate waits until [`chain_end`].
///
/// If no authority is active, because the previous ones were tainted or lost, these acknowledgments alone
/// suffice. After [`EMERGENCY_ACK_TIMEOUT`] in that state, the authority is activated even without them, because one
/// unresponsive agent would otherwise let SVIDs expire everywhere (ADR 0014).
///
/// # Errors
/// Returns `PreconditionFailed` with a description of what the authority is waiting for.
pub fn check_activation(
    now: Time,
    authority: &Authority,
    authorities: &[Authority],
    context: RotationContext<'_>,
) -> Result<(), Refusal> {
    let not_ready = |message: String| Err(Refusal::new(Reason::PreconditionFailed, message));
    let Some(published) = authority.published.filter(|_| authority.state == AuthorityState::Published) else {
        return not_ready(format!("authority `{}` is {}, not published", authority.key, authority.state));
    };
    if now >= authority.signing_deadline() {
        return not_ready(format!(
            "authority `{}` is too close to expiry to be activated; its voter will generate a new one",
            authority.key
        ));
    }
    if let Some(certified) = context.certified.filter(|certified| !certified.contains(&authority.key))
        && now < published.after(AUTHORITY_CERTIFICATE_TIMEOUT).max(chain_end(authorities, certified).unwrap_or(now))
    {
        return not_ready(format!("authority `{}` is waiting for its certificate from the issuer", authority.key));
    }
    let any_active = authorities.iter().any(|other| other.state == AuthorityState::Active);
    let last_deactivated = authorities.iter().filter_map(|other| other.deactivated).max().unwrap_or(Time::EPOCH);
    if !any_active && now >= published.max(last_deactivated).after(EMERGENCY_ACK_TIMEOUT) {
        return Ok(());
    }
    if context.external_sequence.is_some_and(|sequence| sequence < authority.published_sequence) {
        return not_ready(format!(
            "authority `{}` is waiting for the sync to give its root to the external issuer",
            authority.key
        ));
    }
    if node_has_authority(authorities, authority.node, |other| {
        other.state == AuthorityState::Active && now < active_period_end(other)
    }) {
        return not_ready(format!(
            "authority `{}` is on standby until its predecessor's active period ends",
            authority.key
        ));
    }
    // Wait for federated trust domains even if there are no agents, because the bundle endpoint's own SVID also
    // switches to the new authority. A trust domain that has not fetched the new root by then can no longer
    // authenticate the endpoint to fetch it.
    let fetched_at = published.after(fetch_delay(context));
    let has_predecessor =
        node_has_authority(authorities, authority.node, |other| other.state == AuthorityState::Active);
    if has_predecessor && context.federation_refresh_interval > Millis::ZERO && now < fetched_at {
        return not_ready(format!(
            "authority `{}` waits until {fetched_at} for other trust domains to fetch its root",
            authority.key
        ));
    }
    if no_svid_can_exist(now, authorities, context, published) {
        return Ok(());
    }
    let propagated_at = propagation_time(published, context);
    if now < propagated_at && any_active {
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
pub fn chain_end<'a>(authorities: impl IntoIterator<Item = &'a Authority>, certified: &[SpkiHash]) -> Option<Time> {
    let can_sign = |authority: &&Authority| {
        matches!(authority.state, AuthorityState::Published | AuthorityState::Active)
            && certified.contains(&authority.key)
    };
    let deadline = authorities.into_iter().filter(can_sign).map(Authority::signing_deadline).max()?;
    Some(deadline.before(EMERGENCY_ACK_TIMEOUT))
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
    now: Time,
    acknowledged: u64,
    authorities: impl IntoIterator<Item = &'a Authority>,
    svid_ttl_max: Millis,
) -> Result<(), Refusal> {
    let is_propagated = |authority: &&Authority| {
        matches!(authority.state, AuthorityState::Published | AuthorityState::Active)
            && authority.published.is_some_and(|published| now >= published.after(svid_ttl_max))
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
/// the agent to replace the SVIDs that the authority signed. The wait for an unresponsive agent ends when that agent's
/// last SVID expires.
#[must_use]
pub fn is_awaited(holder: &SvidHolder, authority: &Authority, now: Time, context: RotationContext<'_>) -> bool {
    match authority.state {
        AuthorityState::Published => {
            let published = authority.published.unwrap_or(now);
            holder.acknowledged < authority.published_sequence && now < svids_expire_by(holder, published, context)
        }
        AuthorityState::Tainted => holder.replaced < authority.tainted_sequence && now < holder.svids_expire,
        _ => false,
    }
}

/// Returns the scheduled end of an authority's active period.
fn active_period_end(authority: &Authority) -> Time {
    let scheduled_end = authority.activated.unwrap_or(Time::EPOCH).after(AUTHORITY_ACTIVE_PERIOD);
    scheduled_end.min(authority.signing_deadline()).min(authority.rotation_requested.unwrap_or(Time::NEVER))
}

/// Returns true if an active authority must stop signing.
///
/// Normally it stops when its successor is ready. If an unresponsive agent delays the successor, the current authority
/// stays active so that the voter can still sign, but never past its signing deadline.
fn must_drain(now: Time, authority: &Authority, authorities: &[Authority], context: RotationContext<'_>) -> bool {
    let is_successor = |other: &Authority| {
        let is_ready = check_activation(now, other, authorities, context).is_ok();
        other.key != authority.key && (other.state == AuthorityState::Active || is_ready)
    };
    let is_voter = context.voters.contains(&authority.node);
    !is_voter
        || now >= authority.signing_deadline()
        || (now >= active_period_end(authority) && node_has_authority(authorities, authority.node, is_successor))
}

/// Returns the latest time at which an SVID of a deactivated authority can expire.
fn trusted_until(authority: &Authority) -> Time {
    authority.deactivated.unwrap_or(Time::EPOCH).after(AUTHORITY_DRAIN_PERIOD).min(authority.not_after)
}

/// Returns true if all SVIDs of a tainted authority have been replaced: every agent has reported replacing them, or the
/// largest TTL in use has passed. Removing the root from the bundle earlier would break authentication for all
/// workloads that still use those SVIDs.
fn is_replaced(authority: &Authority, now: Time, context: RotationContext<'_>) -> bool {
    let svids_expire =
        authority.deactivated.unwrap_or(Time::EPOCH).after(context.svid_ttl_max).min(trusted_until(authority));
    now >= svids_expire || !context.holders.iter().any(|holder| is_awaited(holder, authority, now, context))
}

/// Returns true if an authority that never signed can no longer be activated.
fn is_obsolete(authority: &Authority, now: Time, context: RotationContext<'_>) -> bool {
    !context.voters.contains(&authority.node) || now >= authority.signing_deadline()
}

fn is_standby(authority: &Authority) -> bool {
    matches!(authority.state, AuthorityState::Generated | AuthorityState::Published)
}

fn node_has_authority(authorities: &[Authority], node: NodeId, predicate: impl Fn(&Authority) -> bool) -> bool {
    authorities.iter().any(|authority| authority.node == node && predicate(authority))
}

/// Returns true if either the authority records or the agents' expiry times prove that no unexpired SVID exists.
fn no_svid_can_exist(now: Time, authorities: &[Authority], context: RotationContext<'_>, published: Time) -> bool {
    use AuthorityState as S;
    let has_no_live_svids = |authority: &Authority| match authority.state {
        S::Generated | S::Published | S::Retired => true,
        S::Active => now >= authority.not_after,
        S::Draining | S::Tainted => {
            authority.activated.is_none()
                || now >= authority.deactivated.unwrap_or(now).after(SVID_TTL_MAX).min(authority.not_after)
        }
    };
    authorities.iter().all(has_no_live_svids)
        || context.holders.iter().all(|holder| now >= svids_expire_by(holder, published, context))
}

/// Returns an upper bound on the expiry of the agent's SVIDs. Once the new root has propagated, an agent that has not
/// acknowledged it gets no more SVIDs ([`check_holder`]). Its SVIDs therefore expire at most one TTL later, even if
/// their exact expiry is unknown.
fn svids_expire_by(holder: &SvidHolder, published: Time, context: RotationContext<'_>) -> Time {
    holder.svids_expire.min(propagation_time(published, context).after(context.svid_ttl_max))
}

/// Returns the time by which every bundle consumer is expected to have fetched a root.
fn propagation_time(published: Time, context: RotationContext<'_>) -> Time {
    published.after(context.svid_ttl_max.max(fetch_delay(context)))
}

/// Returns how long federated trust domains get to fetch a new root: three refresh intervals.
fn fetch_delay(context: RotationContext<'_>) -> Millis {
    Millis(context.federation_refresh_interval.0.saturating_mul(3))
}

#[cfg(test)]
mod tests;
