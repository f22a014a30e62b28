//! The posture that agents report. A row exists only while the enrollment that reported it does.

use types::{Action, AgentName, Posture, PostureReport, Reason};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::model::{PostureCommand, Reply};
use crate::store::State;

pub(crate) fn describe(command: &PostureCommand) -> Description<'_> {
    let (agent, impact) = match command {
        PostureCommand::Change { agent, .. } => (agent, Impact::REVOKES),
        PostureCommand::Refresh { agent } => (agent, Impact::NONE),
    };
    let target = Target::named(format!("agents/{agent}"));
    Description::new(Action::ReportPosture, target, Actor::Agent(agent), impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &PostureCommand) -> HandlerResult {
    let (PostureCommand::Change { agent, .. } | PostureCommand::Refresh { agent }) = command;
    if ctx.state.agent(agent).is_none_or(|row| row.revoked.is_some() || row.expires.has_passed(ctx.now)) {
        return refuse(Reason::CredentialRejected, format!("agent `{agent}` is revoked or its enrollment has expired"));
    }
    let old = ctx.state.posture(agent).map(|report| report.posture);
    let posture = match (command, old) {
        (PostureCommand::Change { posture, .. }, old) => {
            posture.check()?;
            ctx.audit_changes(&old.as_ref().map(values).unwrap_or_default(), &values(posture));
            // The global revision stays, or any agent could make every pending change in the cluster start over.
            posture.clone()
        }
        (PostureCommand::Refresh { .. }, Some(old)) => old,
        (PostureCommand::Refresh { .. }, None) => {
            return refuse(Reason::PreconditionFailed, format!("agent `{agent}` has no posture: report it again"));
        }
    };
    ctx.state.put_posture(agent.clone(), PostureReport { posture, reported_at: ctx.now });
    Ok(Reply::Done)
}

impl State {
    /// Returns the last posture that an agent reported, however old it is.
    #[must_use]
    pub fn posture(&self, agent: &AgentName) -> Option<PostureReport> {
        self.posture_table().get(agent).map(|row| row.at(self.now()))
    }
}

fn values(posture: &Posture) -> Values {
    let Posture { os, os_version, kernel_version, disk_encrypted, secure_boot } = posture;
    Values::new()
        .text("os", os)
        .text("os_version", os_version)
        .text("kernel_version", kernel_version)
        .flag("disk_encrypted", *disk_encrypted)
        .flag("secure_boot", *secure_boot)
}
