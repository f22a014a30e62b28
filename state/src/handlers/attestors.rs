//! What lets strangers become agents. Whether an applicant is believed was judged before there was an entry (`ca::attest`); here it is held
//! against the attestor as it is now.

use types::limits::{AGENTS_MAX, ATTESTORS_MAX, REATTESTATION_MIN};
use types::{AgentName, AttestorName, Binding, Principal, Reason, Refusal, Revision, SpkiHash};

use super::{agents, checks, roles, tokens};
use crate::command::{AttestorChange, Reply};
use crate::rows::{Admission, Attestor};
use crate::turn::{Handled, Turn, refuse};

pub(crate) fn handle(turn: &mut Turn<'_>, change: &AttestorChange) -> Handled {
    match change {
        AttestorChange::Set { name, attestor } => set(turn, name, attestor),
        AttestorChange::Delete { name } if turn.state.remove_attestor(name) => Ok(Reply::Done),
        AttestorChange::Delete { name } => Err(Refusal::not_found("attestor", name)),
        AttestorChange::Admit { .. } => admit(turn, change),
        AttestorChange::LearnKeys { name, revision, keys } => learn_keys(turn, name, *revision, keys),
        AttestorChange::SetFetchError { name, revision, error } => {
            set_fetch_error(turn, name, *revision, error.as_deref())
        }
    }
}

fn set(turn: &mut Turn<'_>, name: &AttestorName, attestor: &ca::Attestor) -> Handled {
    attestor.check()?;
    if attestor.delivers.is_empty() {
        return refuse(Reason::InvalidArgument, "say whose identities its agents deliver");
    }
    if let Some(unknown) = attestor.delivers.iter().find(|name| !turn.state.namespace_table().contains(name)) {
        return Err(Refusal::not_found("namespace", unknown));
    }
    if !turn.state.attestor_table().contains(name) {
        checks::room("attestors", turn.state.attestor_table().len(), ATTESTORS_MAX)?;
    }
    turn.fact_text("agent", attestor.agent.as_str());
    turn.fact_text("conditions", &attestor.conditions.join(" "));
    let (set, revision, mut attestor) = (turn.now, turn.revision, attestor.clone());
    keep_keys(&mut attestor, turn.state.attestor(name));
    turn.state.put_attestor(name.clone(), Attestor { attestor, set, revision, fetch_error: None });
    Ok(Reply::Done)
}

/// What was learnt of an issuer holds until it is asked again, whatever else is said about its attestor.
fn keep_keys(attestor: &mut ca::Attestor, old: Option<&Attestor>) {
    if let ca::Trusted::Issuer(issuer) = &mut attestor.trusted
        && issuer.keys.is_empty()
        && let Some(ca::Trusted::Issuer(known)) = old.map(|old| &old.attestor.trusted)
        && known.discovered
        && known.issuer == issuer.issuer
    {
        issuer.keys.clone_from(&known.keys);
    }
}

fn set_fetch_error(turn: &mut Turn<'_>, name: &AttestorName, revision: Revision, error: Option<&str>) -> Handled {
    let Some(row) = turn.state.attestor(name).filter(|row| row.revision == revision).cloned() else {
        return refuse(Reason::NotDue, "the attestor has changed since the fetch started");
    };
    let fetch_error = checks::fetch_error(error)?;
    turn.fact_text("fetch_error", error.unwrap_or("none"));
    turn.state.put_attestor(name.clone(), Attestor { fetch_error, ..row });
    Ok(Reply::Done)
}

/// The keys that an issuer has now. Whoever has joined by it is not touched.
fn learn_keys(turn: &mut Turn<'_>, name: &AttestorName, revision: Revision, keys: &str) -> Handled {
    let Some(mut row) = turn.state.attestor(name).filter(|row| row.revision == revision).cloned() else {
        return refuse(Reason::NotDue, "the attestor was set anew since its issuer was asked");
    };
    let ca::Trusted::Issuer(issuer) = &mut row.attestor.trusted else {
        return refuse(Reason::NotDue, "the attestor believes no issuer");
    };
    if !issuer.discovered || issuer.keys == keys {
        return refuse(Reason::NotDue, "there is nothing to learn about its keys");
    }
    let count = ca::attest::TokenIssuer::read_keys(keys)?;
    keys.clone_into(&mut issuer.keys);
    turn.fact_text("issuer", &issuer.issuer);
    turn.fact_count("keys", count as u64);
    turn.fact_text("jwks_sha256", &SpkiHash(crypto::hash::sha256(keys.as_bytes())).to_hex());
    turn.state.put_attestor(name.clone(), row);
    Ok(Reply::Done)
}

/// Enrols an applicant, in place of the key that it had before: a machine that was set up anew comes again with what it always had to show.
fn admit(turn: &mut Turn<'_>, change: &AttestorChange) -> Handled {
    let AttestorChange::Admit { name, revision, agent, values, spki, expires } = change else {
        return refuse(Reason::Internal, "nobody is to be admitted");
    };
    let Some(row) = turn.state.attestor(name).filter(|row| row.revision == *revision).cloned() else {
        return refuse(Reason::Stale, "the attestor has changed since it was asked, try again");
    };
    let principal = Principal::Agent(agent.clone());
    checks::enrolment(*expires, turn.now)?;
    checks::fresh_spki(turn.state, spki, &principal)?;
    // An evicted agent is as new as one that never was.
    let is_new = match turn.state.agent(agent).filter(|old| old.banned || old.revoked.is_none()) {
        // A join token that waits for this agent gave it roles.
        None if turn.state.bindings_of(&principal).next().is_some() => return taken(agent, name),
        None => {
            checks::room("agents", turn.state.agent_table().len(), AGENTS_MAX)?;
            true
        }
        Some(old) if old.banned => return tokens::rejected(),
        Some(old) if old.admission.as_ref().is_none_or(|admission| admission.by != *name) => return taken(agent, name),
        Some(old) if old.spki != *spki && turn.now < old.enrolled.after(REATTESTATION_MIN) => {
            let message = format!("agent `{agent}` has joined with another key a moment ago: try again in a minute");
            return refuse(Reason::PreconditionFailed, message);
        }
        Some(_) => false,
    };
    // What an admin has taken away since it joined, it does not get back by joining again.
    let granted = if is_new { granted(turn, &row.attestor, agent)? } else { Vec::new() };
    agents::enrol(turn, agent, *spki, *expires, Some(Admission { by: name.clone(), values: values.clone() }));
    granted.into_iter().for_each(|binding| roles::put(turn, binding));
    let values: Vec<_> = values.iter().map(|(variable, value)| format!("{variable}={value}")).collect();
    turn.fact_text("values", &values.join(" "));
    Ok(Reply::Agent(agent.clone()))
}

fn taken<T>(agent: &AgentName, attestor: &AttestorName) -> Result<T, Refusal> {
    let message =
        format!("agent `{agent}` joins in another way: revoke it, or have attestor `{attestor}` give other names");
    refuse(Reason::AlreadyExists, message)
}

/// The roles by which it delivers for the namespaces of its attestor that are left.
fn granted(turn: &Turn<'_>, attestor: &ca::Attestor, agent: &AgentName) -> Result<Vec<Binding>, Refusal> {
    let there = attestor.delivers.iter().filter(|name| turn.state.namespace_table().contains(name));
    let delivers: Vec<_> = there.cloned().collect();
    if delivers.is_empty() {
        return refuse(Reason::PreconditionFailed, "no namespace is left that agents of this attestor deliver for");
    }
    tokens::deliveries(turn.state, agent, &delivers)
}
