//! The `SubjectService` methods that place, release and list legal holds.

use ::audit::Detail;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::{page, time};
use proto::kms::v1 as wire;
use state::rows::Hold;
use state::{Command, HoldCommand, Reply};
use types::{HoldName, NamespaceName, Refusal, ResourceKind};

use super::{hold_name, namespace_target, parse_subject_in, subject_name};
use crate::KmsFeature;

impl Mutation<KmsFeature> for wire::CreateHoldRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::hold(&self.name).map(|(namespace, _)| Target::Namespace(namespace))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = resource_name::hold(&self.name)?;
        let subject = (!self.subject.is_empty()).then(|| parse_subject_in(&namespace, &self.subject)).transpose()?;
        Ok(Command::Hold(HoldCommand::Create { namespace, name, subject, reason: self.reason.clone() }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Hold, Refusal> {
        let (namespace, name) = resource_name::hold(&self.name)?;
        let hold =
            context.state.hold(&namespace, &name).ok_or_else(|| Refusal::not_found(ResourceKind::Hold, &name))?;
        Ok(to_wire(&namespace, &name, hold))
    }
}

impl Mutation<KmsFeature> for wire::DeleteHoldRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::hold(&self.name).map(|(namespace, _)| Target::Namespace(namespace))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = resource_name::hold(&self.name)?;
        Ok(Command::Hold(HoldCommand::Delete { namespace, name }))
    }
}

impl Query<KmsFeature> for wire::ListHoldsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        namespace_target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let namespace = context.target.namespace()?;
        context.state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        let after = page::parse_token(&self.page_token, |text| HoldName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let result = list_page(&self.filter, "chancery.kms.v1.Hold", size, after, |after, size| {
            context.state.holds(namespace, after, size).map(|(name, hold)| to_wire(namespace, name, hold))
        })?;
        let detail = Detail::new().count("items", result.items.len() as u64);
        Ok((wire::ListHoldsResponse { holds: result.items, next_page_token: page::token(result.next) }, detail))
    }
}

fn to_wire(namespace: &NamespaceName, name: &HoldName, hold: &Hold) -> wire::Hold {
    wire::Hold {
        name: hold_name(namespace, name),
        subject: hold.subject.map(|subject| subject_name(namespace, subject)).unwrap_or_default(),
        reason: hold.reason.clone(),
        create_time: time::timestamp(hold.created),
        created_by: hold.actor.to_string(),
    }
}
