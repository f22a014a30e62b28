//! Starts, confirms, expires and undoes automated responses (`docs/spec/detection.md` §5).
//!
//! `response_plan` decides what a response consists of, and `containment` tells the enforcement points about it.

use types::credential::CredentialType;
use types::detection::ResponseStep;
use types::{Action, Moment, Reason, Refusal, ResourceKind, TokenId};

use super::response_plan::Planner;
use crate::areas::access::access_tokens;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::ALERT_TEXT_BYTES_MAX;
use crate::model::{FindingId, Reply, Response, ResponseCommand, ResponseState};
use crate::store::State;

pub(crate) fn describe(command: &ResponseCommand) -> Description<'_> {
    let (action, id, actor, impact) = match command {
        ResponseCommand::Start(id) => (Action::StartResponse, id, Actor::AnyNode, Impact::REVOKES),
        ResponseCommand::Confirm(id) => (Action::ConfirmResponse, id, Actor::AnyNode, Impact::NONE),
        ResponseCommand::Expire(id) => (Action::ExpireResponse, id, Actor::AnyNode, Impact::NONE),
        ResponseCommand::Undo { id, .. } => (Action::UndoResponse, id, Actor::Caller, Impact::NONE),
    };
    Description::new(action, Target::named(format!("responses/{id}")), actor, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ResponseCommand) -> HandlerResult {
    let (id, row) = match command {
        ResponseCommand::Start(id) => (*id, start(ctx, *id)?),
        ResponseCommand::Confirm(id) => (*id, confirm(ctx, *id)?),
        ResponseCommand::Expire(id) => (*id, expire(ctx, *id)?),
        ResponseCommand::Undo { id, reason } => (*id, undo(ctx, *id, reason)?),
    };
    audit_response(ctx, id, &row);
    Ok(Reply::Done)
}

/// Undoes the active responses of the rules that are no longer enforced.
pub(crate) fn end_unenforced(ctx: &mut ApplyContext<'_>) {
    let enforced = ctx.state.security_settings().enforced_rules;
    let is_unenforced = |id| ctx.state.finding(id).is_some_and(|finding| !enforced.contains(&finding.rule));
    let active: Vec<FindingId> =
        ctx.state.active_responses().map(|(id, _)| id).filter(|id| is_unenforced(*id)).collect();
    undo_all(ctx, &active, "enforcement was turned off");
}

/// Undoes the responses to these findings that are still in effect.
pub(crate) fn undo_all(ctx: &mut ApplyContext<'_>, ids: &[FindingId], reason: &str) {
    let count = ids.iter().filter(|id| undo(ctx, **id, reason).is_ok()).count();
    ctx.audit_nonzero("undone_responses", count as u64);
}

impl State {
    /// Returns the response to a finding.
    #[must_use]
    pub fn response(&self, id: FindingId) -> Option<&Response> {
        self.response_table().get(&id)
    }

    /// Returns all responses, oldest finding first.
    pub fn responses(&self) -> impl DoubleEndedIterator<Item = (&FindingId, &Response)> {
        self.response_table().iter()
    }

    /// Returns the active responses, ordered by subject.
    pub fn active_responses(&self) -> impl Iterator<Item = (FindingId, &Response)> {
        let ids = self.indexes().active_responses.values().flatten();
        ids.filter_map(|id| Some((*id, self.response(*id)?)))
    }

    /// Returns the `Expire` and `Start` commands that are due at `now`. Reads all findings. Applying
    /// one command can change the others, for example by filling the cap.
    #[must_use]
    pub fn responses_due(&self, now: Moment) -> Vec<ResponseCommand> {
        let planner = Planner::new(self, now);
        let expired = self.active_responses().filter(|(_, row)| row.expires.has_passed(now));
        let started = self.finding_table().iter().filter(|(id, finding)| planner.next(**id, finding).is_some());
        let expired = expired.map(|(id, _)| ResponseCommand::Expire(id));
        expired.chain(started.map(|(id, _)| ResponseCommand::Start(*id))).collect()
    }

    /// Whether `Start` would change the response to a finding at `now`.
    #[must_use]
    pub fn needs_response(&self, id: FindingId, now: Moment) -> bool {
        self.finding(id).is_some_and(|finding| Planner::new(self, now).next(id, finding).is_some())
    }

    /// Whether the findings, the responses or their settings differ from those in `older`.
    #[must_use]
    pub fn response_inputs_changed(&self, older: &Self) -> bool {
        self.finding_table().sum() != older.finding_table().sum()
            || self.response_table().sum() != older.response_table().sum()
            || self.security_settings_table().sum() != older.security_settings_table().sum()
    }

    /// Returns the responses that are new or have another state than in `older`.
    pub fn response_transitions<'a>(&'a self, older: &'a Self) -> impl Iterator<Item = &'a Response> {
        let changes = self.response_table().changes_since(older.response_table());
        changes.filter_map(|(_, old, new)| new.filter(|new| old.is_none_or(|old| old.state != new.state)))
    }
}

fn start(ctx: &mut ApplyContext<'_>, id: FindingId) -> Result<Response, Refusal> {
    let finding = ctx.state.finding_table().get(&id).ok_or_else(|| Refusal::not_found(ResourceKind::Finding, &id))?;
    let Some(row) = Planner::new(ctx.state, ctx.now).next(id, finding) else {
        return refuse(Reason::NotDue, "the finding needs no new or wider response");
    };
    let row = Response { revision: ctx.revision, ..row };
    let had_steps = active_row(ctx.state, id).map(|old| old.steps).unwrap_or_default();
    let adds = |step| row.is_active() && row.steps.contains(&step) && !had_steps.contains(&step);
    // Only these steps change what a node decides (invariant 5). An agent's evidence alone leads to neither, so an
    // agent cannot make other changes conflict.
    if adds(ResponseStep::Revoke) || adds(ResponseStep::Quarantine) {
        ctx.bump_global_revision();
    }
    if adds(ResponseStep::Revoke)
        && let Some((CredentialType::Token | CredentialType::Login, token)) = CredentialType::split(&row.credential)
        && let Some(token) = TokenId::from_hex(token)
    {
        let tokens = access_tokens::with_descendants(ctx.state, token);
        let count = access_tokens::revoke(ctx, tokens);
        ctx.audit_count("revoked_tokens", count);
    }
    ctx.state.put_response(id, row.clone());
    Ok(row)
}

fn confirm(ctx: &mut ApplyContext<'_>, id: FindingId) -> Result<Response, Refusal> {
    let Some(row) = active_row(ctx.state, id).filter(|row| row.effective.is_none()) else {
        return refuse(Reason::NotDue, "the response is not waiting for confirmation");
    };
    let row = Response { effective: Some(ctx.now.wall), ..row };
    ctx.state.put_response(id, row.clone());
    Ok(row)
}

fn expire(ctx: &mut ApplyContext<'_>, id: FindingId) -> Result<Response, Refusal> {
    let at = ctx.now;
    match active_row(ctx.state, id) {
        Some(row) if row.expires.has_passed(at) => Ok(end(ctx, id, row, ResponseState::Expired { at })),
        _ => refuse(Reason::NotDue, "the response is not due to expire"),
    }
}

fn undo(ctx: &mut ApplyContext<'_>, id: FindingId, reason: &str) -> Result<Response, Refusal> {
    if reason.len() > ALERT_TEXT_BYTES_MAX || reason.chars().any(char::is_control) {
        let message = format!("the reason must be a single line of at most {ALERT_TEXT_BYTES_MAX} bytes");
        return refuse(Reason::InvalidArgument, message);
    }
    let row = ctx.state.response(id).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::Response, &id))?;
    if !row.is_active() && row.revoked_credential().is_none() {
        let message = format!("`responses/{id}` is not in effect: its state is `{}`", row.state.as_str());
        return refuse(Reason::PreconditionFailed, message);
    }
    let state = ResponseState::Undone { at: ctx.now.wall, actor: ctx.actor.clone(), reason: reason.to_owned() };
    Ok(end(ctx, id, row, state))
}

fn active_row(state: &State, id: FindingId) -> Option<Response> {
    state.response(id).filter(|row| row.is_active()).cloned()
}

fn end(ctx: &mut ApplyContext<'_>, id: FindingId, row: Response, state: ResponseState) -> Response {
    let row = Response { state, revision: ctx.revision, ..row };
    ctx.state.put_response(id, row.clone());
    row
}

fn audit_response(ctx: &mut ApplyContext<'_>, id: FindingId, row: &Response) {
    ctx.audit_text("finding", &format!("findings/{id}"));
    if let Some(severity) = ctx.state.finding(id).map(|finding| finding.severity) {
        ctx.audit_text("severity", severity.as_str());
    }
    ctx.audit_text("subject", &row.subject.to_string());
    ctx.audit_text("steps", &row.steps.iter().map(|step| step.as_str()).collect::<Vec<_>>().join(" "));
    ctx.audit_text("state", row.state.as_str());
    ctx.audit_text("expires", &row.expires.time(ctx.now).to_rfc3339());
    if let Some(agents) = &row.agents {
        let proxies = row.proxies.iter().map(|(agent, namespace)| format!("{agent}/namespaces/{namespace}"));
        ctx.audit_text("agents", &agents.iter().map(ToString::to_string).chain(proxies).collect::<Vec<_>>().join(" "));
    }
    if !row.credential.is_empty() {
        ctx.audit_text("revoked_credential", &row.credential);
    }
    if !row.state.reason().is_empty() {
        ctx.audit_text("reason", row.state.reason());
    }
}
