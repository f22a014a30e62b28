//! Who may become an agent without a join token, and whoever does (`docs/spec/attestation.md`).

use ::ca::attest::{MachineRoots, TokenIssuer};
use ::ca::{Applicant, Attested, Attestor, Evidence, Template, Trusted};
use audit::Detail;
use proto::ca::v1 as wire;
use proto::ca::v1::attestor;
use state::{AttestorChange, Command, Reply, State, rows};
use types::{Action, AttestorName, Reason, Refusal, Time, limits};

use super::answer;
use crate::api::macros::request_fields;
use crate::clock;
use crate::connected_agents;
use crate::core::{Core, StateView, judging_time};
use crate::filter::listed;
use crate::request::authn::{Caller, Proof, bearer};
use crate::request::mutation::{self, Mutation};
use crate::request::query::{self, Query};
use crate::request::target::Target;
use crate::wire::cluster::etag;
use crate::wire::time::timestamp;
use crate::wire::{name, page};

fn shown(state: &State, name: &AttestorName, row: &rows::Attestor) -> wire::Attestor {
    let Attestor { trusted, conditions, agent, delivers } = &row.attestor;
    let trusted = match trusted {
        Trusted::Issuer(TokenIssuer { issuer, audience, keys, discovered }) => {
            attestor::Trusted::Issuer(wire::TokenIssuer {
                issuer: issuer.clone(),
                audience: audience.clone(),
                jwks: keys.clone(),
                discovered: *discovered,
            })
        }
        Trusted::Roots(MachineRoots { roots }) => {
            attestor::Trusted::Roots(wire::MachineRoots { certificates: roots.clone() })
        }
    };
    wire::Attestor {
        name: format!("attestors/{name}"),
        trusted: Some(trusted),
        conditions: conditions.clone(),
        agent_id: agent.to_string(),
        delivers: delivers.iter().map(|namespace| format!("namespaces/{namespace}")).collect(),
        update_time: timestamp(row.set),
        etag: etag(state, row.revision),
        status: status(row).into(),
        fetch_error: row.fetch_error.clone().unwrap_or_default(),
    }
}

fn status(row: &rows::Attestor) -> wire::AttestorStatus {
    let Trusted::Issuer(issuer) = &row.attestor.trusted else { return wire::AttestorStatus::Ready };
    let has_usable_key = TokenIssuer::read_keys(&issuer.keys).is_ok_and(|count| count > 0);
    match (has_usable_key, &row.fetch_error) {
        (true, None) => wire::AttestorStatus::Ready,
        (true, Some(_)) => wire::AttestorStatus::Stale,
        (false, Some(_)) => wire::AttestorStatus::FetchFailed,
        (false, None) if issuer.keys.is_empty() => wire::AttestorStatus::Pending,
        (false, None) => wire::AttestorStatus::NoUsableKey,
    }
}

fn read(attestor: &wire::Attestor) -> Result<Attestor, Refusal> {
    let trusted = match attestor.trusted.clone() {
        Some(attestor::Trusted::Issuer(wire::TokenIssuer { issuer, audience, jwks, discovered })) => {
            Trusted::Issuer(TokenIssuer { issuer, audience, keys: jwks, discovered })
        }
        Some(attestor::Trusted::Roots(wire::MachineRoots { certificates })) => {
            Trusted::Roots(MachineRoots { roots: certificates })
        }
        None => return Err(Refusal::new(Reason::InvalidArgument, "say whom it believes: an issuer, or roots")),
    };
    let attestor = Attestor {
        trusted,
        conditions: attestor.conditions.clone(),
        agent: Template::parse(&attestor.agent_id)?,
        delivers: attestor.delivers.iter().map(|one| name::namespace(one)).collect::<Result<_, _>>()?,
    };
    attestor.check()?;
    Ok(attestor)
}

impl Mutation for wire::SetAttestorRequest {
    const ACTION: Action = Action::SetAttestor;
    type Answer = wire::Attestor;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        let asked = self.attestor.clone().unwrap_or_default();
        let (name, attestor) = (name::attestor(&asked.name)?, Box::new(read(&asked)?));
        desk.as_seen(&asked.etag, Command::Attestors(AttestorChange::Set { name, attestor }))
    }

    fn answer(&self, desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::Attestor, Refusal> {
        let name = name::attestor(&self.attestor.clone().unwrap_or_default().name)?;
        let row = desk.state.attestor(&name).ok_or_else(|| Refusal::not_found("attestor", &name))?;
        Ok(shown(desk.state, &name, row))
    }
}

impl Mutation for wire::DeleteAttestorRequest {
    const ACTION: Action = Action::DeleteAttestor;
    type Answer = wire::DeleteAttestorResponse;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        desk.as_seen(&self.etag, Command::Attestors(AttestorChange::Delete { name: name::attestor(&self.name)? }))
    }

    fn answer(&self, _desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::DeleteAttestorResponse, Refusal> {
        Ok(wire::DeleteAttestorResponse {})
    }
}

impl Query for wire::ListAttestorsRequest {
    const ACTION: Action = Action::ListAttestors;
    type Answer = wire::ListAttestorsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::ListAttestorsResponse, Detail), Refusal> {
        let after = page::after(&self.page_token, |text| AttestorName::parse(text).ok())?;
        let (filter, size) = ((self.filter.as_str(), "chancery.ca.v1.Attestor"), page::size(self.page_size)?);
        let found = listed(filter, size, after, |after, size| {
            desk.state.attestors_after(after, size).map(|(name, row)| shown(&desk.state, name, row))
        })?;
        let detail = Detail::new().count("items", found.items.len() as u64);
        Ok((wire::ListAttestorsResponse { attestors: found.items, next_page_token: page::token(found.next) }, detail))
    }
}

/// Who an applicant is, by an attestor as it is now. An applicant is told nothing but no: why is in the log of the node that it asked.
fn believe(state: &State, request: &wire::AttestRequest, caller: &Caller, now: Time) -> Result<Admitted, Refusal> {
    let rejected = |why: String| {
        // Anybody may ask, as often as they like.
        tracing::debug!(attestor = %request.attestor, source = ?caller.source, why, "an applicant was turned away");
        Refusal::new(Reason::TokenRejected, "what was shown is not accepted: the node's log says why at level debug")
    };
    let name = name::attestor(&request.attestor)?;
    let row = state.attestor(&name).ok_or_else(|| rejected("there is no such attestor".to_owned()))?;
    let cluster = state.cluster().ok_or_else(|| rejected("there is no cluster".to_owned()))?;
    let spki = caller.spki.ok_or_else(|| rejected("it has proven no key".to_owned()))?;
    let applicant = Applicant { cluster: cluster.id, spki };
    let evidence = match &request.machine {
        Some(proof) => Evidence::Machine { chain: &proof.chain, signature: &proof.signature },
        None => Evidence::Token(&request.token),
    };
    let attested = row.attestor.attest(&evidence, &applicant, now).map_err(rejected)?;
    Ok(Admitted { name, row: row.clone(), applicant, attested })
}

struct Admitted {
    name: AttestorName,
    row: rows::Attestor,
    applicant: Applicant,
    attested: Attested,
}

impl Mutation for wire::AttestRequest {
    const ACTION: Action = Action::Attest;
    type Answer = wire::Agent;
    request_fields!();

    /// Whoever has nothing to show is turned away here, before it costs the cluster an entry.
    fn caller(&self, state: &StateView, proof: &Proof) -> Result<Caller, Refusal> {
        let caller = bearer(proof)?;
        believe(state, self, &caller, judging_time(state)).map(|_| caller)
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    /// Evidence can be copied, so it does not replace the key of an agent that is still connected.
    async fn check_with_peers(&self, core: &Core, caller: &Caller) -> Result<(), Refusal> {
        let state = core.fresh_state().await?;
        let Admitted { applicant, attested, .. } = believe(&state, self, caller, state.time().max(clock::now()))?;
        let agent = attested.agent;
        let current = state.agent(&agent).filter(|row| row.revoked.is_none() && row.spki != applicant.spki);
        let Some(key) = current.map(|row| row.spki) else { return Ok(()) };
        if !connected_agents::is_connected_anywhere(core, key).await {
            return Ok(());
        }
        tracing::warn!(%agent, source = ?caller.source, "refused to replace a connected agent; its evidence may have been copied");
        let message = format!(
            "agent `{agent}` is connected with another key: stop that agent, or run `chancery agents evict {agent}`, and try again"
        );
        Err(Refusal::new(Reason::AlreadyExists, message))
    }

    fn command(&self, desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
        let now = desk.state.time().max(clock::now());
        let Admitted { name, row, applicant, attested } = believe(desk.state, self, desk.caller, now)?;
        Ok(Command::Attestors(AttestorChange::Admit {
            name,
            revision: row.revision,
            agent: attested.agent,
            values: attested.values.as_map().clone(),
            spki: applicant.spki,
            expires: now.after(limits::ENROLMENT_MAX),
        }))
    }

    fn answer(&self, desk: &mutation::Desk<'_>, reply: &Reply) -> Result<wire::Agent, Refusal> {
        match reply {
            Reply::Agent(name) => answer(desk.state, name),
            _ => Err(Refusal::new(Reason::Internal, "nobody was admitted")),
        }
    }
}
