//! Handles join tokens. Each token admits one node or agent, once, until it expires. An unknown, used or expired token
//! and a wrong secret all get the same error, and a failed attempt does not consume the token.

use std::collections::BTreeSet;

use types::{
    Action, AgentName, Binding, Moment, NamespaceName, Principal, Reason, Refusal, ResourceKind, Role, Scope, Time,
    TokenId,
};

use super::roles;
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{JOIN_TOKEN_TTL_MAX, JOIN_TOKENS_MAX};
use crate::model::{JoinKind, JoinTokenCommand, Reply, Token};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

/// Maximum number of expired tokens that one entry removes. An entry adds only one, so they cannot pile up.
const PRUNED_PER_ENTRY: usize = 16;

pub(crate) fn describe(command: &JoinTokenCommand) -> Description<'_> {
    let (action, id, impact) = match command {
        JoinTokenCommand::Create { id, .. } => (Action::CreateJoinToken, id, Impact::GROWS),
        // Need not wait for all nodes to apply this (no fence), because a token is checked when the later log entry
        // that redeems it is applied.
        JoinTokenCommand::Revoke { id } => (Action::RevokeJoinToken, id, Impact::NONE),
    };
    Description::new(action, Target::join_token(id), Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &JoinTokenCommand) -> HandlerResult {
    match command {
        JoinTokenCommand::Create { id, secret_hash, kind, expires, allowed_namespaces } => {
            create(ctx, *id, *secret_hash, kind, *expires, allowed_namespaces)
        }
        JoinTokenCommand::Revoke { id } => revoke(ctx, id),
    }
}

impl State {
    /// Returns an unused join token by its public ID.
    #[must_use]
    pub fn token(&self, id: &TokenId) -> Option<&Token> {
        self.token_table().get(id)
    }

    /// Returns the join tokens that have expired for good, oldest first.
    fn expired_tokens(&self) -> impl Iterator<Item = TokenId> {
        self.indexes().token_expiries.iter().take_while(|(end, _)| *end <= self.now().running).map(|(_, id)| *id)
    }

    /// Whether a token can be redeemed at `now`: it has not expired, and its creator could still create it.
    #[must_use]
    pub fn is_token_usable(&self, token: &Token, now: Moment) -> bool {
        let Principal::Operator(creator) = &token.created_by else { return false };
        !token.expires.has_passed(now)
            && self.is_admin(creator)
            && self.check_credential(&token.created_by, now).is_ok()
    }

    /// The tokens that can be redeemed now, ordered by id.
    #[must_use]
    pub fn usable_tokens(&self, after: Option<&TokenId>, size: usize) -> Page<(&TokenId, &Token), TokenId> {
        let tokens = self.token_table().range(range_after(after));
        page(tokens.filter(|(_, token)| self.is_token_usable(token, self.now())), size, |(id, _)| **id)
    }
}

/// Describes what a join token admits.
fn join_kind(kind: &JoinKind) -> String {
    match kind {
        JoinKind::Node => "node".to_owned(),
        JoinKind::Agent(name) => format!("agents/{name}"),
        JoinKind::Replacement(old) => format!("node in place of nodes/{}", old.0),
    }
}

pub(crate) fn create(
    ctx: &mut ApplyContext<'_>,
    id: TokenId,
    secret_hash: [u8; 32],
    kind: &JoinKind,
    expires: Time,
    allowed_namespaces: &[NamespaceName],
) -> HandlerResult {
    let deadline = checks::deadline("a join token", expires, ctx.now, JOIN_TOKEN_TTL_MAX)?;
    if ctx.state.token_table().contains(&id) {
        return refuse(Reason::AlreadyExists, "the token ID is already in use: generate another");
    }
    if let JoinKind::Agent(name) = kind
        && ctx.state.agent(name).is_some_and(|agent| agent.banned)
    {
        return refuse(Reason::PreconditionFailed, format!("agent `{name}` is banned: choose another name"));
    }
    if let JoinKind::Replacement(old) = kind {
        ctx.state.find_node(*old)?;
    }
    let expired = ctx.state.expired_tokens().take(PRUNED_PER_ENTRY).collect::<Vec<_>>();
    if ctx.state.token_table().len() >= JOIN_TOKENS_MAX {
        // Tokens that expired during downtime are still stored, and must not block new ones.
        let unexpired = ctx.state.token_table().iter().filter(|(_, row)| !row.expires.has_passed(ctx.now));
        checks::capacity("join tokens", unexpired.count(), JOIN_TOKENS_MAX)?;
    }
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
    let row = Token { secret_hash, kind: kind.clone(), expires: deadline, created_by: ctx.actor.clone() };
    ctx.state.put_token(id, row);
    ctx.audit_text("token_for", &join_kind(kind));
    ctx.audit_text("expires", &expires.to_rfc3339());
    if !matches!(kind, JoinKind::Agent(_)) {
        // The rule `persistence` does not report the nodes that form a new cluster.
        ctx.audit_count("keys", ctx.state.key_table().len() as u64);
    }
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
    ctx.audit_text("token_for", &join_kind(&token.kind));
    ctx.audit_text("created_by", &token.created_by.to_string());
    Ok(Reply::Done)
}

/// Revokes every unused token of an operator who lost the right to create tokens. They stay revoked if the right returns.
pub(crate) fn revoke_created_by(ctx: &mut ApplyContext<'_>, creator: &Principal) {
    let count = remove_where(ctx, |token| token.created_by == *creator);
    ctx.audit_nonzero("join_tokens_revoked", count);
}

/// Removes the matching tokens and returns their number.
pub(crate) fn remove_where(ctx: &mut ApplyContext<'_>, matches: impl Fn(&Token) -> bool) -> u64 {
    let ids: Vec<TokenId> = ctx.state.token_table().iter().filter(|(_, row)| matches(row)).map(|(id, _)| *id).collect();
    ids.iter().for_each(|id| ctx.state.remove_token(id));
    ids.len() as u64
}

/// Returns the `deliverer` bindings that an agent lacks for `allowed_namespaces`. If that list is empty and the agent
/// has no roles yet, `default` is used.
pub(crate) fn missing_deliverer_bindings(
    state: &State,
    agent: &AgentName,
    allowed_namespaces: &[NamespaceName],
) -> Result<Vec<Binding>, Refusal> {
    let principal = Principal::Agent(agent.clone());
    let has_roles = !state.delivery_scopes(agent).is_empty();
    let default = NamespaceName::default_namespace();
    let namespaces =
        if allowed_namespaces.is_empty() && !has_roles { std::slice::from_ref(&default) } else { allowed_namespaces };
    if let Some(unknown) = namespaces.iter().find(|name| !state.namespace_table().contains(name)) {
        return Err(Refusal::not_found(ResourceKind::Namespace, unknown));
    }
    let namespaces: BTreeSet<_> = namespaces.iter().cloned().collect();
    let required = namespaces.into_iter().map(|namespace| Binding {
        principal: principal.clone(),
        role: Role::Deliverer,
        scope: Scope::Namespace(namespace),
    });
    let missing: Vec<_> = required.filter(|binding| !state.binding_table().contains(binding)).collect();
    let all_but_one = state.binding_table().len().saturating_add(missing.len()).saturating_sub(1);
    checks::cluster_limit("role bindings", all_but_one, state.limits().bindings)?;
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
