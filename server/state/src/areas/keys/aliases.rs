//! Handles key aliases. An alias points to one key in its namespace and can be moved atomically.
//!
//! An alias grants no access: requests are authorized against the key that it resolves to.

use types::{Action, AliasName, KeyName, NamespaceName, Reason, Refusal, ResourceKind};

use super::lifecycle;
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{ALIASES_MAX, ALIASES_PER_NAMESPACE_MAX};
use crate::model::{Alias, AliasCommand, Reply};
use crate::queries::page::{Page, namespace_range, page};
use crate::store::State;

pub(crate) fn describe(command: &AliasCommand) -> Description<'_> {
    let (action, namespace, name, impact) = match command {
        AliasCommand::Create { namespace, name, .. } => (Action::CreateAlias, namespace, name, Impact::GROWS),
        // The alias stops pointing to its previous key.
        AliasCommand::Update { namespace, name, .. } => {
            (Action::UpdateAlias, namespace, name, Impact::REVOKES_AND_GROWS)
        }
        AliasCommand::Delete { namespace, name } => (Action::DeleteAlias, namespace, name, Impact::REVOKES),
    };
    let target = Target::named(format!("namespaces/{namespace}/aliases/{name}"))
        .in_namespace(namespace)
        .with_revision(move |state| state.alias(namespace, name).map(|row| row.revision));
    Description::new(action, target, Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &AliasCommand) -> HandlerResult {
    match command {
        AliasCommand::Create { namespace, name, key } => create(ctx, namespace, name, key),
        AliasCommand::Update { namespace, name, key } => update(ctx, namespace, name, key),
        AliasCommand::Delete { namespace, name } => delete(ctx, namespace, name),
    }
}

impl State {
    /// Returns an alias by name.
    #[must_use]
    pub fn alias(&self, namespace: &NamespaceName, name: &AliasName) -> Option<&Alias> {
        self.alias_table().get(&(namespace.clone(), name.clone()))
    }

    /// Returns a page of a namespace's aliases after `after`, ordered by name.
    #[must_use]
    pub fn aliases(
        &self,
        namespace: &NamespaceName,
        after: Option<&AliasName>,
        size: usize,
    ) -> Page<(&AliasName, &Alias), AliasName> {
        // `-` is the lowest alias name.
        let rows = self.alias_table().range(namespace_range(namespace, after, |_| AliasName::parse("-")));
        let in_namespace = rows.map(|((ns, name), alias)| (ns, name, alias)).take_while(|(ns, _, _)| *ns == namespace);
        page(in_namespace.map(|(_, name, alias)| (name, alias)), size, |(name, _)| (*name).clone())
    }
}

fn create(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &AliasName, key: &KeyName) -> HandlerResult {
    ctx.state.find_namespace(namespace)?;
    if ctx.state.alias(namespace, name).is_some() {
        return refuse(
            Reason::AlreadyExists,
            format!("alias `{name}` already exists: update it or choose another name"),
        );
    }
    checks::capacity("aliases", ctx.state.alias_table().len(), ALIASES_MAX)?;
    let count = ctx.state.indexes().alias_counts.get(namespace).copied().unwrap_or(0);
    let free = ALIASES_MAX.saturating_sub(ctx.state.alias_table().len());
    checks::fair_share("aliases", usize::try_from(count).unwrap_or(usize::MAX), free)?;
    if count >= ALIASES_PER_NAMESPACE_MAX {
        let message = format!(
            "namespace `{namespace}` has reached the limit of {ALIASES_PER_NAMESPACE_MAX} aliases: delete some first"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    check_target(ctx, namespace, key)?;
    let row = Alias { key: key.clone(), created: ctx.now.wall, revision: ctx.revision, updated: None };
    ctx.state.put_alias(namespace.clone(), name.clone(), row);
    ctx.audit_text_change("key", "", key.as_str());
    Ok(Reply::Done)
}

/// Atomically points the alias at another key.
fn update(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &AliasName, key: &KeyName) -> HandlerResult {
    let old = find_alias(ctx, namespace, name)?;
    check_target(ctx, namespace, key)?;
    let row = Alias { key: key.clone(), created: old.created, revision: ctx.revision, updated: Some(ctx.now.wall) };
    ctx.state.put_alias(namespace.clone(), name.clone(), row);
    ctx.audit_text_change("key", old.key.as_str(), key.as_str());
    Ok(Reply::Done)
}

fn delete(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &AliasName) -> HandlerResult {
    let old = find_alias(ctx, namespace, name)?;
    ctx.state.remove_alias(namespace, name);
    ctx.audit_text_change("key", old.key.as_str(), "");
    Ok(Reply::Done)
}

fn find_alias(ctx: &ApplyContext<'_>, namespace: &NamespaceName, name: &AliasName) -> Result<Alias, Refusal> {
    ctx.state.alias(namespace, name).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::Alias, name))
}

/// Checks that the target key exists in the namespace and is not destroyed.
fn check_target(ctx: &ApplyContext<'_>, namespace: &NamespaceName, key: &KeyName) -> Result<(), Refusal> {
    if lifecycle::find_key(ctx, namespace, key)?.destroyed.is_some() {
        return refuse(Reason::KeyDestroyed, format!("key `{key}` was destroyed and cannot be the target of an alias"));
    }
    Ok(())
}
