//! `ResponseService`: lists automated responses, and ends one early.

use audit::Detail;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::time::timestamp;
use proto::security::v1 as wire;
use state::rows::{Finding, Response, ResponseState};
use state::{Command, FindingId, Reply, ResponseCommand, State};
use types::{NamespaceName, Refusal, ResourceKind};

use super::findings::{list, list_target, parse_id, source_name};
use crate::SecurityFeature;

impl Query<SecurityFeature> for wire::ListResponsesRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        list_target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListResponsesResponse, Detail), Refusal> {
        let reader = context.target.containing_namespace();
        let state = &context.state;
        let convert = |id, finding: &Finding| Some(to_wire(state, id, state.response(id)?, finding, reader));
        let (responses, next_page_token, detail) =
            list(context, &self.filter, "chancery.security.v1.Response", self.page_size, &self.page_token, convert)?;
        Ok((wire::ListResponsesResponse { responses, next_page_token }, detail))
    }
}

impl Mutation<SecurityFeature> for wire::UndoResponseRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_id(&self.name, "responses").map(|id| Target::Named(format!("responses/{id}")))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let id = parse_id(&self.name, "responses")?;
        Ok(ResponseCommand::Undo { id, reason: self.reason.clone() }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Response, Refusal> {
        let id = parse_id(&self.name, "responses")?;
        let rows = context.state.response(id).zip(context.state.finding(id));
        rows.map(|(row, finding)| to_wire(context.state, id, row, finding, None))
            .ok_or_else(|| Refusal::not_found(ResourceKind::Response, &id))
    }
}

/// Converts the response to `finding`. `reader` is the namespace that the call is limited to.
pub(crate) fn to_wire(
    state: &State,
    id: FindingId,
    row: &Response,
    finding: &Finding,
    reader: Option<&NamespaceName>,
) -> wire::Response {
    let (ended, undone_by) = match &row.state {
        ResponseState::Expired { at } => (Some(at.wall), String::new()),
        ResponseState::Undone { at, actor, .. } => (Some(*at), actor.to_string()),
        ResponseState::Active | ResponseState::Skipped { .. } => (None, String::new()),
    };
    // Only an active response is postponed by downtime.
    let expires = row.expires.time(if row.is_active() { state.now() } else { row.created });
    let is_skipped = matches!(row.state, ResponseState::Skipped { .. });
    wire::Response {
        name: format!("responses/{id}"),
        finding: format!("findings/{id}"),
        subject: row.subject.to_string(),
        steps: row.steps.iter().map(ToString::to_string).collect(),
        agents: row.local_sources().map(|source| source_name(&source, reader)).collect(),
        state: row.state.as_str().to_owned(),
        reason: row.state.reason().to_owned(),
        create_time: timestamp(row.created.wall),
        effective_time: row.effective.and_then(timestamp),
        expire_time: timestamp(expires).filter(|_| !is_skipped),
        end_time: ended.and_then(timestamp),
        undone_by,
        rule: format!("rules/{}", finding.rule),
        drill: finding.is_drill(),
        credential: row.credential.clone(),
    }
}
