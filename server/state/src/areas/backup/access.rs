//! Keeps a restore from reviving the access of users, groups and tokens (docs/spec/revocation-journal.md §4).
//!
//! What was taken away is replayed. A change that cannot be replayed quarantines the namespaces or identity providers
//! that it may affect, until an admin has repeated it.

use audit::AccessEvent;
use kms::key::ChangeStamp;
use types::{
    AcmeAccountId, AcmeKeyId, GroupName, IdentityProviderName, KeyName, NamespaceName, PolicyName, Principal, Scope,
    Time, TokenId,
};

use crate::areas::access::{access_tokens, identity_providers, login_roles};
use crate::areas::acme::accounts::replay_key_change;
use crate::areas::context::ApplyContext;
use crate::areas::identity::external_authorities;
use crate::model::{
    AccessToken, AcmeAccountStatus, Group, IdentityProvider, IdentityProviderCommand, LoginRoleCommand, Operator,
    PolicySet, Quarantine, QuarantineReason, RevokedItem, ScimAttribute, ScimUser, Signals,
};
use crate::store::State;
use crate::store::indexes::scim::provider_of;

/// What an admin has to review after a restore.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PendingReview {
    /// Why namespaces are quarantined, if any are.
    pub quarantine_reason: Option<QuarantineReason>,
    /// The policies of which only the `forbid` statements are in effect.
    pub outdated_policies: Vec<(Scope, PolicyName)>,
    /// The identity providers whose users are rejected.
    pub quarantined_identity_providers: Vec<IdentityProviderName>,
}

impl State {
    /// Returns what an admin has to review after a restore.
    #[must_use]
    pub fn pending_review(&self) -> PendingReview {
        let outdated = self.policy_sets().flat_map(|(scope, set)| {
            let documents = set.documents.iter().filter(|(_, document)| document.is_outdated);
            documents.map(move |(name, _)| (scope.clone(), name.clone()))
        });
        let providers =
            self.identity_providers().map(|(name, _)| name).filter(|name| self.is_provider_quarantined(name));
        PendingReview {
            quarantine_reason: self.quarantines().map(|(_, row)| row.reason).min(),
            outdated_policies: outdated.collect(),
            quarantined_identity_providers: providers.cloned().collect(),
        }
    }

    /// Whether all of an identity provider's users are rejected after a restore, until the provider is set again. This
    /// is stored in the provider's row of signals, so that agents enforce it too.
    #[must_use]
    pub fn is_provider_quarantined(&self, name: &IdentityProviderName) -> bool {
        self.signals_table().get(&Principal::IdentityProvider(name.clone())).is_some_and(|row| row.is_deactivated)
    }

    /// Replays one event. Returns its journal row if it changed the state.
    pub(super) fn replay_access_event(&mut self, event: &AccessEvent, at: ChangeStamp) -> Option<RevokedItem> {
        let actor = Principal::LocalAdmin;
        let mut ctx = ApplyContext {
            state: self,
            actor: &actor,
            now: at.now,
            leader_time: at.now,
            revision: at.revision,
            effects: Vec::new(),
            detail: audit::Detail::new(),
        };
        replay(&mut ctx, event)?.then(|| RevokedItem::Access(event.clone()))
    }
}

/// Revokes logins and created tokens, and drops discovered keys and posture. Every restore does this, because they are
/// not journaled and can be obtained again. Unless a journal covers the backup, also revokes SCIM tokens and the
/// secrets of login roles, quarantines all identity providers, and removes the external authorities.
pub(super) fn reset(ctx: &mut ApplyContext<'_>, has_journal: bool) {
    let tokens = access_tokens::revoke_where(ctx, |_, grant| !(has_journal && grant.kind().is_long_lived()));
    ctx.audit_count("revoked_tokens", tokens);
    let agents: Vec<_> = ctx.state.posture_table().iter().map(|(name, _)| name.clone()).collect();
    for name in &agents {
        ctx.state.remove_posture(name);
    }
    let discovered = ctx.state.identity_providers().filter(|(_, row)| row.config.uses_discovery);
    let discovered: Vec<_> = discovered.map(|(name, row)| (name.clone(), row.clone())).collect();
    for (name, mut row) in discovered {
        row.config.keys.clear();
        ctx.state.put_identity_provider(name, IdentityProvider { revision: ctx.revision, fetch_error: None, ..row });
    }
    if !has_journal {
        quarantine_providers(ctx);
        ctx.state.remove_external_authorities();
    }
    let quarantined = ctx.state.pending_review().quarantined_identity_providers.len();
    ctx.audit_count("providers_quarantined", quarantined as u64);
}

/// Returns whether the state changed, or `None` if the event is about something that the backup does not have.
fn replay(ctx: &mut ApplyContext<'_>, event: &AccessEvent) -> Option<bool> {
    match event {
        AccessEvent::OperatorSuspended { name, until_ms } => {
            let suspended_until = Some(Time(*until_ms));
            let row = ctx.state.operator(name).filter(|row| row.suspended_until < suspended_until)?.clone();
            ctx.state.put_operator(name.clone(), Operator { suspended_until, revision: ctx.revision, ..row });
        }
        AccessEvent::MemberRemoved { group, member_sha256 } => {
            let mut row = ctx.state.group(group)?.clone();
            let member = row.members.iter().find(|member| AccessEvent::member_hash(member) == *member_sha256)?.clone();
            row.members.remove(&member);
            ctx.state.put_group(group.clone(), Group { updated: ctx.now, revision: ctx.revision, ..row });
        }
        AccessEvent::GroupExtended { group } => return Some(replay_group_extension(ctx, group)),
        // Its role bindings have their own events.
        AccessEvent::GroupDeleted { group } => {
            ctx.state.group(group)?;
            ctx.state.remove_group(group);
        }
        AccessEvent::PolicyChanged { namespace, policy } => {
            let scope = namespace.clone().map_or(Scope::Cluster, Scope::Namespace);
            let is_marked = mark_outdated(ctx, &scope, policy).is_some();
            return Some(quarantine(ctx, &scope) || is_marked);
        }
        AccessEvent::KeyRelabeled { namespace, key } => return replay_relabeling(ctx, namespace, key),
        AccessEvent::ProviderChanged { provider } => return quarantine_provider(ctx, provider),
        AccessEvent::ProviderDeleted { provider } => {
            identity_providers::apply(ctx, &IdentityProviderCommand::Delete { name: provider.clone() }).ok()?;
        }
        AccessEvent::LoginRoleWithdrawn { name } => {
            login_roles::apply(ctx, &LoginRoleCommand::Delete { name: name.clone() }).ok()?;
        }
        AccessEvent::ExternalAuthorityRemoved { .. }
        | AccessEvent::ExternalApiDisabled
        | AccessEvent::ExternalSyncEnded
        | AccessEvent::ExternalAuthoritiesDeleted => return external_authorities::replay(ctx, event),
        AccessEvent::ScimTokenRevoked { id } | AccessEvent::LoginSecretRevoked { id } => {
            let id = TokenId::from_hex(id)?;
            let row = ctx.state.access_token(&id).filter(|row| row.revoked.is_none())?.clone();
            ctx.state.put_access_token(id, AccessToken { revoked: Some(ctx.now), ..row });
        }
        AccessEvent::ScimUserWithdrawn { provider, id } => {
            ctx.state.scim_user(provider, id)?;
            ctx.state.remove_scim_user(&(provider.clone(), id.clone()));
        }
        AccessEvent::ScimGroupWithdrawn { provider, id } => {
            ctx.state.scim_group(provider, id)?;
            let users: Vec<String> = ctx.state.scim_ids(provider, ScimAttribute::UserGroup, id).cloned().collect();
            remove_scim_members(ctx, provider, id, &users);
            ctx.state.remove_scim_group(&(provider.clone(), id.clone()));
        }
        AccessEvent::ScimMembersRemoved { provider, id, users } => {
            return Some(remove_scim_members(ctx, provider, id, users));
        }
        AccessEvent::UserDeactivated { principal, time_ms } => {
            return replay_deactivation(ctx, Principal::parse(principal)?, Time(*time_ms));
        }
        AccessEvent::SessionsRevoked { principal, time_ms } => {
            return update_signals(ctx, Principal::parse(principal)?, |row| {
                row.sessions_revoked_at = row.sessions_revoked_at.max(Some(Time(*time_ms)));
            });
        }
        AccessEvent::RiskRaised { principal, risk, time_ms } => {
            let (time, revision) = (Time(*time_ms), ctx.revision);
            return update_signals(ctx, Principal::parse(principal)?, |row| {
                if row.risk < *risk || row.risk_changed_at < time {
                    (row.risk, row.risk_revision) = (row.risk.max(*risk), revision);
                    row.risk_changed_at = row.risk_changed_at.max(time);
                }
            });
        }
        AccessEvent::DeviceNoncompliant { principal, time_ms } => {
            return update_signals(ctx, Principal::parse(principal)?, |row| {
                row.device_compliant = Some(false);
                row.device_changed_at = row.device_changed_at.max(Time(*time_ms));
            });
        }
        AccessEvent::AcmeKeyDeleted { namespace, id } => {
            return Some(ctx.state.remove_acme_key(&(namespace.clone(), AcmeKeyId::from_hex(id)?)));
        }
        AccessEvent::AcmeAccountDeactivated { namespace, id } => {
            let id = AcmeAccountId::from_hex(id)?;
            return Some(ctx.state.close_acme_account(namespace, id, AcmeAccountStatus::Revoked, ctx.now));
        }
        AccessEvent::AcmeAccountKeyChanged { namespace, id, key_changes } => {
            return Some(replay_key_change(ctx, namespace, AcmeAccountId::from_hex(id)?, *key_changes));
        }
    }
    Some(true)
}

/// New members are not replayed, so a policy that denies something to the group would miss them. The state machine does
/// not parse Cedar, so this looks for the group's name in a policy that has any negation.
fn replay_group_extension(ctx: &mut ApplyContext<'_>, group: &GroupName) -> bool {
    let quoted = format!("\"{group}\"");
    let may_deny =
        |text: &str| text.contains(&quoted) && ["forbid", "unless", "!"].into_iter().any(|word| text.contains(word));
    let sets = ctx.state.policy_sets().filter(|(_, set)| set.documents.values().any(|row| may_deny(&row.text)));
    let scopes: Vec<Scope> = sets.map(|(scope, _)| scope.clone()).collect();
    let mut is_changed = false;
    for scope in &scopes {
        is_changed |= quarantine(ctx, scope);
    }
    is_changed
}

/// Quarantines the key's namespace if a role binding or a policy may read the key's labels.
fn replay_relabeling(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, key: &KeyName) -> Option<bool> {
    ctx.state.key(namespace, key)?;
    let selects = |scope: &Scope| matches!(scope, Scope::Labels(other, _) if other == namespace);
    let reads_tags = |parent: Option<&NamespaceName>| {
        let set = ctx.state.policy_set(parent);
        set.is_some_and(|set| set.documents.values().any(|row| row.text.contains("Tag")))
    };
    let is_read = ctx.state.binding_table().iter().any(|(binding, _)| selects(&binding.scope))
        || reads_tags(None)
        || reads_tags(Some(namespace));
    Some(is_read && quarantine(ctx, &Scope::Namespace(namespace.clone())))
}

/// Also deactivates the provisioned user with that name, whose next update would otherwise reactivate it.
fn replay_deactivation(ctx: &mut ApplyContext<'_>, key: Principal, time: Time) -> Option<bool> {
    let Principal::User(user) = &key else { return None };
    let id = ctx.state.scim_ids(user.provider(), ScimAttribute::UserName, user.name()).next().cloned();
    let row = id.as_ref().and_then(|id| ctx.state.scim_user(user.provider(), id)).filter(|row| row.is_active).cloned();
    let was_active = row.is_some();
    if let Some((id, row)) = id.zip(row) {
        let row = ScimUser { is_active: false, is_active_unassigned: false, updated: ctx.now, ..row };
        ctx.state.put_scim_user((user.provider().clone(), id), row);
    }
    let is_changed = update_signals(ctx, key, |row| {
        row.is_deactivated = true;
        row.sessions_revoked_at = row.sessions_revoked_at.max(Some(time));
        row.device_compliant = row.device_compliant.filter(|is_compliant| !is_compliant);
    })?;
    Some(is_changed || was_active)
}

fn remove_scim_members(
    ctx: &mut ApplyContext<'_>,
    provider: &IdentityProviderName,
    group: &str,
    users: &[String],
) -> bool {
    let mut is_changed = false;
    for id in users {
        let Some(mut row) = ctx.state.scim_user(provider, id).cloned() else { continue };
        if row.groups.remove(group) {
            ctx.state.put_scim_user((provider.clone(), id.clone()), row);
            is_changed = true;
        }
    }
    is_changed
}

/// Returns whether `update` changed the row, or `None` if it belongs to an identity provider that does not exist.
fn update_signals(ctx: &mut ApplyContext<'_>, key: Principal, update: impl FnOnce(&mut Signals)) -> Option<bool> {
    if let Some(provider) = provider_of(&key) {
        ctx.state.identity_provider(provider)?;
    }
    let old = ctx.state.signals_table().get(&key).cloned().unwrap_or_default();
    let mut row = old.clone();
    update(&mut row);
    let is_changed = row != old;
    if is_changed {
        ctx.state.put_signals(key, Signals { updated: ctx.leader_time, ..row });
    }
    Some(is_changed)
}

/// Returns `None` if the policy does not exist or is already marked. A deleted policy is only marked too, because
/// deleting its `forbid` statements could allow something that their replacement forbids.
fn mark_outdated(ctx: &mut ApplyContext<'_>, scope: &Scope, name: &PolicyName) -> Option<()> {
    let mut documents = ctx.state.policy_set(scope.namespace())?.documents.clone();
    documents.get_mut(name).filter(|document| !document.is_outdated)?.is_outdated = true;
    ctx.state.put_policy_set(scope.clone(), PolicySet { documents, revision: ctx.revision });
    Some(())
}

/// Quarantines what the policies of `scope` govern, and returns whether that changed anything. Cluster policies also
/// govern calls outside of namespaces, such as the release of one, so they quarantine the identity providers too.
fn quarantine(ctx: &mut ApplyContext<'_>, scope: &Scope) -> bool {
    let is_affected = |name: &&NamespaceName| {
        scope.namespace().is_none_or(|namespace| namespace == *name) && ctx.state.quarantine(name).is_none()
    };
    let names = ctx.state.undestroyed_namespaces().map(|(name, _)| name);
    let names: Vec<NamespaceName> = names.filter(is_affected).cloned().collect();
    for name in &names {
        let row = Quarantine { reason: QuarantineReason::PolicyChanged, since: ctx.now, revision: ctx.revision };
        ctx.state.put_quarantine(name.clone(), row);
    }
    (*scope == Scope::Cluster && quarantine_providers(ctx)) || !names.is_empty()
}

fn quarantine_providers(ctx: &mut ApplyContext<'_>) -> bool {
    let names: Vec<IdentityProviderName> = ctx.state.identity_providers().map(|(name, _)| name.clone()).collect();
    let mut is_changed = false;
    for name in &names {
        is_changed |= quarantine_provider(ctx, name) == Some(true);
    }
    is_changed
}

fn quarantine_provider(ctx: &mut ApplyContext<'_>, name: &IdentityProviderName) -> Option<bool> {
    ctx.state.identity_provider(name)?;
    update_signals(ctx, Principal::IdentityProvider(name.clone()), |row| row.is_deactivated = true)
}
