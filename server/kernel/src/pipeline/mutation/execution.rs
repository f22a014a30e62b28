//! Takes a mutation to the leader, which admits it, proposes it and makes sure that it is audited (invariant 6).
//!
//! [`propose_with_retries`] has the stages between admission and the audit record. All of this is compiled once for all
//! operations.

use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::Detail;
use state::IdempotencyKey;
use tonic::Request;
use types::approvals::change_bytes;
use types::{Action, Reason, Refusal, RequestId};

use super::ensure_request_id;
use super::erased::AnyMutation;
use super::stages::{Admitted, Outcome, authorize_mutation, estimated_record_bytes, is_rotation, propose_with_retries};
use crate::common::grpc_status::refusal;
use crate::common::{clock, trace};
use crate::limits;
use crate::node::Node;
use crate::node::disks::Disk;
use crate::node::election_wait::ElectionWait;
use crate::node::rate_limits::Cost;
use crate::node::unsealed::{ProposalError, StateView, UnsealedNode, no_leader};
use crate::pipeline::admission::admit;
use crate::pipeline::audit_scope::{AuditScope, count_authn_failure};
use crate::pipeline::authn::{Caller, Credentials};
use crate::pipeline::context::{RequestContext, Response, ResponseFuture};
use crate::pipeline::target::Target;
use crate::pipeline::{approval, freshness, policy_time};

/// How long this node repeats a rotation for its caller. It is longer than the default lease, and shorter than
/// [`limits::REQUEST_TIMEOUT`] and the default timeouts of Vault's and AWS's clients.
const ROTATION_WAIT_MAX: Duration = Duration::from_secs(45);
/// Delay between those attempts, each of which also waits for the fence.
const ROTATION_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Runs a mutation through the request pipeline.
pub(in crate::pipeline) fn serve(
    node: &Arc<Node>,
    context: RequestContext,
    message: AnyMutation,
) -> ResponseFuture<'_, Vec<u8>> {
    Box::pin(accept_and_execute(node, context, message))
}

async fn accept_and_execute(
    node: &Arc<Node>,
    context: RequestContext,
    mut message: AnyMutation,
) -> Result<Response<Vec<u8>>, Refusal> {
    let scope = AuditScope::new(node, message.action());
    let RequestContext { credentials, wait, .. } = context;
    let pipeline = async {
        let unsealed = node.accept_request(message.action())?;
        // Without a request ID, as in the Vault and AWS KMS APIs, each retry by the caller would add a version.
        let repeats_for_caller = is_rotation(message.action()) && message.request_id().is_empty();
        ensure_request_id(message.request_id());
        // Authenticate here, so that unauthenticated requests are never forwarded to the leader.
        let caller = authenticate_fresh(node, &unsealed, &message, &credentials).await;
        let caller = caller
            .inspect_err(|refusal| count_authn_failure(node, message.action(), &credentials, message.jwt(), refusal))?;
        let result = loop {
            match execute_on_leader(node, &unsealed, &scope, &message, &caller, wait).await {
                Err(Refusal { reason: Reason::PropagationPending, .. })
                    if repeats_for_caller && scope.started.elapsed() < ROTATION_WAIT_MAX => {}
                result => break result,
            }
            tokio::time::sleep(ROTATION_RETRY_DELAY).await;
        };
        match result {
            Err(refusal) if refusal.reason == Reason::ApprovalRequired && !message.validate_only() => {
                let request = message.encode_for_approval();
                Err(approval::request_approval(node, &unsealed, &caller, message.action(), request, refusal).await)
            }
            Err(refusal) => Err(refusal),
            Ok(mut response) => {
                freshness::set_caller_headers(&mut response.headers, &unsealed.state(), &caller.principal);
                Ok(response)
            }
        }
    };
    let result: Result<Response<Vec<u8>>, Refusal> = pipeline.await;
    scope.record_metrics(&result);
    result
}

/// Executes a mutation on the leader, forwarding it if necessary.
///
/// Retries during a leadership change, which the request ID makes safe. A retry by the client would take longer than
/// the change itself.
pub(in crate::pipeline) async fn execute_on_leader(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    scope: &AuditScope<'_>,
    message: &AnyMutation,
    caller: &Caller,
    wait: ElectionWait,
) -> Result<Response<Vec<u8>>, Refusal> {
    let started = Instant::now();
    loop {
        let result = if unsealed.is_leader() {
            execute(node, unsealed, message.clone(), caller.clone()).await
        } else {
            forward(unsealed, message, &caller.credentials()).await
        };
        match result {
            Ok((response, index)) => return Ok(mutation_response(unsealed, response, index)),
            // The leader refused the request and wrote the audit record.
            Err(ProposalError::Refused(refusal)) => return Err(refusal),
            // The leader was unreachable or the outcome is unknown. If it gives up, this node must write the record.
            Err(ProposalError::NotLeader) => {}
        }
        if !wait.pause(unsealed, started).await {
            return record_unknown_outcome(scope, unsealed, message.clone(), caller.clone(), no_leader()).await;
        }
    }
}

/// Builds the response to a mutation and sets its headers.
///
/// If something changed, an index token lets the caller read the change from any node.
fn mutation_response(unsealed: &UnsealedNode, message: Vec<u8>, index: u64) -> Response<Vec<u8>> {
    let mut response = Response::new(message);
    if index > 0 {
        freshness::set_index_header(&mut response.headers, &unsealed.state(), index);
    }
    response
}

/// Authenticates the caller of a mutation. Our state may be stale, even on a new or deposed leader, so retry after a
/// linearizable read before rejecting, unless unknown callers have caused too many such reads.
pub(in crate::pipeline) async fn authenticate_fresh(
    node: &Node,
    unsealed: &UnsealedNode,
    message: &AnyMutation,
    credentials: &Credentials,
) -> Result<Caller, Refusal> {
    let token = message.jwt().or_else(|| credentials.bearer.as_ref().map(|bearer| bearer.expose()));
    let has_credential = credentials.spki.is_some() || token.is_some() || message.has_own_credential();
    let mut caller = match message.caller(&unsealed.keyring, &unsealed.state(), credentials) {
        Err(_) if has_credential && node.rate_limits.allow_unknown_caller_read(credentials.source) => {
            if let Some(token) = token {
                Box::pin(crate::node::provider_keys::refresh_if_unknown(unsealed, token)).await;
            }
            message.caller(&unsealed.keyring, &unsealed.fresh_state().await?, credentials)
        }
        caller => caller,
    }?;
    message.confirm_caller(node, unsealed, &mut caller).await?;
    Ok(caller)
}

/// Forwards a mutation and the caller's credentials to the leader, then waits until the change is applied locally.
/// Returns the response and the log index.
async fn forward(
    unsealed: &UnsealedNode,
    message: &AnyMutation,
    credentials: &Credentials,
) -> Result<(Vec<u8>, u64), ProposalError> {
    let mut leader = unsealed.leader_client().map_err(|_| ProposalError::NotLeader)?;
    let mut request = Request::new(credentials.forward(message.action(), message.encode()));
    // The leader validates every step of a plan.
    let has_steps = matches!(message.action(), Action::CreateApproval | Action::ExecutePlan);
    let timeout = if has_steps { limits::REQUEST_TIMEOUT } else { limits::CALL_TIMEOUT };
    request.set_timeout(timeout.to_std());
    let _span = trace::forward(request.metadata_mut());
    let response = tokio::select! {
        response = leader.forward(request) => response,
        () = unsealed.leader_change() => return Err(ProposalError::NotLeader),
    };
    let response =
        response.map_err(|error| refusal(&error).map_or(ProposalError::NotLeader, ProposalError::Refused))?;
    let response = response.into_inner();
    // Let the caller read its own write on this node. If this wait times out, the next read waits instead.
    let applied = unsealed.raft.await_applied(response.index, limits::CALL_TIMEOUT.to_std());
    let _ = unsealed.unless_hung(Disk::Raft, applied).await;
    Ok((response.response, response.index))
}

/// Writes the audit record for a request whose outcome this node could not determine, and returns `refusal`. A
/// request over a rate limit is only counted.
async fn record_unknown_outcome(
    scope: &AuditScope<'_>,
    unsealed: &UnsealedNode,
    mut message: AnyMutation,
    mut caller: Caller,
    refusal: Refusal,
) -> Result<Response<Vec<u8>>, Refusal> {
    let state = unsealed.state();
    let target = message.target(&caller).ok();
    // The leader may not have applied the rate limits, and this record must not bypass them.
    let admitted = admit_mutation(scope.node, unsealed, state, &mut caller, &message, target.as_ref(), Cost::default());
    if admitted.await.is_err() {
        return Err(refusal);
    }
    let request_id = take_idempotency_key(&mut message).ok().map(|key| key.id);
    scope.finish(unsealed, &caller, target.as_ref(), request_id, Err(refusal)).await
}

/// Executes a mutation on this node, which must be the leader. Returns the response and the log index from which
/// the change is visible, which is zero if nothing was proposed.
///
/// # Errors
/// A refusal has been audited or counted. After `NotLeader`, neither is the case, and the request must go to the new
/// leader.
pub(in crate::pipeline) async fn execute(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    mut message: AnyMutation,
    mut caller: Caller,
) -> Result<(Vec<u8>, u64), ProposalError> {
    let scope = AuditScope::new(node, message.action());
    let key = take_idempotency_key(&mut message);
    let target = message.target(&caller);
    let state = unsealed.state();
    let cost = message.cost(&state);
    let authorized = admit_mutation(node, unsealed, state, &mut caller, &message, target.as_ref().ok(), cost).await?;
    if let Some(response) = authorized.and_then(|state| message.redundant_response(&state, &caller)) {
        // Agents repeat their reports so often that the records would crowd out all others.
        if matches!(caller.principal, types::Principal::Agent(_)) {
            return Ok((response, 0));
        }
        let request_id = key.ok().map(|key| key.id);
        let result = Ok((response, Detail::new().count("changed", 0)));
        return Ok((scope.finish(unsealed, &caller, target.as_ref().ok(), request_id, result).await?, 0));
    }
    // `apply` builds the record of a change from the request's fields, so the request's size is the estimate. Charge it
    // now, because a caller that cancels the call after the proposal would otherwise not pay.
    caller.admission.charge_audit_bytes(estimated_record_bytes(&message));
    let outcome = match (&key, &target) {
        (Ok(key), Ok(target)) => {
            let request = Admitted { node, unsealed, message: &message, caller: &caller, key: *key, target };
            propose_with_retries(request).await
        }
        (Err(refusal), _) | (_, Err(refusal)) => Err(refusal.clone().into()),
    };
    let (result, index) = match outcome {
        Err(ProposalError::NotLeader) => return Err(ProposalError::NotLeader),
        // This node has lost leadership or is stopping, so the next leader can complete the request.
        Err(ProposalError::Refused(Refusal { reason: Reason::NoQuorum | Reason::PropagationPending, .. }))
            if !unsealed.is_leader() || unsealed.stop.is_cancelled() =>
        {
            return Err(ProposalError::NotLeader);
        }
        Ok(Outcome::Applied { response, index }) => return Ok((response?, index)),
        // The record is the one that `apply` would have written, so that searches and detection rules need only one.
        Ok(Outcome::Invalid { refusal, mut event }) => {
            event.at = clock::wall();
            unsealed.record_audit(*event).await?;
            return Err(refusal.into());
        }
        // `apply` recorded none of the other outcomes, so their audit record is written below.
        Err(ProposalError::Refused(refusal)) if refusal.reason == Reason::ProtectionPending => {
            (Err(unsealed.protection.explain(refusal, caller.is_admin(&unsealed.state()))), 0)
        }
        Err(ProposalError::Refused(refusal)) => (Err(refusal), 0),
        Ok(Outcome::Replayed { response, entry, index }) => {
            (response.map(|response| (response, Detail::new().count("repeats_entry", entry))), index)
        }
        Ok(Outcome::DryRun(response)) => (Ok((response, Detail::new().count("validate_only", 1))), 0),
    };
    let response = scope.finish(unsealed, &caller, target.as_ref().ok(), key.ok().map(|key| key.id), result).await?;
    Ok((response, index))
}

/// Predicts the response to a mutation. See [`Operation::evaluate`](crate::pipeline::operation::Operation::evaluate).
pub(in crate::pipeline) async fn evaluate(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    message: AnyMutation,
    mut caller: Caller,
    validates: bool,
) -> Result<Vec<u8>, Refusal> {
    let mut message = message.with_dry_run();
    let state = unsealed.state();
    let target = &message.target(&caller)?;
    unsealed.policies.compile(&state, target.containing_namespace()).await;
    authorize_mutation(unsealed, &state, &mut caller, &message, target)?;
    // A change outside a namespace may be to the caller's token, which does not exist.
    if !(validates && message.validate_only() && target.containing_namespace().is_some()) {
        return Ok(Vec::new());
    }
    ensure_request_id(message.request_id());
    let key = take_idempotency_key(&mut message)?;
    match propose_with_retries(Admitted { node, unsealed, message: &message, caller: &caller, key, target }).await {
        Ok(Outcome::DryRun(response)) => Ok(response),
        Err(ProposalError::Refused(refusal)) => Err(refusal),
        Ok(_) | Err(ProposalError::NotLeader) => Err(no_leader()),
    }
}

/// Applies the rate limits. Who pays depends on whether the request is authorized, so this decides that too, and stores
/// the decision in `caller` for the audit record. Returns `state` if the request is authorized in it.
///
/// # Errors
/// Fails if a limit is exceeded. The rejection is counted, and must not get an audit record of its own.
async fn admit_mutation(
    node: &Node,
    unsealed: &UnsealedNode,
    state: StateView,
    caller: &mut Caller,
    message: &AnyMutation,
    target: Option<&Target>,
    cost: Cost,
) -> Result<Option<StateView>, Refusal> {
    policy_time::admit(node, unsealed, &state, caller, message.action(), target).await?;
    let authorized = target.filter(|target| authorize_mutation(unsealed, &state, caller, message, target).is_ok());
    admit(node, &state, caller, message.action(), authorized, cost)?;
    Ok(authorized.map(|_| state))
}

/// Takes the request ID out of the message and hashes the rest.
///
/// `apply` refuses a known ID with a different hash, and approvals are matched by this hash. A dry run has the same
/// hash as the real request.
fn take_idempotency_key(message: &mut AnyMutation) -> Result<IdempotencyKey, Refusal> {
    let given = std::mem::take(message.request_id());
    let id = RequestId::parse(&given)
        .ok_or_else(|| Refusal::invalid(format!("`{given}` is not a valid request ID: use a version 7 UUID")))?;
    let body = crypto::hash::sha256(&change_bytes(message.action(), &message.encode_for_idempotency()));
    Ok(IdempotencyKey { id, body_hash: body })
}

#[cfg(test)]
mod tests {
    use proto::cluster::v1::CreateApprovalRequest;

    use super::*;
    use crate::pipeline::mutation::erased::erase;

    #[test]
    fn request_key_is_deterministic() {
        let request_id = uuid::Uuid::now_v7().to_string();
        let sent = CreateApprovalRequest { request_id, plan: true, ..Default::default() };
        let key = |request: &CreateApprovalRequest| take_idempotency_key(&mut erase(request.clone()));
        assert!(key(&sent).is_ok());
        assert_eq!(key(&sent), key(&sent));
        assert_ne!(key(&sent), key(&CreateApprovalRequest { plan: false, ..sent.clone() }));
        let mut dry_run = erase(CreateApprovalRequest { validate_only: true, ..sent.clone() });
        assert_eq!(take_idempotency_key(&mut dry_run), key(&sent), "a dry run has the same request key");
        assert!(dry_run.validate_only(), "the dry run flag is preserved");
    }
}
