//! `OperatorService`: manages operators and role bindings.

use audit::Detail;
use proto::cluster::v1 as wire;
use state::{Command, OperatorCommand, Reply, RoleCommand, State};
use types::{Action, Binding, OperatorName, Reason, Refusal, Scope};

use crate::common::{clock, resource_name};
use crate::node::unsealed::StateView;
use crate::pipeline::authn::Caller;
use crate::pipeline::mutation::Mutation;
use crate::pipeline::query::Query;
use crate::pipeline::target::Target;
use crate::pipeline::{mutation, query};
use crate::services::filter::list_page;
use crate::services::macros::request_fields;
use crate::services::wire::{cluster, page};

fn operator_response(state: &State, name: &OperatorName) -> Result<wire::Operator, Refusal> {
    let row = state.operator(name).ok_or_else(|| Refusal::not_found("operator", name))?;
    Ok(cluster::operator(state, name, row))
}

fn parse_operator_name(text: &str) -> Result<OperatorName, Refusal> {
    OperatorName::parse(text).map_err(resource_name::invalid_name)
}

/// Returns the authorization target for a binding's scope.
fn binding_target(binding: &Binding) -> Target {
    match &binding.scope {
        Scope::Cluster => Target::Cluster,
        Scope::Namespace(ns) => Target::Namespace(ns.clone()),
    }
}

impl Mutation for wire::EnrollOperatorRequest {
    const ACTION: Action = Action::EnrollOperator;
    type Output = wire::Operator;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_operator_name(&self.operator_id).map(Target::Operator)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        if crypto::sign::point_from_spki(&self.spki).is_none() {
            let text = "`spki` must be the DER SubjectPublicKeyInfo of an ECDSA P-256 key: see `chancery operator key`";
            return Err(Refusal::new(Reason::InvalidArgument, text));
        }
        let ttl = cluster::parse_enrollment_ttl(self.ttl.as_ref())?;
        Ok(Command::Operator(OperatorCommand::Enroll {
            name: parse_operator_name(&self.operator_id)?,
            spki: ca::spki_hash(&self.spki),
            expires: context.state.time().max(clock::now()).after(ttl),
        }))
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &parse_operator_name(&self.operator_id)?)
    }
}

impl Mutation for wire::RevokeOperatorRequest {
    const ACTION: Action = Action::RevokeOperator;
    type Output = wire::Operator;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::operator(&self.name).map(Target::Operator)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(
            &self.etag,
            Command::Operator(OperatorCommand::Revoke { name: resource_name::operator(&self.name)? }),
        )
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &resource_name::operator(&self.name)?)
    }
}

impl Mutation for wire::SuspendOperatorRequest {
    const ACTION: Action = Action::SuspendOperator;
    type Output = wire::Operator;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::operator(&self.name).map(Target::Operator)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(
            &self.etag,
            Command::Operator(OperatorCommand::Suspend { name: resource_name::operator(&self.name)? }),
        )
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &resource_name::operator(&self.name)?)
    }
}

impl Mutation for wire::ResumeOperatorRequest {
    const ACTION: Action = Action::ResumeOperator;
    type Output = wire::Operator;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::operator(&self.name).map(Target::Operator)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(
            &self.etag,
            Command::Operator(OperatorCommand::Resume { name: resource_name::operator(&self.name)? }),
        )
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &resource_name::operator(&self.name)?)
    }
}

impl Mutation for wire::RenewOperatorRequest {
    const ACTION: Action = Action::RenewOperator;
    type Output = wire::Operator;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::operator(&self.name).map(Target::Operator)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let expires = context.state.time().max(clock::now()).after(cluster::parse_enrollment_ttl(self.ttl.as_ref())?);
        context.require_etag(
            &self.etag,
            Command::Operator(OperatorCommand::Renew { name: resource_name::operator(&self.name)?, expires }),
        )
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Operator, Refusal> {
        operator_response(context.state, &resource_name::operator(&self.name)?)
    }
}

impl Mutation for wire::GrantRoleRequest {
    const ACTION: Action = Action::GrantRole;
    type Output = wire::Binding;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        cluster::parse_binding(self.binding.as_ref()).map(|binding| binding_target(&binding))
    }

    fn command(&self, _context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        cluster::parse_binding(self.binding.as_ref()).map(|binding| RoleCommand::Grant(binding).into())
    }

    fn response(&self, _context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Binding, Refusal> {
        cluster::parse_binding(self.binding.as_ref()).map(|binding| cluster::binding(&binding))
    }
}

impl Mutation for wire::RevokeRoleRequest {
    const ACTION: Action = Action::RevokeRole;
    type Output = wire::RevokeRoleResponse;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        cluster::parse_binding(self.binding.as_ref()).map(|binding| binding_target(&binding))
    }

    fn command(&self, _context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        cluster::parse_binding(self.binding.as_ref()).map(|binding| RoleCommand::Revoke(binding).into())
    }

    fn response(
        &self,
        _context: &mutation::MutationContext<'_>,
        _reply: &Reply,
    ) -> Result<wire::RevokeRoleResponse, Refusal> {
        Ok(wire::RevokeRoleResponse {})
    }
}

impl Query for wire::ListOperatorsRequest {
    const ACTION: Action = Action::ListOperators;
    type Output = wire::ListOperatorsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(
        self,
        context: &query::QueryContext<'_>,
    ) -> Result<(wire::ListOperatorsResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| OperatorName::parse(text).ok())?;
        let (filter, size) = ((self.filter.as_str(), "chancery.cluster.v1.Operator"), page::size(self.page_size)?);
        let page = list_page(filter, size, after, |after, size| {
            context.state.operators(after, size).map(|(name, row)| cluster::operator(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListOperatorsResponse { operators: page.items, next_page_token: page::token(page.next) }, detail))
    }
}

/// Encodes a binding as a page token. Principals, roles and scopes never contain spaces.
fn binding_page_token(binding: &Binding) -> String {
    let Binding { principal, role, scope } = binding;
    format!("{principal} {role} {scope}")
}

fn parse_binding_page_token(text: &str) -> Option<Binding> {
    let mut parts = text.split(' ').map(str::to_owned);
    let wire = wire::Binding { principal: parts.next()?, role: parts.next()?, scope: parts.next()? };
    cluster::parse_binding(Some(&wire)).ok()
}

impl Query for wire::ListBindingsRequest {
    const ACTION: Action = Action::ListBindings;
    type Output = wire::ListBindingsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::ListBindingsResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, parse_binding_page_token)?;
        let (filter, size) = ((self.filter.as_str(), "chancery.cluster.v1.Binding"), page::size(self.page_size)?);
        let page = list_page(filter, size, after, |after, size| {
            context.state.bindings(after, size).map(|(binding, _)| cluster::binding(binding))
        })?;
        let next_page_token = page::token(page.next.as_ref().map(binding_page_token));
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListBindingsResponse { bindings: page.items, next_page_token }, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binding_page_token_round_trips_for_every_kind_of_principal() {
        for principal in ["operators/alice", "agents/web-1", "spiffe://td/ns/a/b"] {
            let given = wire::Binding { principal: principal.into(), role: "key-user".into(), scope: "cluster".into() };
            let binding = cluster::parse_binding(Some(&given)).expect("parses");
            assert_eq!(parse_binding_page_token(&binding_page_token(&binding)), Some(binding));
        }
    }
}
