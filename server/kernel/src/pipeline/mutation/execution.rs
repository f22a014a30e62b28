//! The stages of a mutation, compiled once for all operations.
//!
//! The decoded message becomes [`Authenticated`] once the caller is known, then [`Authorized`] against a specific
//! state, then a [`ReadyProposal`] with all IDs and key material generated. The response is built from the result of
//! `apply`. If the proposal's preconditions no longer hold, the leader authorizes the request again, up to
//! [`limits::MUTATION_ATTEMPTS_MAX`] times.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chancery_client::journal_header::{JOURNAL_HEADER, JOURNAL_NONE};
use http::HeaderValue;
use policy::roles::ACME_ACCOUNT;
use state::{Entry as LogEntry, IdempotencyKey, Proposal, State};
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard};
use tonic::Request;
use types::approvals::change_bytes;
use types::{Action, Principal, Reason, Refusal, RequestId, limits};

use super::erased::AnyMutation;
use super::{ExecuteError, MutationContext, Prepared, ensure_request_id};
use crate::common::fair_semaphore::Turn;
use crate::common::grpc_status::refusal;
use crate::common::{clock, trace};
use crate::node::Node;
use crate::node::disks::Disk;
use crate::node::fence::FenceTerm;
use crate::node::rate_limits::{Cost, Rejection};
use crate::node::unsealed::{AppliedEntry, ProposalError, StateView, UnsealedNode, no_leader};
use crate::pipeline::admission::{RECORD_OVERHEAD_BYTES, admit};
use crate::pipeline::audit_scope::{AuditScope, count_authn_failure};
use crate::pipeline::authn::{Caller, Credentials};
use crate::pipeline::authz::authorize_request;
use crate::pipeline::context::{RequestContext, Response, ResponseFuture};
use crate::pipeline::target::Target;
use crate::pipeline::{approval, freshness, policy_time};

/// How long to keep retrying while there is no leader. An election normally takes less.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// A message with its authenticated caller.
struct Authenticated {
    message: AnyMutation,
    caller: Caller,
    request: IdempotencyKey,
}

/// An authorized request, with the state against which it was authorized.
struct Authorized<'a> {
    request: &'a Authenticated,
    state: StateView,
    /// The audit details of the decision.
    decision: audit::Detail,
}

/// A complete proposal, ready for `apply`.
struct ReadyProposal(Proposal);

/// A change's places in the leader's queues. They are acquired in the order of the fields, which prevents deadlocks.
#[derive(Default)]
struct Turns {
    tenant: Option<Turn>,
    /// For a revocation that needs no role. It excludes `pause`.
    revocation: Option<(OwnedRwLockWriteGuard<()>, OwnedMutexGuard<()>)>,
    /// Holds back such revocations.
    pause: Option<OwnedRwLockReadGuard<()>>,
    /// Holds back all other changes.
    alone: Option<OwnedRwLockWriteGuard<()>>,
}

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
    let credentials = context.credentials;
    let pipeline = async {
        let unsealed = node.accept_request(message.action())?;
        ensure_request_id(message.request_id());
        // Authenticate here, so that unauthenticated requests are never forwarded to the leader.
        let caller = authenticate_fresh(node, &unsealed, &message, &credentials).await;
        let caller = caller
            .inspect_err(|refusal| count_authn_failure(node, message.action(), &credentials, message.jwt(), refusal))?;
        let (original, is_dry_run) = (message.clone(), message.validate_only());
        match execute_on_leader(node, &unsealed, &scope, message, caller.clone(), &credentials).await {
            Err(refusal) if refusal.reason == Reason::ApprovalRequired && !is_dry_run => {
                Err(approval::request_approval(
                    node,
                    &unsealed,
                    (original.action(), original.encode_for_approval()),
                    (caller, &credentials),
                    refusal,
                )
                .await)
            }
            Err(refusal) => Err(refusal),
            Ok(mut response) => {
                freshness::set_credential_expiry_header(&mut response.headers, &unsealed.state(), &caller.principal);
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
    message: AnyMutation,
    caller: Caller,
    credentials: &Credentials,
) -> Result<Response<Vec<u8>>, Refusal> {
    let deadline = Instant::now() + LEADER_WAIT_TIMEOUT;
    loop {
        let last_error = if unsealed.is_leader() {
            match execute(node, unsealed, message.clone(), caller.clone()).await {
                Ok((response, index)) => {
                    return Ok(mutation_response(unsealed, response, index, unsealed.is_unjournaled(index)));
                }
                Err(ExecuteError::Refused(refusal)) => return Err(refusal),
                Err(ExecuteError::NotLeader) => no_leader(),
            }
        } else {
            match forward(unsealed, &message, credentials).await {
                Ok((response, index, unjournaled)) => {
                    return Ok(mutation_response(unsealed, response, index, unjournaled));
                }
                Err(ForwardError::Refused(refusal)) => return Err(refusal),
                Err(ForwardError::OutcomeUnknown(refusal)) => refusal,
            }
        };
        if Instant::now() >= deadline || unsealed.check_alive().is_err() {
            return record_unknown_outcome(scope, unsealed, message, caller, last_error).await.map(Response::new);
        }
        unsealed.await_leader(deadline.saturating_duration_since(Instant::now())).await;
    }
}

/// Builds the response to a mutation and sets its headers.
///
/// If something changed, an index token lets the caller read the change from any node. If `unjournaled` is true,
/// another header warns that no revocation journal has recorded the revocation.
fn mutation_response(unsealed: &UnsealedNode, message: Vec<u8>, index: u64, unjournaled: bool) -> Response<Vec<u8>> {
    let mut response = Response::new(message);
    if unjournaled {
        response.headers.insert(JOURNAL_HEADER, HeaderValue::from_static(JOURNAL_NONE));
    }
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
    let has_credential = credentials.spki.is_some()
        || token.is_some()
        || matches!(message.action(), Action::RedeemLoginLink | Action::LoginWithRole)
        || ACME_ACCOUNT.contains(&message.action());
    let mut caller = match message.caller(&unsealed.keyring, &unsealed.state(), credentials) {
        Err(_) if has_credential && node.rate_limits.allow_unknown_caller_read(credentials.source) => {
            if let Some(token) = token {
                Box::pin(crate::node::issuer_keys::refresh_if_unknown(unsealed, token)).await;
            }
            message.caller(&unsealed.keyring, &unsealed.fresh_state().await?, credentials)
        }
        caller => caller,
    }?;
    message.confirm_caller(node, unsealed, &mut caller).await?;
    Ok(caller)
}

/// Forwards a mutation and the caller's credentials to the leader, then waits until the change is applied locally.
/// Returns the response, the log index, and whether the change is a revocation that no revocation journal has recorded.
async fn forward(
    unsealed: &UnsealedNode,
    message: &AnyMutation,
    credentials: &Credentials,
) -> Result<(Vec<u8>, u64, bool), ForwardError> {
    let mut leader = unsealed.leader_client().map_err(ForwardError::OutcomeUnknown)?;
    let mut request = Request::new(credentials.forward(message.action(), message.encode()));
    request.set_timeout(limits::CALL_TIMEOUT.to_std());
    let _span = trace::forward(request.metadata_mut());
    let response = leader.forward(request).await;
    let response = response.map_err(|error| match refusal(&error) {
        Some(refusal) => ForwardError::Refused(refusal),
        None => ForwardError::OutcomeUnknown(no_leader()),
    });
    let response = response?;
    let unjournaled = response.metadata().contains_key(JOURNAL_HEADER);
    let response = response.into_inner();
    // Let the caller read its own write on this node. If this wait times out, the next read waits instead.
    let applied = unsealed.raft.await_applied(response.index, limits::CALL_TIMEOUT.to_std());
    let _ = unsealed.unless_hung(Disk::Raft, applied).await;
    Ok((response.response, response.index, unjournaled))
}

/// The reason why a forwarded mutation failed.
enum ForwardError {
    /// The leader refused the request and wrote the audit record.
    Refused(Refusal),
    /// The leader was unreachable or the outcome is unknown. This node must write the audit record.
    OutcomeUnknown(Refusal),
}

/// Writes the audit record for a request whose outcome this node could not determine, and returns `refusal`. A
/// request over a rate limit is only counted.
async fn record_unknown_outcome(
    scope: &AuditScope<'_>,
    unsealed: &UnsealedNode,
    mut message: AnyMutation,
    mut caller: Caller,
    refusal: Refusal,
) -> Result<Vec<u8>, Refusal> {
    let target = message.target(&caller);
    {
        // The leader may not have applied the rate limits, and this record must not bypass them.
        let state = unsealed.state();
        if policy_time::admit(scope.node, unsealed, &state, &caller, (message.action(), target.as_ref().ok()))
            .await
            .is_err()
        {
            return Err(refusal);
        }
        let authorized = target
            .as_ref()
            .ok()
            .filter(|target| authorize_mutation(unsealed, &state, &mut caller, &message, target).is_ok());
        if admit(scope.node, &state, &mut caller, (message.action(), authorized), Cost::default()).is_err() {
            return Err(refusal);
        }
    }
    let request_id = take_idempotency_key(&mut message).ok().map(|request| request.id);
    scope.finish(unsealed, &caller, target.as_ref().ok(), request_id, Err(refusal)).await
}

fn authorize_mutation(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &mut Caller,
    message: &AnyMutation,
    target: &Target,
) -> Result<(), Refusal> {
    let accesses = message.accesses(state, caller, target);
    authorize_request(unsealed, state, caller, message.action(), accesses)
}

/// Executes a mutation on this node, which must be the leader. Returns the response and the entry's index, which is
/// zero if nothing was proposed.
pub(in crate::pipeline) async fn execute(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    mut message: AnyMutation,
    mut caller: Caller,
) -> Result<(Vec<u8>, u64), ExecuteError> {
    let scope = AuditScope::new(node, message.action());
    let parsed = take_idempotency_key(&mut message);
    let target = message.target(&caller);
    {
        let state = unsealed.state();
        policy_time::admit(node, unsealed, &state, &caller, (message.action(), target.as_ref().ok()))
            .await
            .map_err(ExecuteError::Refused)?;
        let authorized = target
            .as_ref()
            .ok()
            .filter(|target| authorize_mutation(unsealed, &state, &mut caller, &message, target).is_ok());
        admit(node, &state, &mut caller, (message.action(), authorized), message.cost(&state))
            .map_err(ExecuteError::Refused)?;
        if let Some(response) = authorized.and_then(|_| message.redundant_response(&state, &caller)) {
            return Ok((response, 0));
        }
    }
    // `apply` builds the record of a change from the request's fields, so the request's size is the estimate. Charge it
    // now, because a caller that cancels the call after the proposal would otherwise not pay.
    caller.admission.charge_audit_bytes(estimated_record_bytes(&message));
    let request_id = parsed.as_ref().ok().map(|request| request.id);
    let outcome = match (parsed, &target) {
        (Ok(request), Ok(target)) => {
            let request = Authenticated { message, caller: caller.clone(), request };
            propose_with_retries(node, unsealed, &request, target).await
        }
        (Err(refusal), _) => Outcome::Refused(refusal),
        (_, Err(refusal)) => Outcome::Refused(refusal.clone()),
    };
    let result = match outcome {
        Outcome::NotLeader => return Err(ExecuteError::NotLeader),
        Outcome::Applied(response, index) => response.map(|response| (response, index)),
        // `apply` did not record this refusal, so write the audit record here. The same holds for replays and dry runs.
        Outcome::Refused(refusal) => {
            let refused: Result<(Vec<u8>, _), _> = Err(refusal);
            scope
                .finish(unsealed, &caller, target.as_ref().ok(), request_id, refused)
                .await
                .map(|response| (response, 0))
        }
        Outcome::Replayed(response, index) => {
            let response = response.map(|response| (response, audit::Detail::new().count("repeats_entry", index)));
            scope
                .finish(unsealed, &caller, target.as_ref().ok(), request_id, response)
                .await
                .map(|response| (response, index))
        }
        Outcome::DryRun(response) => {
            let detail = audit::Detail::new().count("validate_only", 1);
            let response = Ok((response, detail));
            scope
                .finish(unsealed, &caller, target.as_ref().ok(), request_id, response)
                .await
                .map(|response| (response, 0))
        }
    };
    result.map_err(ExecuteError::Refused)
}

/// The outcome of a mutation, which determines where its audit record is written.
enum Outcome {
    /// `apply` executed or refused the change, and wrote the audit record.
    Applied(Result<Vec<u8>, Refusal>, u64),
    /// The request failed outside `apply`. Either nothing was proposed, or the change was committed but some node may
    /// still serve the earlier state (the fence is pending).
    Refused(Refusal),
    /// The request is a retry. Nothing was proposed, and the response comes from the idempotency record.
    Replayed(Result<Vec<u8>, Refusal>, u64),
    /// The request is a successful dry run. Nothing was proposed.
    DryRun(Vec<u8>),
    /// This node is no longer the leader. The new leader knows whether anything was committed.
    NotLeader,
}

impl From<ProposalError> for Outcome {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::NotLeader => Self::NotLeader,
            ProposalError::Refused(refusal) => Self::Refused(refusal),
        }
    }
}

/// Converts an error from [`Mutation::prepare`]. Nothing was proposed, so there is no audit record yet.
impl From<ExecuteError> for Outcome {
    fn from(error: ExecuteError) -> Self {
        match error {
            ExecuteError::NotLeader => Self::NotLeader,
            ExecuteError::Refused(refusal) => Self::Refused(refusal),
        }
    }
}

/// Authorizes, builds and proposes the command. Starts over if its preconditions no longer hold when it is applied.
async fn propose_with_retries(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    request: &Authenticated,
    target: &Target,
) -> Outcome {
    if let Some(replayed) = request.replay_if_duplicate(unsealed, target).await {
        return replayed;
    }
    let (mut state_is_fresh, mut attempts_left, mut inputs) = (false, limits::MUTATION_ATTEMPTS_MAX, None);
    // Revoking a renewable token invalidates no other caller's proposal.
    let is_renewable = |id| unsealed.state().access_token(&id).is_some_and(|row| row.renewal.is_some());
    let needs_no_role = (request.message.action() == Action::Logout && !request.caller.token.is_some_and(is_renewable))
        || matches!(request.caller.principal, Principal::Issuer(_));
    let (mut turns, namespace) = (Turns::default(), target.containing_namespace());
    while attempts_left > 0 {
        let mut authorized = request.authorize(unsealed, target);
        if inputs.is_none() {
            authorized = authorized.and_then(|authorized| authorized.check_before_prepare(unsealed));
        }
        let proposal = match (authorized, inputs.clone()) {
            (Ok(_), None) => {
                let prepare_result = match request.message.check_with_peers(unsealed, &request.caller).await {
                    Ok(()) => request.message.prepare(node, unsealed).await,
                    Err(refusal) => Err(ExecuteError::Refused(refusal)),
                };
                if prepare_result.is_ok() {
                    let tenant = request.caller.tenant(&unsealed.state(), namespace);
                    match unsealed.proposals.wait_for_turn(tenant, request.message.encoded_len()).await {
                        Ok(turn) => turns.tenant = Some(turn),
                        Err(refusal) => return Outcome::Refused(refusal),
                    }
                    unsealed.policies.compile(&unsealed.state(), namespace).await;
                }
                // Both steps can be slow, and an earlier attempt of this request may have been applied in the meantime.
                if let Some(replayed) = request.replay_if_duplicate(unsealed, target).await {
                    return replayed;
                }
                match prepare_result {
                    Ok(output) => inputs = Some(output),
                    Err(error) => return error.into(),
                }
                continue;
            }
            (Ok(authorized), Some(inputs)) => authorized.build_proposal(unsealed, inputs),
            (Err(refusal), _) => Err(refusal),
        };
        let proposal = match proposal {
            Ok(proposal) => proposal,
            Err(refusal) if state_is_fresh => return Outcome::Refused(refusal),
            // Our state may be stale, so retry after a linearizable read before denying.
            Err(_) => match unsealed.fresh_state().await {
                Ok(_) => {
                    state_is_fresh = true;
                    continue;
                }
                Err(no_quorum) => return Outcome::Refused(no_quorum),
            },
        };
        if needs_no_role
            && turns.revocation.is_none()
            && proposal.0.command.requires_fence()
            && !request.message.validate_only()
        {
            (turns.pause, turns.alone) = (None, None);
            turns.revocation = Some(unsealed.revocation_gate.enter().await);
            // The revocations that went first have invalidated this proposal.
            continue;
        }
        attempts_left -= 1;
        if request.message.validate_only() {
            return match proposal.dry_run(unsealed, request) {
                Ok(response) => Outcome::DryRun(response),
                Err(refusal) => Outcome::Refused(refusal),
            };
        }
        if let Err(rejection) = proposal.charge_revocation(unsealed, request) {
            node.metrics.record_rate_limited(rejection.limit);
            return Outcome::Refused(rejection.refusal);
        }
        let requires_fence = proposal.0.command.requires_fence();
        let applied;
        (applied, turns) = match proposal.propose(node, turns).await {
            Ok(proposed) => proposed,
            Err(error) => return error.into(),
        };
        match applied.reply {
            Err(refusal) if refusal.reason == Reason::Conflict => {
                if attempts_left == 1 && request.caller.is_admin(&unsealed.state()) {
                    turns.pause = None;
                    turns.alone = Some(unsealed.proposals.run_alone().await);
                } else if attempts_left > 0 && turns.revocation.is_none() && turns.pause.is_none() {
                    turns.pause = Some(unsealed.revocation_gate.pause().await);
                }
                unsealed.policies.compile(&unsealed.state(), namespace).await;
            }
            Err(refusal) => return Outcome::Applied(Err(refusal), applied.index),
            Ok(reply) => {
                let state = unsealed.state();
                drop(turns);
                let context =
                    MutationContext { prepared: inputs.unwrap_or_default(), ..request.context(unsealed, &state) };
                let response = request.message.response(&context, &reply);
                if requires_fence
                    && let Err(fence_error) =
                        unsealed.complete_revocation(applied.index, FenceTerm::AtLeast(applied.term)).await
                {
                    return fence_error.into();
                }
                return Outcome::Applied(response, applied.index);
            }
        }
    }
    Outcome::Refused(Refusal::new(Reason::Conflict, "concurrent changes kept conflicting with this request: try again"))
}

impl Authenticated {
    /// Returns the stored outcome if this request is a retry. If the original change revoked access, first waits until
    /// no node can serve the earlier state (the fence). A retry therefore cannot be acknowledged early, even by a
    /// different leader.
    async fn replay_if_duplicate(&self, unsealed: &UnsealedNode, target: &Target) -> Option<Outcome> {
        let (fence, outcome) = self.stored_outcome(unsealed, target)?;
        Some(match fence {
            Some(index) => {
                unsealed.complete_revocation(index, FenceTerm::Confirmed).await.map_or_else(Outcome::from, |()| outcome)
            }
            None => outcome,
        })
    }

    /// Looks up this request's idempotency record in the local state. Returns the log index of the change if it revoked
    /// access and so needs a fence, and the stored outcome.
    ///
    /// Must run before IDs are generated or etags are compared. Otherwise the first attempt's own changes would make
    /// the retry fail.
    fn stored_outcome(&self, unsealed: &UnsealedNode, target: &Target) -> Option<(Option<u64>, Outcome)> {
        if self.message.validate_only() {
            return None;
        }
        let Authorized { state, .. } = self.authorize(unsealed, target).ok()?;
        let record = state.idempotency_record(&self.caller.principal, self.request.id)?;
        let reply = (record.body_hash == self.request.body_hash).then(|| record.outcome.clone())?;
        let response = reply.and_then(|reply| self.message.response(&self.context(unsealed, &state), &reply));
        Some((record.fenced.then_some(record.index), Outcome::Replayed(response, record.index)))
    }

    /// Authorizes the request, and keeps the state that the decision is based on.
    fn authorize(&self, unsealed: &UnsealedNode, target: &Target) -> Result<Authorized<'_>, Refusal> {
        let state = unsealed.state();
        // The credential may have been revoked by now, and a policy can permit a principal that has lost its roles.
        if self.caller.spki.is_none()
            || matches!(self.caller.principal, Principal::Operator(_) | Principal::Workload(_))
        {
            self.caller.reauthenticate(&state)?;
        }
        let mut caller = self.caller.clone();
        authorize_mutation(unsealed, &state, &mut caller, &self.message, target)?;
        Ok(Authorized { request: self, state, decision: caller.authorization.detail })
    }

    fn context<'a>(&'a self, unsealed: &'a UnsealedNode, state: &'a State) -> MutationContext<'a> {
        let prepared = Prepared::default();
        MutationContext {
            state,
            keyring: &unsealed.keyring,
            caller: &self.caller,
            request_id: self.request.id,
            prepared,
        }
    }
}

impl Authorized<'_> {
    /// Keeps [`Mutation::prepare`] from having side effects for a request that lacks approvals.
    fn check_before_prepare(self, unsealed: &UnsealedNode) -> Result<Self, Refusal> {
        if let Some(placeholder) = self.request.message.placeholder_prepared() {
            Self { request: self.request, state: self.state.clone(), decision: self.decision.clone() }
                .build_proposal(unsealed, placeholder)?;
        }
        Ok(self)
    }

    /// Builds the proposal: generates IDs, wraps key material, and adds the preconditions and a timestamp.
    fn build_proposal(self, unsealed: &UnsealedNode, prepared: Prepared) -> Result<ReadyProposal, Refusal> {
        let context = MutationContext { prepared, ..self.request.context(unsealed, &self.state) };
        let command = self.request.message.command(&context)?;
        self.state.check_version(command.min_version())?;
        // The preconditions must come from the state used for authorization, not from a newer one.
        let preconditions = self.state.preconditions(&command, self.state.time().after(limits::DECISION_TTL));
        let proposal = Proposal {
            actor: self.request.caller.principal.clone(),
            at: clock::now(),
            request: Some(self.request.request),
            preconditions: Some(preconditions),
            command,
            origin: state::RequestOrigin {
                source: self.request.caller.source,
                front_end: Some(self.request.caller.front_end),
                credential: self.request.caller.credential.clone(),
                decision: self.decision,
            },
        };
        // Check before proposing, so that the same request ID can be used again once the request is approved.
        self.state.check_approved(&proposal)?;
        Ok(ReadyProposal(proposal))
    }
}

impl ReadyProposal {
    /// Charges a tenant for the journal lines of a change that revokes access, and for the part of its audit record
    /// that exceeds the estimate. A small request can remove large rows, so the change is tried on a copy of the state.
    fn charge_revocation(&self, unsealed: &UnsealedNode, request: &Authenticated) -> Result<(), Rejection> {
        let admission = &request.caller.admission;
        if !admission.has_namespace() || !self.0.command.requires_fence() {
            return Ok(());
        }
        let mut scratch = State::clone(&unsealed.state());
        let outcome = scratch.apply(&LogEntry { index: scratch.index() + 1, proposal: self.0.clone() });
        if unsealed.journal.is_enabled() && scratch.has_journal_rows(scratch.index()) {
            admission.take_journal_bytes(crate::revocation_journal::last_entry_bytes(&scratch))?;
        }
        let record_bytes = outcome.record.map_or(0, |record| record.bytes.len() as u64);
        admission.charge_audit_bytes(record_bytes.saturating_sub(estimated_record_bytes(&request.message)));
        Ok(())
    }

    /// Proposes the entry, and returns `turns` once it is applied. A caller that cancels does not release them earlier,
    /// because its entry is still in flight.
    async fn propose(self, node: &Node, turns: Turns) -> Result<(AppliedEntry, Turns), ProposalError> {
        let (unsealed, _span) = (node.unsealed().map_err(|_| no_leader())?, trace::child("commit"));
        let in_flight = match turns.alone {
            Some(_) => None,
            None => Some(unsealed.proposals.run_with_others().await),
        };
        let task = tokio::spawn(async move {
            let _in_flight = in_flight;
            unsealed.propose(&self.0).await.map(|applied| (applied, turns))
        });
        task.await.unwrap_or_else(|_| Err(no_leader().into()))
    }

    /// Applies the proposal to a copy of the state, and returns the response that the real request would get.
    fn dry_run(self, unsealed: &UnsealedNode, request: &Authenticated) -> Result<Vec<u8>, Refusal> {
        let mut scratch = State::clone(&unsealed.state());
        let outcome = scratch.apply(&LogEntry { index: scratch.index() + 1, proposal: self.0 });
        let reply = outcome.reply?;
        request.message.response(&request.context(unsealed, &scratch), &reply)
    }
}

fn estimated_record_bytes(message: &AnyMutation) -> u64 {
    (RECORD_OVERHEAD_BYTES + message.encoded_len()).min(limits::AUDIT_LEAF_BYTES_MAX) as u64
}

/// Takes the request ID out of the message and hashes the rest.
///
/// `apply` refuses a known ID with a different hash, and approvals are matched by this hash. A dry run has the same
/// hash as the real request.
fn take_idempotency_key(message: &mut AnyMutation) -> Result<IdempotencyKey, Refusal> {
    let given = std::mem::take(message.request_id());
    let id = RequestId::parse(&given).ok_or_else(|| {
        Refusal::new(Reason::InvalidArgument, format!("`{given}` is not a valid request ID: use a version 7 UUID"))
    })?;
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
        let sent = CreateApprovalRequest { request_id, request: b"change".to_vec(), ..Default::default() };
        let key = |request: &CreateApprovalRequest| take_idempotency_key(&mut erase(request.clone()));
        assert!(key(&sent).is_ok());
        assert_eq!(key(&sent), key(&sent));
        assert_ne!(key(&sent), key(&CreateApprovalRequest { request: Vec::new(), ..sent.clone() }));
        let mut dry_run = erase(CreateApprovalRequest { validate_only: true, ..sent.clone() });
        assert_eq!(take_idempotency_key(&mut dry_run), key(&sent), "a dry run has the same request key");
        assert!(dry_run.validate_only(), "the dry run flag is preserved");
    }
}
