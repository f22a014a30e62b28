//! Users and groups that identity providers provision.
//!
//! Deactivation, deletion and renaming are copied to the signals table, which is all that authentication reads.
//!
//! Group mappings name a provisioned group by its display name, which its owner at the provider can change. They
//! therefore follow the group when it is renamed, and end when it is deleted.

use std::collections::BTreeSet;

use types::{Action, IdentityProviderName, Member, Reason, Refusal, ResourceKind, Signals, UserId};

use super::{groups, signals};
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{
    SCIM_GROUPS_MAX, SCIM_GROUPS_PER_USER_MAX, SCIM_MEMBERSHIPS_MAX, SCIM_USERS_MAX, USER_NAME_BYTES_MAX,
};
use crate::model::{Reply, ScimAttribute, ScimCommand, ScimGroup, ScimGroupChange, ScimUser, ScimUserChange};
use crate::store::State;

/// Unit tests reach the limit, which must not take long.
const MEMBERSHIPS_MAX: usize = if cfg!(test) { 2 } else { SCIM_MEMBERSHIPS_MAX };

pub(crate) fn describe(command: &ScimCommand) -> Description<'_> {
    let (action, collection, provider, id, impact) = match command {
        ScimCommand::CreateUser { provider, id, change } => {
            let impact = if change.active == Some(false) { Impact::REVOKES } else { Impact::GROWS };
            (Action::PutUser, "users", provider, id, impact)
        }
        ScimCommand::UpdateUser { provider, id, .. } => (Action::PutUser, "users", provider, id, Impact::REVOKES),
        ScimCommand::DeleteUser { provider, id } => (Action::DeleteUser, "users", provider, id, Impact::REVOKES),
        // A new member can lose access too, because a policy can forbid a group.
        ScimCommand::CreateGroup { provider, id, .. } => {
            (Action::PutScimGroup, "groups", provider, id, Impact::REVOKES_AND_GROWS)
        }
        ScimCommand::UpdateGroup { provider, id, change } => {
            let only_adds = !change.add.is_empty() && change.remove.is_empty() && !change.replace_members;
            let impact = if only_adds { Impact::REVOKES_AND_GROWS } else { Impact::REVOKES };
            (Action::PutScimGroup, "groups", provider, id, impact)
        }
        ScimCommand::DeleteGroup { provider, id } => (Action::DeleteScimGroup, "groups", provider, id, Impact::REVOKES),
    };
    let target = Target::named(format!("identityProviders/{provider}/{collection}/{id}"));
    Description::new(action, target, Actor::IdentityProvider(provider), impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ScimCommand) -> HandlerResult {
    match command {
        ScimCommand::CreateUser { provider, id, change } => {
            let count = ctx.state.indexes().scim.user_counts.get(provider).copied();
            let is_id_taken = ctx.state.scim_user(provider, id).is_some();
            check_new(ctx.state, provider, "users", count, SCIM_USERS_MAX, is_id_taken)?;
            put_user(ctx, provider, id, None, change)
        }
        ScimCommand::UpdateUser { provider, id, change } => {
            let old = find_user(ctx.state, provider, id)?;
            put_user(ctx, provider, id, Some(&old), change)
        }
        ScimCommand::DeleteUser { provider, id } => {
            let old = find_user(ctx.state, provider, id)?;
            ctx.state.remove_scim_user(&(provider.clone(), id.clone()));
            ctx.audit_changes(&user_values(&old), &Values::new());
            deactivate(ctx, provider, &old);
            Ok(Reply::Done)
        }
        ScimCommand::CreateGroup { provider, id, change } => {
            let count = ctx.state.indexes().scim.group_counts.get(provider).copied();
            let is_id_taken = ctx.state.scim_group(provider, id).is_some();
            check_new(ctx.state, provider, "groups", count, SCIM_GROUPS_MAX, is_id_taken)?;
            let empty = ScimGroup { created: ctx.now.wall, ..ScimGroup::default() };
            put_group(ctx, provider, id, &empty, change)
        }
        ScimCommand::UpdateGroup { provider, id, change } => {
            let old = find_group(ctx.state, provider, id)?;
            put_group(ctx, provider, id, &old, change)
        }
        ScimCommand::DeleteGroup { provider, id } => {
            let old = find_group(ctx.state, provider, id)?;
            let members: Vec<String> = ctx.state.scim_ids(provider, ScimAttribute::UserGroup, id).cloned().collect();
            set_membership(ctx, provider, id, &members, false);
            ctx.state.remove_scim_group(&(provider.clone(), id.clone()));
            ctx.audit_changes(&group_values(&old), &Values::new());
            groups::remove_member(ctx, &mapping(provider, &old));
            Ok(Reply::Done)
        }
    }
}

/// Removes the users and groups of a provider that is being deleted.
pub(crate) fn remove_identity_provider(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName) {
    let users: Vec<_> = ctx.state.scim_users(provider).map(|(id, _)| (provider.clone(), id.clone())).collect();
    for key in &users {
        ctx.state.remove_scim_user(key);
    }
    let groups: Vec<_> = ctx.state.scim_groups(provider).map(|(id, _)| (provider.clone(), id.clone())).collect();
    for key in &groups {
        ctx.state.remove_scim_group(key);
    }
}

impl State {
    /// Returns the display names of the provisioned groups of an active user.
    #[must_use]
    pub fn scim_groups_of(&self, user: &UserId) -> BTreeSet<String> {
        let provider = user.provider();
        self.scim_users_with(provider, ScimAttribute::UserName, user.name())
            .filter(|row| row.is_active && (row.user_name == user.name() || !self.has_exact_names(provider)))
            .flat_map(|row| &row.groups)
            .filter_map(|id| self.scim_group(provider, id))
            .map(|group| group.display_name.clone())
            .collect()
    }

    /// Returns the provisioned user with the given SCIM ID.
    #[must_use]
    pub fn scim_user(&self, provider: &IdentityProviderName, id: &str) -> Option<&ScimUser> {
        self.scim_user_table().get(&(provider.clone(), id.to_owned()))
    }

    /// Returns the provisioned group with the given SCIM ID.
    #[must_use]
    pub fn scim_group(&self, provider: &IdentityProviderName, id: &str) -> Option<&ScimGroup> {
        self.scim_group_table().get(&(provider.clone(), id.to_owned()))
    }

    /// Returns a provider's provisioned users, ordered by SCIM ID.
    pub fn scim_users<'a>(
        &'a self,
        provider: &'a IdentityProviderName,
    ) -> impl Iterator<Item = (&'a String, &'a ScimUser)> {
        let rows = self.scim_user_table().range((provider.clone(), String::new())..);
        rows.take_while(move |(key, _)| key.0 == *provider).map(|(key, row)| (&key.1, row))
    }

    /// Returns a provider's provisioned groups, ordered by SCIM ID.
    pub fn scim_groups<'a>(
        &'a self,
        provider: &'a IdentityProviderName,
    ) -> impl Iterator<Item = (&'a String, &'a ScimGroup)> {
        let rows = self.scim_group_table().range((provider.clone(), String::new())..);
        rows.take_while(move |(key, _)| key.0 == *provider).map(|(key, row)| (&key.1, row))
    }

    /// Returns, in order, the IDs of the users or groups whose `attribute` equals `value`, ignoring ASCII case.
    pub fn scim_ids<'a>(
        &'a self,
        provider: &IdentityProviderName,
        attribute: ScimAttribute,
        value: &str,
    ) -> impl Iterator<Item = &'a String> + use<'a> {
        self.indexes().scim.find(provider, attribute, value)
    }

    /// Returns the provisioned users whose name or external ID is `identifier`.
    pub(crate) fn scim_users_known_as<'a>(
        &'a self,
        provider: &'a IdentityProviderName,
        identifier: &str,
    ) -> impl Iterator<Item = &'a ScimUser> + use<'a> {
        let by_name = self.scim_users_with(provider, ScimAttribute::UserName, identifier);
        by_name.chain(self.scim_users_with(provider, ScimAttribute::UserExternalId, identifier))
    }

    fn scim_users_with<'a>(
        &'a self,
        provider: &'a IdentityProviderName,
        attribute: ScimAttribute,
        value: &str,
    ) -> impl Iterator<Item = &'a ScimUser> + use<'a> {
        self.scim_ids(provider, attribute, value).filter_map(move |id| self.scim_user(provider, id))
    }
}

fn put_user(
    ctx: &mut ApplyContext<'_>,
    provider: &IdentityProviderName,
    id: &str,
    old: Option<&ScimUser>,
    change: &ScimUserChange,
) -> HandlerResult {
    let empty = ScimUser { is_active: true, created: ctx.now.wall, ..ScimUser::default() };
    let base = old.unwrap_or(&empty);
    let new = ScimUser {
        user_name: changed_text("userName", change.user_name.as_deref(), &base.user_name)?,
        external_id: changed_text("externalId", change.external_id.as_deref(), &base.external_id)?,
        display_name: changed_text("displayName", change.display_name.as_deref(), &base.display_name)?,
        is_active: change.active.unwrap_or(base.is_active),
        is_active_unassigned: change.unassign_active || (base.is_active_unassigned && change.active.is_none()),
        updated: ctx.now.wall,
        ..base.clone()
    };
    check_name(ctx.state, provider, id, "userName", ScimAttribute::UserName, &new.user_name)?;
    let is_renamed = old.is_some_and(|old| !old.user_name.eq_ignore_ascii_case(&new.user_name));
    if old.is_none() || is_renamed {
        check_new_user_name(ctx.state, provider, id, &new.user_name)?;
    }
    let has_new_identifier = is_renamed || !base.external_id.eq_ignore_ascii_case(&new.external_id);
    let is_deactivation = old.is_some_and(|old| old.is_active && !new.is_active);
    // Each identifier needs a row of signals once it is deactivated. A deactivation is never refused, so those rows are
    // bounded by refusing the changes that make another one possible.
    if (old.is_none() || has_new_identifier || new.is_active != base.is_active) && !is_deactivation {
        signals::ensure_capacity(ctx, Some(provider))?;
    }

    ctx.state.put_scim_user((provider.clone(), id.to_owned()), new.clone());
    ctx.audit_changes(&old.map(user_values).unwrap_or_default(), &user_values(&new));
    ctx.audit_text("user", &new.user_name);
    // If case matters, the old spelling has left the user's groups, and the new one has joined them.
    if !is_renamed && old.is_some_and(|old| old.user_name != new.user_name) && ctx.state.has_exact_names(provider) {
        ctx.bump_global_revision();
    }
    if let Some(old) = old.filter(|_| is_renamed || (is_deactivation && has_new_identifier)) {
        deactivate(ctx, provider, old);
    }
    if new.is_active {
        signals::reactivate(ctx, provider, &new.user_name);
        if ctx.state.scim_users_with(provider, ScimAttribute::UserName, &new.external_id).all(|user| user.is_active) {
            signals::reactivate(ctx, provider, &new.external_id);
        }
    } else {
        deactivate(ctx, provider, &new);
    }
    Ok(Reply::Done)
}

/// Checks that a user can authenticate with a name, and would inherit nothing from its previous holder.
fn check_new_user_name(state: &State, provider: &IdentityProviderName, id: &str, name: &str) -> Result<(), Refusal> {
    state.canonical_user_name(provider, name)?;
    // A renamed user's old name is not deactivated while it is also that user's external ID.
    let identifies_another = state.scim_ids(provider, ScimAttribute::UserExternalId, name).any(|other| other != id);
    let used =
        Signals::key(provider, name).filter(|key| identifies_another || state.stored_signals(key).is_deactivated);
    if used.is_some_and(|key| state.granted_users().contains(&key)) {
        let message = format!(
            "the userName `{name}` has identified another user, and role bindings or groups still name it: \
             ask an admin to remove them"
        );
        return refuse(Reason::AlreadyExists, message);
    }
    Ok(())
}

/// Ends all access under a user's name. Does the same for the external ID, which many providers also send as `sub`,
/// unless it identifies an active user.
fn deactivate(ctx: &mut ApplyContext<'_>, provider: &IdentityProviderName, user: &ScimUser) {
    let is_in_use = ctx.state.scim_users_known_as(provider, &user.external_id).any(|other| other.is_active);
    let identifiers = [Some(user.user_name.as_str()), (!is_in_use).then_some(user.external_id.as_str())];
    signals::deactivate(ctx, provider, identifiers.into_iter().flatten());
}

fn put_group(
    ctx: &mut ApplyContext<'_>,
    provider: &IdentityProviderName,
    id: &str,
    old: &ScimGroup,
    change: &ScimGroupChange,
) -> HandlerResult {
    let new = ScimGroup {
        display_name: changed_text("displayName", change.display_name.as_deref(), &old.display_name)?,
        external_id: changed_text("externalId", change.external_id.as_deref(), &old.external_id)?,
        created: old.created,
        updated: ctx.now.wall,
    };
    check_name(ctx.state, provider, id, "displayName", ScimAttribute::GroupDisplayName, &new.display_name)?;
    let is_renamed = new.display_name != old.display_name && !old.display_name.is_empty();
    if is_renamed && ctx.state.indexes().memberships.contains_key(&mapping(provider, &new)) {
        let message = format!(
            "the displayName `{}` is mapped to a group, which a rename must not give to other users: choose another, \
             or ask an admin to remove the mapping",
            new.display_name
        );
        return refuse(Reason::AlreadyExists, message);
    }
    let mut added = Vec::new();
    let mut unknown = 0;
    for member in change.add.difference(&change.remove) {
        match ctx.state.scim_user(provider, member) {
            None => unknown += 1,
            Some(user) if user.groups.contains(id) => {}
            Some(user) if user.groups.len() < SCIM_GROUPS_PER_USER_MAX => added.push(member.clone()),
            Some(_) => {
                let message =
                    format!("user `{member}` is already in {SCIM_GROUPS_PER_USER_MAX} groups: provision fewer groups");
                return refuse(Reason::LimitExceeded, message);
            }
        }
    }
    let removed: Vec<String> = if change.replace_members {
        let members = ctx.state.scim_ids(provider, ScimAttribute::UserGroup, id);
        members.filter(|member| !change.add.contains(*member) || change.remove.contains(*member)).cloned().collect()
    } else {
        let is_member =
            |member: &str| ctx.state.scim_user(provider, member).is_some_and(|user| user.groups.contains(id));
        change.remove.iter().filter(|member| is_member(member)).cloned().collect()
    };
    let memberships = ctx.state.indexes().scim.membership_counts.get(provider).copied().unwrap_or_default();
    if memberships.saturating_add(added.len()).saturating_sub(removed.len()) > MEMBERSHIPS_MAX {
        let message = format!(
            "identity provider `{provider}` can have at most {MEMBERSHIPS_MAX} group memberships: provision fewer \
             groups"
        );
        return refuse(Reason::LimitExceeded, message);
    }

    set_membership(ctx, provider, id, &added, true);
    set_membership(ctx, provider, id, &removed, false);
    ctx.audit_nonzero("unknown_members", unknown);
    if is_renamed {
        ctx.bump_global_revision();
        let from = mapping(provider, old);
        let to = mapping(provider, &new);
        groups::rename_members(ctx, |member| (*member == from).then(|| to.clone()));
    }
    ctx.audit_changes(&group_values(old), &group_values(&new));
    ctx.audit_text("group", &new.display_name);
    ctx.state.put_scim_group((provider.clone(), id.to_owned()), new);
    Ok(Reply::Done)
}

/// Adds users to a group or removes them, and audits their number and as many of their names as fit.
fn set_membership(
    ctx: &mut ApplyContext<'_>,
    provider: &IdentityProviderName,
    group: &str,
    members: &[String],
    is_member: bool,
) {
    if members.is_empty() {
        return;
    }
    let mut names = Vec::new();
    for id in members {
        let Some(mut user) = ctx.state.scim_user(provider, id).cloned() else { continue };
        if is_member {
            user.groups.insert(group.to_owned());
        } else {
            user.groups.remove(group);
        }
        names.push(user.user_name.clone());
        ctx.state.put_scim_user((provider.clone(), id.clone()), user);
    }
    let (list, count) = if is_member { ("added", "added_count") } else { ("removed", "removed_count") };
    ctx.audit_text(list, &names.join(" "));
    ctx.audit_count(count, names.len() as u64);
    ctx.bump_global_revision();
}

/// Returns the member by which groups list a provisioned group.
fn mapping(provider: &IdentityProviderName, group: &ScimGroup) -> Member {
    Member::External { provider: provider.clone(), group: group.display_name.clone() }
}

fn find_user(state: &State, provider: &IdentityProviderName, id: &str) -> Result<ScimUser, Refusal> {
    state.scim_user(provider, id).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::User, &id))
}

fn find_group(state: &State, provider: &IdentityProviderName, id: &str) -> Result<ScimGroup, Refusal> {
    state.scim_group(provider, id).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::Group, &id))
}

/// Checks that a provider that has `count` users or groups may create another.
fn check_new(
    state: &State,
    provider: &IdentityProviderName,
    kind: &str,
    count: Option<u64>,
    max: u64,
    is_id_taken: bool,
) -> Result<(), Refusal> {
    if !state.identity_provider_table().contains(provider) {
        return Err(Refusal::not_found(ResourceKind::IdentityProvider, provider));
    }
    if is_id_taken {
        return refuse(Reason::AlreadyExists, "the SCIM ID is in use: try again with a new request ID");
    }
    if count.unwrap_or_default() >= max {
        return refuse(
            Reason::LimitExceeded,
            format!("identity provider `{provider}` already has {max} {kind}: delete unused ones"),
        );
    }
    Ok(())
}

/// Checks that a required name is set, and that no user or group other than `id` has it.
fn check_name(
    state: &State,
    provider: &IdentityProviderName,
    id: &str,
    field: &str,
    attribute: ScimAttribute,
    name: &str,
) -> Result<(), Refusal> {
    if name.is_empty() {
        return refuse(Reason::InvalidArgument, format!("`{field}` is required"));
    }
    if state.scim_ids(provider, attribute, name).any(|other| other != id) {
        return refuse(Reason::AlreadyExists, format!("the {field} `{name}` is in use: choose another"));
    }
    Ok(())
}

fn changed_text(field: &str, new: Option<&str>, old: &str) -> Result<String, Refusal> {
    let text = new.unwrap_or(old);
    if text.len() > USER_NAME_BYTES_MAX || text.chars().any(char::is_control) {
        let message = format!("`{field}` must have at most {USER_NAME_BYTES_MAX} bytes and no control characters");
        return refuse(Reason::InvalidArgument, message);
    }
    Ok(text.to_owned())
}

/// The display name is left out, because it affects no access and audit records cannot be erased.
fn user_values(user: &ScimUser) -> Values {
    Values::new()
        .text("user_name", &user.user_name)
        .text("external_id", &user.external_id)
        .flag("active", user.is_active)
}

fn group_values(group: &ScimGroup) -> Values {
    Values::new().text("display_name", &group.display_name).text("external_id", &group.external_id)
}

#[cfg(test)]
mod tests {
    use types::{Moment, Principal, Revision, Time};

    use super::*;

    #[test]
    fn memberships_are_limited_but_can_be_removed() {
        let mut state = State::new();
        let provider = IdentityProviderName::parse("corp").expect("valid name");
        for id in ["a", "b", "c"] {
            state.put_scim_user((provider.clone(), id.to_owned()), ScimUser::default());
        }
        let mut ctx = ApplyContext {
            state: &mut state,
            actor: &Principal::IdentityProvider(provider.clone()),
            requester: &Principal::IdentityProvider(provider.clone()),
            now: Moment::start(Time(1)),
            revision: Revision(1),
            effects: Vec::new(),
            detail: audit::Detail::new(),
        };
        for (group, add, remove, expected) in [
            ("g", "a b", "", None),
            ("h", "c", "", Some(Reason::LimitExceeded)),
            ("g", "c", "a", None),
            ("g", "", "b", None),
            ("h", "c", "", None),
        ] {
            let [add, remove] =
                [add, remove].map(|ids| ids.split_whitespace().map(str::to_owned).collect::<BTreeSet<_>>());
            let change =
                ScimGroupChange { display_name: Some(group.to_owned()), add, remove, ..ScimGroupChange::default() };
            let result = put_group(&mut ctx, &provider, group, &ScimGroup::default(), &change);
            assert_eq!(result.err().map(|refusal| refusal.reason), expected, "{change:?}");
        }
    }
}
