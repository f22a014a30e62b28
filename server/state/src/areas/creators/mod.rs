//! Records who created each thing that gives access, so that an admin can see what a revoked operator leaves behind
//! (`docs/spec/state.md`).
//!
//! No handler writes the table of creators. [`record`] compares the tables before and after each command, so a new
//! command cannot forget it. An item inherits the operators behind its creator when it is written, so deleting a link
//! of the chain later hides nothing.

mod changes;
mod remaining;

use std::collections::BTreeSet;

use types::{GroupName, Member, Moment, OperatorName, PolicyName, Principal, Scope, Time};

pub(crate) use self::changes::AccessTables;
use self::changes::Change;
pub use self::remaining::{RemainingAccess, RemainingItem};
use super::access::access_tokens;
use super::acme;
use super::context::ApplyContext;
use crate::limits::CREATOR_CHARS_MAX;
use crate::model::{
    AccessItem, AccessTokenCommand, AcmeCommand, AgentCommand, AttestorCommand, Command, Creators, NodeCommand,
    Proposal,
};
use crate::store::State;

/// Updates the table of creators after a command has changed the tables from `before`.
pub(crate) fn record(ctx: &mut ApplyContext<'_>, before: &AccessTables, proposal: &Proposal) {
    let changes = before.changes(ctx.state);
    if changes.is_empty() {
        return;
    }
    let mut author = author(ctx.state, ctx.actor, before, &proposal.command, groups_left(ctx.actor, &changes));
    author.add(&[], &inherit(ctx.state, "", deciding_policy(proposal)).indirect);
    if ctx.requester != ctx.actor {
        let requester = author_of_caller(ctx.state, ctx.requester, groups_left(ctx.requester, &changes));
        author.add(&requester.direct, &requester.indirect);
    }
    for (item, change) in changes {
        match change {
            Change::Created => ctx.state.put_creators(item, author.clone()),
            Change::Updated => {
                let mut row = ctx.state.creator_table().get(&item).cloned().unwrap_or_default();
                row.add(&author.direct, &author.indirect);
                ctx.state.put_creators(item, row);
            }
            Change::Removed => drop(ctx.state.remove_creators(&item)),
        }
    }
}

/// Revokes the SCIM tokens, login secrets and ACME keys that an operator created itself, and returns their number.
pub(crate) fn revoke_secrets(ctx: &mut ApplyContext<'_>, operator: &OperatorName) -> u64 {
    let is_own = |item: &AccessItem| ctx.state.creators(item).direct.contains(operator);
    // A secret that has expired only by wall time would work again if the clocks went back.
    let earliest = Moment { wall: Time::EPOCH, ..ctx.now };
    let secrets: Vec<AccessItem> = remaining::live_secrets(ctx.state, earliest).filter(is_own).collect();
    // The handlers' details describe one item each.
    let detail = std::mem::take(&mut ctx.detail);
    let mut revoke = |item: &AccessItem| match item.clone() {
        AccessItem::ScimToken(id) | AccessItem::LoginSecret(id) => {
            access_tokens::apply(ctx, &AccessTokenCommand::Revoke { id }).is_ok()
        }
        AccessItem::AcmeKey(namespace, id) => acme::apply(ctx, &AcmeCommand::DeleteKey { namespace, id }).is_ok(),
        _ => false,
    };
    let revoked: Vec<String> = secrets.iter().filter(|item| revoke(item)).map(ToString::to_string).collect();
    ctx.detail = detail;
    ctx.audit_count("secrets_revoked", revoked.len() as u64);
    ctx.audit_long_text(&["secrets"], &revoked.join(" "));
    revoked.len() as u64
}

impl Creators {
    fn add(&mut self, direct: &[OperatorName], indirect: &[OperatorName]) {
        let direct: BTreeSet<OperatorName> = self.direct.iter().chain(direct).cloned().collect();
        let indirect: BTreeSet<OperatorName> = self.indirect.iter().chain(indirect).cloned().collect();
        self.indirect = indirect.difference(&direct).cloned().collect();
        self.direct = direct.into_iter().collect();
    }
}

/// Returns the policy whose statement permitted the proposal, unless a role did.
fn deciding_policy(proposal: &Proposal) -> Option<AccessItem> {
    let audit::DetailValue::Text(statement) = proposal.origin.decision.get("policy")? else { return None };
    let (policy, _) = statement.as_str().split_once('#')?;
    let (scope, name) = match policy.rsplit_once("/policies/") {
        Some((namespace, name)) => (Scope::parse(namespace)?, name),
        None => (Scope::Cluster, policy.strip_prefix("policies/")?),
    };
    Some(AccessItem::Policy(scope, PolicyName::parse(name).ok()?))
}

/// Returns the groups from which a command has removed its own actor. Their roles may have authorized the command.
fn groups_left(actor: &Principal, changes: &[(AccessItem, Change)]) -> BTreeSet<GroupName> {
    let left = changes.iter().filter_map(|change| match change {
        (AccessItem::GroupMember(group, Member::Principal(member)), Change::Removed) if member == actor => {
            Some(group.clone())
        }
        _ => None,
    });
    left.collect()
}

/// Returns the row for an item that `actor` creates with `command`, which removes it from the groups `left`.
fn author(
    state: &State,
    actor: &Principal,
    before: &AccessTables,
    command: &Command,
    left: BTreeSet<GroupName>,
) -> Creators {
    // A machine that registers acts for those that created its join token, attestor or ACME key.
    let admitted_by = match command {
        Command::Agent(AgentCommand::RedeemToken { token, .. })
        | Command::Node(NodeCommand::RedeemToken { token, .. }) => {
            if let Some(creator) = before.join_token_creator(token) {
                return author_of_caller(state, creator, BTreeSet::new());
            }
            None
        }
        Command::Attestor(AttestorCommand::Admit { name, .. }) => Some(AccessItem::Attestor(name.clone())),
        Command::Acme(AcmeCommand::CreateAccount { namespace, binding: Some(key), .. }) => {
            Some(AccessItem::AcmeKey(namespace.clone(), *key))
        }
        _ => None,
    };
    match admitted_by {
        Some(item @ AccessItem::Attestor(_)) => inherit(state, &item.to_string(), [item]),
        Some(item) => Creators { creator: item.to_string(), ..state.creators(&item) },
        None => author_of_caller(state, actor, left),
    }
}

/// Returns the row for an item that `caller` creates with its credential and roles, including those of `groups`.
fn author_of_caller(state: &State, caller: &Principal, mut groups: BTreeSet<GroupName>) -> Creators {
    let credential = match caller {
        Principal::Operator(name) => Some(AccessItem::Operator(name.clone())),
        Principal::User(user) => Some(AccessItem::IdentityProvider(user.provider().clone())),
        Principal::AcmeAccount(namespace, id) => Some(AccessItem::AcmeAccount(namespace.clone(), *id)),
        Principal::Workload(_) => state.login_role_of(caller).map(|(name, _)| AccessItem::LoginRole(name)),
        _ => None,
    };
    groups.extend(state.groups_of(caller, &BTreeSet::new()));
    let bindings = state.active_bindings(caller, &groups, state.now());
    let roles = bindings.into_iter().map(|binding| AccessItem::Binding(Box::new(binding.clone())));
    let memberships = groups.into_iter().map(|group| AccessItem::GroupMember(group, Member::Principal(caller.clone())));
    let mut row = inherit(state, &caller.to_string(), credential.into_iter().chain(roles).chain(memberships));
    if let Principal::Operator(name) = caller {
        row.add(std::slice::from_ref(name), &[]);
    }
    row
}

/// Returns a row for which the operators behind `items` are indirectly responsible.
fn inherit(state: &State, creator: &str, items: impl IntoIterator<Item = AccessItem>) -> Creators {
    let rows = items.into_iter().map(|item| state.creators(&item));
    let operators: BTreeSet<OperatorName> = rows.flat_map(|row| row.direct.into_iter().chain(row.indirect)).collect();
    let creator = creator.chars().take(CREATOR_CHARS_MAX).collect();
    Creators { creator, direct: Vec::new(), indirect: operators.into_iter().collect() }
}

impl State {
    /// Returns an item's creators.
    fn creators(&self, item: &AccessItem) -> Creators {
        self.creator_table().get(item).cloned().unwrap_or_default()
    }
}
