//! Converts approvals to protobuf messages.

use proto::cluster::v1 as wire;
use state::rows::PendingChange;
use state::{ApprovalStep, State};
use types::{Refusal, ResourceKind, Revision};

use super::time::timestamp;

/// The size up to which every response has the step of an approval that is not a plan, so that lists can show it.
const SMALL_REQUEST_BYTES: usize = 2_048;

/// Parses a resource name of the form `approvals/{n}`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` for any other name.
pub fn parse_name(name: &str) -> Result<Revision, Refusal> {
    let number = name.strip_prefix("approvals/").and_then(|number| number.parse().ok()).map(Revision);
    number.ok_or_else(|| Refusal::invalid(format!("`{name}` is not a valid approval name: use approvals/NUMBER")))
}

/// Converts a step.
pub fn step_to_wire(step: &ApprovalStep) -> wire::Step {
    wire::Step { action: step.action.as_str().to_owned(), request: step.request.clone() }
}

/// Converts an approval, with the signatures that are still valid. Only one small request is included.
pub fn to_wire(state: &State, id: Revision, row: &PendingChange) -> wire::Approval {
    let now = state.now();
    let valid_signatures = state.valid_signatures(row, now);
    let signature = |(operator, signature): (&types::OperatorName, &state::rows::Signature)| wire::Signature {
        operator: format!("operators/{operator}"),
        sign_time: timestamp(signature.at),
        spki: signature.spki.clone(),
        signature: signature.signature.clone(),
    };
    let first = state.approval_steps(id).next();
    wire::Approval {
        name: format!("approvals/{}", id.0),
        action: first.map_or("", |step| step.action.as_str()).to_owned(),
        steps: first
            .filter(|_| !row.is_plan && row.bytes <= SMALL_REQUEST_BYTES)
            .map(step_to_wire)
            .into_iter()
            .collect(),
        step_count: row.step_count,
        completed_steps: row.completed,
        requester_counts: state.requester_counts(row, now),
        plan: row.is_plan,
        change_sha256: row.signed_hash().to_vec(),
        reset_index: row.reset.map_or(0, |reset| reset.0),
        requester: row.requester.to_string(),
        create_time: timestamp(row.requested_at.time(now)),
        expire_time: timestamp(row.expires().time(now)),
        required_approvals: state.required_signatures(row, now),
        signatures: valid_signatures.map(signature).collect(),
    }
}

/// Looks up an approval and converts it.
///
/// # Errors
/// Returns `NotFound` if it does not exist.
pub fn approval_response(state: &State, id: Revision) -> Result<wire::Approval, Refusal> {
    let row = state.approval(id).ok_or_else(|| Refusal::not_found(ResourceKind::Approval, &id.0))?;
    Ok(to_wire(state, id, row))
}
