//! The stages in which the leader turns an admitted request into a log entry and a response.
//!
//! Each stage takes the value that the one before it returned, so they cannot run in another order:
//!
//! ```text
//! Admitted ─ authorize ─▶ Authorized ─ check_before_prepare ─▶ Preparable ─ prepare ─▶ Inputs
//!
//! Admitted ─ authorize ─▶ Authorized ─ build(&Inputs) ─▶ Built ─ validate ─▶ Validated
//!
//! Validated ─ charge ─▶ Charged ─ propose ─▶ Applied ─ finish
//! ```
//!
//! The first line runs once, and the others for each attempt.

use std::sync::Arc;

use audit::Event;
use state::rows::IdempotencyRecord;
use state::{
    ApprovalCommand, Command, Durability, Entry as LogEntry, IdempotencyKey, Proposal, ProtectionCommand, Reply, State,
    Validation,
};
use types::{Action, Principal, Reason, Refusal, Revision};

use super::erased::AnyMutation;
use super::plan::{Validator, is_deployer, is_privileged};
use super::turns::Turns;
use super::{MutationContext, Prepared};
use crate::common::trace;
use crate::limits;
use crate::node::Node;
use crate::node::fence::FenceTerm;
use crate::node::unsealed::{AppliedEntry, ProposalError, StateView, UnsealedNode, no_leader};
use crate::pipeline::admission::{RECORD_OVERHEAD_BYTES, admit_log_entry, record_bytes};
use crate::pipeline::authn::Caller;
use crate::pipeline::authorization::Authorization;
use crate::pipeline::authz::authorize_request;
use crate::pipeline::target::Target;

/// A request that is authenticated and within the rate limits. It may not be authorized.
#[derive(Clone, Copy)]
pub(super) struct Admitted<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) unsealed: &'a UnsealedNode,
    pub(super) message: &'a AnyMutation,
    pub(super) caller: &'a Caller,
    pub(super) key: IdempotencyKey,
    pub(super) target: &'a Target,
}

/// How a request got its encoded response.
pub(super) enum Outcome {
    /// `apply` executed or refused the entry, and wrote the audit record. The change is visible from `index` on.
    Applied { response: Result<Vec<u8>, Refusal>, index: u64 },
    /// The request is a retry of the one at the log index `entry`. Nothing was proposed.
    Replayed { response: Result<Vec<u8>, Refusal>, entry: u64, index: u64 },
    /// The request is a successful dry run. Nothing was proposed.
    DryRun(Vec<u8>),
    /// `apply` would refuse the entry, and record `event`. Nothing was proposed or audited.
    Invalid { refusal: Refusal, event: Box<Event> },
}

/// Authorizes, builds, validates and proposes a request's command. If `apply` finds that the state behind the decision
/// has changed (invariant 5), starts again from authorization, up to [`limits::MUTATION_ATTEMPTS_MAX`] attempts in all.
///
/// # Errors
/// Fails if nothing was proposed, if every attempt conflicted, if the entry's fate is unknown, or if a committed
/// change is not fenced or protected yet. `apply` has recorded none of these refusals, so the caller must audit them.
pub(super) async fn propose_with_retries(request: Admitted<'_>) -> Result<Outcome, ProposalError> {
    let outcome = run_stages(request).await;
    if let Err(ProposalError::Refused(refusal))
    | Ok(
        Outcome::Applied { response: Err(refusal), .. }
        | Outcome::Replayed { response: Err(refusal), .. }
        | Outcome::Invalid { refusal, .. },
    ) = &outcome
        && refusal.reason == Reason::NotFound
    {
        request.unsealed.await_earlier_changes().await?;
    }
    outcome
}

async fn run_stages(request: Admitted<'_>) -> Result<Outcome, ProposalError> {
    let Admitted { unsealed, message, caller, target, .. } = request;

    // 1. Answer a retry from its idempotency record.
    if let Some(replayed) = request.replay().await? {
        return Ok(replayed);
    }
    let needs_no_role = message.revokes_without_role(&unsealed.state(), caller);
    let mut stale_state = StaleStateRetry { unsealed, is_used: false };

    // 2. Prepare the command's inputs, only for an authorized request. Then wait for the tenant's turn.
    let preparable = stale_state.check(|| request.authorize()?.check_before_prepare()).await?;
    let inputs = preparable.prepare().await;
    let mut turns = Turns::default();
    if inputs.is_ok() {
        let tenant = caller.tenant(&unsealed.state(), target.containing_namespace());
        turns.wait_for_tenant(unsealed, tenant, message.encoded_len()).await?;
        request.compile_policies().await;
    }

    // 3. An earlier copy of the request may have been applied during those waits, and can be why `prepare` failed.
    if let Some(replayed) = request.replay().await? {
        return Ok(replayed);
    }
    let inputs = inputs?;
    if message.validate_only() {
        let built = stale_state.check(|| request.authorize()?.build(&inputs)).await?;
        return Ok(Outcome::DryRun(built.dry_run()?));
    }

    for attempts_left in (0..limits::MUTATION_ATTEMPTS_MAX).rev() {
        let validated = loop {
            // 4. Authorize against the current state. Build and validate the proposal against that same state.
            let validated = match stale_state.check(|| request.authorize()?.build(&inputs)?.validate()).await {
                Ok(validated) => validated,
                Err(Invalid { refusal, event: Some(event) }) => return Ok(Outcome::Invalid { refusal, event }),
                Err(Invalid { refusal, event: None }) => return Err(refusal.into()),
            };

            // 5. Revocations that need no role go one at a time. Those that go first invalidate our proposal.
            if !needs_no_role || !validated.proposal.command.requires_fence() || turns.is_in_revocation_gate() {
                break validated;
            }
            turns.enter_revocation_gate(unsealed).await;
        };

        // 6. Commit. Unless the preconditions failed, the result is final.
        let applied;
        (applied, turns) = validated.charge()?.propose(turns).await?;
        if !applied.is_conflict() {
            return applied.finish(inputs, turns).await;
        }

        // 7. Hold back the changes that could make the next attempt conflict too.
        if attempts_left == 1 && is_privileged(&unsealed.state(), caller) {
            turns.run_alone(unsealed).await;
        } else if attempts_left > 0 {
            turns.pause_revocations(unsealed).await;
        }
        request.compile_policies().await;
    }
    Err(Refusal::new(Reason::Conflict, "concurrent changes kept conflicting with this request: try again").into())
}

/// Checks every access of `message`, and stores the decision in `caller`.
pub(super) fn authorize_mutation(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &mut Caller,
    message: &AnyMutation,
    target: &Target,
) -> Result<(), Refusal> {
    let accesses = message.accesses(state, caller, target);
    authorize_request(unsealed, state, caller, message.action(), accesses)
}

/// Estimates the size of the audit record that `apply` writes for `message`.
pub(super) fn estimated_record_bytes(message: &AnyMutation) -> u64 {
    (RECORD_OVERHEAD_BYTES + message.encoded_len()).min(limits::AUDIT_LEAF_BYTES_MAX) as u64
}

/// Returns whether a request can change a key's primary version. Every front end rotates through these actions, and a
/// plan can contain none of them. Automatic rotations are not requests, so they wait for no node.
pub(super) const fn is_rotation(action: Action) -> bool {
    matches!(action, Action::RotateKey | Action::ActivateKeyVersion | Action::ImportKeyVersion)
}

/// Allows a request one linearizable read before it is refused. Our state may be stale, even on the leader.
struct StaleStateRetry<'a> {
    unsealed: &'a UnsealedNode,
    is_used: bool,
}

impl StaleStateRetry<'_> {
    /// Runs `stage`. If this is the request's first refusal, catches up and runs it again. Fails without a quorum.
    async fn check<T, E: From<Refusal>>(&mut self, stage: impl Fn() -> Result<T, E>) -> Result<T, E> {
        match stage() {
            Err(_) if !self.is_used => self.is_used = true,
            result => return result,
        }
        self.unsealed.fresh_state().await?;
        stage()
    }
}

impl<'a> Admitted<'a> {
    /// Authorizes the request against the current state.
    fn authorize(self) -> Result<Authorized<'a>, Refusal> {
        let state = self.unsealed.state();
        // The credential may have been revoked by now, and a policy can permit a principal that has lost its roles.
        if self.caller.spki.is_none()
            || matches!(self.caller.principal, Principal::Operator(_) | Principal::Workload(_))
        {
            self.caller.reauthenticate(&state)?;
        }
        let mut caller = self.caller.clone();
        authorize_mutation(self.unsealed, &state, &mut caller, self.message, self.target)?;
        Ok(Authorized { request: self, state, authorization: caller.authorization })
    }

    /// Returns the stored outcome if the request is a retry, and its caller is still authorized. If the original change
    /// revoked access or added key material, first waits as its response did, so that not even a new leader
    /// acknowledges it early.
    ///
    /// Must run before IDs are generated or etags are compared. Otherwise the first attempt's own changes would make
    /// the retry fail.
    async fn replay(self) -> Result<Option<Outcome>, ProposalError> {
        // Few requests are retries, and the lookup costs far less than authorization.
        let is_known = self.unsealed.state().idempotency_record(&self.caller.principal, self.key.id).is_some();
        if self.message.validate_only() || !is_known {
            return Ok(None);
        }
        let Some(record) = self.authorize().ok().and_then(Authorized::idempotency_record) else { return Ok(None) };
        if record.fenced {
            self.unsealed.complete_revocation(record.index, FenceTerm::Confirmed).await?;
        } else if record.outcome.is_ok() && is_rotation(self.message.action()) {
            self.unsealed.complete_rotation(record.index, FenceTerm::Confirmed).await?;
        } else if record.awaits_protection {
            self.unsealed.await_protected(record.index).await?;
        }
        let state = self.unsealed.state();
        let response = record.outcome.and_then(|reply| self.response(&state, Prepared::default(), &reply));
        let index = if record.awaits_protection && !record.fenced { state.index() } else { record.index };
        Ok(Some(Outcome::Replayed { response, entry: record.index, index }))
    }

    /// Compiles the target's policies if they have changed, so that [`Self::authorize`] does not block the thread.
    async fn compile_policies(self) {
        self.unsealed.policies.compile(&self.unsealed.state(), self.target.containing_namespace()).await;
    }

    fn context(self, state: &'a State, prepared: Prepared) -> MutationContext<'a> {
        let keyring = &self.unsealed.keyring;
        let policies = &self.unsealed.policies;
        MutationContext { state, keyring, policies, caller: self.caller, request_id: self.key.id, prepared }
    }

    fn response(self, state: &State, prepared: Prepared, reply: &Reply) -> Result<Vec<u8>, Refusal> {
        self.message.response(&self.context(state, prepared), reply)
    }
}

/// An authorized request, with the state against which it was authorized.
struct Authorized<'a> {
    request: Admitted<'a>,
    state: StateView,
    authorization: Authorization,
}

impl<'a> Authorized<'a> {
    /// Returns the record of an earlier copy of the request.
    fn idempotency_record(self) -> Option<IdempotencyRecord> {
        let record = self.state.idempotency_record(&self.request.caller.principal, self.request.key.id)?;
        (record.body_hash == self.request.key.body_hash).then(|| record.clone())
    }

    /// Keeps [`Mutation::prepare`](super::Mutation::prepare) from having side effects for a request that lacks
    /// approvals.
    fn check_before_prepare(self) -> Result<Preparable<'a>, Refusal> {
        let request = self.request;
        if let Some(placeholder) = request.message.placeholder_prepared() {
            self.build(&Inputs(placeholder))?;
        }
        Ok(Preparable(request))
    }

    /// Builds the proposal: generates IDs, wraps key material, and adds the preconditions and a timestamp.
    fn build(self, inputs: &Inputs) -> Result<Built<'a>, Refusal> {
        let Self { request, state, authorization } = self;
        let Admitted { node, unsealed, caller, .. } = request;
        let mut command = request.message.command(&request.context(&state, inputs.0.clone()))?;
        if let Command::Approval(ApprovalCommand::Execute { approval, steps }) = &mut command {
            Validator { node, unsealed, state: &state, caller }.reauthorize(*approval, steps)?;
        }
        // A wrong clock would give the change a wrong deadline. Taking access away is safe at any time.
        if !command.requires_fence() || command.grows_state() {
            unsealed.checked_time()?;
        }
        // The preconditions must come from the state used for authorization, not from a newer one.
        let preconditions = state.preconditions(&command, state.time().after(limits::DECISION_TTL));
        let is_deployer = is_deployer(&state, caller, &authorization);
        let proposal = Proposal {
            actor: caller.principal.clone(),
            at: unsealed.now(),
            uptime: Some(unsealed.uptime()),
            request: Some(request.key),
            preconditions: Some(preconditions),
            command,
            origin: state::RequestOrigin {
                source: caller.source,
                front_end: Some(caller.front_end),
                credential: caller.credential.clone(),
                decision: caller.add_certificate(caller.add_route(authorization.detail)),
                is_delegated: authorization.is_delegated,
                is_deployer,
            },
        };
        // Check before proposing, so that the same request ID can be used again once the request is approved.
        state.check_approved(&proposal)?;
        Ok(Built { request, state, proposal })
    }
}

/// A request that may cause slow work and side effects.
struct Preparable<'a>(Admitted<'a>);

/// The result of [`Mutation::prepare`](super::Mutation::prepare), which all attempts share.
struct Inputs(Prepared);

impl Preparable<'_> {
    async fn prepare(self) -> Result<Inputs, ProposalError> {
        let Admitted { node, unsealed, message, caller, .. } = self.0;
        message.check_with_peers(unsealed, caller).await?;
        message.prepare(node, unsealed, caller).await.map(Inputs)
    }
}

/// A complete proposal. Its preconditions are those of `state`, against which it was authorized.
struct Built<'a> {
    request: Admitted<'a>,
    state: StateView,
    proposal: Proposal,
}

impl<'a> Built<'a> {
    /// Applies the proposal to a copy of the state, and returns the response that the real request would get.
    fn dry_run(self) -> Result<Vec<u8>, Refusal> {
        let mut scratch = State::clone(&self.request.unsealed.state());
        let reply = scratch.apply(&LogEntry { index: scratch.index() + 1, proposal: self.proposal }).reply?;
        if scratch.has_unprotected_material() {
            let advance = ProtectionCommand::Advance { stored: None, protected: Revision(scratch.index()) };
            let proposal = self.request.unsealed.node_proposal(self.request.unsealed.node, advance.into());
            scratch.apply(&LogEntry { index: scratch.index() + 1, proposal });
        }
        self.request.response(&scratch, Prepared::default(), &reply)
    }

    /// Keeps a proposal that `apply` would refuse out of the log, where it would be replicated and backed up.
    fn validate(self) -> Result<Validated<'a>, Invalid> {
        let Self { request, state, proposal } = self;
        let Validation { reply, event } = state.validate(&proposal, &request.unsealed.versions);
        match reply {
            Ok(_) => Ok(Validated { request, proposal, record_bytes: event.as_ref().map_or(0, record_bytes) }),
            Err(refusal) => Err(Invalid { refusal, event: event.map(Box::new) }),
        }
    }
}

/// A refusal before the proposal, with the audit event that `apply` would have recorded, if there is one.
struct Invalid {
    refusal: Refusal,
    event: Option<Box<Event>>,
}

impl From<Refusal> for Invalid {
    fn from(refusal: Refusal) -> Self {
        Self { refusal, event: None }
    }
}

/// A proposal that `apply` accepts, unless an entry ahead of it changes the state.
struct Validated<'a> {
    request: Admitted<'a>,
    proposal: Proposal,
    /// The size of its audit record.
    record_bytes: u64,
}

impl<'a> Validated<'a> {
    /// Charges a tenant for the log entry, and for the part of a revocation's audit record that exceeds the estimate. A
    /// small request can remove large rows.
    fn charge(self) -> Result<Charged<'a>, Refusal> {
        let Admitted { node, unsealed, message, caller, .. } = self.request;
        let is_revocation = self.proposal.command.requires_fence();
        admit_log_entry(node, unsealed, caller, state::codec::encode_proposal(&self.proposal).len(), is_revocation)?;
        if caller.admission.has_namespace() && is_revocation {
            caller.admission.charge_audit_bytes(self.record_bytes.saturating_sub(estimated_record_bytes(message)));
        }
        Ok(Charged(self))
    }
}

/// A proposal that its tenant has paid for.
struct Charged<'a>(Validated<'a>);

impl<'a> Charged<'a> {
    /// Proposes the entry, and returns `turns` once it is applied. A caller that cancels does not release them earlier,
    /// because its entry is still in flight.
    async fn propose(self, turns: Turns) -> Result<(Applied<'a>, Turns), ProposalError> {
        let Validated { request, proposal, .. } = self.0;
        let is_revocation = proposal.command.requires_fence();
        let durability = proposal.durability();
        let adds_key_material = proposal.command.adds_key_material();
        let unsealed = request.node.unsealed().map_err(|_| no_leader())?;
        let _span = trace::child("commit");
        let in_flight = turns.join_in_flight(&unsealed).await;
        let task = tokio::spawn(async move {
            let _in_flight = in_flight;
            unsealed.propose(&proposal).await.map(|entry| (entry, turns))
        });
        let (entry, turns) = task.await.map_err(|_| no_leader())??;
        Ok((Applied { request, entry, is_revocation, adds_key_material, durability }, turns))
    }
}

/// A request whose entry is committed, and applied on this node.
struct Applied<'a> {
    request: Admitted<'a>,
    entry: AppliedEntry,
    is_revocation: bool,
    adds_key_material: bool,
    durability: Durability,
}

impl Applied<'_> {
    fn is_conflict(&self) -> bool {
        self.entry.reply.as_ref().is_err_and(|refusal| refusal.reason == Reason::Conflict)
    }

    /// Builds the response, and withholds it until the change is protected (invariant 16). A revocation or a
    /// rotation also waits until no node can serve the earlier state (invariant 7). `turns` is released before those
    /// waits.
    async fn finish(self, inputs: Inputs, turns: Turns) -> Result<Outcome, ProposalError> {
        let Self {
            request,
            entry: AppliedEntry { reply, mut index, term },
            is_revocation,
            adds_key_material,
            durability,
        } = self;
        let unsealed = request.unsealed;
        // Read the state before the next change gets its turn.
        let mut state = unsealed.state();
        drop(turns);
        match durability {
            _ if reply.is_err() => {}
            _ if is_revocation => unsealed.complete_revocation(index, FenceTerm::AtLeast(term)).await?,
            _ if is_rotation(request.message.action()) => {
                index = unsealed.complete_rotation(index, FenceTerm::AtLeast(term)).await?;
                if state.protection().index.is_some() {
                    state = unsealed.state();
                }
            }
            // The key material becomes usable in a later entry, which the response and the caller's next read must see.
            _ if adds_key_material && state.protection().index.is_some() => {
                unsealed.await_protected(index).await?;
                state = unsealed.state();
                index = state.index();
            }
            Durability::Required => unsealed.await_protected(index).await?,
            Durability::Preferred if !unsealed.protection.is_stalled() => drop(unsealed.await_protected(index).await),
            _ => {}
        }
        let response = reply.and_then(|reply| request.response(&state, inputs.0, &reply));
        Ok(Outcome::Applied { response, index })
    }
}
