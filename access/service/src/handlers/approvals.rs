//! `ApprovalService`: manages changes that require approval from other admins (`docs/spec/approvals.md`).

use audit::Detail;
use kernel::common::clock;
use kernel::common::etag::etag;
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::approval::{approval_response, parse_name, step_to_wire, to_wire};
use kernel::wire::filter::list_page;
use kernel::wire::page;
use proto::cluster::v1 as wire;
use state::{ApprovalCommand, Command, Reply, State};
use types::{Action, Reason, Refusal, ResourceKind, Revision};

use crate::AccessFeature;

fn rules(state: &State) -> wire::ApprovalRules {
    let revision = state.approval_rules().map_or(Revision::NONE, |rules| rules.revision);
    wire::ApprovalRules { required_approvals: state.required_approvals(), etag: etag(state, revision) }
}

fn is_requester(state: &State, name: &str, caller: &Caller) -> bool {
    parse_name(name).ok().and_then(|id| state.approval(id)).is_some_and(|row| row.requester == caller.principal)
}

/// Whether an approval would tell the caller which key is a canary. Even its hash would confirm a guess.
fn is_hidden(state: &State, id: Revision, caller: &Caller) -> bool {
    state.approval_steps(id).any(|step| matches!(step.action, Action::CreateCanary | Action::DeleteCanary))
        && state.approval(id).is_some_and(|row| row.requester != caller.principal)
        && !caller.is_admin(state)
}

impl Mutation<AccessFeature> for wire::ApproveRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let spki = self.spki.clone();
        let signature = self.signature.clone();
        Ok(Command::Approval(ApprovalCommand::Approve { approval: parse_name(&self.name)?, spki, signature }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Approval, Refusal> {
        approval_response(context.state, parse_name(&self.name)?)
    }
}

impl Mutation<AccessFeature> for wire::DeleteApprovalRequest {
    request_fields!(dry);

    /// A caller that may request approval may also withdraw its request.
    fn accesses(&self, state: &State, caller: &Caller, target: &Target) -> Vec<Access> {
        let is_own = is_requester(state, &self.name, caller);
        vec![Access::new(if is_own { Action::CreateApproval } else { Action::DeleteApproval }, target)]
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Approval(ApprovalCommand::Delete { approval: parse_name(&self.name)?, action: Self::ACTION }))
    }

    fn response(&self, _context: &MutationContext<'_>, reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(wire::DeleteApprovalResponse { signature_withdrawn: matches!(reply, Reply::Done) })
    }
}

impl Mutation<AccessFeature> for wire::SetApprovalRulesRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let missing = || Refusal::invalid("`rules` is missing: specify how many approvals a change requires");
        let rules = self.rules.as_ref().ok_or_else(missing)?;
        context.require_etag(&rules.etag, ApprovalCommand::SetRules { required: rules.required_approvals }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ApprovalRules, Refusal> {
        Ok(rules(context.state))
    }
}

impl Query<AccessFeature> for wire::GetApprovalRequest {
    /// A caller that may request approval may also read its own requests.
    fn fallback_actions(&self) -> &'static [Action] {
        &[Action::CreateApproval]
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::Approval, Detail), Refusal> {
        let state = &context.state;
        let caller = context.caller;
        if caller.authorization.allowed_action() != Some(Action::GetApproval)
            && !is_requester(state, &self.name, caller)
        {
            return Err(Refusal::new(Reason::PermissionDenied, "you can read only your own pending approvals"));
        }
        let id = parse_name(&self.name)?;
        if is_hidden(state, id, caller) {
            return Err(Refusal::not_found(ResourceKind::Approval, &id.0));
        }
        let steps = state.approval_steps(id).map(step_to_wire).collect();
        Ok((wire::Approval { steps, ..approval_response(state, id)? }, Detail::new()))
    }
}

impl Query<AccessFeature> for wire::ListApprovalsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| text.parse().ok())?;
        let size = page::size(self.page_size)?;
        let state = &context.state;
        let now = clock::now(&context.state);
        let listing = list_page(&self.filter, "chancery.cluster.v1.Approval", size, after, |after, size| {
            let page = state.approvals(after.copied().map(Revision), size, now);
            let next = page.next.map(|id| id.0);
            let items = page.items.into_iter().filter(|(id, _)| !is_hidden(state, *id, context.caller)).collect();
            state::Page { items, next }.map(|(id, row)| to_wire(state, id, row))
        })?;
        let detail = Detail::new().count("items", listing.items.len() as u64);
        let next_page_token = page::token(listing.next);
        Ok((wire::ListApprovalsResponse { approvals: listing.items, next_page_token }, detail))
    }
}

impl Query<AccessFeature> for wire::GetApprovalRulesRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ApprovalRules, Detail), Refusal> {
        Ok((rules(&context.state), Detail::new()))
    }
}
