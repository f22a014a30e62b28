//! Registrations: `ca` holds each inside what its namespace owns (invariant 13).

use std::collections::BTreeSet;

use audit::Detail;
use ca::{DnsName, EntrySpec, Grant, Parent};
use types::limits::{AUDIT_TEXT_BYTES_MAX, ENTRIES_MAX, ENTRY_BATCH_NAMED_BYTES_MAX, EXPIRED_ENTRY_KEPT};
use types::{EntryName, Millis, NamespaceName, Reason, Refusal, Time, TrustDomain};

use super::checks;
use crate::State;
use crate::command::{Command, EntryBatch, EntryBody, Reply};
use crate::outcome::Effect;
use crate::rows::Withdrawn;
use crate::turn::{Handled, Turn, refuse};

pub(crate) fn handle(turn: &mut Turn<'_>, command: &Command) -> Handled {
    match command {
        Command::CreateEntry { namespace, name, body } => create(turn, namespace, name, body),
        Command::UpdateEntry { namespace, name, body } => update(turn, namespace, name, body),
        Command::DeleteEntry { namespace, name } => delete(turn, namespace, name),
        Command::PruneEntry { namespace, name } => prune(turn, namespace, name),
        _ => refuse(Reason::Internal, "not about a registration"),
    }
}

/// The facts that say what a batch has changed, one text in so many parts: with three counts that is as much as a record holds.
const CHANGES: [&str; ENTRY_BATCH_NAMED_BYTES_MAX / AUDIT_TEXT_BYTES_MAX] = [
    "changes",
    "changes_02",
    "changes_03",
    "changes_04",
    "changes_05",
    "changes_06",
    "changes_07",
    "changes_08",
    "changes_09",
    "changes_10",
    "changes_11",
    "changes_12",
    "changes_13",
    "changes_14",
    "changes_15",
    "changes_16",
    "changes_17",
    "changes_18",
    "changes_19",
    "changes_20",
];

/// All of a batch or nothing: its changes are made in a copy, each as if it came alone, and the copy counts when none was refused.
pub(crate) fn write_all(turn: &mut Turn<'_>, batch: &EntryBatch) -> Handled {
    let named = batch.names();
    let mut seen = BTreeSet::new();
    if let Some(twice) = named.iter().flatten().find(|name| !seen.insert(**name)) {
        return refuse(Reason::InvalidArgument, format!("{twice}: say once in a batch what is to become of it"));
    }
    let told = batch.told();
    if told.len() > ENTRY_BATCH_NAMED_BYTES_MAX {
        let message = "the record of the batch would not name all that it changes: send some of it in another";
        return refuse(Reason::LimitExceeded, message);
    }
    let mut copy = turn.state.clone();
    let Turn { actor, now, reading, revision, .. } = *turn;
    let (effects, detail) = (Vec::new(), Detail::new());
    let mut trial = Turn { state: &mut copy, actor, now, reading, revision, effects, detail };
    if let Err((name, refusal)) = write_each(&mut trial, batch) {
        turn.fact_text("refused", name.as_str());
        return Err(refusal.about(name));
    }
    turn.effects.append(&mut trial.effects);
    *turn.state = copy;
    for (count, names) in
        ["deleted", "updated", "created"].into_iter().zip(named).filter(|(_, names)| !names.is_empty())
    {
        turn.fact_count(count, names.len() as u64);
    }
    if !told.is_empty() {
        turn.detail = std::mem::take(&mut turn.detail).long_text(&CHANGES, &told);
    }
    Ok(Reply::Done)
}

/// Up to the first that is refused, and which that is.
fn write_each<'a>(turn: &mut Turn<'_>, batch: &'a EntryBatch) -> Result<(), (&'a EntryName, Refusal)> {
    let EntryBatch { namespace, deletes, updates, creates } = batch;
    for name in deletes {
        delete(turn, namespace, name).map_err(|refusal| (name, refusal))?;
    }
    for (name, body) in updates {
        update(turn, namespace, name, body).map_err(|refusal| (name, refusal))?;
    }
    for (name, body) in creates {
        create(turn, namespace, name, body).map_err(|refusal| (name, refusal))?;
    }
    Ok(())
}

fn create(turn: &mut Turn<'_>, namespace: &NamespaceName, name: &EntryName, body: &EntryBody) -> Handled {
    let entry = {
        let owned = Owned::of(turn.state, namespace)?;
        if turn.state.entry(namespace, name).is_some() {
            return refuse(Reason::AlreadyExists, format!("entry `{name}` exists already, choose another name"));
        }
        checks::room("entries", turn.state.entry_table().len(), ENTRIES_MAX)?;
        checks::quota(turn.state, namespace, checks::Quota::Entries)?;
        check_parent(turn, namespace, &body.parent)?;
        turn.state.check_not_reserved(&body.dns_names)?;
        check_federation(turn.state, body, None)?;
        check_end(turn.now, body.expires)?;
        // The leader's clock, because agents order a workload's identities by it and cluster time moves in steps.
        ca::Entry::new(parse(&owned, body)?, owned.grant(namespace), turn.reading, turn.revision)?
    };
    write(turn, namespace, name, entry);
    Ok(Reply::Done)
}

fn update(turn: &mut Turn<'_>, namespace: &NamespaceName, name: &EntryName, body: &EntryBody) -> Handled {
    let (old, entry) = {
        let owned = Owned::of(turn.state, namespace)?;
        let Some(old) = turn.state.entry(namespace, name) else {
            return Err(Refusal::not_found("entry", name));
        };
        check_parent(turn, namespace, &body.parent)?;
        turn.state.check_not_reserved(&body.dns_names)?;
        check_federation(turn.state, body, Some(old.spec()))?;
        if body.expires != old.spec().expires {
            check_end(turn.now, body.expires)?;
        }
        (old.clone(), old.update(parse(&owned, body)?, owned.grant(namespace), turn.revision)?)
    };
    turn.state.remember_ttl(turn.now, old.spec().svid_ttl);
    if old.spec() != entry.spec() {
        turn.withdraw(Withdrawn::Entry(namespace.clone(), name.clone()));
    }
    turn.effect(Effect::EntriesChanged(old.parent().clone()));
    write(turn, namespace, name, entry);
    Ok(Reply::Done)
}

fn delete(turn: &mut Turn<'_>, namespace: &NamespaceName, name: &EntryName) -> Handled {
    let Some(old) = turn.state.entry(namespace, name).cloned() else {
        return Err(Refusal::not_found("entry", name));
    };
    turn.state.remember_ttl(turn.now, old.spec().svid_ttl);
    turn.withdraw(Withdrawn::Entry(namespace.clone(), name.clone()));
    turn.state.remove_entry(namespace, name);
    turn.fact_text("spiffe_id", old.spec().spiffe_id.as_str());
    turn.effect(Effect::EntriesChanged(old.parent().clone()));
    Ok(Reply::Done)
}

/// A registration that ended stays for a while, to be looked at and prolonged.
fn prune(turn: &mut Turn<'_>, namespace: &NamespaceName, name: &EntryName) -> Handled {
    let ended = turn.state.entry(namespace, name).and_then(|entry| entry.spec().expires);
    let is_due = ended.is_some_and(|ended| ended.after(EXPIRED_ENTRY_KEPT) <= turn.now);
    if is_due && turn.state.time_held().is_none() {
        delete(turn, namespace, name)
    } else {
        refuse(Reason::NotDue, "the entry is not to be removed yet")
    }
}

/// Whoever registers in one namespace has no say on the machines of another: there its entries could claim the processes. Whether there is such
/// an agent at all is told only to admins.
fn check_parent(turn: &Turn<'_>, namespace: &NamespaceName, parent: &Parent) -> Result<(), Refusal> {
    let Parent::Agent(agent) = parent else { return Ok(()) };
    if turn.state.may_deliver(agent, namespace) {
        return Ok(());
    }
    let problem = format!("agent `{agent}` does not deliver the identities of namespace `{namespace}`");
    let grant = format!("`chancery operator grant agents/{agent} deliverer --namespace {namespace}`");
    let message = match (turn.state.has_admin_role(turn.actor), turn.state.agent(agent)) {
        (false, _) => format!("{problem}: check the name, or ask an admin to run {grant}"),
        (true, Some(_)) => format!("{problem}: run {grant}"),
        (true, None) => format!(
            "agent `{agent}` is not enrolled: check the name with `chancery agents list`, or create its join token first \
             with `chancery cluster token --for agent --agent {agent} --delivers {namespace}`"
        ),
    };
    refuse(Reason::OutsideNamespace, message)
}

/// One that was left since stays named, and comes back with it.
fn check_federation(state: &State, body: &EntryBody, old: Option<&EntrySpec>) -> Result<(), Refusal> {
    let is_known = |other: &&TrustDomain| {
        state.federation(other).is_some() || old.is_some_and(|old| old.federates_with.contains(*other))
    };
    match body.federates_with.iter().find(|other| !is_known(other)) {
        None => Ok(()),
        Some(unknown) => {
            let message = format!(
                "the cluster does not federate with `{unknown}`: add it with `chancery federation set`, which needs the admin role"
            );
            refuse(Reason::PreconditionFailed, message)
        }
    }
}

fn check_end(now: Time, expires: Option<Time>) -> Result<(), Refusal> {
    match expires.filter(|expires| *expires <= now) {
        None => Ok(()),
        Some(past) => refuse(Reason::InvalidArgument, format!("the entry would have ended already, at {past}")),
    }
}

/// What the namespace owns, as `ca` wants to see it.
struct Owned<'a> {
    trust_domain: &'a types::TrustDomain,
    suffixes: Vec<DnsName>,
}

impl<'a> Owned<'a> {
    fn of(state: &'a State, namespace: &NamespaceName) -> Result<Self, Refusal> {
        let row = state.namespace(namespace).ok_or_else(|| Refusal::not_found("namespace", namespace))?;
        state.check_not_closed(namespace)?;
        let trust_domain = state
            .trust_domain()
            .ok_or_else(|| Refusal::new(Reason::NotInitialized, "the cluster has not been formed yet"))?;
        let suffixes = row.settings.dns_suffixes.iter().map(|text| DnsName::parse(text)).collect::<Result<_, _>>()?;
        Ok(Self { trust_domain, suffixes })
    }

    fn grant<'b>(&'b self, namespace: &'b NamespaceName) -> Grant<'b> {
        Grant { trust_domain: self.trust_domain, namespace, dns_suffixes: &self.suffixes }
    }
}

/// Text into what `ca` judges.
fn parse(owned: &Owned<'_>, body: &EntryBody) -> Result<EntrySpec, Refusal> {
    let EntryBody { path, parent, selectors, svid_ttl, dns_names, hint, expires, labels, federates_with } = body;
    let spec = EntrySpec::parse(owned.trust_domain, path, parent.clone(), selectors, dns_names)?;
    let (hint, labels, federates_with) = (hint.clone(), labels.clone(), federates_with.clone());
    Ok(EntrySpec { svid_ttl: *svid_ttl, hint, expires: *expires, labels, federates_with, ..spec })
}

fn write(turn: &mut Turn<'_>, namespace: &NamespaceName, name: &EntryName, entry: ca::Entry) {
    turn.fact_text("spiffe_id", entry.spec().spiffe_id.as_str());
    turn.fact_text("parent", &entry.parent().to_string());
    turn.effect(Effect::EntriesChanged(entry.parent().clone()));
    turn.state.put_entry(namespace.clone(), name.clone(), entry);
}

impl State {
    /// SVIDs issued under a registration outlive it: the TTL it had counts, for authorities that wait for the longest, until
    /// the last such SVID has run out. One pair stands for all such, the larger of each: it can only delay.
    pub(crate) fn remember_ttl(&mut self, now: Time, ttl: Millis) {
        let until = now.after(ttl);
        let lowered = self.progress().lowered_ttl.filter(|(_, until)| now < *until);
        let (held_ttl, held_until) = lowered.unwrap_or((Millis::ZERO, Time::EPOCH));
        self.progress_mut().lowered_ttl = Some((held_ttl.max(ttl), held_until.max(until)));
    }
}
