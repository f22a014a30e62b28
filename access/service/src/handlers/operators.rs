//! `OperatorService`: manages operators. Its role bindings are in `roles.rs`.

use std::collections::BTreeSet;

use audit::Detail;
use kernel::common::{clock, resource_name};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::{page, principals};
use proto::cluster::v1 as wire;
use state::{Command, OperatorCommand, RemainingAccess, RemainingItem, Reply, State};
use types::{OperatorName, Principal, Refusal, ResourceKind};

use super::roles::check_may_manage_admin;
use crate::AccessFeature;

fn operator_response(state: &State, name: &OperatorName) -> Result<wire::Operator, Refusal> {
    let row = state.operator(name).ok_or_else(|| Refusal::not_found(ResourceKind::Operator, name))?;
    Ok(principals::operator(state, name, row))
}

fn parse_operator_name(text: &str) -> Result<OperatorName, Refusal> {
    OperatorName::parse(text).map_err(resource_name::invalid_name)
}

impl Mutation<AccessFeature> for wire::EnrollOperatorRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_operator_name(&self.operator_id).map(Target::Operator)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        if crypto::sign::point_from_spki(&self.spki).is_none() {
            let text =
                "`spki` must be the DER SubjectPublicKeyInfo of an ECDSA P-256 key: see `chancery auth operator key`";
            return Err(Refusal::invalid(text));
        }
        let ttl = principals::parse_enrollment_ttl(self.ttl.as_ref())?;
        Ok(Command::Operator(OperatorCommand::Enroll {
            name: check_may_change(context, parse_operator_name(&self.operator_id)?)?,
            spki: ca::spki_hash(&self.spki),
            expires: clock::now(context.state).wall.after(ttl),
        }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &parse_operator_name(&self.operator_id)?)
    }
}

impl Mutation<AccessFeature> for wire::RevokeOperatorRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::operator(&self.name).map(Target::Operator)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = check_may_change(context, resource_name::operator(&self.name)?)?;
        let command = OperatorCommand::EnsureRevoked { name, with_secrets: self.revoke_secrets };
        context.require_etag(&self.etag, Command::Operator(command))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Operator, Refusal> {
        let name = resource_name::operator(&self.name)?;
        let remaining_access = match reply {
            Reply::Count(revoked) => Some(remaining_access(context.state, &name, *revoked)),
            _ => None,
        };
        Ok(wire::Operator { remaining_access, ..operator_response(context.state, &name)? })
    }
}

fn remaining_access(state: &State, name: &OperatorName, revoked_secret_count: u64) -> wire::RemainingAccess {
    let RemainingAccess { items, omitted } = state.remaining_access(name);
    let to_wire = |RemainingItem { item, creator, is_direct }| wire::RemainingItem {
        kind: item.kind().to_owned(),
        name: item.to_string(),
        creator,
        direct: is_direct,
        known_secret: is_direct && item.is_secret(),
    };
    let named = |(kind, count): (&str, u64)| (kind.to_owned(), count);
    wire::RemainingAccess {
        items: items.into_iter().map(to_wire).collect(),
        omitted_counts: omitted.into_iter().map(named).collect(),
        revoked_secret_count,
    }
}

impl Mutation<AccessFeature> for wire::SuspendOperatorRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::operator(&self.name).map(Target::Operator)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = check_may_change(context, resource_name::operator(&self.name)?)?;
        context.require_etag(&self.etag, OperatorCommand::Suspend { name }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &resource_name::operator(&self.name)?)
    }
}

impl Mutation<AccessFeature> for wire::ResumeOperatorRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::operator(&self.name).map(Target::Operator)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = check_may_change(context, resource_name::operator(&self.name)?)?;
        context.require_etag(&self.etag, OperatorCommand::Resume { name }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &resource_name::operator(&self.name)?)
    }
}

impl Mutation<AccessFeature> for wire::RenewOperatorRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::operator(&self.name).map(Target::Operator)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let expires = clock::now(context.state).wall.after(principals::parse_enrollment_ttl(self.ttl.as_ref())?);
        let name = check_may_change(context, resource_name::operator(&self.name)?)?;
        context.require_etag(&self.etag, OperatorCommand::Renew { name, expires }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &resource_name::operator(&self.name)?)
    }
}

impl Query<AccessFeature> for wire::ListOperatorsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| OperatorName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.cluster.v1.Operator", size, after, |after, size| {
            context.state.operators(after, size).map(|(name, row)| principals::operator(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListOperatorsResponse { operators: page.items, next_page_token: page::token(page.next) }, detail))
    }
}

/// Returns `name` if the caller may change that operator's credential. Otherwise a principal that a policy permits to
/// manage operators could take over an admin's name, or lock an admin out.
fn check_may_change(context: &MutationContext<'_>, name: OperatorName) -> Result<OperatorName, Refusal> {
    let operator = Principal::Operator(name.clone());
    if context.state.may_be_admin(&operator, &BTreeSet::new()) {
        check_may_manage_admin(context, &operator, context.state.is_admin(&name))?;
    }
    Ok(name)
}
