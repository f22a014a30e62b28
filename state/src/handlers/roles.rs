//! Grants and revokes roles. The last admin cannot lose the admin role, because no operator could grant it again.

use types::limits::BINDINGS_MAX;
use types::{Binding, OperatorName, Principal, Reason, Refusal, Role, Scope};

use super::{break_glass, checks, peer_unseal, tokens};
use crate::command::Reply;
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::outcome::Effect;
use crate::rows::{RevokedItem, RoleGrant};

pub(crate) fn grant(ctx: &mut ApplyContext<'_>, binding: &Binding) -> HandlerResult {
    check_holder(ctx, binding)?;
    check_scope(ctx, binding)?;
    if ctx.state.binding_table().contains(binding) {
        return refuse(Reason::AlreadyExists, format!("`{}` already has this role", binding.principal));
    }
    checks::capacity("role bindings", ctx.state.binding_table().len(), BINDINGS_MAX)?;
    put(ctx, binding.clone());
    break_glass::on_role_granted(ctx, binding);
    audit_binding(ctx, binding);
    Ok(Reply::Done)
}

/// Adds a binding and bumps the revision of its scope.
pub(crate) fn put(ctx: &mut ApplyContext<'_>, binding: Binding) {
    let role_grant = RoleGrant { at: ctx.now, revision: ctx.revision };
    mark_changed(ctx, &binding);
    ctx.state.put_binding(binding, role_grant);
}

pub(crate) fn revoke(ctx: &mut ApplyContext<'_>, binding: &Binding) -> HandlerResult {
    if !ctx.state.binding_table().contains(binding) {
        let message = format!("`{}` does not have the role `{}` in this scope", binding.principal, binding.role);
        return refuse(Reason::NotFound, message);
    }
    if let (Principal::Operator(name), Role::Admin) = (&binding.principal, binding.role) {
        check_not_last_admin(ctx, name)?;
    }
    remove(ctx, binding);
    audit_binding(ctx, binding);
    Ok(Reply::Done)
}

/// Removes a binding and bumps the revision of its scope.
pub(crate) fn remove(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    if ctx.state.remove_binding(binding) {
        ctx.add_to_journal(RevokedItem::RoleRevoked(binding.clone()));
        if binding.role == Role::Admin {
            peer_unseal::cancel_grants_by(ctx, &binding.principal);
            tokens::revoke_created_by(ctx, &binding.principal);
            super::approvals::delete_requests_of(ctx, &binding.principal);
        }
        mark_changed(ctx, binding);
    }
}

/// Refuses the change if `name` is the only remaining admin.
pub(crate) fn check_not_last_admin(ctx: &ApplyContext<'_>, name: &OperatorName) -> Result<(), Refusal> {
    let mut admins = ctx.state.active_admins(ctx.now);
    match (admins.next(), admins.next()) {
        (Some(only), None) if only == name => refuse(
            Reason::PreconditionFailed,
            format!("`operators/{name}` is the last admin: grant the admin role to another operator first"),
        ),
        _ => Ok(()),
    }
}

/// Checks that the principal can hold the role. Only this cluster's operators, agents and workloads hold roles. Only
/// operators can be admins, and only agents can be deliverers.
fn check_holder(ctx: &ApplyContext<'_>, binding: &Binding) -> Result<(), Refusal> {
    match &binding.principal {
        // An agent can get the role before it enrolls, so that its entries can be created in advance.
        Principal::Agent(name) if binding.role == Role::Deliverer => match ctx.state.agent(name) {
            Some(row) if row.banned => Err(Refusal::not_found("agent", name)),
            _ => Ok(()),
        },
        Principal::Agent(_) => refuse(Reason::InvalidArgument, "an agent can only have the role `deliverer`"),
        _ if binding.role == Role::Deliverer => {
            refuse(Reason::InvalidArgument, "the role `deliverer` is only for agents: specify one as `agents/NAME`")
        }
        Principal::Operator(name) => match ctx.state.operator(name) {
            Some(row) if row.revoked.is_none() => Ok(()),
            _ => Err(Refusal::not_found("operator", name)),
        },
        Principal::Workload(_) if binding.role == Role::Admin => refuse(
            Reason::InvalidArgument,
            "the role `admin` is only for operators: give the workload a less privileged role",
        ),
        Principal::Workload(id) if ctx.state.trust_domain() != Some(id.trust_domain()) => {
            refuse(Reason::InvalidArgument, format!("`{id}` is not in this cluster's trust domain"))
        }
        Principal::Workload(id) if id.path().is_empty() => {
            refuse(Reason::InvalidArgument, format!("`{id}` is not a workload ID: its path is empty"))
        }
        Principal::Workload(_) => Ok(()),
        Principal::Node(_)
        | Principal::LocalAdmin
        | Principal::JoinToken
        | Principal::Seal
        | Principal::Unauthenticated => refuse(
            Reason::InvalidArgument,
            format!("`{}` cannot hold roles: specify an operator, a workload or an agent", binding.principal),
        ),
    }
}

fn check_scope(ctx: &ApplyContext<'_>, binding: &Binding) -> Result<(), Refusal> {
    match &binding.scope {
        Scope::Cluster => Ok(()),
        Scope::Namespace(_) if binding.role == Role::Admin => {
            refuse(Reason::InvalidArgument, "the role `admin` is cluster-wide: use the scope `cluster`")
        }
        Scope::Namespace(name) if !ctx.state.namespace_table().contains(name) => {
            Err(Refusal::not_found("namespace", name))
        }
        Scope::Namespace(_) => Ok(()),
    }
}

fn mark_changed(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    match &binding.scope {
        Scope::Cluster => ctx.bump_global_revision(),
        Scope::Namespace(name) => ctx.bump_namespace_revision(name),
    }
    ctx.push_effect(Effect::PrincipalChanged(binding.principal.clone()));
}

fn audit_binding(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    ctx.audit_text("grantee", &binding.principal.to_string());
    ctx.audit_text("role", binding.role.as_str());
}
