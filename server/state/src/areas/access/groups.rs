//! Creates, changes and deletes groups, and finds the groups of a principal.
//!
//! Adding a member can take access away too, because a policy can forbid a group. Every change therefore needs approval
//! and a fence.

use std::collections::BTreeSet;

use types::{
    Action, Binding, Cause, GroupName, IdentityProviderName, Member, Principal, Reason, Refusal, ResourceKind, Role,
};

use super::roles;
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{
    GROUP_DESCRIPTION_BYTES_MAX, GROUP_MEMBER_BYTES_MAX, GROUP_MEMBERS_MAX, GROUP_MEMBERSHIPS_MAX, GROUPS_MAX,
};
use crate::model::{Group, GroupCommand, Reply};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

/// The audit fields that list the members that a change added.
const ADDED_FIELDS: [&str; 8] =
    ["added", "added_02", "added_03", "added_04", "added_05", "added_06", "added_07", "added_08"];
/// The audit fields that list the members that a change removed.
const REMOVED_FIELDS: [&str; 8] =
    ["removed", "removed_02", "removed_03", "removed_04", "removed_05", "removed_06", "removed_07", "removed_08"];

pub(crate) fn describe(command: &GroupCommand) -> Description<'_> {
    let (action, name, impact) = match command {
        GroupCommand::Create { name, .. } => (Action::CreateGroup, name, Impact::REVOKES_AND_GROWS),
        GroupCommand::Update { name, add, .. } if add.is_empty() => (Action::UpdateGroup, name, Impact::REVOKES),
        GroupCommand::Update { name, .. } => (Action::UpdateGroup, name, Impact::REVOKES_AND_GROWS),
        GroupCommand::Delete { name } => (Action::DeleteGroup, name, Impact::REVOKES),
    };
    let target =
        Target::named(format!("groups/{name}")).with_revision(move |state| state.group(name).map(|row| row.revision));
    Description::new(action, target, Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &GroupCommand) -> HandlerResult {
    match command {
        GroupCommand::Create { name, members, description } => {
            if ctx.state.group(name).is_some() {
                return refuse(Reason::AlreadyExists, format!("group `{name}` already exists: choose another name"));
            }
            checks::capacity("groups", ctx.state.group_table().len(), GROUPS_MAX)?;
            write(ctx, name, members.clone(), description.clone())
        }
        GroupCommand::Update { name, add, remove, description } => {
            update(ctx, name, add, remove, description.as_deref())
        }
        GroupCommand::Delete { name } => delete(ctx, name),
    }
}

impl State {
    /// Returns a group by name.
    #[must_use]
    pub fn group(&self, name: &GroupName) -> Option<&Group> {
        self.group_table().get(name)
    }

    /// Returns all groups, ordered by name.
    pub fn groups(&self) -> impl Iterator<Item = (&GroupName, &Group)> {
        self.group_table().iter()
    }

    /// Returns a page of groups after `after`.
    #[must_use]
    pub fn groups_after(&self, after: Option<&GroupName>, size: usize) -> Page<(&GroupName, &Group), GroupName> {
        page(self.group_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }

    /// Returns the identity provider's groups that a user's current logins and tokens claim.
    #[must_use]
    pub fn claimed_groups(&self, principal: &Principal) -> BTreeSet<String> {
        let rows = self.access_token_table().iter().map(|(_, row)| row);
        let own = rows.filter(|row| row.grant.principal == *principal && row.is_active(self.now()));
        own.flat_map(|row| row.grant.authentication.external_groups.iter().cloned()).collect()
    }

    /// Returns the groups that a principal is a member of: by name, through the attestor that admitted it, or through a
    /// group at its identity provider. `external_groups` is the groups claim of a user's credential.
    #[must_use]
    pub fn groups_of(&self, principal: &Principal, external_groups: &BTreeSet<String>) -> BTreeSet<GroupName> {
        let memberships = &self.indexes().memberships;
        let mut groups = BTreeSet::new();
        if memberships.is_empty() {
            return groups;
        }
        let mut add = |member: Member| groups.extend(memberships.get(&member).into_iter().flatten().cloned());
        add(Member::Principal(principal.clone()));
        match principal {
            Principal::User(user) => {
                for group in external_groups.iter().cloned().chain(self.scim_groups_of(user)) {
                    add(Member::External { provider: user.provider().clone(), group });
                }
            }
            Principal::Agent(name) => {
                let row = self.agent(name).filter(|row| row.revoked.is_none());
                if let Some(admission) = row.and_then(|row| row.admission.as_ref()) {
                    add(Member::Attestor(admission.attestor.clone()));
                }
            }
            _ => {}
        }
        groups
    }
}

/// Returns whether the requester is in the group. The groups that only a user's credential names are not known here.
pub(super) fn has_requester(ctx: &ApplyContext<'_>, name: &GroupName) -> bool {
    ctx.state.groups_of(ctx.requester, &BTreeSet::new()).contains(name)
}

/// Records that the requester gains access through a group, which the rule `privilege-escalation` reports.
pub(super) fn audit_own_access(ctx: &mut ApplyContext<'_>) {
    ctx.audit_count("includes_caller", 1);
}

/// Removes a member that no longer exists from all groups, so that a later holder of its name inherits nothing.
pub(crate) fn remove_member(ctx: &mut ApplyContext<'_>, member: &Member) {
    let groups: BTreeSet<GroupName> =
        ctx.state.indexes().memberships.get(member).into_iter().flatten().cloned().collect();
    remove_from(ctx, &groups, |other| other == member);
}

/// Replaces each member for which `renamed` returns another, in all groups.
pub(super) fn rename_members(ctx: &mut ApplyContext<'_>, renamed: impl Fn(&Member) -> Option<Member>) {
    let listed = ctx.state.indexes().memberships.iter().filter(|(member, _)| renamed(member).is_some());
    let groups: BTreeSet<GroupName> = listed.flat_map(|(_, groups)| groups.iter().cloned()).collect();
    for name in &groups {
        let Some(row) = ctx.state.group(name).cloned() else { continue };
        let members = row.members.iter().map(|member| renamed(member).unwrap_or_else(|| member.clone())).collect();
        ctx.state.put_group(name.clone(), Group { members, updated: ctx.now.wall, revision: ctx.revision, ..row });
        ctx.bump_global_revision();
    }
    ctx.audit_changes(&Values::new(), &Values::new().list("groups", &groups));
}

/// Removes the group mappings of a deleted identity provider, and the memberships and role bindings of its users.
pub(crate) fn remove_identity_provider(ctx: &mut ApplyContext<'_>, name: &IdentityProviderName) {
    let is_user = |principal: &Principal| matches!(principal, Principal::User(user) if user.provider() == name);
    let is_of_provider = |member: &Member| match member {
        Member::Principal(principal) => is_user(principal),
        Member::External { provider, .. } => provider == name,
        Member::Attestor(_) => false,
    };
    let groups = ctx.state.groups().filter(|(_, row)| row.members.iter().any(is_of_provider));
    let groups: BTreeSet<GroupName> = groups.map(|(group, _)| group.clone()).collect();
    remove_from(ctx, &groups, is_of_provider);
    let bindings = ctx.state.binding_table().iter().map(|(binding, _)| binding);
    let bindings: Vec<Binding> = bindings.filter(|binding| is_user(&binding.principal)).cloned().collect();
    bindings.iter().for_each(|binding| roles::remove(ctx, binding));
    ctx.audit_count("roles_removed", bindings.len() as u64);
}

fn remove_from(ctx: &mut ApplyContext<'_>, groups: &BTreeSet<GroupName>, is_removed: impl Fn(&Member) -> bool) {
    for name in groups {
        let Some(mut row) = ctx.state.group(name).cloned() else { continue };
        row.members.retain(|member| !is_removed(member));
        ctx.state.put_group(name.clone(), Group { updated: ctx.now.wall, revision: ctx.revision, ..row });
        ctx.bump_global_revision();
    }
    ctx.audit_changes(&Values::new().list("groups", groups), &Values::new());
}

fn update(
    ctx: &mut ApplyContext<'_>,
    name: &GroupName,
    add: &BTreeSet<Member>,
    remove: &BTreeSet<Member>,
    description: Option<&str>,
) -> HandlerResult {
    let old = ctx.state.group(name).ok_or_else(|| Refusal::not_found(ResourceKind::Group, name))?;
    if let Some(member) = add.intersection(remove).next() {
        return refuse(Reason::InvalidArgument, format!("`{member}` is both added and removed: choose one"));
    }
    // A misspelled name must not look like a successful removal.
    if let Some(member) = remove.difference(&old.members).next() {
        let message = format!("`{member}` is not listed as a member of group `{name}`");
        return Err(Refusal::new(Reason::NotFound, message).with_cause(Cause::NotFound(ResourceKind::GroupMember)));
    }
    let members: BTreeSet<Member> = old.members.difference(remove).chain(add).cloned().collect();
    let description = description.unwrap_or(old.description.as_str()).to_owned();
    if members == old.members && description == old.description {
        return Ok(Reply::Done);
    }
    write(ctx, name, members, description)
}

/// Checks and stores a new or changed group.
fn write(
    ctx: &mut ApplyContext<'_>,
    name: &GroupName,
    members: BTreeSet<Member>,
    description: String,
) -> HandlerResult {
    if description.len() > GROUP_DESCRIPTION_BYTES_MAX || description.chars().any(char::is_control) {
        let message = format!("the description must be a single line of at most {GROUP_DESCRIPTION_BYTES_MAX} bytes");
        return refuse(Reason::InvalidArgument, message);
    }
    if members.len() > GROUP_MEMBERS_MAX {
        let message = format!(
            "a group can list at most {GROUP_MEMBERS_MAX} members: list an identity provider's group or an attestor \
             instead"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    let others = ctx.state.groups().filter(|(other, _)| *other != name).map(|(_, row)| row.members.len());
    if others.sum::<usize>().saturating_add(members.len()) > GROUP_MEMBERSHIPS_MAX {
        let message =
            format!("all groups together can list at most {GROUP_MEMBERSHIPS_MAX} members: remove some first");
        return refuse(Reason::LimitExceeded, message);
    }
    let old = ctx.state.group(name).map(|old| (old.members.clone(), old.description.clone()));
    let (old_members, old_description) = old.unwrap_or_default();
    for member in members.difference(&old_members) {
        check_member(ctx.state, member)?;
    }
    ctx.audit_text_change("description", &old_description, &description);
    audit_members(ctx, &ADDED_FIELDS, members.difference(&old_members));
    audit_members(ctx, &REMOVED_FIELDS, old_members.difference(&members));
    ctx.audit_count_change("member_count", old_members.len() as u64, members.len() as u64);
    if !members.is_subset(&old_members) {
        let group = Principal::Group(name.clone());
        if ctx.state.bindings_of(&group).any(|binding| binding.role == Role::Admin) {
            ctx.audit_text("role", Role::Admin.as_str());
        }
    }
    let could_gain = !has_requester(ctx, name) && !ctx.state.has_admin_role(ctx.requester);
    ctx.state.put_group(name.clone(), Group { members, description, updated: ctx.now.wall, revision: ctx.revision });
    if could_gain && has_requester(ctx, name) {
        audit_own_access(ctx);
    }
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

fn delete(ctx: &mut ApplyContext<'_>, name: &GroupName) -> HandlerResult {
    let row = ctx.state.group(name).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::Group, name))?;
    ctx.audit_text_change("description", &row.description, "");
    audit_members(ctx, &REMOVED_FIELDS, row.members.iter());
    ctx.audit_count_change("member_count", row.members.len() as u64, 0);
    roles::remove_principal(ctx, &Principal::Group(name.clone()));
    ctx.state.remove_group(name);
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Checks that a new member is well formed and refers to something that exists.
fn check_member(state: &State, member: &Member) -> Result<(), Refusal> {
    let text = member.to_string();
    if text.len() > GROUP_MEMBER_BYTES_MAX {
        return refuse(Reason::LimitExceeded, format!("a member's name can be at most {GROUP_MEMBER_BYTES_MAX} bytes"));
    }
    if Member::parse(&text).as_ref() != Some(member) {
        return refuse(Reason::InvalidArgument, format!("`{text}` cannot be a member of a group"));
    }
    match member {
        Member::Principal(principal) => roles::check_grantee(state, principal),
        Member::External { provider, .. } if !state.identity_provider_table().contains(provider) => {
            Err(Refusal::not_found(ResourceKind::IdentityProvider, provider))
        }
        Member::Attestor(name) if state.attestor(name).is_none() => {
            Err(Refusal::not_found(ResourceKind::Attestor, name))
        }
        Member::External { .. } | Member::Attestor(_) => Ok(()),
    }
}

/// Lists members in the audit record, separated by commas because their names can contain spaces.
fn audit_members<'a>(ctx: &mut ApplyContext<'_>, fields: &[&'static str], members: impl Iterator<Item = &'a Member>) {
    let names: Vec<String> = members.map(ToString::to_string).collect();
    ctx.audit_long_text(fields, &names.join(", "));
}
