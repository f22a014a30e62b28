//! `ApprovalService`: manages changes that require approval from other admins (`docs/spec/approvals.md`).

use std::collections::BTreeMap;

use audit::Detail;
use proto::cluster::v1 as wire;
use state::rows::PendingChange;
use state::{ApprovalCommand, Command, Reply, State};
use types::approvals::ApprovalKind;
use types::{Action, Reason, Refusal, Revision};

use crate::common::clock;
use crate::common::etag::etag;
use crate::node::unsealed::{StateView, effective_time};
use crate::pipeline::authn::Caller;
use crate::pipeline::mutation::Mutation;
use crate::pipeline::query::Query;
use crate::pipeline::target::Target;
use crate::pipeline::{mutation, query};
use crate::services::filter::list_page;
use crate::services::macros::request_fields;
use crate::services::wire::page;
use crate::services::wire::time::timestamp;

/// Parses a resource name of the form `approvals/{n}`.
fn number(name: &str) -> Result<Revision, Refusal> {
    let number = name.strip_prefix("approvals/").and_then(|number| number.parse().ok()).map(Revision);
    number.ok_or_else(|| {
        Refusal::new(Reason::InvalidArgument, format!("`{name}` is not a valid approval name: use approvals/NUMBER"))
    })
}

fn to_wire(state: &State, id: Revision, row: &PendingChange) -> wire::Approval {
    let valid_signatures = state.valid_signatures(row, state.time().max(clock::now()));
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

fn approval_response(state: &State, id: Revision) -> Result<wire::Approval, Refusal> {
    let row = state.approval(id).ok_or_else(|| Refusal::not_found("approval", &id.0))?;
    Ok(to_wire(state, id, row))
}

fn rules(state: &State) -> wire::ApprovalRules {
    let Some(rules) = state.approval_rules() else {
        return wire::ApprovalRules { etag: etag(state, Revision::NONE), ..Default::default() };
    };
    let required = rules.required.iter().map(|(kind, count)| (kind.as_str().to_owned(), *count)).collect();
    wire::ApprovalRules { enabled: true, thresholds: required, etag: etag(state, rules.revision) }
}

impl Mutation for wire::CreateApprovalRequest {
    const ACTION: Action = Action::CreateApproval;
    type Output = wire::Approval;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        if context.caller.spki.is_none() {
            let text = "a bearer credential cannot request approval: send the request with an enrolled key";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        let action = Action::parse(&self.action).ok_or_else(|| {
            let text = format!("`{}` is not a known method: use a name such as KeyService.DestroyKey", self.action);
            Refusal::new(Reason::InvalidArgument, text)
        })?;
        Ok(Command::Approval(ApprovalCommand::Request { action, request: self.request.clone() }))
    }

    fn response(&self, context: &mutation::MutationContext<'_>, reply: &Reply) -> Result<wire::Approval, Refusal> {
        match reply {
            Reply::Approval(id) => approval_response(context.state, *id),
            _ => Err(Refusal::new(Reason::Internal, "the request did not create an approval")),
        }
    }
}

impl Mutation for wire::ApproveRequest {
    const ACTION: Action = Action::Approve;
    type Output = wire::Approval;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, _context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let (spki, signature) = (self.spki.clone(), self.signature.clone());
        Ok(Command::Approval(ApprovalCommand::Approve { approval: number(&self.name)?, spki, signature }))
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Approval, Refusal> {
        approval_response(context.state, number(&self.name)?)
    }
}

impl Mutation for wire::DeleteApprovalRequest {
    const ACTION: Action = Action::DeleteApproval;
    type Output = wire::DeleteApprovalResponse;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, _context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Approval(ApprovalCommand::Delete { approval: number(&self.name)?, action: Self::ACTION }))
    }

    fn response(
        &self,
        _context: &mutation::MutationContext<'_>,
        _reply: &Reply,
    ) -> Result<wire::DeleteApprovalResponse, Refusal> {
        Ok(wire::DeleteApprovalResponse {})
    }
}

impl Mutation for wire::SetApprovalRulesRequest {
    const ACTION: Action = Action::SetApprovalRules;
    type Output = wire::ApprovalRules;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let missing =
            || Refusal::new(Reason::InvalidArgument, "`rules` is missing: specify which changes require approval");
        let rules = self.rules.as_ref().ok_or_else(missing)?;
        let kind = |(name, count): (&String, &u32)| {
            let all: Vec<_> = ApprovalKind::ALL.into_iter().map(ApprovalKind::as_str).collect();
            let text = format!("`{name}` is not a kind of change: use one of {}", all.join(", "));
            let kind = ApprovalKind::parse(name).ok_or_else(|| Refusal::new(Reason::InvalidArgument, text))?;
            Ok::<_, Refusal>((kind, *count))
        };
        let required = rules.thresholds.iter().map(kind).collect::<Result<BTreeMap<_, _>, _>>()?;
        if !rules.enabled && !required.is_empty() {
            let text = "`required` has no effect without `enabled`: set `enabled` or omit `required`";
            return Err(Refusal::new(Reason::InvalidArgument, text));
        }
        context.require_etag(
            &rules.etag,
            Command::Approval(ApprovalCommand::SetRules { required: rules.enabled.then_some(required) }),
        )
    }

    fn response(
        &self,
        context: &mutation::MutationContext<'_>,
        _reply: &Reply,
    ) -> Result<wire::ApprovalRules, Refusal> {
        Ok(rules(context.state))
    }
}

impl Query for wire::GetApprovalRequest {
    const ACTION: Action = Action::GetApproval;
    type Output = wire::Approval;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::Approval, Detail), Refusal> {
        Ok((approval_response(&context.state, number(&self.name)?)?, Detail::new()))
    }
}

impl Query for wire::ListApprovalsRequest {
    const ACTION: Action = Action::ListApprovals;
    type Output = wire::ListApprovalsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(
        self,
        context: &query::QueryContext<'_>,
    ) -> Result<(wire::ListApprovalsResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| text.parse().ok())?;
        let (filter, size) = ((self.filter.as_str(), "chancery.cluster.v1.Approval"), page::size(self.page_size)?);
        let (state, now) = (&context.state, effective_time(&context.state));
        let listing = list_page(filter, size, after, |after, size| {
            let page = state.approvals(after.copied().map(Revision), size, now);
            let next = page.next.map(|id| id.0);
            state::Page { items: page.items, next }.map(|(id, row)| to_wire(state, id, row))
        })?;
        let detail = Detail::new().count("items", listing.items.len() as u64);
        Ok((
            wire::ListApprovalsResponse { approvals: listing.items, next_page_token: page::token(listing.next) },
            detail,
        ))
    }
}

impl Query for wire::GetApprovalRulesRequest {
    const ACTION: Action = Action::GetApprovalRules;
    type Output = wire::ApprovalRules;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::ApprovalRules, Detail), Refusal> {
        Ok((rules(&context.state), Detail::new()))
    }
}
