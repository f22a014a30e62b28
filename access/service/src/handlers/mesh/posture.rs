//! `ReportPosture`: stores the state of the calling agent's host.

use kernel::common::clock;
use kernel::pipeline::agent_calls::calling_agent;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use proto::access::v1 as wire;
use state::{Command, PostureCommand, State};
use types::{Millis, Posture, PostureReport, Refusal};

use crate::AccessFeature;
use crate::limits::{POSTURE_CHANGE_INTERVAL_MIN, POSTURE_REFRESH_INTERVAL_MIN};

impl Mutation<AccessFeature> for wire::ReportPostureRequest {
    request_fields!();

    fn target(&self, caller: &Caller) -> Result<Target, Refusal> {
        calling_agent(caller).map(Target::Agent)
    }

    fn redundant_response(&self, state: &State, caller: &Caller) -> Option<wire::ReportPostureResponse> {
        let stored = state.posture(&calling_agent(caller).ok()?)?;
        let is_redundant = stored.posture == parse(self).ok()? && age(state, &stored) < POSTURE_REFRESH_INTERVAL_MIN;
        is_redundant.then_some(wire::ReportPostureResponse {})
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let agent = calling_agent(context.caller)?;
        let posture = parse(self)?;
        match context.state.posture(&agent) {
            Some(stored) if stored.posture == posture => Ok(Command::Posture(PostureCommand::Refresh { agent })),
            // A new posture makes the leader authorize every pending mutation again, so limit how often it changes.
            Some(stored) if age(context.state, &stored) < POSTURE_CHANGE_INTERVAL_MIN => {
                let message = format!("an agent's posture can change only once in {POSTURE_CHANGE_INTERVAL_MIN}");
                Err(Refusal::rate_limited(&message, POSTURE_CHANGE_INTERVAL_MIN.to_std()))
            }
            _ => Ok(Command::Posture(PostureCommand::Change { agent, posture })),
        }
    }
}

fn parse(request: &wire::ReportPostureRequest) -> Result<Posture, Refusal> {
    let proto::ca::v1::Posture { os, os_version, kernel_version, disk_encrypted, secure_boot } =
        request.posture.clone().ok_or_else(|| Refusal::invalid("`posture` is required"))?;
    let posture = Posture { os, os_version, kernel_version, disk_encrypted, secure_boot };
    posture.check().map(|()| posture)
}

fn age(state: &State, report: &PostureReport) -> Millis {
    clock::now(state).wall.since(report.reported_at)
}
