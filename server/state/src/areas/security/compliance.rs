//! Stores compliance exceptions and the status of each check, and raises a finding when a check starts failing.
//!
//! The leader runs the checks, so `apply` does not depend on which checks a build has.

use std::collections::BTreeMap;

use types::detection::Alert;
use types::{Action, CheckName, ExceptionName, Reason, Refusal, ResourceKind};

use super::detection::authored;
use super::{findings, merging};
use crate::areas::checks::{self, CLOCK_SLACK};
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{ALERT_TEXT_BYTES_MAX, EXCEPTION_DURATION_MAX, EXCEPTION_RETENTION, EXCEPTIONS_MAX};
use crate::model::{Authored, CheckStatus, ComplianceCommand, ComplianceException, Reply};
use crate::store::State;

pub(crate) fn describe(command: &ComplianceCommand) -> Description<'_> {
    let target = |name: &ExceptionName| Target::named(format!("exceptions/{name}"));
    let by_leader = |action, resource: &str| {
        Description::new(action, Target::named(resource.to_owned()), Actor::AnyNode, Impact::NONE)
    };
    match command {
        ComplianceCommand::CreateException { name, .. } => {
            Description::new(Action::CreateException, target(name), Actor::Caller, Impact::GROWS)
        }
        ComplianceCommand::DeleteException(name) => {
            Description::new(Action::DeleteException, target(name), Actor::Caller, Impact::NONE)
        }
        ComplianceCommand::PruneExceptions => by_leader(Action::PruneExceptions, "exceptions"),
        ComplianceCommand::RecordStatuses(_) => by_leader(Action::RecordCheckStatuses, "checks"),
        // It uses the audit action of other findings, so that sinks deliver it as a finding.
        ComplianceCommand::ReportFailure { .. } => by_leader(Action::ReportAlert, "findings"),
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ComplianceCommand) -> HandlerResult {
    match command {
        ComplianceCommand::CreateException { name, exception } => create_exception(ctx, name, exception),
        ComplianceCommand::DeleteException(name) => delete_exception(ctx, name),
        ComplianceCommand::PruneExceptions => prune_exceptions(ctx),
        ComplianceCommand::RecordStatuses(statuses) => record_statuses(ctx, statuses),
        ComplianceCommand::ReportFailure { check, alert } => report_failure(ctx, check, alert),
    }
}

impl State {
    /// Returns a compliance exception, which may have expired.
    #[must_use]
    pub fn exception(&self, name: &ExceptionName) -> Option<&Authored<ComplianceException>> {
        self.exception_table().get(name)
    }

    /// Returns the compliance exceptions, ordered by name. Those that expired stay until they are pruned.
    pub fn exceptions(&self) -> impl Iterator<Item = (&ExceptionName, &Authored<ComplianceException>)> {
        self.exception_table().iter()
    }

    /// Returns whether [`ComplianceCommand::PruneExceptions`] would remove anything.
    #[must_use]
    pub fn exceptions_prune_due(&self) -> bool {
        old_exceptions(self).next().is_some()
    }

    /// Returns the recorded status of each check, ordered by check.
    pub fn check_statuses(&self) -> impl Iterator<Item = (&CheckName, &CheckStatus)> {
        self.check_status_table().iter()
    }

    /// Returns whether an unexcepted failure of the check would raise a finding. A check's first status is its
    /// baseline, and raises none.
    #[must_use]
    pub fn is_new_failure(&self, check: &CheckName) -> bool {
        self.check_status_table().get(check).is_some_and(|status| *status != CheckStatus::Fail)
    }

    /// Returns whether [`ComplianceCommand::RecordStatuses`] would change anything.
    #[must_use]
    pub fn check_statuses_differ(&self, statuses: &BTreeMap<CheckName, CheckStatus>) -> bool {
        !status_changes(self, statuses).is_empty()
    }
}

fn create_exception(ctx: &mut ApplyContext<'_>, name: &ExceptionName, new: &ComplianceException) -> HandlerResult {
    let resource = new.resource.as_ref().map(|resource| ("resource", resource));
    for (field, text) in [("owner", &new.owner), ("reason", &new.reason)].into_iter().chain(resource) {
        if text.trim().is_empty() || text.len() > ALERT_TEXT_BYTES_MAX || text.contains(char::is_control) {
            let message = format!("an exception's {field} must be one line of 1 to {ALERT_TEXT_BYTES_MAX} bytes");
            return refuse(Reason::InvalidArgument, message);
        }
    }
    let latest = ctx.now.wall.after(EXCEPTION_DURATION_MAX).after(CLOCK_SLACK);
    if new.expires <= ctx.now.wall || new.expires > latest {
        let message = format!("an exception must expire within {EXCEPTION_DURATION_MAX}: choose another duration");
        return refuse(Reason::InvalidArgument, message);
    }
    match ctx.state.exception(name) {
        None => checks::capacity("exceptions", ctx.state.exception_table().len(), EXCEPTIONS_MAX)?,
        Some(old) if old.expires().has_passed(ctx.now) => {}
        Some(_) => {
            let message = format!("exception `{name}` already exists: delete it or choose another name");
            return refuse(Reason::AlreadyExists, message);
        }
    }
    ctx.audit_changes(&Values::new(), &exception_values(new));
    let row = authored(ctx, new.clone());
    ctx.state.put_exception(name.clone(), row);
    Ok(Reply::Done)
}

fn delete_exception(ctx: &mut ApplyContext<'_>, name: &ExceptionName) -> HandlerResult {
    let old = exception_values(
        &ctx.state.exception(name).ok_or_else(|| Refusal::not_found(ResourceKind::Exception, name))?.value,
    );
    ctx.audit_changes(&old, &Values::new());
    ctx.state.remove_exception(name);
    Ok(Reply::Done)
}

fn exception_values(exception: &ComplianceException) -> Values {
    Values::new()
        .text("check", exception.check.as_str())
        .text("resource", exception.resource.as_deref().unwrap_or_default())
        .text("owner", &exception.owner)
        .text("reason", &exception.reason)
        .text("expires", &exception.expires.to_rfc3339())
}

fn prune_exceptions(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let names: Vec<ExceptionName> = old_exceptions(ctx.state).cloned().collect();
    if names.is_empty() {
        return refuse(Reason::NotDue, "no exception is due for removal");
    }
    ctx.audit_count("exceptions_removed", names.len() as u64);
    for name in &names {
        ctx.state.remove_exception(name);
    }
    Ok(Reply::Done)
}

fn old_exceptions(state: &State) -> impl Iterator<Item = &ExceptionName> {
    let is_old =
        |row: &Authored<ComplianceException>| row.expires().then_at_least(EXCEPTION_RETENTION).has_passed(state.now());
    state.exceptions().filter_map(move |(name, row)| is_old(row).then_some(name))
}

fn record_statuses(ctx: &mut ApplyContext<'_>, statuses: &BTreeMap<CheckName, CheckStatus>) -> HandlerResult {
    let changes = status_changes(ctx.state, statuses);
    if changes.is_empty() {
        // A conflict leaves no audit record.
        return refuse(Reason::Conflict, "no check has changed its status");
    }
    for (detail, status) in [
        ("passed", CheckStatus::Pass),
        ("failed", CheckStatus::Fail),
        ("excepted", CheckStatus::Excepted),
        ("not_assessed", CheckStatus::NotAssessed),
    ] {
        let checks = changes.iter().filter(|(_, new)| *new == Some(status)).map(|(check, _)| check.as_str());
        ctx.audit_long_text(&[detail], &checks.collect::<Vec<_>>().join(" "));
    }
    for (check, status) in changes {
        if let Some(status) = status {
            ctx.state.put_check_status(check, status);
        } else {
            ctx.state.remove_check_status(&check);
        }
    }
    Ok(Reply::Done)
}

/// Returns the rows that `RecordStatuses` writes, with `None` for those that it removes.
fn status_changes(state: &State, statuses: &BTreeMap<CheckName, CheckStatus>) -> Vec<(CheckName, Option<CheckStatus>)> {
    let changed = statuses.iter().filter(|(check, status)| {
        let needs_finding = **status == CheckStatus::Fail && state.is_new_failure(check);
        state.check_status_table().get(*check) != Some(*status) && !needs_finding
    });
    let removed = state.check_statuses().filter(|(check, _)| !statuses.contains_key(*check));
    let changed = changed.map(|(check, status)| (check.clone(), Some(*status)));
    changed.chain(removed.map(|(check, _)| (check.clone(), None))).collect()
}

fn report_failure(ctx: &mut ApplyContext<'_>, check: &CheckName, alert: &Alert) -> HandlerResult {
    if !ctx.state.is_new_failure(check) {
        return refuse(Reason::Conflict, "the failure is already recorded, or the check has no baseline");
    }
    let change = merging::plan_failure(ctx.state, alert, ctx.now);
    let reply = findings::store(ctx, change)?;
    ctx.state.put_check_status(check.clone(), CheckStatus::Fail);
    Ok(reply)
}
