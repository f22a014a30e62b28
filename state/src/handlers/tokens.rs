//! Handles join tokens. Each token admits one node or agent, once, until it expires. An unknown, used or expired token
//! and a wrong secret all get the same error, and a failed attempt does not consume the token.

use std::collections::BTreeSet;

use types::limits::{BINDINGS_MAX, JOIN_TOKEN_TTL_MAX, JOIN_TOKENS_MAX};
use types::{AgentName, Binding, NamespaceName, Principal, Reason, Refusal, Role, Scope, TokenId};

use super::{checks, roles};
use crate::State;
use crate::audit_fields;
use crate::command::{Command, JoinKind, Reply};
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::rows::Token;

/// Maximum number of expired tokens that one entry removes. An entry adds only one, so they cannot pile up.
const PRUNED_PER_ENTRY: usize = 16;

pub(crate) fn create(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
    let Command::CreateJoinToken { id, secret_hash, kind, expires, allowed_namespaces } = command else {
        return refuse(Reason::Internal, "expected a CreateJoinToken command");
    };
    let (id, secret_hash, expires) = (*id, *secret_hash, *expires);
    checks::deadline("a join token", expires, ctx.now, JOIN_TOKEN_TTL_MAX)?;
    if ctx.state.token_table().contains(&id) {
        return refuse(Reason::AlreadyExists, "the token ID is already in use: generate another");
    }
    if let JoinKind::Agent(name) = kind
        && ctx.state.agent(name).is_some_and(|agent| agent.banned)
    {
        return refuse(Reason::PreconditionFailed, format!("agent `{name}` is banned: choose another name"));
    }
    if let JoinKind::Replacement(old) = kind
        && ctx.state.node(*old).is_none()
    {
        return Err(Refusal::not_found("node", old));
    }
    let expired = ctx.state.expired_tokens(ctx.now).take(PRUNED_PER_ENTRY).collect::<Vec<_>>();
    checks::capacity("join tokens", ctx.state.token_table().len().saturating_sub(expired.len()), JOIN_TOKENS_MAX)?;
    let bindings = match kind {
        JoinKind::Agent(name) => missing_deliverer_bindings(ctx.state, name, allowed_namespaces)?,
        JoinKind::Node | JoinKind::Replacement(_) if allowed_namespaces.is_empty() => Vec::new(),
        JoinKind::Node | JoinKind::Replacement(_) => {
            return refuse(
                Reason::InvalidArgument,
                "only agents deliver identities: do not specify namespaces for a node token",
            );
        }
    };
    for old in &expired {
        ctx.state.remove_token(old);
    }
    let row = Token { secret_hash, kind: kind.clone(), expires, created_by: ctx.actor.clone() };
    ctx.state.put_token(id, row);
    ctx.audit_text("token_for", &audit_fields::join_kind(kind));
    ctx.audit_text("expires", &expires.to_rfc3339());
    if !bindings.is_empty() {
        let names: Vec<_> = bindings.iter().map(|binding| binding.scope.to_string()).collect();
        ctx.audit_text("allowed_namespaces", &names.join(" "));
    }
    bindings.into_iter().for_each(|binding| roles::put(ctx, binding));
    Ok(Reply::Done)
}

/// Revokes an unused token.
pub(crate) fn revoke(ctx: &mut ApplyContext<'_>, id: &TokenId) -> HandlerResult {
    let Some(token) = ctx.state.token(id).cloned() else {
        return refuse(Reason::NotFound, format!("join token `{id}` is unknown, or was already used or revoked"));
    };
    ctx.state.remove_token(id);
    ctx.audit_text("token_for", &audit_fields::join_kind(&token.kind));
    ctx.audit_text("created_by", &token.created_by.to_string());
    Ok(Reply::Done)
}

/// Revokes every unused token of an operator who lost the right to create tokens. They stay revoked if the right returns.
pub(crate) fn revoke_created_by(ctx: &mut ApplyContext<'_>, creator: &Principal) {
    let created = ctx.state.token_table().iter().filter(|(_, token)| token.created_by == *creator);
    let ids: Vec<TokenId> = created.map(|(id, _)| *id).collect();
    for id in &ids {
        ctx.state.remove_token(id);
    }
    if !ids.is_empty() {
        ctx.audit_count("join_tokens_revoked", ids.len() as u64);
    }
}

/// Returns the `deliverer` bindings that an agent lacks for `allowed_namespaces`. If that list is empty and the agent
/// has no roles yet, `default` is used.
pub(crate) fn missing_deliverer_bindings(
    state: &State,
    agent: &AgentName,
    allowed_namespaces: &[NamespaceName],
) -> Result<Vec<Binding>, Refusal> {
    let principal = Principal::Agent(agent.clone());
    let has_roles = state.bindings_of(&principal).next().is_some();
    let default = NamespaceName::default_namespace();
    let namespaces =
        if allowed_namespaces.is_empty() && !has_roles { std::slice::from_ref(&default) } else { allowed_namespaces };
    if let Some(unknown) = namespaces.iter().find(|name| !state.namespace_table().contains(name)) {
        return Err(Refusal::not_found("namespace", unknown));
    }
    let namespaces: BTreeSet<_> = namespaces.iter().cloned().collect();
    let required = namespaces.into_iter().map(|namespace| Binding {
        principal: principal.clone(),
        role: Role::Deliverer,
        scope: Scope::Namespace(namespace),
    });
    let missing: Vec<_> = required.filter(|binding| !state.binding_table().contains(binding)).collect();
    checks::capacity("role bindings", state.binding_table().len().saturating_add(missing.len()), BINDINGS_MAX + 1)?;
    Ok(missing)
}

/// Returns the presented token if its secret matches and it is still usable.
pub(crate) fn verify(ctx: &ApplyContext<'_>, id: &TokenId, secret_hash: &[u8; 32]) -> Result<Token, Refusal> {
    match ctx.state.token_table().get(id) {
        // A variable-time comparison of hashes reveals nothing about the secret.
        Some(token) if token.secret_hash == *secret_hash && ctx.state.is_token_usable(token, ctx.now) => {
            Ok(token.clone())
        }
        _ => rejected(),
    }
}

/// Returns the single error used for every invalid token.
pub(crate) fn rejected<T>() -> Result<T, Refusal> {
    refuse(Reason::TokenRejected, "the join token is unknown, used or expired: ask an admin for a new one")
}
