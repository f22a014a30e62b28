//! Converts operators and their role bindings to and from protobuf messages.

use proto::cluster::v1 as wire;
use state::{State, rows};
use types::{Binding, Millis, OperatorName, Principal, Refusal};

use super::budget::budget;
use super::time::{parse_duration, timestamp};
use crate::common::etag::etag;
use crate::limits;

/// Converts an operator to wire form.
#[must_use]
pub fn operator(state: &State, name: &OperatorName, row: &rows::Operator) -> wire::Operator {
    let now = state.now();
    wire::Operator {
        name: format!("operators/{name}"),
        spki_sha256: row.spki.to_hex(),
        enroll_time: timestamp(row.enrolled),
        expire_time: timestamp(row.expires.time(now)),
        revoked: row.revoked.is_some(),
        etag: etag(state, row.revision),
        suspension_end_time: state.suspension_end(&Principal::Operator(name.clone()), now).and_then(timestamp),
        recovery: state.recovery(name).map(|recovery| wire::Recovery {
            recover_time: timestamp(recovery.at.time(now)),
            node: recovery.seal_proof.node.0,
            slot: recovery.seal_proof.slot,
            unseal_method: recovery.seal_proof.description.clone(),
            granted_by: recovery.marked_by.as_ref().map(|name| format!("operators/{name}")).unwrap_or_default(),
        }),
        remaining_access: None,
        expired: row.expires.has_passed(now),
    }
}

/// Converts a role binding to wire form.
#[must_use]
pub fn binding(state: &State, binding: &Binding) -> wire::Binding {
    let grant = state.role_grant(binding);
    wire::Binding {
        principal: binding.principal.to_string(),
        role: binding.role.to_string(),
        scope: binding.scope.to_string(),
        expire_time: grant.and_then(|row| row.expires).and_then(|end| timestamp(end.time(state.now()))),
        budget: grant.and_then(|row| row.budget).map(budget),
        etag: grant.map(|row| etag(state, row.revision)).unwrap_or_default(),
    }
}

/// Parses an enrollment TTL. [`limits::ENROLLMENT_TTL_MAX`] is both the maximum and the default.
///
/// # Errors
/// Fails if the TTL is malformed, zero or above the maximum.
pub fn parse_enrollment_ttl(ttl: Option<&prost_types::Duration>) -> Result<Millis, Refusal> {
    match ttl.map(|ttl| parse_duration("ttl", ttl)).transpose()? {
        None => Ok(limits::ENROLLMENT_TTL_MAX),
        Some(ttl) if ttl > Millis::ZERO && ttl <= limits::ENROLLMENT_TTL_MAX => Ok(ttl),
        Some(_) => Err(Refusal::invalid(format!(
            "the enrollment `ttl` must be greater than zero and at most {}",
            limits::ENROLLMENT_TTL_MAX
        ))),
    }
}
