//! Workload agents: enrolled by a token that names them, known from then on by their key, banned for good by one entry.

use types::limits::{AGENTS_MAX, ENROLMENT_MAX};
use types::{AgentName, Principal, Reason, Refusal, SpkiHash, Time, TokenId};

use super::{checks, roles, tokens};
use crate::command::{Command, JoinKind, Reply};
use crate::outcome::Effect;
use crate::rows::{Admission, Agent, Withdrawn};
use crate::turn::{Handled, Turn, refuse};

pub(crate) fn handle(turn: &mut Turn<'_>, command: &Command) -> Handled {
    match command {
        Command::RedeemAgentToken { token, secret_hash, spki, expires } => {
            redeem(turn, token, secret_hash, *spki, *expires)
        }
        Command::RevokeAgent { name, ban } => revoke(turn, name, *ban),
        Command::PruneAgent { name } => prune(turn, name),
        Command::AckBundle { agent, sequence, replaced } => acknowledge(turn, agent, *sequence, *replaced),
        _ => refuse(Reason::Internal, "this is not about agents"),
    }
}

/// Spends a token and enrols the agent it names, in place of the key that the agent had.
fn redeem(turn: &mut Turn<'_>, id: &TokenId, secret_hash: &[u8; 32], spki: SpkiHash, expires: Time) -> Handled {
    let token = tokens::presented(turn, id, secret_hash)?;
    let JoinKind::Agent(name) = token.kind else { return tokens::rejected() };
    let principal = Principal::Agent(name.clone());
    checks::enrolment(expires, turn.now)?;
    checks::fresh_spki(turn.state, &spki, &principal)?;
    match turn.state.agent(&name) {
        None => checks::room("agents", turn.state.agent_table().len(), AGENTS_MAX)?,
        Some(old) if old.banned => return tokens::rejected(),
        Some(_) => {}
    }

    turn.state.remove_token(id);
    enrol(turn, &name, spki, expires, None);
    turn.bump_global();
    turn.fact_text("made_by", &token.made_by.to_string());
    Ok(Reply::Agent(name))
}

/// Enrols a key, in place of the one that the agent had: that one recognises nobody again.
pub(crate) fn enrol(
    turn: &mut Turn<'_>,
    name: &AgentName,
    spki: SpkiHash,
    expires: Time,
    admission: Option<Admission>,
) {
    let principal = Principal::Agent(name.clone());
    let old = turn.state.agent(name).cloned();
    let (same, replaced) =
        old.map_or((None, None), |old| if old.spki == spki { (Some(old), None) } else { (None, Some(old)) });
    if let Some(old) = replaced {
        turn.state.put_spent(old.spki, principal.clone());
        turn.withdraw(Withdrawn::AgentReplaced(name.clone(), old.spki));
        turn.fact_text("replaced_spki_sha256", &old.spki.to_hex());
    }
    let row = Agent {
        spki,
        enrolled: turn.now,
        expires,
        revoked: None,
        banned: false,
        // With its key it has kept what it knows.
        acknowledged: same.as_ref().map_or(0, |same| same.acknowledged),
        replaced: same.as_ref().map_or(0, |same| same.replaced),
        heard: turn.now,
        admission,
        revision: turn.revision,
    };
    turn.state.put_agent(name.clone(), row);
    turn.effect(Effect::PrincipalChanged(principal));
    turn.fact_text("agent", name.as_str());
    turn.fact_text("spki_sha256", &spki.to_hex());
}

fn revoke(turn: &mut Turn<'_>, name: &AgentName, ban: bool) -> Handled {
    let Some(row) = turn.state.agent(name).cloned() else {
        return Err(Refusal::not_found("agent", name));
    };
    if row.banned || (row.revoked.is_some() && !ban) {
        let how = if row.banned { "banned" } else { "evicted" };
        return refuse(Reason::PreconditionFailed, format!("agent `{name}` is {how} already"));
    }
    let principal = Principal::Agent(name.clone());
    if ban {
        turn.state.put_spent(row.spki, principal.clone());
        turn.withdraw(Withdrawn::Agent(name.clone(), row.spki));
    } else {
        turn.withdraw(Withdrawn::AgentEvicted(name.clone(), row.spki));
    }
    // One that was made before would let the old machine in again.
    let admits = |kind: &JoinKind| matches!(kind, JoinKind::Agent(admitted) if admitted == name);
    let tokens = turn.state.token_table().iter().filter(|(_, token)| admits(&token.kind)).map(|(id, _)| *id);
    for token in tokens.collect::<Vec<_>>() {
        turn.state.remove_token(&token);
    }
    let now = turn.now;
    turn.state.put_agent(name.clone(), Agent { revoked: Some(now), banned: ban, revision: turn.revision, ..row });
    let held: Vec<_> = turn.state.bindings_of(&principal).cloned().collect();
    held.iter().for_each(|binding| roles::remove(turn, binding));
    turn.bump_global();
    turn.effect(Effect::PrincipalChanged(principal));
    Ok(Reply::Done)
}

/// A machine that is gone for good never says so. Should it come back, it joins again; a banned one stays banned.
fn prune(turn: &mut Turn<'_>, name: &AgentName) -> Handled {
    let Some(row) = turn.state.agents_due(turn.now).find(|(due, _)| *due == name).map(|(_, row)| row.clone()) else {
        return refuse(Reason::NotDue, format!("agent `{name}` is not to be removed now"));
    };
    let principal = Principal::Agent(name.clone());
    let held: Vec<_> = turn.state.bindings_of(&principal).cloned().collect();
    held.iter().for_each(|binding| roles::remove(turn, binding));
    turn.state.remove_agent(name);
    turn.bump_global();
    turn.fact_text("heard", &row.heard.to_rfc3339());
    turn.fact_text("spki_sha256", &row.spki.to_hex());
    turn.effect(Effect::PrincipalChanged(principal));
    Ok(Reply::Done)
}

/// The agent has pushed a bundle to every attached stream; activation of an authority waits for that.
fn acknowledge(turn: &mut Turn<'_>, name: &AgentName, sequence: u64, replaced: bool) -> Handled {
    let Some(row) = turn.state.agent(name).cloned() else {
        return Err(Refusal::not_found("agent", name));
    };
    if row.revoked.is_some() || turn.now >= row.expires {
        return refuse(Reason::CredentialRejected, format!("agent `{name}` is revoked or its enrolment has expired"));
    }
    if sequence > turn.state.bundle_sequence() {
        let message = format!("bundle {sequence} does not exist yet, the newest is {}", turn.state.bundle_sequence());
        return refuse(Reason::InvalidArgument, message);
    }
    // Whoever joined by a token has nothing to show again: while it is heard of, its enrolment does not end.
    let expires = if row.admission.is_none() { row.expires.max(turn.now.after(ENROLMENT_MAX)) } else { row.expires };
    // An acknowledgement that was overtaken is no error and takes nothing back.
    let newest = Agent {
        acknowledged: row.acknowledged.max(sequence),
        replaced: if replaced { row.replaced.max(sequence) } else { row.replaced },
        ..row.clone()
    };
    if newest != row {
        turn.state.put_agent(name.clone(), Agent { heard: turn.now, expires, ..newest });
    }
    turn.fact_count("sequence", sequence);
    turn.fact_count("replaced", u64::from(replaced));
    Ok(Reply::Done)
}
