//! Handles workload agents. An agent enrolls with a join token that names it, then authenticates with its key until it
//! is evicted or banned.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use ca::Authority;
use types::{
    Action, AgentName, EarlierDeadline, Moment, Principal, Reason, Refusal, ResourceKind, SpkiHash, Time, TokenId,
};

use crate::areas::access::join_tokens;
use crate::areas::access::roles;
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{AGENT_ACK_TIMEOUT, AGENT_INACTIVITY_TIMEOUT, ENROLLMENT_TTL_MAX, JWT_LEEWAY, SVID_TTL_MAX};
use crate::model::{Admission, Agent, AgentCommand, JoinKind, Reply};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &AgentCommand) -> Description<'_> {
    match command {
        // This replaces the agent's key without waiting for all nodes to apply the change (no fence). To revoke a key
        // reliably, ban the agent.
        AgentCommand::RedeemToken { token, .. } => {
            let target = Target::join_token(token);
            Description::new(Action::RedeemAgentToken, target, Actor::Joiner, Impact::GROWS)
        }
        AgentCommand::Revoke { name, ban } => {
            let action = if *ban { Action::RevokeAgent } else { Action::DeleteAgent };
            Description::new(action, target(name), Actor::Caller, Impact::REVOKES)
        }
        AgentCommand::AckBundle { agent, .. } => {
            Description::new(Action::AckBundle, target(agent), Actor::Agent(agent), Impact::NONE)
        }
        // The agent has been silent for months.
        AgentCommand::Prune { name } => {
            let target = Target::named(format!("agents/{name}"));
            Description::new(Action::PruneAgent, target, Actor::AnyNode, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &AgentCommand) -> HandlerResult {
    match command {
        AgentCommand::RedeemToken { token, secret_hash, spki, expires } => {
            redeem(ctx, token, secret_hash, *spki, *expires)
        }
        AgentCommand::Revoke { name, ban } => revoke(ctx, name, *ban),
        AgentCommand::AckBundle { agent, sequence, tainted_replaced } => {
            acknowledge(ctx, agent, *sequence, *tainted_replaced)
        }
        AgentCommand::Prune { name } => prune(ctx, name),
    }
}

impl State {
    /// Returns the agents that are due for removal.
    ///
    /// - An inactive agent is due only if it also failed to acknowledge a bundle, which shows that the cluster itself
    ///   was running.
    /// - An evicted agent is due once all its SVIDs have expired.
    /// - A banned agent is never due.
    /// - No agent is due while its attestor would accept its old evidence, because its row prevents a replay.
    /// - No agent is due while it has a usable join token, because it would join without its roles.
    pub fn agents_due(&self, now: Moment) -> impl Iterator<Item = (&AgentName, &Agent)> {
        let announced =
            |held: &&Authority| held.published.is_some_and(|at| at.at_least(AGENT_ACK_TIMEOUT).has_passed(now));
        let announced = self.authorities().filter(announced).map(|held| held.published_sequence).max().unwrap_or(0);
        let is_due = move |agent: &Agent| match agent.revoked {
            None => {
                agent.last_seen.at_least(AGENT_INACTIVITY_TIMEOUT).has_passed(now) && agent.acknowledged < announced
            }
            // Its SVIDs may be valid until then.
            Some(evicted) => !agent.banned && evicted.at_least(SVID_TTL_MAX).has_passed(now),
        };
        let has_valid_evidence = move |agent: &Agent| {
            let attestor = agent.admission.as_ref().and_then(|admission| self.attestor(&admission.attestor));
            let last_issued = agent.revoked.unwrap_or(agent.enrolled).after(JWT_LEEWAY);
            attestor.is_some_and(|row| !last_issued.at_least(row.attestor.max_evidence_age()).has_passed(now))
        };
        let joining = LazyCell::new(move || self.agents_with_join_token());
        let due = self.agent_table().iter().filter(move |(_, agent)| is_due(agent) && !has_valid_evidence(agent));
        due.filter(move |(name, _)| !joining.contains(name))
    }

    fn agents_with_join_token(&self) -> BTreeSet<&AgentName> {
        let tokens = self.usable_tokens(None, usize::MAX).items.into_iter();
        tokens.filter_map(|(_, row)| if let JoinKind::Agent(name) = &row.kind { Some(name) } else { None }).collect()
    }

    /// Returns an agent, regardless of its status.
    #[must_use]
    pub fn agent(&self, name: &AgentName) -> Option<&Agent> {
        self.agent_table().get(name)
    }

    /// Returns the number of agents, regardless of their status.
    #[must_use]
    pub fn agent_count(&self) -> usize {
        self.agent_table().len()
    }

    /// Returns a page of agents ordered by name, regardless of their status.
    #[must_use]
    pub fn agents(&self, after: Option<&AgentName>, size: usize) -> Page<(&AgentName, &Agent), AgentName> {
        page(self.agent_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }
}

/// Redeems a join token and enrolls the agent it names, replacing the agent's previous key.
fn redeem(
    ctx: &mut ApplyContext<'_>,
    id: &TokenId,
    secret_hash: &[u8; 32],
    spki: SpkiHash,
    expires: Time,
) -> HandlerResult {
    let token = join_tokens::verify(ctx, id, secret_hash)?;
    let JoinKind::Agent(name) = token.kind else { return join_tokens::rejected() };
    let principal = Principal::Agent(name.clone());
    let expires = checks::enrollment_expiry(expires, ctx.now)?;
    checks::spki_available(ctx.state, &spki, &principal)?;
    match ctx.state.agent(&name) {
        None => checks::cluster_limit("agents", ctx.state.agent_table().len(), ctx.state.limits().agents)?,
        Some(old) if old.banned => return join_tokens::rejected(),
        Some(_) => {}
    }

    // A new agent invalidates no decision. Changing the revision would make concurrent enrollments conflict.
    if ctx.state.agent(&name).is_some() {
        ctx.bump_global_revision();
    }
    ctx.state.remove_token(id);
    enroll(ctx, &name, spki, expires, None);
    ctx.audit_text("token_created_by", &token.created_by.to_string());
    Ok(Reply::Agent(name))
}

/// Enrolls an agent's key. If the agent had a different key, that key is permanently revoked.
pub(crate) fn enroll(
    ctx: &mut ApplyContext<'_>,
    name: &AgentName,
    spki: SpkiHash,
    expires: EarlierDeadline,
    admission: Option<Admission>,
) {
    let principal = Principal::Agent(name.clone());
    let old = ctx.state.agent(name).cloned();
    let old_spki = old.as_ref().map(|old| old.spki.to_hex()).unwrap_or_default();
    let (same_key, replaced) =
        old.map_or((None, None), |old| if old.spki == spki { (Some(old), None) } else { (None, Some(old)) });
    if let Some(old) = replaced {
        ctx.state.put_revoked_spki(old.spki, principal.clone());
    }
    let row = Agent {
        spki,
        enrolled: ctx.now,
        expires,
        revoked: None,
        banned: false,
        // An agent that re-enrolls with the same key still has its bundle, so keep its acknowledgments.
        acknowledged: same_key.as_ref().map_or(0, |same_key| same_key.acknowledged),
        tainted_replaced: same_key.as_ref().map_or(0, |same_key| same_key.tainted_replaced),
        last_seen: ctx.now,
        admission,
        revision: ctx.revision,
    };
    ctx.state.put_agent(name.clone(), row);
    ctx.state.remove_posture(name);
    ctx.audit_text("agent", name.as_str());
    ctx.audit_text_change("spki_sha256", &old_spki, &spki.to_hex());
}

fn revoke(ctx: &mut ApplyContext<'_>, name: &AgentName, ban: bool) -> HandlerResult {
    let Some(row) = ctx.state.agent(name).cloned() else {
        return Err(Refusal::not_found(ResourceKind::Agent, name));
    };
    if row.banned || (row.revoked.is_some() && !ban) {
        let status = if row.banned { "banned" } else { "evicted" };
        return refuse(Reason::PreconditionFailed, format!("agent `{name}` is already {status}"));
    }
    let principal = Principal::Agent(name.clone());
    if ban {
        ctx.state.put_revoked_spki(row.spki, principal.clone());
        ctx.revoke_certificates_through(name);
    }
    // Remove the agent's unused join tokens, which would let the old machine rejoin.
    join_tokens::remove_where(ctx, |token| matches!(&token.kind, JoinKind::Agent(admitted) if admitted == name));
    ctx.audit_text_change("spki_sha256", &row.spki.to_hex(), "");
    ctx.audit_flag_change("banned", row.banned, ban);
    let now = ctx.now;
    ctx.state.put_agent(name.clone(), Agent { revoked: Some(now), banned: ban, revision: ctx.revision, ..row });
    ctx.state.remove_posture(name);
    roles::remove_principal(ctx, &principal);
    ctx.bump_global_revision();
    Ok(Reply::Done)
}

/// Removes a silent or evicted agent, because a decommissioned machine never reports that it is gone. The agent can
/// rejoin later. Banned agents are never pruned.
fn prune(ctx: &mut ApplyContext<'_>, name: &AgentName) -> HandlerResult {
    let Some(row) = ctx.state.agents_due(ctx.now).find(|(due, _)| *due == name).map(|(_, row)| row.clone()) else {
        return refuse(Reason::NotDue, format!("agent `{name}` is not due for removal"));
    };
    roles::remove_principal(ctx, &Principal::Agent(name.clone()));
    ctx.state.remove_agent(name);
    ctx.state.remove_posture(name);
    ctx.bump_global_revision();
    ctx.audit_text("last_seen", &row.last_seen.wall.to_rfc3339());
    ctx.audit_text_change("spki_sha256", &row.spki.to_hex(), "");
    Ok(Reply::Done)
}

/// Records that the agent has pushed a bundle to all its subscribed streams. Authority activation waits for this.
fn acknowledge(ctx: &mut ApplyContext<'_>, name: &AgentName, sequence: u64, tainted_replaced: bool) -> HandlerResult {
    let Some(row) = ctx.state.agent(name).cloned() else {
        return Err(Refusal::not_found(ResourceKind::Agent, name));
    };
    if row.revoked.is_some() || row.expires.has_passed(ctx.now) {
        return refuse(Reason::CredentialRejected, format!("agent `{name}` is revoked or its enrollment has expired"));
    }
    if sequence > ctx.state.bundle_sequence() {
        let message = format!("bundle {sequence} does not exist yet: the latest is {}", ctx.state.bundle_sequence());
        return refuse(Reason::InvalidArgument, message);
    }
    // Authorities rotate every few days, so a running agent renews its enrollment by acknowledging each new bundle.
    let expires = ctx.now.at_most(ENROLLMENT_TTL_MAX).max(row.expires);
    // An outdated acknowledgment is accepted, but never lowers the stored sequence numbers.
    let updated = Agent {
        acknowledged: row.acknowledged.max(sequence),
        tainted_replaced: if tainted_replaced { row.tainted_replaced.max(sequence) } else { row.tainted_replaced },
        ..row.clone()
    };
    if updated != row {
        ctx.state.put_agent(name.clone(), Agent { last_seen: ctx.now, expires, ..updated });
    }
    ctx.audit_count("sequence", sequence);
    ctx.audit_count("replaced", u64::from(tainted_replaced));
    Ok(Reply::Done)
}

fn target(name: &AgentName) -> Target<'_> {
    Target::named(format!("agents/{name}")).with_revision(move |state| state.agent(name).map(|row| row.revision))
}
