//! Handles key aliases. An alias points to one key in its namespace and can be moved atomically.
//!
//! An alias grants no access: requests are authorized against the key that it resolves to.

use types::limits::{ALIASES_MAX, ALIASES_PER_NAMESPACE_MAX};
use types::{AliasName, KeyName, NamespaceName, Reason, Refusal};

use super::{checks, keys};
use crate::command::{Command, Reply};
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::rows::Alias;

pub(crate) fn handle(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
    match command {
        Command::CreateAlias { namespace, name, key } => create(ctx, namespace, name, key),
        Command::UpdateAlias { namespace, name, key } => update(ctx, namespace, name, key),
        Command::DeleteAlias { namespace, name } => delete(ctx, namespace, name),
        _ => refuse(Reason::Internal, "expected an alias command"),
    }
}

fn create(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &AliasName, key: &KeyName) -> HandlerResult {
    if ctx.state.namespace(namespace).is_none() {
        return Err(Refusal::not_found("namespace", namespace));
    }
    if ctx.state.alias(namespace, name).is_some() {
        return refuse(
            Reason::AlreadyExists,
            format!("alias `{name}` already exists: update it or choose another name"),
        );
    }
    checks::capacity("aliases", ctx.state.alias_table().len(), ALIASES_MAX)?;
    if ctx.state.indexes().alias_counts.get(namespace).is_some_and(|count| *count >= ALIASES_PER_NAMESPACE_MAX) {
        let message = format!(
            "namespace `{namespace}` has reached the limit of {ALIASES_PER_NAMESPACE_MAX} aliases: delete some first"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    check_target(ctx, namespace, key)?;
    let row = Alias { key: key.clone(), created: ctx.now, revision: ctx.revision };
    ctx.state.put_alias(namespace.clone(), name.clone(), row);
    ctx.audit_text("key", key.as_str());
    Ok(Reply::Done)
}

/// Atomically points the alias at another key.
fn update(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &AliasName, key: &KeyName) -> HandlerResult {
    let old = find_alias(ctx, namespace, name)?;
    check_target(ctx, namespace, key)?;
    let row = Alias { key: key.clone(), created: old.created, revision: ctx.revision };
    ctx.state.put_alias(namespace.clone(), name.clone(), row);
    ctx.audit_text("key", key.as_str());
    ctx.audit_text("key_before", old.key.as_str());
    Ok(Reply::Done)
}

fn delete(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &AliasName) -> HandlerResult {
    let old = find_alias(ctx, namespace, name)?;
    ctx.state.remove_alias(namespace, name);
    ctx.audit_text("key_before", old.key.as_str());
    Ok(Reply::Done)
}

fn find_alias(ctx: &ApplyContext<'_>, namespace: &NamespaceName, name: &AliasName) -> Result<Alias, Refusal> {
    ctx.state.alias(namespace, name).cloned().ok_or_else(|| Refusal::not_found("alias", name))
}

/// Checks that the target key exists in the namespace and is not destroyed.
fn check_target(ctx: &ApplyContext<'_>, namespace: &NamespaceName, key: &KeyName) -> Result<(), Refusal> {
    if keys::find_key(ctx, namespace, key)?.destroyed.is_some() {
        return refuse(Reason::KeyDestroyed, format!("key `{key}` was destroyed and cannot be the target of an alias"));
    }
    Ok(())
}
