//! Handles attestors, which admit agents without a join token. The attestation itself is verified before the entry is
//! proposed (`ca::attest`); this module checks the result against the attestor's current state.

use types::{
    Action, AgentName, AttestorName, Binding, Member, Principal, Reason, Refusal, ResourceKind, Revision, SpkiHash,
    Time,
};

use super::agents;
use crate::areas::access::join_tokens;
use crate::areas::access::{groups, roles};
use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{ATTESTORS_MAX, CLOCK_SKEW_MAX, JWT_LEEWAY, REATTESTATION_INTERVAL_MIN};
use crate::model::{Admission, Attestor, AttestorCommand, Reply};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

pub(crate) fn describe(command: &AttestorCommand) -> Description<'_> {
    // Only the leader admits agents, so these commands need no fence. Deletion does, because it changes groups.
    let (action, name, actor, impact) = match command {
        AttestorCommand::Set { name, .. } => (Action::SetAttestor, name, Actor::Caller, Impact::GROWS),
        AttestorCommand::Delete { name } => (Action::DeleteAttestor, name, Actor::Caller, Impact::REVOKES),
        AttestorCommand::Admit { name, .. } => (Action::Attest, name, Actor::Joiner, Impact::GROWS),
        AttestorCommand::UpdateKeys { name, .. } | AttestorCommand::SetFetchError { name, .. } => {
            (Action::LearnKeys, name, Actor::AnyNode, Impact::NONE)
        }
    };
    let target = Target::named(format!("attestors/{name}"))
        .with_revision(move |state| state.attestor(name).map(|row| row.revision));
    Description::new(action, target, actor, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &AttestorCommand) -> HandlerResult {
    match command {
        AttestorCommand::Set { name, attestor } => set(ctx, name, attestor),
        AttestorCommand::Delete { name } => {
            let row = ctx.state.attestor(name).ok_or_else(|| Refusal::not_found(ResourceKind::Attestor, name))?;
            let old_values = settings(&row.attestor);
            ctx.state.remove_attestor(name);
            groups::remove_member(ctx, &Member::Attestor(name.clone()));
            ctx.audit_changes(&old_values, &Values::new());
            Ok(Reply::Done)
        }
        AttestorCommand::Admit { name, revision, agent, values, issued, spki, expires } => {
            let admission = Admission { attestor: name.clone(), values: values.clone(), issued: *issued };
            admit(ctx, *revision, agent, &admission, *spki, *expires)
        }
        AttestorCommand::UpdateKeys { name, revision, keys } => update_keys(ctx, name, *revision, keys),
        AttestorCommand::SetFetchError { name, revision, error } => {
            set_fetch_error(ctx, name, *revision, error.as_deref())
        }
    }
}

impl State {
    /// Returns an attestor by name.
    #[must_use]
    pub fn attestor(&self, name: &AttestorName) -> Option<&Attestor> {
        self.attestor_table().get(name)
    }

    /// Returns all attestors, ordered by name.
    pub fn attestors(&self) -> impl Iterator<Item = (&AttestorName, &Attestor)> {
        self.attestor_table().iter()
    }

    /// Returns a page of attestors after `after`.
    #[must_use]
    pub fn attestors_after(
        &self,
        after: Option<&AttestorName>,
        size: usize,
    ) -> Page<(&AttestorName, &Attestor), AttestorName> {
        page(self.attestor_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }
}

fn set(ctx: &mut ApplyContext<'_>, name: &AttestorName, attestor: &ca::Attestor) -> HandlerResult {
    attestor.check()?;
    if attestor.allowed_namespaces.is_empty() {
        return refuse(Reason::InvalidArgument, "the attestor must allow its agents at least one namespace");
    }
    if let Some(unknown) = attestor.allowed_namespaces.iter().find(|name| !ctx.state.namespace_table().contains(name)) {
        return Err(Refusal::not_found(ResourceKind::Namespace, unknown));
    }
    if !ctx.state.attestor_table().contains(name) {
        checks::capacity("attestors", ctx.state.attestor_table().len(), ATTESTORS_MAX)?;
    }
    let set = ctx.now.wall;
    let revision = ctx.revision;
    let mut attestor = attestor.clone();
    keep_fetched_keys(&mut attestor, ctx.state.attestor(name));
    let old_values = ctx.state.attestor(name).map(|old| settings(&old.attestor)).unwrap_or_default();
    ctx.audit_changes(&old_values, &settings(&attestor));
    ctx.state.put_attestor(name.clone(), Attestor { attestor, updated: set, revision, fetch_error: None });
    Ok(Reply::Done)
}

/// Keeps the keys already fetched from the same issuer when the attestor is updated. They stay valid until the next
/// fetch.
fn keep_fetched_keys(attestor: &mut ca::Attestor, old: Option<&Attestor>) {
    if let ca::TrustSource::Issuer(issuer) = &mut attestor.trust_source
        && issuer.keys.is_empty()
        && let Some(ca::TrustSource::Issuer(previous)) = old.map(|old| &old.attestor.trust_source)
        && previous.uses_discovery
        && previous.issuer == issuer.issuer
    {
        issuer.keys.clone_from(&previous.keys);
    }
}

fn set_fetch_error(
    ctx: &mut ApplyContext<'_>,
    name: &AttestorName,
    revision: Revision,
    error: Option<&str>,
) -> HandlerResult {
    let Some(row) = ctx.state.attestor(name).filter(|row| row.revision == revision).cloned() else {
        return refuse(Reason::NotDue, "the attestor has changed since the fetch started");
    };
    let fetch_error = checks::fetch_error(error)?;
    ctx.audit_text("fetch_error", error.unwrap_or("none"));
    ctx.state.put_attestor(name.clone(), Attestor { fetch_error, ..row });
    Ok(Reply::Done)
}

/// Stores the issuer's current keys. Agents that already joined are not affected.
fn update_keys(ctx: &mut ApplyContext<'_>, name: &AttestorName, revision: Revision, keys: &str) -> HandlerResult {
    let Some(mut row) = ctx.state.attestor(name).filter(|row| row.revision == revision).cloned() else {
        return refuse(Reason::NotDue, "the attestor has changed since the fetch started");
    };
    let ca::TrustSource::Issuer(issuer) = &mut row.attestor.trust_source else {
        return refuse(Reason::NotDue, "the attestor has no token issuer");
    };
    if !issuer.uses_discovery || issuer.keys == keys {
        return refuse(Reason::NotDue, "the issuer's keys are static or unchanged");
    }
    let count = ca::attest::TokenIssuer::count_usable_keys(keys)?;
    let jwks = |keys: &str| Values::new().digest("jwks_sha256", keys.as_bytes());
    ctx.audit_changes(&jwks(&issuer.keys), &jwks(keys));
    keys.clone_into(&mut issuer.keys);
    ctx.audit_text("issuer", &issuer.issuer);
    ctx.audit_count("keys", count as u64);
    ctx.state.put_attestor(name.clone(), row);
    Ok(Reply::Done)
}

/// Enrolls an attested agent, replacing its previous key. A reinstalled machine presents new evidence with a new key.
fn admit(
    ctx: &mut ApplyContext<'_>,
    revision: Revision,
    agent: &AgentName,
    admission: &Admission,
    spki: SpkiHash,
    expires: Time,
) -> HandlerResult {
    let name = &admission.attestor;
    let Some(row) = ctx.state.attestor(name).filter(|row| row.revision == revision).cloned() else {
        return refuse(Reason::Conflict, "the attestor changed during attestation: try again");
    };
    let principal = Principal::Agent(agent.clone());
    let expires = checks::enrollment_expiry(expires, ctx.now)?;
    checks::spki_available(ctx.state, &spki, &principal)?;
    let is_reserved = ctx.state.bindings_of(&principal).next().is_some()
        || ctx.state.indexes().memberships.contains_key(&Member::Principal(principal.clone()));
    // An evicted agent is treated as new.
    let is_new = match ctx.state.agent(agent).filter(|old| old.banned || old.revoked.is_none()) {
        // No such agent is enrolled, but the name already has roles from an unused join token or is in a group.
        None if is_reserved => return name_taken(agent, name),
        // Its row already counts toward the limit.
        None if ctx.state.agent(agent).is_some() => true,
        None => {
            checks::cluster_limit("agents", ctx.state.agent_table().len(), ctx.state.limits().agents)?;
            true
        }
        Some(old) if old.banned => return join_tokens::rejected(),
        Some(old) if old.admission.as_ref().is_none_or(|admission| admission.attestor != *name) => {
            return name_taken(agent, name);
        }
        // Every process on an instance can read its document, so only the first use counts.
        Some(old) if old.spki != spki && matches!(row.attestor.trust_source, ca::TrustSource::Aws(_)) => {
            let message = format!(
                "instance `{agent}` has already enrolled with another key: if its data directory was lost, run \
                 `chancery agent evict {agent}`, and then stop and start the instance"
            );
            return refuse(Reason::AlreadyExists, message);
        }
        Some(old) if old.spki != spki && ctx.now.running.since(old.enrolled.running) < REATTESTATION_INTERVAL_MIN => {
            let message = format!("agent `{agent}` recently joined with another key: try again in a minute");
            return refuse(Reason::PreconditionFailed, message);
        }
        Some(_) => false,
    };
    let issued = check_not_replayed(ctx.state, agent, spki, admission.issued)?;
    // Grant roles only to new agents, so that re-attesting does not restore roles that an admin revoked.
    let bindings = if is_new { new_bindings(ctx, &row.attestor, agent)? } else { Vec::new() };
    agents::enroll(ctx, agent, spki, expires, Some(Admission { issued, ..admission.clone() }));
    bindings.into_iter().for_each(|binding| roles::put(ctx, binding));
    let values: Vec<_> = admission.values.iter().map(|(variable, value)| format!("{variable}={value}")).collect();
    ctx.audit_text("variables", &values.join(" "));
    Ok(Reply::Agent(agent.clone()))
}

/// Refuses evidence that is not newer than the agent's eviction, or than the evidence that enrolled another key.
/// Returns when the agent's newest evidence was issued.
fn check_not_replayed(
    state: &State,
    agent: &AgentName,
    spki: SpkiHash,
    issued: Option<Time>,
) -> Result<Option<Time>, Refusal> {
    let Some(old) = state.agent(agent) else { return Ok(issued) };
    // A date in the future would block the agent until then, and evidence with that date is rejected anyway.
    let is_past = |used: &Time| *used <= state.time().after(JWT_LEEWAY).after(CLOCK_SKEW_MAX);
    let used = old.admission.as_ref().and_then(|admission| admission.issued).filter(is_past);
    let void_until = old.revoked.map(|at| at.time(state.now())).max(used.filter(|_| old.spki != spki));
    if issued.is_none() || issued > void_until {
        return Ok(issued.max(used));
    }
    let message = format!(
        "the evidence of agent `{agent}` was issued before its eviction, or has enrolled another key: get a new token, \
         stop and start an EC2 instance, or use a join token"
    );
    refuse(Reason::PermissionDenied, message)
}

fn name_taken<T>(agent: &AgentName, attestor: &AttestorName) -> Result<T, Refusal> {
    let message = format!(
        "agent `{agent}` uses another join method: revoke it, or change the names that attestor `{attestor}` assigns"
    );
    refuse(Reason::AlreadyExists, message)
}

/// Returns the `deliverer` bindings to add for those of the attestor's namespaces that still exist.
fn new_bindings(ctx: &ApplyContext<'_>, attestor: &ca::Attestor, agent: &AgentName) -> Result<Vec<Binding>, Refusal> {
    let existing = attestor.allowed_namespaces.iter().filter(|name| ctx.state.namespace_table().contains(name));
    let namespaces: Vec<_> = existing.cloned().collect();
    if namespaces.is_empty() {
        return refuse(Reason::PreconditionFailed, "none of the attestor's allowed namespaces exists anymore");
    }
    join_tokens::missing_deliverer_bindings(ctx.state, agent, &namespaces)
}

/// Returns an attestor's settings for its audit records.
fn settings(attestor: &ca::Attestor) -> Values {
    let ca::Attestor { trust_source, conditions, agent, allowed_namespaces } = attestor;
    let values = Values::new()
        .text("agent", agent.as_str())
        .list("conditions", conditions)
        .list("allowed_namespaces", allowed_namespaces);
    match trust_source {
        ca::TrustSource::Issuer(issuer) => values
            .text("issuer", &issuer.issuer)
            .text("audience", &issuer.audience)
            .flag("discovery", issuer.uses_discovery)
            .digest("jwks_sha256", issuer.keys.as_bytes()),
        ca::TrustSource::Kubernetes(tokens) => values.flag("kubernetes", true).text("audience", &tokens.audience),
        ca::TrustSource::Aws(aws) => values
            .list("aws_certificates_sha256", aws.certificates.iter().map(|der| hex(&crypto::hash::sha256(der))))
            .list("max_instance_age", aws.max_instance_age),
        ca::TrustSource::Roots(machine) => {
            values.list("roots_sha256", machine.roots.iter().map(|root| hex(&crypto::hash::sha256(root))))
        }
    }
}
