//! Grants and revokes roles.
//!
//! An operator with its own binding of the admin role is a break-glass admin. That binding never expires, and the last
//! one cannot be revoked, because no operator could grant the role again.

use std::collections::BTreeSet;
use std::ops::Bound;

use types::budget::Disclosure;
use types::{
    Action, Binding, Budget, EarlierDeadline, GroupName, KeyName, Member, Moment, NamespaceName, OperatorName,
    Principal, Reason, Refusal, ResourceKind, Role, Scope, Time,
};

use super::join_tokens;
use super::{approvals, break_glass, groups};
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::seal::peer_unseal;
use crate::areas::values::Values;
use crate::areas::{budgets, checks};
use crate::limits::{BINDING_LABELS_MAX, BINDING_TTL_MAX};
use crate::model::{Reply, RoleCommand, RoleGrant};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &RoleCommand) -> Description<'_> {
    match command {
        RoleCommand::Grant(binding) => describe_grant(binding, Impact::GROWS),
        // The new expiry may be earlier than the old one, and the new budget lower.
        RoleCommand::GrantUntil(binding, _) | RoleCommand::GrantWithBudget { binding, .. } => {
            describe_grant(binding, Impact::REVOKES_AND_GROWS)
        }
        RoleCommand::Revoke(binding) => {
            Description::new(Action::RevokeRole, target(binding), Actor::Caller, Impact::REVOKES)
        }
        // Every node already ignores the binding.
        RoleCommand::Prune(binding) => {
            Description::new(Action::RevokeRole, target(binding), Actor::AnyNode, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &RoleCommand) -> HandlerResult {
    match command {
        RoleCommand::Grant(binding) => grant(ctx, binding, None, None),
        RoleCommand::GrantUntil(binding, expires) => grant(ctx, binding, Some(*expires), None),
        RoleCommand::GrantWithBudget { binding, expires, budget } => grant(ctx, binding, *expires, Some(*budget)),
        RoleCommand::Revoke(binding) => revoke(ctx, binding),
        RoleCommand::Prune(binding) => prune(ctx, binding),
    }
}

impl State {
    /// Whether the operator is a break-glass admin. The admin role of a group does not count.
    #[must_use]
    pub fn is_admin(&self, name: &OperatorName) -> bool {
        let principal = Principal::Operator(name.clone());
        self.binding_table().contains(&Binding { principal, role: Role::Admin, scope: Scope::Cluster })
    }

    /// Returns the admins that are neither revoked nor expired at `now`.
    pub(crate) fn active_admins(&self, now: Moment) -> impl Iterator<Item = &OperatorName> {
        let is_valid =
            move |name: &OperatorName| self.check_credential(&Principal::Operator(name.clone()), now).is_ok();
        self.operator_table().iter().map(|(name, _)| name).filter(move |name| self.is_admin(name) && is_valid(name))
    }

    /// Checks that `principal` is a break-glass admin. `operation` completes the sentence "only an admin can".
    ///
    /// # Errors
    /// Returns `PermissionDenied` for any other principal, whatever roles or policies allow it.
    pub fn check_break_glass_admin(&self, principal: &Principal, operation: &str) -> Result<(), Refusal> {
        if matches!(principal, Principal::Operator(name) if self.is_admin(name)) {
            return Ok(());
        }
        let message = format!(
            "only a break-glass admin can {operation}: use an operator that has the role `admin` itself, not \
             through a group"
        );
        refuse(Reason::PermissionDenied, message)
    }

    /// Whether `principal` holds the admin role at `now`, itself or through a group. `external_groups` is the groups
    /// claim of a user's credential.
    #[must_use]
    pub fn holds_admin(&self, principal: &Principal, external_groups: &BTreeSet<String>, now: Moment) -> bool {
        let groups = self.groups_of(principal, external_groups);
        self.active_bindings(principal, &groups, now).iter().any(|binding| binding.role == Role::Admin)
    }

    /// Like [`Self::holds_admin`], but counts a grant that has expired only by wall time. Use it for the restrictions on
    /// admins, which clocks that are ahead must not lift.
    #[must_use]
    pub fn may_be_admin(&self, principal: &Principal, external_groups: &BTreeSet<String>) -> bool {
        self.holds_admin(principal, external_groups, self.now().without_wall_time())
    }

    /// Like [`Self::holds_admin`] at the state's time, without the groups that only a user's credential names.
    #[must_use]
    pub fn has_admin_role(&self, principal: &Principal) -> bool {
        self.holds_admin(principal, &BTreeSet::new(), self.now())
    }

    /// Returns the unexpired bindings of a principal and of its `groups`. A group's bindings are left out if the
    /// principal cannot hold their role.
    #[must_use]
    pub fn active_bindings<'a>(
        &'a self,
        principal: &Principal,
        groups: &BTreeSet<GroupName>,
        now: Moment,
    ) -> Vec<&'a Binding> {
        let mut bindings = Vec::new();
        for holder in std::iter::once(principal.clone()).chain(groups.iter().cloned().map(Principal::Group)) {
            let rows = self.grants_of(holder);
            let active = rows.filter(|(binding, row)| !row.has_expired(now) && can_hold(principal, binding.role));
            bindings.extend(active.map(|(binding, _)| binding));
        }
        bindings
    }

    /// Returns the metadata of a binding, which may have expired.
    #[must_use]
    pub fn role_grant(&self, binding: &Binding) -> Option<&RoleGrant> {
        self.binding_table().get(binding)
    }

    /// Returns a principal's own role bindings, including expired ones. Use [`Self::active_bindings`] to authorize.
    pub fn bindings_of(&self, principal: &Principal) -> impl Iterator<Item = &Binding> {
        self.grants_of(principal.clone()).map(|(binding, _)| binding)
    }

    fn grants_of(&self, principal: Principal) -> impl Iterator<Item = (&Binding, &RoleGrant)> {
        // Bindings are ordered by principal, role and scope, so this is the principal's lowest possible binding.
        let first = Binding { principal: principal.clone(), role: Role::Admin, scope: Scope::Cluster };
        self.binding_table().range(first..).take_while(move |(binding, _)| binding.principal == principal)
    }

    /// Returns a page of all role bindings, ordered by principal. It includes expired ones that were not pruned yet.
    #[must_use]
    pub fn bindings(&self, after: Option<&Binding>, size: usize) -> Page<(&Binding, &RoleGrant), Binding> {
        page(self.binding_table().range(range_after(after)), size, |(binding, _)| (*binding).clone())
    }

    /// Returns a page of the bindings that are unexpired at `now`, in one namespace or in all scopes.
    #[must_use]
    pub fn unexpired_bindings(
        &self,
        namespace: Option<&NamespaceName>,
        after: Option<&Binding>,
        size: usize,
        now: Moment,
    ) -> Page<&Binding, Binding> {
        let Some(namespace) = namespace else {
            let rows = self.binding_table().range(range_after(after)).filter(|(_, row)| !row.has_expired(now));
            return page(rows.map(|(binding, _)| binding), size, |binding| (*binding).clone());
        };
        let range: (Bound<Binding>, Bound<Binding>) = range_after(after);
        let bindings = self.indexes().namespace_bindings.get(namespace).map(|set| set.range::<_, Binding>(range));
        let is_active = |binding: &&Binding| self.role_grant(binding).is_some_and(|row| !row.has_expired(now));
        page(bindings.into_iter().flatten().filter(is_active), size, |binding| (*binding).clone())
    }

    /// Returns the bindings that have expired for good, oldest first.
    pub fn bindings_due(&self) -> impl Iterator<Item = &Binding> {
        let expired = self.indexes().binding_expiries.iter().take_while(|(end, _)| *end <= self.now().running);
        expired.map(|(_, binding)| binding)
    }

    /// Whether any admin is valid at `now`. If not, only break-glass recovery can create one.
    #[must_use]
    pub fn has_admin(&self, now: Moment) -> bool {
        self.active_admins(now).next().is_some()
    }
}

/// Adds a permanent binding and bumps the revision of its scope.
pub(crate) fn put(ctx: &mut ApplyContext<'_>, binding: Binding) {
    let role_grant = RoleGrant { at: ctx.now.wall, expires: None, revision: ctx.revision, budget: None };
    mark_changed(ctx, &binding);
    ctx.state.put_binding(binding, role_grant);
}

/// Removes the bindings and group memberships of a principal that ceases to exist, so that a later holder of its name
/// inherits nothing. Returns the number of bindings.
pub(crate) fn remove_principal(ctx: &mut ApplyContext<'_>, principal: &Principal) -> u64 {
    let bindings: Vec<Binding> = ctx.state.bindings_of(principal).cloned().collect();
    let roles = bindings.iter().map(|binding| format!("{}@{}", binding.role, binding.scope));
    ctx.audit_changes(&Values::new().list("roles", roles), &Values::new());
    bindings.iter().for_each(|binding| remove(ctx, binding));
    groups::remove_member(ctx, &Member::Principal(principal.clone()));
    bindings.len() as u64
}

/// Moves the bindings of each principal for which `renamed` returns another. Of two equal bindings, the longer stays.
pub(super) fn rename_principals(ctx: &mut ApplyContext<'_>, renamed: impl Fn(&Principal) -> Option<Principal>) {
    let rows = ctx.state.binding_table().iter();
    let moved: Vec<_> =
        rows.filter_map(|(old, row)| Some((renamed(&old.principal)?, old.clone(), row.clone()))).collect();
    ctx.audit_count("roles_renamed", moved.len() as u64);
    for (principal, old, row) in moved {
        remove(ctx, &old);
        let new = Binding { principal, ..old };
        let end = |row: &RoleGrant| row.expires.map_or(Time::NEVER, |expires| expires.time(ctx.now));
        if ctx.state.role_grant(&new).is_none_or(|other| end(other) < end(&row)) {
            ctx.state.put_binding(new, RoleGrant { revision: ctx.revision, ..row });
        }
    }
}

/// Removes the bindings for a key whose name becomes free, so that they do not apply to the next key with that name.
pub(crate) fn remove_key(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, key: &KeyName) {
    let scope = Scope::Key(namespace.clone(), key.clone());
    let in_namespace = ctx.state.indexes().namespace_bindings.get(namespace).into_iter().flatten();
    let bindings: Vec<Binding> = in_namespace.filter(|binding| binding.scope == scope).cloned().collect();
    bindings.iter().for_each(|binding| remove(ctx, binding));
    ctx.audit_nonzero("roles_removed", bindings.len() as u64);
}

/// Removes a binding and bumps the revision of its scope.
pub(crate) fn remove(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    if ctx.state.binding_table().contains(binding) {
        ctx.state.remove_binding(binding);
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

/// Checks that a principal can be given a role or listed in a group. Missing and revoked principals get the same error,
/// and users are not looked up.
pub(crate) fn check_grantee(state: &State, principal: &Principal) -> Result<(), Refusal> {
    match principal {
        // An agent can get its role before it enrolls, so that its entries can be created in advance.
        Principal::Agent(name) if state.agent(name).is_some_and(|row| row.banned) => {
            Err(Refusal::not_found(ResourceKind::Agent, name))
        }
        Principal::Operator(name) if state.operator(name).is_none_or(|row| row.revoked.is_some()) => {
            Err(Refusal::not_found(ResourceKind::Operator, name))
        }
        Principal::Group(name) if state.group(name).is_none() => Err(Refusal::not_found(ResourceKind::Group, name)),
        Principal::User(user) if !state.identity_provider_table().contains(user.provider()) => {
            Err(Refusal::not_found(ResourceKind::IdentityProvider, user.provider()))
        }
        Principal::User(user) if state.canonical_user_name(user.provider(), user.name())? != user.name() => refuse(
            Reason::InvalidArgument,
            format!("the identity provider of `{principal}` ignores case: write it in lowercase"),
        ),
        Principal::Workload(id) if state.trust_domain() != Some(id.trust_domain()) => {
            let own = state.trust_domain().map(ToString::to_string).unwrap_or_default();
            refuse(Reason::InvalidArgument, format!("`{id}` is not in this cluster's trust domain, `{own}`"))
        }
        Principal::Workload(id) if id.path().is_empty() => {
            refuse(Reason::InvalidArgument, format!("`{id}` is not a workload ID: its path is empty"))
        }
        Principal::Agent(_)
        | Principal::Operator(_)
        | Principal::Group(_)
        | Principal::User(_)
        | Principal::Workload(_) => Ok(()),
        Principal::Node(_)
        | Principal::IdentityProvider(_)
        | Principal::AcmeAccount(..)
        | Principal::CertificateHolder(_)
        | Principal::LocalAdmin
        | Principal::JoinToken
        | Principal::Seal
        | Principal::Unauthenticated => refuse(
            Reason::InvalidArgument,
            format!("`{principal}` cannot hold roles: specify an operator, user, group, workload or agent"),
        ),
    }
}

fn describe_grant(binding: &Binding, impact: Impact) -> Description<'_> {
    Description::new(Action::GrantRole, target(binding), Actor::Caller, impact).exempt_if(move |ctx| {
        let is_new_admin = matches!(&binding.principal, Principal::Operator(name) if !ctx.state.is_admin(name));
        binding.role == Role::Admin && is_new_admin && break_glass::is_restoring_quorum(ctx)
    })
}

/// Adds or replaces a binding. It keeps its budget if `new_budget` is `None`.
fn grant(
    ctx: &mut ApplyContext<'_>,
    binding: &Binding,
    expires: Option<Time>,
    new_budget: Option<Option<Budget>>,
) -> HandlerResult {
    check_role(binding)?;
    new_budget.map(|budget| check_budget(binding.role, budget)).transpose()?;
    check_scope(ctx.state, binding)?;
    let expires = expires.map(|expires| check_expiry(binding, expires, ctx.now)).transpose()?;
    // `None` if there is no such binding yet.
    let old_expiry = ctx.state.role_grant(binding).map(|row| row.expires);
    let old_budget = ctx.state.role_grant(binding).and_then(|row| row.budget);
    let budget = new_budget.unwrap_or(old_budget);
    match old_expiry {
        Some(None) if expires.is_none() && budget == old_budget => {
            return refuse(Reason::AlreadyExists, format!("`{}` already has this role", binding.principal));
        }
        Some(_) => {}
        None => check_capacity(ctx.state, binding)?,
    }
    // Last, so that a request that would fail anyway does not reveal whether the grantee exists.
    check_grantee(ctx.state, &binding.principal)?;
    if let Principal::Group(name) = &binding.principal
        && groups::has_requester(ctx, name)
        && !ctx.state.has_admin_role(ctx.requester)
    {
        groups::audit_own_access(ctx);
    }
    // Revoking a binding and granting it again is another way to raise its budget.
    let replaced = if old_expiry.is_some() { old_budget } else { ctx.state.recent_grant_budget(binding) };
    budgets::audit_if_weakened(ctx, replaced, budget);
    audit_budget(ctx, old_budget, budget);
    mark_changed(ctx, binding);
    ctx.state.put_binding(binding.clone(), RoleGrant { at: ctx.now.wall, expires, revision: ctx.revision, budget });
    break_glass::on_role_granted(ctx, binding);
    audit_binding(ctx, binding, old_expiry.flatten(), expires);
    Ok(Reply::Done)
}

fn revoke(ctx: &mut ApplyContext<'_>, binding: &Binding) -> HandlerResult {
    let Some(&RoleGrant { expires, budget, .. }) = ctx.state.role_grant(binding) else {
        let message = format!("`{}` does not have the role `{}` in this scope", binding.principal, binding.role);
        return refuse(Reason::NotFound, message);
    };
    if let (Principal::Operator(name), Role::Admin) = (&binding.principal, binding.role) {
        check_not_last_admin(ctx, name)?;
    }
    remove(ctx, binding);
    if budget.is_some() && keeps_similar_role(ctx.state, binding) {
        budgets::audit_if_weakened(ctx, budget, None);
    }
    audit_budget(ctx, budget, None);
    audit_binding(ctx, binding, expires, None);
    Ok(Reply::Done)
}

fn prune(ctx: &mut ApplyContext<'_>, binding: &Binding) -> HandlerResult {
    let expires = ctx.state.role_grant(binding).and_then(|row| row.expires);
    if !expires.is_some_and(|expires| expires.has_passed_for_good(ctx.now)) {
        return refuse(Reason::NotDue, "the role binding is not due for removal");
    }
    ctx.state.remove_binding(binding);
    audit_binding(ctx, binding, expires, None);
    ctx.audit_text("cause", "EXPIRED");
    Ok(Reply::Done)
}

/// Whether the holder of a revoked binding has another one that may allow the calls that its budget limited.
fn keeps_similar_role(state: &State, revoked: &Binding) -> bool {
    let groups = state.groups_of(&revoked.principal, &BTreeSet::new());
    state.active_bindings(&revoked.principal, &groups, state.now()).into_iter().any(|other| {
        let may_overlap = match (&other.scope, &revoked.scope) {
            (Scope::Key(..), Scope::Key(..)) => other.scope == revoked.scope,
            (one, another) => one.namespace().zip(another.namespace()).is_none_or(|(one, another)| one == another),
        };
        may_overlap
            && (other.role == Role::Admin || Disclosure::of_role(other.role) == Disclosure::of_role(revoked.role))
    })
}

fn check_budget(role: Role, budget: Option<Budget>) -> Result<(), Refusal> {
    if Disclosure::of_role(role).is_none() {
        let roles = Role::ALL.into_iter().filter(|role| Disclosure::of_role(*role).is_some());
        let roles = roles.map(Role::as_str).collect::<Vec<_>>().join(", ");
        let message = format!("the role `{role}` cannot have a budget: set it on a key, or on one of {roles}");
        return refuse(Reason::InvalidArgument, message);
    }
    budget.map_or(Ok(()), Budget::check)
}

/// Whether a role has an effect for a principal. A group can hold every role, for those of its members that can.
fn can_hold(principal: &Principal, role: Role) -> bool {
    match principal {
        Principal::Group(_) => true,
        Principal::Agent(_) => role == Role::Deliverer,
        Principal::Workload(_) => !matches!(role, Role::Admin | Role::Deliverer),
        _ => role != Role::Deliverer,
    }
}

fn check_role(binding: &Binding) -> Result<(), Refusal> {
    let message = match (&binding.principal, binding.role) {
        (principal, role) if can_hold(principal, role) => return Ok(()),
        (Principal::Agent(_), _) => "an agent can only have the role `deliverer`",
        (_, Role::Deliverer) => "the role `deliverer` is only for agents: specify `agents/NAME` or a group of agents",
        _ => "the role `admin` is only for operators and users: give the workload a less privileged role",
    };
    refuse(Reason::InvalidArgument, message)
}

/// Checks that the role means something in the scope, and that the scope exists.
fn check_scope(state: &State, Binding { role, scope, .. }: &Binding) -> Result<(), Refusal> {
    let Some(namespace) = scope.namespace() else { return Ok(()) };
    let (applies_to_key, applies_to_labels) = match role {
        Role::Admin | Role::Deployer => {
            let message = format!("the role `{role}` is cluster-wide: use the scope `cluster`");
            return refuse(Reason::InvalidArgument, message);
        }
        Role::KeyAdmin
        | Role::KeyUser
        | Role::KeyEncrypter
        | Role::KeyDecrypter
        | Role::KeySigner
        | Role::KeyVerifier
        | Role::Masker
        | Role::Unmasker
        | Role::PartialUnmasker => (true, true),
        Role::EntryAdmin => (false, true),
        Role::Auditor | Role::Deliverer | Role::PolicyAdmin | Role::SubjectUser | Role::SubjectAdmin => (false, false),
        Role::CertificateRequester | Role::CertificateAdmin | Role::KmipClient | Role::Viewer => (false, false),
    };
    state.find_namespace(namespace)?;
    let too_narrow = |what: &str| {
        let message = format!("the role `{role}` cannot be limited to {what}: grant it in the whole namespace");
        Refusal::new(Reason::InvalidArgument, message)
    };
    match scope {
        Scope::Cluster | Scope::Namespace(_) => Ok(()),
        Scope::Key(..) if !applies_to_key => Err(too_narrow("a key")),
        Scope::Key(_, name) => {
            let key = state.key(namespace, name).filter(|key| key.destroyed.is_none());
            key.map(|_| ()).ok_or_else(|| Refusal::not_found(ResourceKind::Key, name))
        }
        Scope::Labels(..) if !applies_to_labels => Err(too_narrow("labels")),
        Scope::Labels(_, labels) if labels.is_empty() || labels.len() > BINDING_LABELS_MAX => {
            refuse(Reason::InvalidArgument, format!("a label selector must have 1 to {BINDING_LABELS_MAX} labels"))
        }
        // The audit record of the grant must show its scope exactly.
        Scope::Labels(..) if audit::Text::parse(&scope.to_string()).is_err() => {
            refuse(Reason::InvalidArgument, "a role can select only labels in ASCII, of less than 2 KiB in total")
        }
        Scope::Labels(_, labels) => labels.check(),
    }
}

fn check_expiry(binding: &Binding, expires: Time, now: Moment) -> Result<EarlierDeadline, Refusal> {
    let message = match (&binding.principal, binding.role) {
        (_, Role::Deliverer) => {
            "the role `deliverer` cannot expire, because workloads would lose their SVIDs: omit the TTL"
        }
        (Principal::Operator(_), Role::Admin) => {
            "an operator's role `admin` cannot expire: omit the TTL, and limit the operator's enrollment instead"
        }
        _ => return checks::deadline("a role binding", expires, now, BINDING_TTL_MAX),
    };
    refuse(Reason::InvalidArgument, message)
}

/// Checks that one more binding fits. A namespace has its own limit, so that a tenant cannot use up the cluster's.
fn check_capacity(state: &State, binding: &Binding) -> Result<(), Refusal> {
    let limits = state.limits();
    let namespace_max = u64::from(limits.namespace_bindings);
    checks::cluster_limit("role bindings", state.binding_table().len(), limits.bindings)?;
    let Some(namespace) = binding.scope.namespace().filter(|_| binding.role != Role::Deliverer) else { return Ok(()) };
    let count = state.indexes().binding_counts.get(namespace).copied().unwrap_or(0);
    if count >= namespace_max {
        let message = format!(
            "namespace `{namespace}` has reached its limit of {namespace_max} role bindings: revoke some, grant \
             roles to groups or by label, or ask an admin to raise it with `chancery cluster limits set`"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    let free = (limits.bindings as usize).saturating_sub(state.binding_table().len());
    checks::fair_share("role bindings", usize::try_from(count).unwrap_or(usize::MAX), free)
}

fn mark_changed(ctx: &mut ApplyContext<'_>, binding: &Binding) {
    match binding.scope.namespace() {
        None => ctx.bump_global_revision(),
        Some(name) => ctx.bump_namespace_revision(name),
    }
}

fn audit_binding(
    ctx: &mut ApplyContext<'_>,
    binding: &Binding,
    old_expiry: Option<EarlierDeadline>,
    new_expiry: Option<EarlierDeadline>,
) {
    ctx.audit_text("grantee", &binding.principal.to_string());
    ctx.audit_text("role", binding.role.as_str());
    let values = |end: Option<EarlierDeadline>| Values::new().list("expires", end.map(|end| end.wall().to_rfc3339()));
    ctx.audit_changes(&values(old_expiry), &values(new_expiry));
}

fn audit_budget(ctx: &mut ApplyContext<'_>, old: Option<Budget>, new: Option<Budget>) {
    ctx.audit_changes(&Values::new().list("budget", old), &Values::new().list("budget", new));
}

fn target(binding: &Binding) -> Target<'_> {
    let target = Target::named(binding.scope.to_string())
        .with_revision(move |state| state.role_grant(binding).map(|row| row.revision));
    match binding.scope.namespace() {
        Some(namespace) => target.in_namespace(namespace),
        None => target,
    }
}
