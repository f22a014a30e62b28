//! Requests that change state. Each becomes one log entry, is executed by the leader, and is idempotent.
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
use prost::Message as _;
use state::{Command, Entry as LogEntry, IdempotencyKey, Proposal, Reply, State};
use tonic::Request;
use types::approvals::change_bytes;
use types::{Action, Principal, Reason, Refusal, RequestId, limits};

use super::access::Access;
use super::admission::{RECORD_OVERHEAD_BYTES, admit};
use super::audit_scope::{AuditScope, count_authn_failure};
use super::authn::{Caller, Credentials, authenticate};
use super::authz::authorize_request;
use super::context::{RequestContext, Response};
use super::denied_versions::DeniedVersions;
use super::target::Target;
use super::{approval, freshness};
use crate::common::clock;
use crate::common::etag::check_etag;
use crate::common::grpc_status::refusal;
use crate::common::trace;
use crate::keystore::keyring::Keyring;
use crate::node::Node;
use crate::node::fence::FenceTerm;
use crate::node::rate_limits::Cost;
use crate::node::unsealed::{ProposalError, StateView, UnsealedNode, no_leader};

/// How long to keep retrying while there is no leader. An election normally takes less.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The inputs from which a mutation builds its command and its response. They do not change during the call.
#[derive(Debug)]
pub(crate) struct MutationContext<'a> {
    pub(crate) state: &'a State,
    pub(crate) keyring: &'a Keyring,
    pub(crate) caller: &'a Caller,
    pub(crate) request_id: RequestId,
    /// The result of [`Mutation::prepare`]. Empty for most requests.
    pub(crate) prepared: Prepared,
}

impl MutationContext<'_> {
    /// Returns `command` if `etag` matches the resource that the command changes. `apply` repeats this check, because
    /// the resource's revision is also one of the proposal's preconditions.
    ///
    /// # Errors
    /// Fails like [`check_etag`].
    pub(crate) fn require_etag(&self, etag: &str, command: Command) -> Result<Command, Refusal> {
        check_etag(self.state, etag, self.state.resource_revision(&command))?;
        Ok(command)
    }
}

/// Inputs to a command that come from other nodes or are slow to generate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Prepared {
    /// The final audit log size of a node that is being removed.
    pub(crate) audit_closed: Option<u64>,
    /// The head of the leader's copy of that audit log.
    pub(crate) audit_copied: Option<audit::Head>,
    /// Pregenerated key material for a slow algorithm.
    pub(crate) material: Option<Arc<kms::NewMaterial>>,
    /// The revision of the policies to which a validated change applies.
    pub(crate) validated_policies: types::Revision,
    /// A whole command that was slow to build, such as one with a signed certificate.
    pub(crate) command: Option<Arc<Command>>,
}

/// A request that changes state.
pub(crate) trait Mutation: prost::Message + Default + Clone + 'static {
    /// The action that is authorized and written to the audit record.
    const ACTION: Action;
    /// The response message.
    type Output: prost::Message + Default;

    /// Authenticates the caller. The default uses [`authenticate`].
    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        authenticate(state, credentials)
    }

    /// Authenticates a caller whose credential can be verified only with a secret of the cluster. The default uses
    /// [`Mutation::caller`].
    fn caller_with_keyring(
        &self,
        _keyring: &Keyring,
        state: &StateView,
        credentials: &Credentials,
    ) -> Result<Caller, Refusal> {
        self.caller(state, credentials)
    }

    /// Completes [`Mutation::caller`] for a credential that another service must confirm. Runs on the node that
    /// receives the request, and again on the leader.
    fn confirm_caller(
        &self,
        _node: &Node,
        _unsealed: &UnsealedNode,
        _caller: &Caller,
    ) -> impl Future<Output = Result<(), Refusal>> + Send {
        async { Ok(()) }
    }

    /// Returns the JWT in the message, if [`Mutation::caller`] verifies one. If its key is unknown, the issuer's keys
    /// are fetched before the request is rejected.
    fn jwt(&self) -> Option<&str> {
        None
    }

    /// Truncates oversized lists, like [`Query::trim`](super::query::Query::trim).
    fn trim(&mut self) {}

    /// Returns the message's request ID field.
    fn request_id(&mut self) -> &mut String;

    /// Returns whether this is a dry run, which performs all checks and changes nothing (AIP-163).
    fn validate_only(&self) -> bool {
        false
    }

    /// Returns the same request with the dry run flag cleared.
    #[must_use]
    fn without_dry_run(self) -> Self {
        self
    }

    /// Returns the request as approvers see and sign it. Approvals are stored in the log, so secrets must be replaced
    /// here.
    #[must_use]
    fn redacted(self) -> Self {
        self
    }

    /// Returns a placeholder for the result of [`Mutation::prepare`], so that approvals can be checked before it runs.
    /// Implement this if `prepare` has side effects.
    fn placeholder_prepared(&self) -> Option<Prepared> {
        None
    }

    /// Returns the resource that the request acts on.
    fn target(&self, caller: &Caller) -> Result<Target, Refusal>;

    /// Returns the settings that the request would leave on its target, for policies to check. Malformed fields are left
    /// out, because [`Mutation::command`] rejects them.
    fn settings(&self, _state: &State) -> policy::Settings {
        policy::Settings::default()
    }

    /// Returns everything that the request needs permission for. There must be at least one.
    fn accesses(&self, state: &State, _caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Self::ACTION, target).with_settings(self.settings(state))]
    }

    /// Returns the work that the rate limits charge for if the request is authorized.
    fn cost(&self, _state: &State) -> Cost {
        Cost::default()
    }

    /// Returns the response if the request only repeats what the state already holds. Such a request gets no log entry
    /// and no audit record, so implement this only for reports that neither grant nor reveal anything.
    fn redundant_response(&self, _state: &State, _caller: &Caller) -> Option<Self::Output> {
        None
    }

    /// Gathers inputs from other nodes or generates slow key material. Runs once, after authorization and before the
    /// command is built.
    fn prepare(
        &self,
        _node: &Arc<Node>,
        _unsealed: &UnsealedNode,
    ) -> impl Future<Output = Result<Prepared, ExecuteError>> + Send {
        async { Ok(Prepared::default()) }
    }

    /// Performs a final check that depends on the caller and on other nodes. Runs once, before [`Mutation::prepare`].
    fn check_with_peers(
        &self,
        _unsealed: &UnsealedNode,
        _caller: &Caller,
    ) -> impl Future<Output = Result<(), Refusal>> + Send {
        async { Ok(()) }
    }

    /// Builds the command, generating IDs and wrapping key material. May be called again with a newer state.
    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal>;

    /// Builds the response from the state after the change.
    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<Self::Output, Refusal>;
}

/// A message with its authenticated caller.
struct Authenticated<M> {
    message: M,
    caller: Caller,
    request: IdempotencyKey,
}

/// An authorized request, with the state against which it was authorized.
struct Authorized<'a, M> {
    request: &'a Authenticated<M>,
    state: StateView,
    /// The audit details of the decision.
    decision: audit::Detail,
}

/// A complete proposal, ready for `apply`.
struct ReadyProposal(Proposal);

/// Runs a mutation through the request pipeline.
pub(crate) async fn serve<M: Mutation>(
    node: &Arc<Node>,
    context: RequestContext,
    mut message: M,
) -> Result<Response<M::Output>, Refusal> {
    let scope =
        AuditScope { node, action: M::ACTION, started: Instant::now(), denied_versions: DeniedVersions::default() };
    let credentials = context.credentials;
    let pipeline = async {
        let unsealed = node.accept_request(M::ACTION)?;
        message.trim();
        ensure_request_id(&mut message);
        // Authenticate here, so that unauthenticated requests are never forwarded to the leader.
        let caller = authenticate_fresh(node, &unsealed, &message, &credentials).await;
        let caller =
            caller.inspect_err(|refusal| count_authn_failure(node, M::ACTION, &credentials, message.jwt(), refusal))?;
        let (original, is_dry_run) = (message.clone(), message.validate_only());
        match execute_on_leader(node, &unsealed, &scope, message, caller.clone(), &credentials).await {
            Err(refusal) if refusal.reason == Reason::ApprovalRequired && !is_dry_run => {
                Err(approval::request_approval(
                    node,
                    &unsealed,
                    (M::ACTION, encode_for_approval(original)),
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
    let result: Result<Response<M::Output>, Refusal> = pipeline.await;
    scope.record_metrics(&result);
    result
}

/// Executes a mutation on the leader, forwarding it if necessary.
///
/// Retries during a leadership change, which the request ID makes safe. A retry by the client would take longer than
/// the change itself.
pub(crate) async fn execute_on_leader<M: Mutation>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    scope: &AuditScope<'_>,
    message: M,
    caller: Caller,
    credentials: &Credentials,
) -> Result<Response<M::Output>, Refusal> {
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
fn mutation_response<A>(unsealed: &UnsealedNode, message: A, index: u64, unjournaled: bool) -> Response<A> {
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
pub(crate) async fn authenticate_fresh<M: Mutation>(
    node: &Node,
    unsealed: &UnsealedNode,
    message: &M,
    credentials: &Credentials,
) -> Result<Caller, Refusal> {
    let token = message.jwt().or_else(|| credentials.bearer.as_ref().map(|bearer| bearer.expose()));
    let has_credential = credentials.spki.is_some()
        || token.is_some()
        || M::ACTION == Action::RedeemLoginLink
        || ACME_ACCOUNT.contains(&M::ACTION);
    let caller = match message.caller_with_keyring(&unsealed.keyring, &unsealed.state(), credentials) {
        Err(_) if has_credential && node.rate_limits.allow_unknown_caller_read() => {
            if let Some(token) = token {
                Box::pin(crate::node::issuer_keys::refresh_if_unknown(unsealed, token)).await;
            }
            message.caller_with_keyring(&unsealed.keyring, &unsealed.fresh_state().await?, credentials)
        }
        caller => caller,
    }?;
    message.confirm_caller(node, unsealed, &caller).await?;
    Ok(caller)
}

/// Generates a request ID if the caller sent none. Must run before forwarding, so that our own retries are idempotent.
pub(crate) fn ensure_request_id<M: Mutation>(message: &mut M) {
    let id = message.request_id();
    if id.is_empty() {
        *id = uuid::Uuid::now_v7().to_string();
    }
}

/// Forwards a mutation and the caller's credentials to the leader, then waits until the change is applied locally.
/// Returns the response, the log index, and whether the change is a revocation that no revocation journal has recorded.
async fn forward<M: Mutation>(
    unsealed: &UnsealedNode,
    message: &M,
    credentials: &Credentials,
) -> Result<(M::Output, u64, bool), ForwardError> {
    let mut leader = unsealed.leader_client().map_err(ForwardError::OutcomeUnknown)?;
    let mut request = Request::new(credentials.forward(M::ACTION, message.encode_to_vec()));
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
    let _ = unsealed.raft.await_applied(response.index, limits::CALL_TIMEOUT.to_std()).await;
    M::Output::decode(response.response.as_slice()).map(|decoded| (decoded, response.index, unjournaled)).map_err(
        |_| ForwardError::OutcomeUnknown(Refusal::new(Reason::Internal, "the leader's response could not be decoded")),
    )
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
async fn record_unknown_outcome<M: Mutation>(
    scope: &AuditScope<'_>,
    unsealed: &UnsealedNode,
    mut message: M,
    mut caller: Caller,
    refusal: Refusal,
) -> Result<M::Output, Refusal> {
    let target = message.target(&caller);
    {
        // The leader may not have applied the rate limits, and this record must not bypass them.
        let state = unsealed.state();
        let authorized = target
            .as_ref()
            .ok()
            .filter(|target| authorize_mutation(unsealed, &state, &mut caller, &message, target).is_ok());
        if admit(scope.node, &state, &mut caller, (M::ACTION, authorized), Cost::default()).is_err() {
            return Err(refusal);
        }
    }
    let request_id = take_idempotency_key::<M>(&mut message).ok().map(|request| request.id);
    scope.finish(unsealed, &caller, target.as_ref().ok(), request_id, Err(refusal)).await
}

fn authorize_mutation<M: Mutation>(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &mut Caller,
    message: &M,
    target: &Target,
) -> Result<(), Refusal> {
    let accesses = message.accesses(state, caller, target);
    authorize_request(unsealed, state, caller, M::ACTION, accesses)
}

/// The reason why a mutation was not executed on this node.
pub(crate) enum ExecuteError {
    /// The request was refused. [`execute`] records or counts the refusal before returning this.
    Refused(Refusal),
    /// This node is no longer the leader. No audit record was written, and the request should go to the new leader.
    NotLeader,
}

/// Executes a mutation on this node, which must be the leader. Returns the response and the entry's index, which is
/// zero if nothing was proposed.
pub(crate) async fn execute<M: Mutation>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    mut message: M,
    mut caller: Caller,
) -> Result<(M::Output, u64), ExecuteError> {
    let scope =
        AuditScope { node, action: M::ACTION, started: Instant::now(), denied_versions: DeniedVersions::default() };
    let parsed = take_idempotency_key::<M>(&mut message);
    let target = message.target(&caller);
    {
        let state = unsealed.state();
        unsealed.policies.compile(&state, target.as_ref().ok().and_then(Target::containing_namespace)).await;
        let authorized = target
            .as_ref()
            .ok()
            .filter(|target| authorize_mutation(unsealed, &state, &mut caller, &message, target).is_ok());
        admit(node, &state, &mut caller, (M::ACTION, authorized), message.cost(&state))
            .map_err(ExecuteError::Refused)?;
        if let Some(response) = authorized.and_then(|_| message.redundant_response(&state, &caller)) {
            return Ok((response, 0));
        }
    }
    // `apply` builds the record of a change from the request's fields, so the request's size is the estimate. Charge it
    // now, because a caller that cancels the call after the proposal would otherwise not pay.
    let record_bytes = (RECORD_OVERHEAD_BYTES + message.encoded_len()).min(limits::AUDIT_LEAF_BYTES_MAX) as u64;
    caller.admission.charge_audit_bytes(record_bytes);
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
            let refused: Result<(M::Output, _), _> = Err(refusal);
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
enum Outcome<A> {
    /// `apply` executed or refused the change, and wrote the audit record.
    Applied(Result<A, Refusal>, u64),
    /// The request failed outside `apply`. Either nothing was proposed, or the change was committed but some node may
    /// still serve the earlier state (the fence is pending).
    Refused(Refusal),
    /// The request is a retry. Nothing was proposed, and the response comes from the idempotency record.
    Replayed(Result<A, Refusal>, u64),
    /// The request is a successful dry run. Nothing was proposed.
    DryRun(A),
    /// This node is no longer the leader. The new leader knows whether anything was committed.
    NotLeader,
}

impl<A> From<ProposalError> for Outcome<A> {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::NotLeader => Self::NotLeader,
            ProposalError::Refused(refusal) => Self::Refused(refusal),
        }
    }
}

/// Converts an error from [`Mutation::prepare`]. Nothing was proposed, so there is no audit record yet.
impl<A> From<ExecuteError> for Outcome<A> {
    fn from(error: ExecuteError) -> Self {
        match error {
            ExecuteError::NotLeader => Self::NotLeader,
            ExecuteError::Refused(refusal) => Self::Refused(refusal),
        }
    }
}

/// Authorizes, builds and proposes the command. Starts over if its preconditions no longer hold when it is applied.
async fn propose_with_retries<M: Mutation>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    request: &Authenticated<M>,
    target: &Target,
) -> Outcome<M::Output> {
    if let Some(replayed) = request.replay_if_duplicate(unsealed, target).await {
        return replayed;
    }
    let (mut state_is_fresh, mut attempts_left, mut inputs) = (false, limits::MUTATION_ATTEMPTS_MAX, None);
    let needs_no_role = M::ACTION == Action::Logout || matches!(request.caller.principal, Principal::Issuer(_));
    let (mut turn, mut pause) = (None, None);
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
                // Preparation can be slow, and an earlier attempt of this request may have been applied in the
                // meantime.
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
        if needs_no_role && turn.is_none() && proposal.0.command.requires_fence() && !request.message.validate_only() {
            drop(pause.take());
            turn = Some(unsealed.revocation_gate.enter().await);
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
        let applied = match unsealed.propose(&proposal.0).await {
            Ok(applied) => applied,
            Err(error) => return error.into(),
        };
        match applied.reply {
            Err(refusal) if refusal.reason == Reason::Conflict => {
                if turn.is_none() && pause.is_none() {
                    pause = Some(unsealed.revocation_gate.pause().await);
                }
            }
            Err(refusal) => return Outcome::Applied(Err(refusal), applied.index),
            Ok(reply) => {
                let state = unsealed.state();
                let response = request.message.response(&request.context(unsealed, &state), &reply);
                drop((turn, pause));
                if proposal.0.command.requires_fence()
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

impl<M: Mutation> Authenticated<M> {
    /// Returns the stored outcome if this request is a retry. If the original change revoked access, first waits until
    /// no node can serve the earlier state (the fence). A retry therefore cannot be acknowledged early, even by a
    /// different leader.
    async fn replay_if_duplicate(&self, unsealed: &UnsealedNode, target: &Target) -> Option<Outcome<M::Output>> {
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
    fn stored_outcome(&self, unsealed: &UnsealedNode, target: &Target) -> Option<(Option<u64>, Outcome<M::Output>)> {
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
    fn authorize(&self, unsealed: &UnsealedNode, target: &Target) -> Result<Authorized<'_, M>, Refusal> {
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

impl<M: Mutation> Authorized<'_, M> {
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
    /// Applies the proposal to a copy of the state, and returns the response that the real request would get.
    fn dry_run<M: Mutation>(self, unsealed: &UnsealedNode, request: &Authenticated<M>) -> Result<M::Output, Refusal> {
        let mut scratch = State::clone(&unsealed.state());
        let outcome = scratch.apply(&LogEntry { index: scratch.index() + 1, proposal: self.0 });
        let reply = outcome.reply?;
        request.message.response(&request.context(unsealed, &scratch), &reply)
    }
}

/// Encodes a request as approvers sign it: redacted and without its request ID.
pub(crate) fn encode_for_approval<M: Mutation>(mut message: M) -> Vec<u8> {
    message.request_id().clear();
    message.redacted().encode_to_vec()
}

/// Takes the request ID out of the message and hashes the rest.
///
/// `apply` refuses a known ID with a different hash, and approvals are matched by this hash. A dry run has the same
/// hash as the real request.
fn take_idempotency_key<M: Mutation>(message: &mut M) -> Result<IdempotencyKey, Refusal> {
    let given = std::mem::take(message.request_id());
    let id = RequestId::parse(&given).ok_or_else(|| {
        Refusal::new(Reason::InvalidArgument, format!("`{given}` is not a valid request ID: use a version 7 UUID"))
    })?;
    let body =
        crypto::hash::sha256(&change_bytes(M::ACTION, &message.clone().without_dry_run().redacted().encode_to_vec()));
    Ok(IdempotencyKey { id, body_hash: body })
}

#[cfg(test)]
mod tests {
    use proto::kms::v1::CreateKeyRequest;

    use super::*;

    #[test]
    fn request_key_is_deterministic() {
        let labels = (0..16).map(|number| (format!("label-{number}"), number.to_string())).collect();
        let sent = CreateKeyRequest { request_id: uuid::Uuid::now_v7().to_string(), labels, ..Default::default() };
        let bytes = sent.encode_to_vec();
        let read = || CreateKeyRequest::decode(bytes.as_slice()).map(|mut read| take_idempotency_key(&mut read));
        assert!(matches!(read(), Ok(Ok(_))));
        assert_eq!(read(), read());
        let mut dry_run = CreateKeyRequest { validate_only: true, ..sent };
        assert_eq!(Ok(take_idempotency_key(&mut dry_run)), read(), "a dry run has the same request key");
        assert!(dry_run.validate_only, "the dry run flag is preserved");
    }
}
