//! Creates, updates and resolves findings. `merging` decides what an alert changes, and `retention` bounds the table.

use std::collections::BTreeSet;

use types::detection::{Alert, ResponseStep, Verdict};
use types::{Action, Reason, Refusal, ResourceKind, RuleName};

use super::merging::{self, Change};
use super::{responses, retention};
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::ALERT_TEXT_BYTES_MAX;
use crate::model::{Finding, FindingCommand, FindingId, Reply, Resolution};
use crate::store::State;

pub(crate) fn describe(command: &FindingCommand) -> Description<'_> {
    let (action, resource, actor) = match command {
        // The engine takes the resource of an accepted alert from the reply.
        FindingCommand::Report(_) => (Action::ReportAlert, "findings".to_owned(), Actor::AnyNode),
        FindingCommand::Resolve { id, .. } => (Action::ResolveFinding, format!("findings/{id}"), Actor::Caller),
        FindingCommand::Prune => (Action::PruneFindings, "findings".to_owned(), Actor::AnyNode),
    };
    // The table is bounded, and filling the disk must not be a way to suppress findings.
    Description::new(action, Target::named(resource), actor, Impact::NONE)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &FindingCommand) -> HandlerResult {
    match command {
        FindingCommand::Report(alert) => report(ctx, alert),
        FindingCommand::Resolve { id, verdict, comment } => resolve(ctx, *id, *verdict, comment),
        FindingCommand::Prune => retention::prune(ctx),
    }
}

impl State {
    /// Returns a finding.
    #[must_use]
    pub fn finding(&self, id: FindingId) -> Option<&Finding> {
        self.finding_table().get(&id)
    }

    /// Returns all findings, oldest first.
    pub fn findings(&self) -> impl DoubleEndedIterator<Item = (&FindingId, &Finding)> {
        self.finding_table().iter()
    }

    /// Returns whether reporting the alert would create or change a finding. The leader does not propose other alerts.
    #[must_use]
    pub fn is_new_alert(&self, alert: &Alert) -> bool {
        match merging::plan(self, alert, self.now()) {
            Some(Change::Create(row)) => retention::make_room(self, &row).is_ok(),
            Some(Change::Update(..)) => true,
            None => false,
        }
    }

    /// Returns whether an alert of this rule with these steps can lead to a response.
    pub(super) fn is_enforced(&self, rule: &RuleName, steps: &BTreeSet<ResponseStep>) -> bool {
        !steps.is_empty() && self.security_settings().enforced_rules.contains(rule)
    }
}

fn report(ctx: &mut ApplyContext<'_>, alert: &Alert) -> HandlerResult {
    match merging::plan(ctx.state, alert, ctx.now) {
        Some(change) => store(ctx, change),
        // A conflict leaves no audit record.
        None => refuse(Reason::Conflict, "the alert adds nothing to the findings"),
    }
}

/// Writes a new or changed finding, and its audit details.
pub(super) fn store(ctx: &mut ApplyContext<'_>, change: Change) -> HandlerResult {
    let (id, row, change) = match change {
        Change::Create(row) => {
            if let Some(evicted) = retention::make_room(ctx.state, &row)? {
                retention::remove(ctx.state, evicted);
                ctx.audit_text("evicted", &format!("findings/{evicted}"));
            }
            (ctx.revision.0, row, "created")
        }
        Change::Update(id, row) => (id, row, "updated"),
    };
    audit(ctx, &row, change);
    ctx.state.put_finding(id, row);
    Ok(Reply::Finding(id))
}

fn resolve(ctx: &mut ApplyContext<'_>, id: FindingId, verdict: Verdict, comment: &str) -> HandlerResult {
    let mut row = ctx.state.finding(id).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::Finding, &id))?;
    if comment.len() > ALERT_TEXT_BYTES_MAX {
        return refuse(Reason::InvalidArgument, format!("a comment can be at most {ALERT_TEXT_BYTES_MAX} bytes"));
    }
    // A correction keeps the time at which a person first acted.
    let at = row.resolution.as_ref().map_or(ctx.now, |old| old.at);
    let resolution = Resolution { verdict, comment: comment.to_owned(), actor: ctx.actor.clone(), at };
    if let Some(old) = row.resolution.replace(resolution) {
        ctx.audit_text("old_verdict", old.verdict.as_str());
    }
    audit(ctx, &row, "resolved");
    ctx.state.put_finding(id, row);
    if verdict == Verdict::Benign {
        responses::undo_all(ctx, &[id], "the finding was resolved as benign");
    }
    Ok(Reply::Finding(id))
}

/// Copies the finding into the audit record, so that a sink can deliver it without reading the state.
fn audit(ctx: &mut ApplyContext<'_>, row: &Finding, change: &str) {
    let sources: Vec<String> = row.sources.keys().map(ToString::to_string).collect();
    let records: Vec<&str> = row.evidence.iter().map(|item| item.record.as_str()).collect();
    let sources = sources.join(" ");
    let records = records.join(" ");
    let resolution = row.resolution.as_ref();
    let keys: Vec<&str> = row.taken.iter().flat_map(|taken| taken.keys.keys()).map(String::as_str).collect();
    let keys = keys.join(" ");
    for (name, text) in [
        ("change", change),
        ("rule", row.rule.as_str()),
        ("title", row.title.as_str()),
        ("summary", row.summary.as_str()),
        ("severity", row.severity.as_str()),
        ("technique", row.technique.as_str()),
        ("subject", row.subject.as_str()),
        ("subject_credential", row.credential.as_str()),
        ("keys", keys.as_str()),
        ("sources", sources.as_str()),
        ("evidence", records.as_str()),
        ("drill", row.drill.as_ref().map_or("", |name| name.as_str())),
        ("verdict", resolution.map_or("", |resolution| resolution.verdict.as_str())),
        ("comment", resolution.map_or("", |resolution| resolution.comment.as_str())),
    ] {
        // Audit text cannot hold double quotes.
        ctx.audit_long_text(&[name], &text.replace('"', "'"));
    }
    if let Some(taken) = &row.taken {
        ctx.audit_count("taken", taken.items);
    }
    ctx.audit_count("alerts", row.alert_count);
    ctx.audit_count("first_event_ms", row.first_event.0);
    ctx.audit_count("last_event_ms", row.last_event.0);
    ctx.audit_count("created_ms", row.created.wall.0);
}
