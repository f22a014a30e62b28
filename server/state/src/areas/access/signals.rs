//! Risk levels, device compliance, revoked sessions and deactivated users.
//!
//! A session revocation is never forgotten. When its row expires, or there is no room for it, its time moves to the
//! identity provider's row, where it applies to all of that provider's users.

use std::collections::BTreeSet;

use types::{
    Action, Authentication, IdentityProviderName, Member, Millis, Moment, Principal, Reason, Refusal, ResourceKind,
    Revision, RiskLevel, Time,
};

use super::access_tokens;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{RAISED_RISKS_PER_PRINCIPAL_MAX, SECURITY_EVENT_SKEW_MAX, SIGNAL_RETENTION, SIGNAL_ROWS_MAX};
use crate::model::{Reply, SecurityEvent, SignalChange, SignalCommand, Signals};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;
use crate::store::indexes::scim::provider_of;

/// Maximum number of rows that one entry removes.
const REMOVED_PER_ENTRY: usize = 1_000;
/// Unit tests fill the table, which must not take long.
const ROWS_MAX: u64 = if cfg!(test) { 3 } else { SIGNAL_ROWS_MAX };
/// Number of event IDs that a row remembers.
const RECENT_EVENTS_MAX: usize = 8;

pub(crate) fn describe(command: &SignalCommand) -> Description<'_> {
    match command {
        SignalCommand::Receive { provider, event } => {
            let target = Target::named(format!("identityProviders/{provider}"));
            let impact = if event.change.is_some() { Impact::REVOKES } else { Impact::NONE };
            Description::new(Action::ReceiveSecurityEvent, target, Actor::IdentityProvider(provider), impact)
        }
        // Only the highest level is an emergency stop. Any other may override a higher one. Lowering a level needs
        // approval, so each admin has a share.
        SignalCommand::SetRisk { principal, risk } => {
            Description::new(Action::SetRisk, Target::named(principal.to_string()), Actor::Caller, Impact::REVOKES)
                .exempt_if(move |ctx| {
                    let own = ctx.state.signals().filter(|(_, row)| row.raised_by.as_ref() == Some(ctx.actor));
                    *risk == RiskLevel::High && own.count() < RAISED_RISKS_PER_PRINCIPAL_MAX
                })
        }
        SignalCommand::Prune => {
            let target = Target::named("signals".to_owned());
            Description::new(Action::SetRisk, target, Actor::AnyNode, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &SignalCommand) -> HandlerResult {
    match command {
        SignalCommand::Receive { provider, event } => receive(ctx, provider, event),
        SignalCommand::SetRisk { principal, risk } => set_risk(ctx, principal, *risk),
        SignalCommand::Prune => {
            let expired = ctx.state.expired_signals();
            if expired.is_empty() {
                return refuse(Reason::PreconditionFailed, "no signals have expired");
            }
            remove_rows(ctx, &expired);
            Ok(Reply::Done)
        }
    }
}

/// Removes the signals of an identity provider that is being deleted.
pub(crate) fn remove_identity_provider(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName) {
    let keys = ctx.state.signals().map(|(key, _)| key).filter(|key| provider_of(key) == Some(provider));
    let keys: Vec<Principal> = keys.cloned().chain([Principal::IdentityProvider(provider.clone())]).collect();
    for key in &keys {
        ctx.state.remove_signals(key);
    }
}

/// Rejects all users of an identity provider until it is set again.
pub(crate) fn quarantine_provider(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName) {
    let key = Principal::IdentityProvider(provider.clone());
    let row = row_of(ctx.state, &key);
    put_row(ctx, key, Signals { is_deactivated: true, ..row });
}

/// Accepts the users of an identity provider again if a restore quarantined it.
pub(super) fn release_provider(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName) {
    if ctx.state.is_provider_quarantined(provider) {
        let key = Principal::IdentityProvider(provider.clone());
        let row = row_of(ctx.state, &key);
        put_row(ctx, key, Signals { is_deactivated: false, ..row });
        ctx.audit_flag_change("quarantined", true, false);
    }
}

/// Rejects all credentials with one of the identifiers until [`reactivate`] is called, and revokes their logins.
pub(super) fn deactivate<'a>(
    ctx: &mut ApplyContext<'_>,
    provider: &IdentityProviderName,
    identifiers: impl Iterator<Item = &'a str>,
) {
    let mut keys = BTreeSet::new();
    for key in identifiers.filter_map(|identifier| Signals::key(provider, identifier)) {
        let mut row = row_of(ctx.state, &key);
        row.sessions_revoked_at = Some(latest(row.sessions_revoked_at, ctx.now));
        // The name may be given to another person, who must not inherit a compliant device.
        row.device_compliant = row.device_compliant.filter(|is_compliant| !is_compliant);
        if !std::mem::replace(&mut row.is_deactivated, true) {
            keys.insert(key.clone());
        }
        put_row(ctx, key, row);
    }
    if !keys.is_empty() {
        revoke_logins(ctx, &keys, Time::NEVER);
        ctx.bump_global_revision();
    }
}

/// Rejects the JWTs, ID tokens and logins of a user's authentications so far. Other principals have none.
pub(super) fn revoke_sessions(ctx: &mut ApplyContext<'_>, principal: &Principal) {
    let Some(provider) = provider_of(principal).filter(|name| ctx.state.identity_provider(name).is_some()) else {
        return;
    };
    let key = principal.lowercase();
    let now = ctx.now;
    if ctx.state.signals_table().contains(&key) || ensure_capacity(ctx, Some(provider)).is_ok() {
        let row = row_of(ctx.state, &key);
        put_row(ctx, key, Signals { sessions_revoked_at: Some(latest(row.sessions_revoked_at, now)), ..row });
    } else {
        revoke_all_sessions(ctx, provider, now);
    }
}

/// Accepts an identifier again, but only for authentications from the current second on.
pub(super) fn reactivate(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName, identifier: &str) {
    let Some(key) = Signals::key(provider, identifier) else { return };
    let mut row = row_of(ctx.state, &key);
    if std::mem::take(&mut row.is_deactivated) {
        let revoked = event_moment(ctx.now.wall.before(Millis::from_secs(1)), ctx.now);
        row.sessions_revoked_at = Some(latest(row.sessions_revoked_at, revoked));
        put_row(ctx, key, row);
    }
}

/// Makes room for more rows of an identity provider's users, or of the other principals, by removing the oldest that
/// are not needed. Changes nothing if it fails, so call it as a handler's last check.
pub(super) fn ensure_capacity(
    ctx: &mut ApplyContext<'_>,
    provider: Option<&IdentityProviderName>,
) -> Result<(), Refusal> {
    let count = ctx.state.indexes().scim.signal_counts.get(&provider.cloned()).copied().unwrap_or_default();
    if count < ROWS_MAX {
        return Ok(());
    }
    let oldest = ctx.state.removable_signals(|key, _| provider_of(key) == provider);
    if oldest.is_empty() {
        let message = format!(
            "{ROWS_MAX} identifiers already have a risk level, a device status or a deactivation: lower the \
             levels that `chancery security risk list` shows, or delete deactivated users"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    remove_rows(ctx, &oldest);
    Ok(())
}

impl State {
    /// Returns the combined signals that apply to a credential, including the effects of automated responses.
    #[must_use]
    pub fn signals_of(&self, principal: &Principal, authentication: &Authentication) -> Signals {
        // If the clocks were set back past the authentication, its revocation must not move back with them.
        let is_in_future = authentication.authenticated_at > Some(self.time().after(SECURITY_EVENT_SKEW_MAX));
        let now = if is_in_future { Moment { wall: Time::NEVER, ..self.now() } } else { self.now() };
        let get = |key: &Principal| self.signals_table().get(key).map(|row| row.at(now));
        let stored = match self.signals_table().first() {
            Some(_) => Signals::lookup(principal, authentication, get),
            None => Signals::default(),
        };
        self.with_responses(principal, stored)
    }

    /// Returns all rows of signals, in order of their keys.
    pub fn signals(&self) -> impl Iterator<Item = (&Principal, &Signals<Moment>)> {
        self.signals_table().iter()
    }

    /// Returns one page of the rows of signals.
    #[must_use]
    pub fn signals_after(&self, after: Option<&Principal>, size: usize) -> Page<(&Principal, Signals), Principal> {
        let rows = self.signals_table().range(range_after(after));
        page(rows.map(|(key, row)| (key, row.at(self.now()))), size, |(key, _)| (*key).clone())
    }

    /// Returns the signals stored under a principal's own name.
    #[must_use]
    pub fn stored_signals(&self, principal: &Principal) -> Signals {
        row_of(self, &principal.lowercase()).at(self.now())
    }

    /// Whether [`SignalCommand::Prune`] would remove a row. Reads the whole table.
    #[must_use]
    pub fn signals_due(&self) -> bool {
        !self.expired_signals().is_empty()
    }

    fn expired_signals(&self) -> Vec<Principal> {
        self.removable_signals(|_, row| self.has_expired(row))
    }

    fn has_expired(&self, row: &Signals<Moment>) -> bool {
        row.updated.after(SECURITY_EVENT_SKEW_MAX).at_least(SIGNAL_RETENTION).has_passed(self.now())
    }

    /// Returns the oldest of the rows that `select` accepts and that can be removed without restoring any access.
    /// [`remove_rows`] keeps their session revocations.
    fn removable_signals(&self, select: impl Fn(&Principal, &Signals<Moment>) -> bool) -> Vec<Principal> {
        let raised = self.signals().filter(|(key, row)| row.risk != RiskLevel::Low && provider_of(key).is_some());
        let oldest_raised = raised.map(|(_, row)| row.risk_revision).min();
        let granted = std::cell::LazyCell::new(|| self.granted_users());
        let jwts = self.login_role_table().iter().filter_map(|(_, row)| row.settings.jwt());
        let long_lived: BTreeSet<_> =
            jwts.filter(|jwt| jwt.conditions.allows_long_lived).map(|jwt| &jwt.provider).collect();
        let is_needed = |key: &Principal, row: &Signals<Moment>| match key {
            Principal::IdentityProvider(_) => true,
            _ if row.risk != RiskLevel::Low || row.device_compliant.is_some() => true,
            Principal::User(_) if oldest_raised.is_some_and(|raised| raised < row.risk_override) => true,
            // Applied to all users, the revocation would end every long-lived token, and nothing replaces those.
            Principal::User(user) if row.sessions_revoked_at.is_some() && long_lived.contains(user.provider()) => true,
            // A deleted user stays deactivated while a grant would give the name access again.
            Principal::User(user) if row.is_deactivated => {
                !self.has_expired(row)
                    || self.scim_users_known_as(user.provider(), user.name()).next().is_some()
                    || granted.contains(key)
            }
            _ => false,
        };
        let mut rows: Vec<_> = self.signals().filter(|&(key, row)| select(key, row) && !is_needed(key, row)).collect();
        rows.sort_by_key(|(_, row)| row.updated.running);
        rows.into_iter().take(REMOVED_PER_ENTRY).map(|(key, _)| key.clone()).collect()
    }

    /// Returns the keys of the users that a role binding or a group names.
    pub(super) fn granted_users(&self) -> BTreeSet<Principal> {
        let members =
            self.group_table().iter().flat_map(|(_, group)| &group.members).filter_map(|member| match member {
                Member::Principal(principal) => Some(principal),
                _ => None,
            });
        let bound = self.binding_table().iter().map(|(binding, _)| &binding.principal);
        bound.chain(members).filter(|principal| provider_of(principal).is_some()).map(Principal::lowercase).collect()
    }
}

fn receive(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName, event: &SecurityEvent) -> HandlerResult {
    if !ctx.state.identity_provider_table().contains(provider) {
        return Err(Refusal::not_found(ResourceKind::IdentityProvider, provider));
    }
    if event.subjects.iter().any(|key| provider_of(key) != Some(provider)) {
        return refuse(Reason::PermissionDenied, "an event can affect only the users of its identity provider");
    }
    ctx.audit_text("event", &event.kind);
    ctx.audit_text("event_id", &event.id);
    ctx.audit_text("event_time", &event.time.to_rfc3339());
    if !event.subjects.is_empty() {
        ctx.audit_text("subject", &event.subjects.iter().map(Principal::to_string).collect::<Vec<_>>().join(" "));
    }
    // Running time starts at the date of `init`, and keeps clocks that are ahead from making every event look old.
    let is_old = event.time.after(SIGNAL_RETENTION) < ctx.now.wall.min(Time(ctx.now.running.0));
    let result = match event.change {
        None => "ignored",
        // The row of a newer event may have expired. Revocations are exempt, because their order does not matter.
        Some(change) if change != SignalChange::RevokeSessions && is_old => "outdated",
        Some(change) => apply_event(ctx, provider, event, change)?,
    };
    ctx.audit_text("result", result);
    Ok(Reply::Done)
}

/// Applies an event to the rows of its subjects, and returns the result for the audit record.
fn apply_event(
    ctx: &mut ApplyContext<'_>,
    provider: &IdentityProviderName,
    event: &SecurityEvent,
    change: SignalChange,
) -> Result<&'static str, Refusal> {
    let moment = event_moment(event.time, ctx.now);
    let time = moment.time(ctx.now);
    let needs_room = event.subjects.iter().any(|key| !ctx.state.signals_table().contains(key));
    if needs_room && let Err(refusal) = ensure_capacity(ctx, Some(provider)) {
        if change != SignalChange::RevokeSessions {
            return Err(refusal);
        }
        revoke_all_sessions(ctx, provider, moment);
        revoke_logins(ctx, &event.subjects, event.time);
        return Ok("applied_to_all_users");
    }
    let id = crypto::hash::sha256(event.id.as_bytes()).first_chunk().copied().map_or(0, u64::from_be_bytes);
    let mut changed = BTreeSet::new();
    // A restore may have brought back a key that the identity provider had withdrawn, so its events can only restrict
    // access.
    let is_quarantined = ctx.state.is_provider_quarantined(provider);
    for key in &event.subjects {
        let mut row = row_of(ctx.state, key);
        let old = row.at(ctx.now);
        match change {
            _ if old.recent_events.contains(&id) => continue,
            SignalChange::DeviceCompliant(true) if is_quarantined => continue,
            SignalChange::Risk(risk) if is_quarantined && risk < old.risk => continue,
            SignalChange::RevokeSessions if old.sessions_revoked_at.map(whole_seconds) <= Some(time) => {
                row.sessions_revoked_at = Some(latest(row.sessions_revoked_at, moment));
            }
            SignalChange::DeviceCompliant(is_compliant) if old.device_changed_at <= time => {
                row.device_compliant = Some(is_compliant);
                row.device_changed_at = moment;
            }
            SignalChange::Risk(risk) if old.risk_changed_at <= time => {
                row.risk = risk;
                row.risk_changed_at = moment;
                row.risk_revision = ctx.revision;
                row.raised_by = None;
            }
            _ => continue,
        }
        row.recent_events.insert(0, id);
        row.recent_events.truncate(RECENT_EVENTS_MAX);
        if changed.is_empty() {
            ctx.audit_changes(&values(&old), &values(&row.at(ctx.now)));
        }
        put_row(ctx, key.clone(), row);
        changed.insert(key.clone());
    }
    if changed.is_empty() {
        return Ok("outdated");
    }
    if change == SignalChange::RevokeSessions {
        revoke_logins(ctx, &changed, event.time);
    }
    ctx.bump_global_revision();
    Ok("applied")
}

fn set_risk(ctx: &mut ApplyContext<'_>, principal: &Principal, risk: RiskLevel) -> HandlerResult {
    match principal {
        Principal::User(user) if !ctx.state.identity_provider_table().contains(user.provider()) => {
            return Err(Refusal::not_found(ResourceKind::IdentityProvider, user.provider()));
        }
        Principal::Operator(name) if !ctx.state.operator_table().contains(name) => {
            return Err(Refusal::not_found(ResourceKind::Operator, name));
        }
        // With a policy on risk, one admin could otherwise lock out the others without the limits on suspensions.
        Principal::Operator(name)
            if risk != RiskLevel::Low && ctx.state.approval_rules().is_some() && ctx.state.is_admin(name) =>
        {
            let message = format!(
                "the risk level of a break-glass admin cannot be raised while approval rules exist: run \
                 `chancery auth operator suspend {name}` instead"
            );
            return refuse(Reason::PreconditionFailed, message);
        }
        Principal::Agent(name) if !ctx.state.agent_table().contains(name) => {
            return Err(Refusal::not_found(ResourceKind::Agent, name));
        }
        Principal::Workload(id) if risk != RiskLevel::Low && ctx.state.trust_domain() == Some(id.trust_domain()) => {
            if let Some(name) = id.namespace_in_path().filter(|name| ctx.state.namespace(name).is_none()) {
                return Err(Refusal::not_found(ResourceKind::Namespace, &name));
            }
        }
        Principal::User(_) | Principal::Operator(_) | Principal::Agent(_) | Principal::Workload(_) => {}
        _ => {
            let message = format!("`{principal}` has no risk level: name an operator, user, workload or agent");
            return refuse(Reason::InvalidArgument, message);
        }
    }
    let key = principal.lowercase();
    if !ctx.state.signals_table().contains(&key) {
        ensure_capacity(ctx, provider_of(&key))?;
    }
    let old = row_of(ctx.state, &key);
    let row = Signals {
        risk,
        raised_by: (risk != RiskLevel::Low).then(|| ctx.actor.clone()),
        risk_revision: ctx.revision,
        risk_override: if provider_of(&key).is_some() { ctx.revision } else { Revision::NONE },
        risk_changed_at: latest(Some(old.risk_changed_at), event_moment(whole_seconds(ctx.now.wall), ctx.now)),
        ..old.clone()
    };
    ctx.audit_changes(&values(&old.at(ctx.now)), &values(&row.at(ctx.now)));
    put_row(ctx, key, row);
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Revokes the logins and tokens that match one of `keys` and come from an authentication at or before `time`.
/// A token has the same principal and claims as the login that created it.
fn revoke_logins(ctx: &mut ApplyContext<'_>, keys: &BTreeSet<Principal>, time: Time) {
    let count = access_tokens::revoke_where(ctx, |_, grant| {
        let Principal::User(user) = &grant.principal else { return false };
        grant.authentication.authenticated_at <= Some(time)
            && Signals::keys(user, &grant.authentication).iter().any(|key| keys.contains(key))
    });
    ctx.audit_nonzero("revoked_tokens", count);
}

fn revoke_all_sessions(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName, time: Moment) {
    let key = Principal::IdentityProvider(provider.clone());
    let row = row_of(ctx.state, &key);
    put_row(ctx, key, Signals { sessions_revoked_at: Some(latest(row.sessions_revoked_at, time)), ..row });
    ctx.bump_global_revision();
}

fn remove_rows(ctx: &mut ApplyContext<'_>, keys: &[Principal]) {
    for key in keys {
        if let Some((provider, time)) = provider_of(key).zip(row_of(ctx.state, key).sessions_revoked_at) {
            revoke_all_sessions(ctx, provider, time);
        }
        ctx.state.remove_signals(key);
    }
    ctx.audit_count("pruned_signals", keys.len() as u64);
}

fn row_of(state: &State, key: &Principal) -> Signals<Moment> {
    state.signals_table().get(key).cloned().unwrap_or_default()
}

fn put_row(ctx: &mut ApplyContext<'_>, key: Principal, row: Signals<Moment>) {
    ctx.state.put_signals(key, Signals { updated: ctx.now, ..row });
}

/// Returns the moment of an event that is dated `time`, and is received at `now`. Running time limits it to the second
/// of receipt, unless the date is only slightly later.
fn event_moment(time: Time, now: Moment) -> Moment {
    let received = whole_seconds(now.wall);
    let limit = if time > now.wall.after(SECURITY_EVENT_SKEW_MAX) { received } else { time.max(received) };
    Moment { wall: time, running: now.until(limit).running() }
}

/// Returns a moment that never appears earlier than either.
fn latest(old: Option<Moment>, new: Moment) -> Moment {
    old.map_or(new, |old| Moment { wall: old.wall.max(new.wall), running: old.running.max(new.running) })
}

/// Rounds down to the resolution of event timestamps, so that an event later in the same second does not look older.
const fn whole_seconds(time: Time) -> Time {
    Time(Millis::from_secs(time.as_unix_seconds()).0)
}

fn values(row: &Signals) -> Values {
    Values::new()
        .text("risk", row.risk.as_str())
        .list("device_compliant", row.device_compliant)
        .list("sessions_revoked_at", row.sessions_revoked_at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_never_loses_a_revocation() {
        let mut state = State::new();
        let provider = IdentityProviderName::parse("corp").expect("valid name");
        let key = |name: &str| Signals::key(&provider, name).expect("valid name");
        let mut ctx = ApplyContext {
            state: &mut state,
            actor: &Principal::IdentityProvider(provider.clone()),
            requester: &Principal::IdentityProvider(provider.clone()),
            now: Moment::start(Time(9_000)),
            revision: Revision(1),
            effects: Vec::new(),
            detail: audit::Detail::new(),
        };
        let revoke = SignalChange::RevokeSessions;
        let raise = SignalChange::Risk(RiskLevel::High);
        for (name, time, change, expected, revoked_at) in [
            ("a", 1_000, revoke, Ok("applied"), Some(1_000)),
            ("b", 2_000, raise, Ok("applied"), None),
            ("c", 3_000, raise, Ok("applied"), None),
            // Takes the place of `a`, whose revocation then applies to everyone.
            ("d", 4_000, raise, Ok("applied"), Some(1_000)),
            ("e", 5_000, raise, Err(Reason::LimitExceeded), Some(1_000)),
            ("f", 6_000, revoke, Ok("applied_to_all_users"), Some(6_000)),
        ] {
            let id = name.to_owned();
            let kind = String::new();
            let subjects = [key(name)].into();
            let event = SecurityEvent { id, kind, time: Time(time), subjects, change: Some(change) };
            let result = apply_event(&mut ctx, &provider, &event, change).map_err(|refusal| refusal.reason);
            let get = |key: &Principal| ctx.state.signals_table().get(key).map(|row| row.at(ctx.now));
            let signals = Signals::lookup(&key(name), &Authentication::default(), get);
            assert_eq!((result, signals.sessions_revoked_at), (expected, revoked_at.map(Time)), "{name}");
        }
    }
}
