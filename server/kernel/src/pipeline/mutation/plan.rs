//! Authorizes and dry-runs the steps of a plan (`docs/spec/approvals.md` §2).
//!
//! Steps are authorized against the real state, and applied to a copy. The shared caches of policies and of namespace
//! keys must never see that copy, because later entries reuse its revisions and names.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock, OnceLock};

use audit::{Detail, DetailValue, Tenant};
use futures::future::OptionFuture;
use proto::cluster::v1 as wire;
use state::{ApprovalStep, PlanCheck, PlannedCommand, Proposal, RequestOrigin, State};
use types::approvals::at_step;
use types::{Action, Preconditions, Refusal, RequestId, Revision, Role};

use super::erased::AnyMutation;
use super::stages::authorize_mutation;
use super::{MutationContext, generate_request_id};
use crate::common::clock;
use crate::common::fair_semaphore::FairSemaphore;
use crate::limits::{DECISION_TTL, PLAN_ERRORS_MAX, PLAN_STEPS_MAX};
use crate::node::Node;
use crate::node::rate_limits::Cost;
use crate::node::unsealed::{StateView, UnsealedNode};
use crate::pipeline::authn::Caller;
use crate::pipeline::authorization::Authorization;
use crate::pipeline::operation::FindOperation;
use crate::pipeline::query::{Query, QueryContext, trim};
use crate::pipeline::target::Target;
use crate::wire::approval::{step_to_wire, to_wire};

/// This many bytes of a plan's requests cost as much as one more step. It is about the size of an entry in a batch.
const BYTES_PER_ITEM: usize = 128;

static DEPLOYER_ACTIONS: LazyLock<BTreeSet<Action>> = LazyLock::new(|| policy::roles::actions(Role::Deployer));

/// What a plan can contain besides the actions of the `deployer` role. Other actions may take or return a secret, or
/// need a log entry of their own.
const OTHER_PLAN_ACTIONS: [Action; 3] = [Action::BatchWriteEntries, Action::DeleteHold, Action::SetRisk];

/// The actions whose inputs depend on a plan's earlier steps, so that even their execution uses `prepare_step`.
const PREPARED_ON_COPY: [Action; 2] = [Action::CreateKey, Action::ApplyPolicies];

/// What a node needs to validate plans.
#[derive(Debug)]
pub struct Plans {
    /// Finds the operation of a step. The application sets it before the node serves requests.
    pub find_operation: OnceLock<FindOperation>,
    /// Each tenant validates one plan at a time.
    calls: FairSemaphore<Tenant>,
    /// Tenants take turns for each step, so that a slow plan does not block the others.
    steps: FairSemaphore<Tenant>,
}

impl Default for Plans {
    fn default() -> Self {
        let calls = FairSemaphore::new("plans", None, 1);
        let steps = FairSemaphore::new("plans", Some(2), 1);
        Self { find_operation: OnceLock::new(), calls, steps }
    }
}

impl Query<()> for wire::ValidatePlanRequest {
    fn trim(&mut self) {
        trim(&mut self.steps, PLAN_STEPS_MAX);
    }

    fn cost(&self) -> Cost {
        cost(&self.steps)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ValidatePlanResponse, Detail), Refusal> {
        let state = &context.state;
        let now = clock::now(&context.state);
        let validator = Validator { node: context.node, unsealed: context.unsealed, state, caller: context.caller };
        let (check, errors) = validator.run(&self.steps, None).await?;
        let matches = |void: bool| check.matches.iter().filter(move |(_, is_void)| *is_void == void).map(|(id, _)| *id);
        let approvals = matches(false).filter_map(|id| Some((id, state.approval(id)?)));
        let approval = approvals.min_by_key(|(_, row)| state.missing_signatures(row, now));
        let detail = Detail::new().count("steps", self.steps.len() as u64);
        let detail = match errors.len() {
            0 => detail.with("change_sha256", DetailValue::Digest(ApprovalStep::hash_all(&check.steps))),
            count => detail.count("errors", count as u64),
        };
        let to_error = |(step, refusal): (u32, Refusal)| wire::StepError {
            step,
            reason: refusal.reason.as_str().to_owned(),
            message: refusal.message,
        };
        let response = wire::ValidatePlanResponse {
            errors: errors.into_iter().map(to_error).collect(),
            requires_approval: check.requires_approval,
            approval: approval.map(|(id, row)| to_wire(state, id, row)),
            void_approvals: matches(true).map(|id| format!("approvals/{}", id.0)).collect(),
        };
        Ok((response, detail))
    }
}

/// Checks one caller's steps against one state.
#[derive(Clone, Copy)]
pub(in crate::pipeline) struct Validator<'a> {
    pub(in crate::pipeline) node: &'a Node,
    pub(in crate::pipeline) unsealed: &'a UnsealedNode,
    pub(in crate::pipeline) state: &'a StateView,
    pub(in crate::pipeline) caller: &'a Caller,
}

impl Validator<'_> {
    /// Dry-runs `steps`, and returns what it found and the errors by step. Fails as a whole if a step is denied.
    ///
    /// With `leader`, which is this node, the commands have real key material and can be proposed.
    pub(in crate::pipeline) async fn run(
        self,
        steps: &[wire::Step],
        leader: Option<&Arc<Node>>,
    ) -> Result<(PlanCheck, Vec<(u32, Refusal)>), Refusal> {
        let Self { node, unsealed, state, caller } = self;
        ApprovalStep::check_size(steps.iter().map(|step| step.request.len()))?;
        // No tenant may keep an admin or a deployer waiting.
        let plans = node.local::<Plans>();
        let tenant = (!is_privileged(state, caller)).then(|| caller.tenant(state, None));
        let _call = OptionFuture::from(tenant.clone().map(|tenant| plans.calls.acquire(tenant))).await.transpose()?;
        let keyring = unsealed.keyring.for_dry_run();
        let at = unsealed.now();
        let request_id = RequestId(generate_request_id(at).into_bytes());
        let mut check = PlanCheck::new(state, steps.len());
        let mut errors = Vec::new();
        for (index, step) in (0_u32..).zip(steps) {
            let _permit =
                OptionFuture::from(tenant.clone().map(|tenant| plans.steps.acquire(tenant))).await.transpose()?;
            tokio::task::yield_now().await;
            let result = match self.decode(step, true) {
                Ok((message, target)) => {
                    let authorized = self.authorize(&message, &target).await;
                    let caller = authorized.map_err(|refusal| at_step(index, refusal))?;
                    let dry_run = async {
                        let action = message.action();
                        check_position(action, index, steps.len())?;
                        let request = message.encode_for_idempotency();
                        let message = if leader.is_some() { message } else { message.with_dry_run() };
                        let prepared = match leader.filter(|_| !PREPARED_ON_COPY.contains(&action)) {
                            Some(node) => {
                                message.check_with_peers(unsealed, &caller).await?;
                                message.prepare(node, unsealed, &caller).await.map_err(Refusal::from)?
                            }
                            None => message.prepare_step(unsealed, &check.state).await?,
                        };
                        let context = MutationContext {
                            policies: &unsealed.policies,
                            state: &check.state,
                            keyring: &keyring,
                            caller: &caller,
                            request_id,
                            prepared,
                        };
                        let proposal = Proposal::new(caller.principal.clone(), at, message.command(&context)?);
                        let origin = RequestOrigin {
                            decision: caller.add_route(caller.authorization.detail.clone()),
                            is_delegated: caller.authorization.is_delegated,
                            is_deployer: is_deployer(state, &caller, &caller.authorization),
                            ..RequestOrigin::default()
                        };
                        check.run(action, request, &Proposal { origin, ..proposal })
                    };
                    dry_run.await
                }
                Err(refusal) => Err(refusal),
            };
            if let Err(refusal) = result {
                check.matches.clear();
                errors.push((index, refusal));
            }
            if errors.len() == PLAN_ERRORS_MAX {
                break;
            }
        }
        Ok((check, errors))
    }

    /// Authorizes the prepared steps of a plan again if roles or policies have changed since. Each keeps the revision
    /// of its resource, from which its command was built.
    pub(super) fn reauthorize(self, approval: Revision, planned: &mut [PlannedCommand]) -> Result<(), Refusal> {
        let state = self.state;
        let completed = state.approval(approval).map_or(0, |row| row.completed as usize);
        for (index, (step, stored)) in (0..).zip(planned.iter_mut().zip(state.approval_steps(approval).skip(completed)))
        {
            let current = state.preconditions(&step.command, state.time().after(DECISION_TTL));
            if (current.global, current.namespace) != (step.preconditions.global, step.preconditions.namespace) {
                let (message, target) = self.decode(&step_to_wire(stored), true)?;
                let caller = self.authorize_compiled(&message, &target).map_err(|refusal| at_step(index, refusal))?;
                step.preconditions = Preconditions { resource: step.preconditions.resource, ..current };
                step.decision = caller.add_route(caller.authorization.detail.clone());
                step.is_deployer = is_deployer(state, &caller, &caller.authorization);
            }
        }
        Ok(())
    }

    /// Decodes a step's request, and returns it with its target and without a request ID.
    pub(in crate::pipeline) fn decode(
        self,
        step: &wire::Step,
        is_plan: bool,
    ) -> Result<(AnyMutation, Target), Refusal> {
        let unsuitable = || {
            let kind = if is_plan { "a plan" } else { "an approval" };
            Refusal::invalid(format!("`{}` is not a change that {kind} can contain: send it directly", step.action))
        };
        let operation = self.node.local::<Plans>().find_operation.get().and_then(|find| find(&step.action));
        let message = operation.and_then(|operation| operation.decode_step(&step.request, is_plan));
        let mut message = message.ok_or_else(unsuitable)??;
        message.request_id().clear();
        // Only its own credential authorizes a login, and the caller has not presented that. A token needs no role, and
        // only an admin's needs approval, so its step would let anyone fill the capacity for approvals.
        if message.has_own_credential()
            || message.jwt().is_some()
            || matches!(
                message.action(),
                Action::CreateApproval | Action::Approve | Action::DeleteApproval | Action::ExecutePlan
            )
            || (message.action() == Action::CreateAccessToken && !holds_role(self.state, self.caller, Role::Admin))
            // A plan executes the stored request, which has a placeholder in place of each secret.
            || (is_plan && message.encode_for_approval() != message.encode())
        {
            return Err(unsuitable());
        }
        let target = message.target(self.caller)?;
        Ok((message, target))
    }

    /// Authorizes a step, and returns the caller with that decision. A denial is kept for the call's audit record.
    pub(in crate::pipeline) async fn authorize(
        self,
        message: &AnyMutation,
        target: &Target,
    ) -> Result<Caller, Refusal> {
        self.unsealed.policies.compile(self.state, target.containing_namespace()).await;
        self.authorize_compiled(message, target)
    }

    /// Like [`Self::authorize`], but blocks the thread if the target's policies must be compiled.
    fn authorize_compiled(self, message: &AnyMutation, target: &Target) -> Result<Caller, Refusal> {
        let mut caller = self.caller.clone();
        let Err(refusal) = authorize_mutation(self.unsealed, self.state, &mut caller, message, target) else {
            return Ok(caller);
        };
        let step = Detail::new().text("denied_action", message.action().name());
        let detail = step.text("denied_resource", &target.to_string()).merge(&caller.authorization.detail);
        self.caller.authorization.denied_step.get_or_init(|| detail);
        Err(refusal)
    }
}

/// Checks that `action` can be the step at `index` of a plan that has `count` steps.
fn check_position(action: Action, index: u32, count: usize) -> Result<(), Refusal> {
    if !DEPLOYER_ACTIONS.contains(&action) && !OTHER_PLAN_ACTIONS.contains(&action) {
        return Err(Refusal::invalid(format!("`{}` cannot be a step of a plan: send it directly", action.as_str())));
    }
    // The steps after it would be counted under other rules than their approvers saw.
    if action == Action::SetApprovalRules && index as usize + 1 < count {
        return Err(Refusal::invalid("the approval rules can change only in a plan's last step"));
    }
    Ok(())
}

/// Returns what the rate limits charge for validating `steps`.
pub(in crate::pipeline) fn cost(steps: &[wire::Step]) -> Cost {
    let items: usize = steps.iter().map(|step| 1 + step.request.len() / BYTES_PER_ITEM).sum();
    Cost { batch_items: items as u64, ..Cost::default() }
}

/// Returns whether the caller holds `role`, itself or through a group.
pub(in crate::pipeline) fn holds_role(state: &State, caller: &Caller, role: Role) -> bool {
    let groups = state.groups_of(&caller.principal, &caller.authentication.external_groups);
    state.active_bindings(&caller.principal, &groups, clock::now(state)).iter().any(|binding| binding.role == role)
}

/// Returns whether the caller holds the `admin` or the `deployer` role.
pub(in crate::pipeline) fn is_privileged(state: &State, caller: &Caller) -> bool {
    caller.is_admin(state) || holds_role(state, caller, Role::Deployer)
}

/// See [`RequestOrigin::is_deployer`]. That role allows nothing that returns a secret.
pub(super) fn is_deployer(state: &State, caller: &Caller, authorization: &Authorization) -> bool {
    state.approval_rules().is_some()
        && authorization.allowed_action().is_some_and(|action| DEPLOYER_ACTIONS.contains(&action))
        && holds_role(state, caller, Role::Deployer)
}
