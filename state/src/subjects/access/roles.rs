//! Grants and revokes roles. The last admin cannot lose the admin role, because no operator could grant it again.

use types::approvals::ApprovalKind;
use types::limits::{BINDINGS_MAX, CREDENTIAL_EXPIRY_WARNING};
use types::{Action, Binding, OperatorName, Principal, Reason, Refusal, Role, Scope, Time};

use super::{approvals, break_glass};
use crate::model::{Reply, RevokedItem, RoleCommand, RoleGrant};
use crate::store::State;
use crate::subjects::checks;
use crate::subjects::cluster::join_tokens;
use crate::subjects::context::{ApplyContext, HandlerResult, refuse};
use crate::subjects::description::{Actor, Approval, Description, Impact, Target};
use crate::subjects::page::{Page, page, range_after};
use crate::subjects::seal::peer_unseal;
use crate::subjects::values::Values;

pub(crate) fn describe(command: &RoleCommand) -> Description<'_> {
    match command {
        RoleCommand::Grant(binding) => {
            let approval =
                if binding.role == Role::Admin { Approval::Always(ApprovalKind::Govern) } else { Approval::Never };
            Description::new(Action::GrantRole, target(binding), Actor::Caller, approval, Impact::GROWS)
        }
        RoleCommand::Revoke(binding) => {
            let approval = Approval::when(ApprovalKind::Govern, move |ctx| {
                let is_other_approver = |name: &OperatorName| !ctx.is_actor(name) && ctx.is_approver(name);
                binding.role == Role::Admin
                    && matches!(&binding.principal, Principal::Operator(name) if is_other_approver(name))
            });
            Description::new(Action::RevokeRole, target(binding), Actor::Caller, approval, Impact::REVOKES)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &RoleCommand) -> HandlerResult {
    match command {
        RoleCommand::Grant(binding) => grant(ctx, binding),
        RoleCommand::Revoke(binding) => revoke(ctx, binding),
    }
}

impl State {
    /// Whether the operator has the admin role.
    pub(crate) fn is_admin(&self, name: &OperatorName) -> bool {
        let principal = Principal::Operator(name.clone());
        self.binding_table().contains(&Binding { principal, role: Role::Admin, scope: Scope::Cluster })
    }

    /// Returns the admins that are neither revoked nor expired at `now`.
    pub(crate) fn active_admins(&self, now: Time) -> impl Iterator<Item = &OperatorName> {
        let is_valid =
            move |name: &OperatorName| self.check_credential(&Principal::Operator(name.clone()), now).is_ok();
        self.operator_table().iter().map(|(name, _)| name).filter(move |name| self.is_admin(name) && is_valid(name))
    }

    /// The admins whose credentials are valid at `now` and expire within [`CREDENTIAL_EXPIRY_WARNING`].
    pub fn expiring_admins(&self, now: Time) -> impl Iterator<Item = (&OperatorName, Time)> {
        let horizon = now.after(CREDENTIAL_EXPIRY_WARNING);
        let expiries = self.operator_table().iter().map(|(name, row)| (name, row.expires));
        expiries.filter(move |(name, expires)| now < *expires && *expires <= horizon && self.is_admin(name))
    }

    /// When the last admin credential expires. `None` if no admin is left at `now`.
    #[must_use]
    pub fn last_admin_expiry(&self, now: Time) -> Option<Time> {
        self.active_admins(now).filter_map(|name| self.operator(name)).map(|row| row.expires).max()
    }

    /// Whether `principal` is an operator with the admin role.
    pub(crate) fn has_admin_role(&self, principal: &Principal) -> bool {
        matches!(principal, Principal::Operator(name) if self.is_admin(name))
    }

    /// Returns a principal's role bindings.
    pub fn bindings_of(&self, principal: &Principal) -> impl Iterator<Item = &Binding> {
        // Bindings are ordered by principal, role and scope, so this is the principal's lowest possible binding.
        let first = Binding { principal: principal.clone(), role: Role::Admin, scope: Scope::Cluster };
        let principal = principal.clone();
        let bindings = self.binding_table().range(first..).map(|(binding, _)| binding);
        bindings.take_while(move |binding| binding.principal == principal)
    }

    /// Returns a page of all role bindings, ordered by principal.
    #[must_use]
    pub fn bindings(&self, after: Option<&Binding>, size: usize) -> Page<(&Binding, &RoleGrant), Binding> {
        page(self.binding_table().range(range_after(after)), size, |(binding, _)| (*binding).clone())
    }

    /// Whether any admin is valid at `now`. If not, only break-glass recovery can create one.
    #[must_use]
    pub fn has_admin(&self, now: Time) -> bool {
        self.active_admins(now).next().is_some()
    }
}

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

/// Records the roles that a principal loses together with its credential.
pub(crate) fn audit_removed(ctx: &mut ApplyContext<'_>, bindings: &[Binding]) {
    let roles = bindings.iter().map(|binding| format!("{}@{}", binding.role, binding.scope));
    ctx.audit_changes(&Values::new().list("roles", roles), &Values::new());
}

/// Removes a binding and bumps the revision of its scope.
pub(crate) fn remove(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    if ctx.state.remove_binding(binding) {
        ctx.add_to_journal(RevokedItem::RoleRevoked(binding.clone()));
        if binding.role == Role::Admin {
            peer_unseal::cancel_grants_by(ctx, &binding.principal);
            join_tokens::revoke_created_by(ctx, &binding.principal);
            approvals::delete_requests_of(ctx, &binding.principal);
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
}

fn audit_binding(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    ctx.audit_text("grantee", &binding.principal.to_string());
    ctx.audit_text("role", binding.role.as_str());
}

fn target(binding: &Binding) -> Target<'_> {
    let target = Target::named(binding.scope.to_string())
        .with_revision(move |state| state.binding_table().get(binding).map(|row| row.revision));
    match &binding.scope {
        Scope::Namespace(namespace) => target.in_namespace(namespace),
        Scope::Cluster => target,
    }
}
