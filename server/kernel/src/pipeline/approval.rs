//! Creates approvals: for a plan, and on the caller's behalf when a request is refused for lack of one. Executes
//! approved plans (`docs/spec/approvals.md`).

use std::sync::Arc;

use futures::future::BoxFuture;
use proto::cluster::v1 as wire;
use proto::cluster::v1::CreateApprovalRequest;
use state::{ApprovalCommand, ApprovalStep, Command, PlanCheck, PlannedCommand, Reply, RequesterKind, State};
use types::approvals::{at_step, awaiting_signatures, is_atomic};
use types::{Action, Cause, Principal, Reason, Refusal, Revision, Role};

use super::admission::admit;
use super::audit_scope::AuditScope;
use super::authn::{Caller, Credentials, authenticate};
use super::context::{Response, ResponseFuture};
use super::mutation::erased::{AnyMutation, erase};
use super::mutation::execution::execute_on_leader;
use super::mutation::plan::{self, Validator, holds_role, is_privileged};
use super::mutation::{Mutation, MutationContext, Prepared, ensure_request_id};
use super::query::trim;
use super::target::Target;
use crate::common::clock;
use crate::limits::{MESSAGE_BYTES_MAX, PLAN_STEPS_MAX};
use crate::node::Node;
use crate::node::election_wait::ElectionWait;
use crate::node::rate_limits::Cost;
use crate::node::unsealed::{ProposalError, UnsealedNode};
use crate::request_fields;
use crate::wire::approval::{approval_response, parse_name, step_to_wire};

/// Creates an approval for a refused request, unless one exists. `request` is encoded as approvers sign it. Returns a
/// refusal that reports the approval's status.
pub fn request_approval<'a>(
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    caller: &'a Caller,
    action: Action,
    request: Vec<u8>,
    refusal: Refusal,
) -> BoxFuture<'a, Refusal> {
    Box::pin(async move {
        if matches!(refusal.cause(), Some(Cause::ApprovalPending(_))) {
            return refusal;
        }
        let scope = AuditScope::new(node, Action::CreateApproval);
        let steps = vec![wire::Step { action: action.as_str().to_owned(), request }];
        let mut message = CreateApprovalRequest { steps, ..Default::default() };
        ensure_request_id(&mut message.request_id);
        let result = execute_on_leader(node, unsealed, &scope, &erase(message), caller, ElectionWait::default()).await;
        let result = result.and_then(Response::decode::<wire::Approval>);
        scope.record_metrics(&result);
        let approval = match result {
            Ok(approval) => approval.message,
            Err(error) => {
                let text = format!("{}; the approval could not be created: {}", refusal.message, error.message);
                return Refusal::new(Reason::ApprovalRequired, text);
            }
        };
        let status = |id| awaiting_signatures(id, approval.signatures.len(), approval.required_approvals);
        parse_name(&approval.name).map_or(refusal, status)
    })
}

/// Like [`request_approval`], for a key operation, which does not go through the leader. Returns `refused` unchanged
/// unless it reports a missing approval.
pub async fn request_key_use_approval(
    node: &Arc<Node>,
    credentials: &Credentials,
    action: Action,
    request: Vec<u8>,
    refused: Refusal,
) -> Refusal {
    if refused.reason != Reason::ApprovalRequired {
        return refused;
    }
    let Ok(unsealed) = node.accept_request(Action::CreateApproval) else { return refused };
    let Ok(caller) = authenticate(&unsealed.state(), credentials) else { return refused };
    request_approval(node, &unsealed, &caller, action, request, refused).await
}

/// Has the leader consume the approval for a key operation that this node then executes.
///
/// # Errors
/// Fails like any mutation. A retry with the same request ID does not consume a second approval.
pub async fn consume_approval<F: 'static, M: Mutation<F>>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    message: M,
    caller: &Caller,
) -> Result<(), Refusal> {
    execute_for_caller(node, unsealed, erase(message), caller).await.map(drop)
}

/// This is not generic, so it is compiled once for all key operations.
fn execute_for_caller<'a>(
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    mut message: AnyMutation,
    caller: &'a Caller,
) -> ResponseFuture<'a, Vec<u8>> {
    Box::pin(async move {
        let scope = AuditScope::new(node, message.action());
        ensure_request_id(message.request_id());
        execute_on_leader(node, unsealed, &scope, &message, caller, ElectionWait::default()).await
    })
}

/// Steps that the caller is authorized for, and the void approvals of the same steps.
#[derive(Clone)]
struct CheckedSteps {
    steps: Vec<ApprovalStep>,
    replaces: Vec<Revision>,
}

impl Mutation<()> for wire::CreateApprovalRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.steps, PLAN_STEPS_MAX);
    }

    fn cost(&self, _state: &State) -> Cost {
        plan::cost(&self.steps)
    }

    async fn prepare_for(
        &self,
        node: &Arc<Node>,
        unsealed: &UnsealedNode,
        caller: &Caller,
    ) -> Result<Prepared, ProposalError> {
        let state = unsealed.fresh_state().await?;
        let validator = Validator { node, unsealed, state: &state, caller };
        if self.plan {
            let (check, errors) = validator.run(&self.steps, None).await?;
            if let Some((index, refusal)) = errors.into_iter().next() {
                return Err(at_step(index, refusal).into());
            }
            if is_atomic(check.steps.iter().map(|step| step.action))
                && state::codec::encode(&check.commands).len() > MESSAGE_BYTES_MAX
            {
                let message = "these changes must take effect together, but are too large for one log entry: apply \
                               fewer at a time, such as the new keys in a run of their own";
                return Err(Refusal::new(Reason::LimitExceeded, message).into());
            }
            let replaces = check.matches.iter().filter(|(_, is_void)| *is_void).map(|(id, _)| *id).collect();
            return Ok(Prepared::new(CheckedSteps { steps: check.steps, replaces }));
        }
        let [step] = self.steps.as_slice() else {
            return Err(Refusal::invalid("`steps` must have exactly one item, unless `plan` is set").into());
        };
        // The request may be redacted, so it can be authorized but not executed.
        let (message, target) = validator.decode(step, false)?;
        validator.authorize(&message, &target).await?;
        // Store only what a real call can match. No client could show an unknown field.
        let steps = vec![ApprovalStep { action: message.action(), request: message.encode(), target: None }];
        Ok(Prepared::new(CheckedSteps { steps, replaces: Vec::new() }))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let state = context.state;
        let caller = context.caller;
        let checked = context.prepared.get::<CheckedSteps>().cloned();
        let CheckedSteps { steps, replaces } =
            checked.ok_or_else(|| Refusal::new(Reason::Internal, "the steps were not checked"))?;
        let kind = match &caller.principal {
            Principal::Operator(name) if caller.spki.is_some() && state.is_admin(name) => RequesterKind::Approver,
            _ if is_privileged(state, caller) => RequesterKind::Privileged,
            _ => RequesterKind::Other,
        };
        Ok(Command::Approval(ApprovalCommand::Request { steps, is_plan: self.plan, kind, replaces }))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Approval, Refusal> {
        match reply {
            Reply::Approval(id) => approval_response(context.state, *id),
            _ => Err(Refusal::new(Reason::Internal, "the request did not create an approval")),
        }
    }
}

/// The commands of a plan, and the root key epoch and key set under which their key material is wrapped.
struct PreparedPlan {
    steps: Vec<PlannedCommand>,
    keys: (u32, u32),
}

impl Mutation<()> for wire::ExecutePlanRequest {
    request_fields!(dry);

    async fn prepare_for(
        &self,
        node: &Arc<Node>,
        unsealed: &UnsealedNode,
        caller: &Caller,
    ) -> Result<Prepared, ProposalError> {
        let id = parse_name(&self.name)?;
        let state = unsealed.fresh_state().await?;
        let is_deployer = holds_role(&state, caller, Role::Deployer);
        let completed = state.approved_plan(id, &caller.principal, is_deployer, clock::now(&state))?.completed;
        let steps: Vec<wire::Step> = state.approval_steps(id).skip(completed as usize).map(step_to_wire).collect();
        let validator = Validator { node, unsealed, state: &state, caller };
        let messages =
            steps.iter().filter(|_| !self.validate_only).filter_map(|step| validator.decode(step, true).ok());
        let rsa_operations = messages.map(|(message, _)| message.cost(&state).rsa_operations).sum();
        let cost = Cost { rsa_operations, ..plan::cost(&steps) };
        admit(node, &state, &mut caller.clone(), Action::ExecutePlan, Some(&Target::Cluster), cost)?;
        // Generate no slow key for a plan that would fail.
        if rsa_operations > 0 {
            commands_of(id, validator.run(&steps, None).await?)?;
        }
        let steps = commands_of(id, validator.run(&steps, (!self.validate_only).then_some(node)).await?)?;
        Ok(Prepared::new(PreparedPlan { steps, keys: (state.root_epoch(), state.key_set()) }))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        // All attempts share the commands, so a failed precondition does not cause their keys to be wrapped again.
        let keys = (context.state.root_epoch(), context.state.key_set());
        let Some(plan) = context.prepared.get::<PreparedPlan>().filter(|plan| plan.keys == keys) else {
            return Err(Refusal::new(
                Reason::Conflict,
                "the cluster's keys were replaced during the request: try again",
            ));
        };
        let steps = plan.steps.clone();
        Ok(Command::Approval(ApprovalCommand::Execute { approval: parse_name(&self.name)?, steps }))
    }
}

/// Returns the commands from a run of the approval `id`, unless a step failed or the approval is void.
fn commands_of(
    id: Revision,
    (check, errors): (PlanCheck, Vec<(u32, Refusal)>),
) -> Result<Vec<PlannedCommand>, Refusal> {
    if let Some((index, refusal)) = errors.into_iter().next() {
        return Err(at_step(index, refusal));
    }
    if check.matches.contains(&(id, true)) {
        let message = format!("approvals/{} is void, because one of its resources has changed: request it again", id.0);
        return Err(Refusal::new(Reason::ApprovalRequired, message).with_cause(Cause::ApprovalPending(id)));
    }
    Ok(check.commands)
}
