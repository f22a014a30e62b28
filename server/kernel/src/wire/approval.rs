//! Converts approvals to protobuf messages.

use proto::cluster::v1 as wire;
use state::State;
use state::rows::PendingChange;
use types::{Reason, Refusal, ResourceKind, Revision};

use super::time::timestamp;

/// Parses a resource name of the form `approvals/{n}`.
///
/// # Errors
/// Returns [`Reason::InvalidArgument`] for any other name.
pub fn parse_name(name: &str) -> Result<Revision, Refusal> {
    let number = name.strip_prefix("approvals/").and_then(|number| number.parse().ok()).map(Revision);
    number.ok_or_else(|| {
        Refusal::new(Reason::InvalidArgument, format!("`{name}` is not a valid approval name: use approvals/NUMBER"))
    })
}

/// Converts an approval, with the signatures that are still valid.
pub fn to_wire(state: &State, id: Revision, row: &PendingChange) -> wire::Approval {
    let valid_signatures = state.valid_signatures(row, state.time());
    let signature = |(operator, signature): (&types::OperatorName, &state::rows::Signature)| wire::Signature {
        operator: format!("operators/{operator}"),
        sign_time: timestamp(signature.at),
        spki: signature.spki.clone(),
        signature: signature.signature.clone(),
    };
    wire::Approval {
        name: format!("approvals/{}", id.0),
        action: row.action.as_str().to_owned(),
        request: row.request.clone(),
        change_sha256: row.change_hash.to_vec(),
        requester: row.requester.to_string(),
        create_time: timestamp(row.requested_at),
        expire_time: timestamp(State::approval_expiry(row)),
        required_approvals: state.approvals_required(row),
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
