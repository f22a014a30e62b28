//! `ApprovalService`: manages changes that require approval from other admins (`docs/spec/approvals.md`).

use std::collections::BTreeMap;

use audit::Detail;
use kernel::common::etag::etag;
use kernel::node::unsealed::{StateView, effective_time};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::Mutation;
use kernel::pipeline::query::Query;
use kernel::pipeline::target::Target;
use kernel::pipeline::{mutation, query};
use kernel::request_fields;
use kernel::wire::approval::{approval_response, parse_name, to_wire};
use kernel::wire::filter::list_page;
use kernel::wire::page;
use proto::cluster::v1 as wire;
use state::{ApprovalCommand, Command, Reply, State};
use types::approvals::ApprovalKind;
use types::{Refusal, Revision};

use crate::AccessFeature;

fn rules(state: &State) -> wire::ApprovalRules {
    let Some(rules) = state.approval_rules() else {
        return wire::ApprovalRules { etag: etag(state, Revision::NONE), ..Default::default() };
    };
    let required = rules.required.iter().map(|(kind, count)| (kind.as_str().to_owned(), *count)).collect();
    wire::ApprovalRules { enabled: true, thresholds: required, etag: etag(state, rules.revision) }
}

impl Mutation<AccessFeature> for wire::ApproveRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, _context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let (spki, signature) = (self.spki.clone(), self.signature.clone());
        Ok(Command::Approval(ApprovalCommand::Approve { approval: parse_name(&self.name)?, spki, signature }))
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Approval, Refusal> {
        approval_response(context.state, parse_name(&self.name)?)
    }
}

impl Mutation<AccessFeature> for wire::DeleteApprovalRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, _context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Approval(ApprovalCommand::Delete { approval: parse_name(&self.name)?, action: Self::ACTION }))
    }

    fn response(
        &self,
        _context: &mutation::MutationContext<'_>,
        _reply: &Reply,
    ) -> Result<wire::DeleteApprovalResponse, Refusal> {
        Ok(wire::DeleteApprovalResponse {})
    }
}

impl Mutation<AccessFeature> for wire::SetApprovalRulesRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let missing = || Refusal::invalid("`rules` is missing: specify which changes require approval");
        let rules = self.rules.as_ref().ok_or_else(missing)?;
        let kind = |(name, count): (&String, &u32)| {
            let all: Vec<_> = ApprovalKind::ALL.into_iter().map(ApprovalKind::as_str).collect();
            let text = format!("`{name}` is not a kind of change: use one of {}", all.join(", "));
            let kind = ApprovalKind::parse(name).ok_or_else(|| Refusal::invalid(text))?;
            Ok::<_, Refusal>((kind, *count))
        };
        let required = rules.thresholds.iter().map(kind).collect::<Result<BTreeMap<_, _>, _>>()?;
        if !rules.enabled && !required.is_empty() {
            let text = "`required` has no effect without `enabled`: set `enabled` or omit `required`";
            return Err(Refusal::invalid(text));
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

impl Query<AccessFeature> for wire::GetApprovalRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::Approval, Detail), Refusal> {
        Ok((approval_response(&context.state, parse_name(&self.name)?)?, Detail::new()))
    }
}

impl Query<AccessFeature> for wire::ListApprovalsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(
        self,
        context: &query::QueryContext<'_>,
    ) -> Result<(wire::ListApprovalsResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| text.parse().ok())?;
        let size = page::size(self.page_size)?;
        let (state, now) = (&context.state, effective_time(&context.state));
        let listing = list_page(&self.filter, "chancery.cluster.v1.Approval", size, after, |after, size| {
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

impl Query<AccessFeature> for wire::GetApprovalRulesRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::ApprovalRules, Detail), Refusal> {
        Ok((rules(&context.state), Detail::new()))
    }
}
