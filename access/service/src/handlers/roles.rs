//! The role bindings of `OperatorService`.
//!
//! A policy can permit these calls to anyone, so the rules that protect the admin role are checked here as well. The
//! proposal's preconditions keep those checks current (invariant 5).

use audit::Detail;
use kernel::common::{clock, resource_name};
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, is_admin};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::budget::parse_budget;
use kernel::wire::filter::list_page;
use kernel::wire::{page, principals, time};
use policy::{Settings, login_link};
use proto::cluster::v1 as wire;
use state::{Command, Reply, RoleCommand, State};
use types::{Binding, Millis, Principal, Reason, Refusal, ResourceKind, Role};

use crate::limits::BINDING_TTL_MAX;
use crate::{AccessFeature, wire as cluster};

impl Mutation<AccessFeature> for wire::GrantRoleRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        let binding = cluster::parse_binding(self.binding.as_ref())?;
        // A tenant that could choose its agents could register processes on other tenants' hosts.
        Ok(if binding.role == Role::Deliverer { Target::Cluster } else { binding_target(&binding) })
    }

    fn settings(&self, _state: &State) -> Settings {
        Settings { role: role_of(self.binding.as_ref()), ttl: parse_ttl(self).ok().flatten(), ..Settings::default() }
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let binding = canonical_binding(context.state, self.binding.as_ref())?;
        if self.binding.as_ref().is_some_and(|binding| binding.expire_time.is_some()) {
            return Err(Refusal::invalid("`expire_time` is output only: set `ttl` instead"));
        }
        check_may_change(context, &binding)?;
        let expires = parse_ttl(self)?.map(|ttl| clock::now(context.state).wall.after(ttl));
        let command = match (self.binding.as_ref().and_then(|binding| binding.budget), expires) {
            (Some(budget), _) => RoleCommand::GrantWithBudget { binding, expires, budget: parse_budget(&budget)? },
            (None, None) => RoleCommand::Grant(binding),
            (None, Some(expires)) => RoleCommand::GrantUntil(binding, expires),
        };
        context.require_etag(etag_of(self.binding.as_ref()), Command::Role(command))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Binding, Refusal> {
        canonical_binding(context.state, self.binding.as_ref())
            .map(|binding| principals::binding(context.state, &binding))
    }
}

impl Mutation<AccessFeature> for wire::RevokeRoleRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        cluster::parse_binding(self.binding.as_ref()).map(|binding| binding_target(&binding))
    }

    fn settings(&self, _state: &State) -> Settings {
        Settings { role: role_of(self.binding.as_ref()), ..Settings::default() }
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let binding = canonical_binding(context.state, self.binding.as_ref())?;
        check_may_change(context, &binding)?;
        context.require_etag(etag_of(self.binding.as_ref()), Command::Role(RoleCommand::Revoke(binding)))
    }
}

impl Query<AccessFeature> for wire::ListBindingsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        match self.parent.as_str() {
            "" | "cluster" => Ok(Target::Cluster),
            parent => resource_name::namespace(parent).map(Target::Namespace),
        }
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListBindingsResponse, Detail), Refusal> {
        let state: &State = &context.state;
        let namespace = context.target.containing_namespace();
        let now = clock::now(state);
        if let Some(name) = namespace {
            state.namespace(name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, name))?;
        }
        let after = page::parse_token(&self.page_token, parse_page_token)?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.cluster.v1.Binding", size, after, |after, size| {
            state.unexpired_bindings(namespace, after, size, now).map(|binding| principals::binding(state, binding))
        })?;
        let next_page_token = page::token(page.next.as_ref().map(page_token));
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListBindingsResponse { bindings: page.items, next_page_token }, detail))
    }
}

/// Checks that the caller may change who holds the admin role through `holder`.
///
/// Only break-glass admins manage each other, so that a compromised identity provider cannot lock them out, and a
/// recovered admin cannot have a user clear its mark.
pub(super) fn check_may_manage_admin(
    context: &MutationContext<'_>,
    holder: &Principal,
    is_break_glass: bool,
) -> Result<(), Refusal> {
    if is_break_glass {
        return context
            .state
            .check_break_glass_admin(&context.caller.principal, "create or change a break-glass admin");
    }
    if is_admin(context) {
        return Ok(());
    }
    let text = format!("this change affects the role `admin` of `{holder}`: only an admin can make it");
    Err(Refusal::new(Reason::PermissionDenied, text))
}

fn check_may_change(context: &MutationContext<'_>, binding: &Binding) -> Result<(), Refusal> {
    if context.caller.is_from_login_link() && !login_link::allows_binding(binding.role, &binding.scope) {
        let role = binding.role.as_str();
        let scope = &binding.scope;
        let text = format!("the session of a login link cannot grant or revoke `{role}` in `{scope}`");
        return Err(Refusal::new(Reason::PermissionDenied, format!("{text}: {}", login_link::ADVICE)));
    }
    if binding.role != Role::Admin {
        return Ok(());
    }
    check_may_manage_admin(context, &binding.principal, matches!(binding.principal, Principal::Operator(_)))
}

fn canonical_binding(state: &State, binding: Option<&wire::Binding>) -> Result<Binding, Refusal> {
    let binding = cluster::parse_binding(binding)?;
    Ok(Binding { principal: state.canonical_principal(binding.principal), ..binding })
}

fn binding_target(binding: &Binding) -> Target {
    binding.scope.namespace().cloned().map_or(Target::Cluster, Target::Namespace)
}

fn role_of(binding: Option<&wire::Binding>) -> Option<Role> {
    Role::parse(&binding?.role)
}

fn etag_of(binding: Option<&wire::Binding>) -> &str {
    binding.map_or("", |binding| binding.etag.as_str())
}

fn parse_ttl(request: &wire::GrantRoleRequest) -> Result<Option<Millis>, Refusal> {
    let ttl = request.ttl.as_ref().map(|ttl| time::parse_duration("ttl", ttl)).transpose()?;
    if ttl.is_some_and(|ttl| ttl < Millis::from_secs(1) || ttl > BINDING_TTL_MAX) {
        let text = format!("`ttl` must be between 1s and {BINDING_TTL_MAX}: omit it for a role that does not expire");
        return Err(Refusal::invalid(text));
    }
    Ok(ttl)
}

/// Encodes a binding as a page token. Each part has its own line, because labels and user names can contain spaces.
fn page_token(binding: &Binding) -> String {
    let Binding { principal, role, scope } = binding;
    format!("{role}\n{scope}\n{principal}")
}

fn parse_page_token(text: &str) -> Option<Binding> {
    let mut parts = text.splitn(3, '\n').map(str::to_owned);
    let role = parts.next()?;
    let scope = parts.next()?;
    let principal = parts.next()?;
    cluster::parse_binding(Some(&wire::Binding { principal, role, scope, ..Default::default() })).ok()
}

#[cfg(test)]
mod tests {
    use types::Scope;

    use super::*;

    #[test]
    fn page_token_round_trips_for_every_kind_of_principal() {
        let scope = Scope::parse("namespaces/pay/labels/env=prod,team=a b").expect("valid scope");
        for principal in ["operators/alice", "agents/web-1", "spiffe://td/ns/a/b", "users/corp/Al Ice", "groups/sre"] {
            let principal = Principal::parse(principal).expect("valid principal");
            let binding = Binding { principal, role: Role::KeyUser, scope: scope.clone() };
            assert_eq!(parse_page_token(&page_token(&binding)), Some(binding));
        }
    }
}
