//! Join tokens: each admits one node or one agent, once, within its time. Whoever presents an unknown, spent or expired
//! one, or the wrong secret, gets one and the same answer, and the token stays unspent.

use std::collections::BTreeSet;

use types::limits::{BINDINGS_MAX, JOIN_TOKEN_TTL_MAX, JOIN_TOKENS_MAX};
use types::{AgentName, Binding, NamespaceName, Principal, Reason, Refusal, Role, Scope, TokenId};

use super::{checks, roles};
use crate::State;
use crate::command::{Command, JoinKind, Reply};
use crate::describe;
use crate::rows::Token;
use crate::turn::{Handled, Turn, refuse};

/// Expired tokens that one entry clears away: more than one entry can add, so they never pile up.
const SWEPT_MAX: usize = 16;

pub(crate) fn create(turn: &mut Turn<'_>, command: &Command) -> Handled {
    let Command::CreateJoinToken { id, secret_hash, kind, expires, delivers } = command else {
        return refuse(Reason::Internal, "not a token");
    };
    let (id, secret_hash, expires) = (*id, *secret_hash, *expires);
    checks::deadline("a join token", expires, turn.now, JOIN_TOKEN_TTL_MAX)?;
    if turn.state.token_table().contains(&id) {
        return refuse(Reason::AlreadyExists, "the token id is taken, draw another");
    }
    if let JoinKind::Agent(name) = kind
        && turn.state.agent(name).is_some_and(|agent| agent.banned)
    {
        return refuse(Reason::PreconditionFailed, format!("agent `{name}` is banned, choose another name"));
    }
    if let JoinKind::Replacement(old) = kind
        && turn.state.node(*old).is_none()
    {
        return Err(Refusal::not_found("node", old));
    }
    let expired = turn.state.expired_tokens(turn.now).take(SWEPT_MAX).collect::<Vec<_>>();
    checks::room("join tokens", turn.state.token_table().len().saturating_sub(expired.len()), JOIN_TOKENS_MAX)?;
    let granted = match kind {
        JoinKind::Agent(name) => deliveries(turn.state, name, delivers)?,
        JoinKind::Node | JoinKind::Replacement(_) if delivers.is_empty() => Vec::new(),
        JoinKind::Node | JoinKind::Replacement(_) => {
            return refuse(Reason::InvalidArgument, "only agents deliver identities: name no namespaces for a node");
        }
    };
    for old in &expired {
        turn.state.remove_token(old);
    }
    let row = Token { secret_hash, kind: kind.clone(), expires, made_by: turn.actor.clone() };
    turn.state.put_token(id, row);
    turn.fact_text("admits", &describe::join_kind(kind));
    turn.fact_text("expires", &expires.to_rfc3339());
    if !granted.is_empty() {
        let names: Vec<_> = granted.iter().map(|binding| binding.scope.to_string()).collect();
        turn.fact_text("delivers", &names.join(" "));
    }
    granted.into_iter().for_each(|binding| roles::put(turn, binding));
    Ok(Reply::Done)
}

/// Revokes an unused token.
pub(crate) fn revoke(turn: &mut Turn<'_>, id: &TokenId) -> Handled {
    let Some(token) = turn.state.token(id).cloned() else {
        return refuse(Reason::NotFound, format!("join token `{id}` is unknown, or was already used or revoked"));
    };
    turn.state.remove_token(id);
    turn.fact_text("admits", &describe::join_kind(&token.kind));
    turn.fact_text("made_by", &token.made_by.to_string());
    Ok(Reply::Done)
}

/// Revokes every unused token of an operator who lost the right to create tokens. They stay revoked if the right returns.
pub(crate) fn revoke_created_by(turn: &mut Turn<'_>, creator: &Principal) {
    let created = turn.state.token_table().iter().filter(|(_, token)| token.made_by == *creator);
    let ids: Vec<TokenId> = created.map(|(id, _)| *id).collect();
    for id in &ids {
        turn.state.remove_token(id);
    }
    if !ids.is_empty() {
        turn.fact_count("join_tokens_revoked", ids.len() as u64);
    }
}

/// The roles that an agent lacks to deliver the identities of those namespaces. One that may deliver nothing yet and is to deliver nothing in
/// particular delivers those of `default`.
pub(crate) fn deliveries(
    state: &State,
    agent: &AgentName,
    delivers: &[NamespaceName],
) -> Result<Vec<Binding>, Refusal> {
    let principal = Principal::Agent(agent.clone());
    let may_already = state.bindings_of(&principal).next().is_some();
    let default = NamespaceName::default_namespace();
    let named = if delivers.is_empty() && !may_already { std::slice::from_ref(&default) } else { delivers };
    if let Some(unknown) = named.iter().find(|name| !state.namespace_table().contains(name)) {
        return Err(Refusal::not_found("namespace", unknown));
    }
    let named: BTreeSet<_> = named.iter().cloned().collect();
    let wanted = named.into_iter().map(|namespace| Binding {
        principal: principal.clone(),
        role: Role::Deliverer,
        scope: Scope::Namespace(namespace),
    });
    let lacking: Vec<_> = wanted.filter(|binding| !state.binding_table().contains(binding)).collect();
    checks::room("role bindings", state.binding_table().len().saturating_add(lacking.len()), BINDINGS_MAX + 1)?;
    Ok(lacking)
}

/// The token that was presented, if it opens anything now.
pub(crate) fn presented(turn: &Turn<'_>, id: &TokenId, secret_hash: &[u8; 32]) -> Result<Token, Refusal> {
    match turn.state.token_table().get(id) {
        // Comparing hashes of a secret in variable time says nothing about the secret.
        Some(token) if token.secret_hash == *secret_hash && turn.state.is_token_usable(token, turn.now) => {
            Ok(token.clone())
        }
        _ => rejected(),
    }
}

/// The one answer to every bad token.
pub(crate) fn rejected<T>() -> Result<T, Refusal> {
    refuse(Reason::TokenRejected, "the join token is unknown, used or expired, ask an admin for a new one")
}
