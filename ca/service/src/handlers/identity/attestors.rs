//! Attestor management and node attestation, which enrolls an agent without a join token (`docs/spec/attestation.md`).

use std::sync::Arc;

use ::ca::attest::{AwsSigners, KubernetesTokens, MachineRoots, TokenIssuer};
use ::ca::{AgentCandidate, AttestedAgent, Attestor, Evidence, Serial, Template, TrustSource};
use audit::Detail;
use kernel::common::etag::etag;
use kernel::common::{clock, resource_name};
use kernel::node::Node;
use kernel::node::unsealed::{ProposalError, StateView, UnsealedNode};
use kernel::pipeline::authn::{Caller, Credentials, join_token_caller};
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::{duration, parse_duration, timestamp};
use proto::ca::v1 as wire;
use proto::ca::v1::attestor;
use state::{AttestorCommand, Command, Reply, State, rows};
use types::{AttestorName, Reason, Refusal, ResourceKind, Time};

use super::agents::agent_response;
use super::token_review;
use crate::limits;
use crate::{CaFeature, connected_agents};

fn to_wire(state: &State, name: &AttestorName, row: &rows::Attestor) -> wire::Attestor {
    let Attestor { trust_source: trusted, conditions, agent, allowed_namespaces: delivers } = &row.attestor;
    let trusted = match trusted {
        TrustSource::Issuer(TokenIssuer { issuer, audience, keys, uses_discovery: discovered }) => {
            attestor::TrustSource::Issuer(wire::TokenIssuer {
                issuer: issuer.clone(),
                audience: audience.clone(),
                jwks: keys.clone(),
                use_discovery: *discovered,
            })
        }
        TrustSource::Roots(MachineRoots { roots }) => {
            attestor::TrustSource::Roots(wire::X509PopRoots { certificates: roots.clone() })
        }
        TrustSource::Kubernetes(KubernetesTokens { audience }) => {
            attestor::TrustSource::Kubernetes(wire::KubernetesTokens { audience: audience.clone() })
        }
        TrustSource::Aws(AwsSigners { certificates, max_instance_age }) => {
            let max_instance_age = max_instance_age.map(duration);
            attestor::TrustSource::Aws(wire::AwsSigners { certificates: certificates.clone(), max_instance_age })
        }
    };
    wire::Attestor {
        name: format!("attestors/{name}"),
        trust_source: Some(trusted),
        conditions: conditions.clone(),
        agent_id: agent.to_string(),
        allowed_namespaces: delivers.iter().map(|namespace| format!("namespaces/{namespace}")).collect(),
        update_time: timestamp(row.updated),
        etag: etag(state, row.revision),
        status: status(row).into(),
        fetch_error: row.fetch_error.clone().unwrap_or_default(),
    }
}

fn status(row: &rows::Attestor) -> wire::AttestorStatus {
    let TrustSource::Issuer(issuer) = &row.attestor.trust_source else { return wire::AttestorStatus::Ready };
    let has_usable_key = TokenIssuer::count_usable_keys(&issuer.keys).is_ok_and(|count| count > 0);
    match (has_usable_key, &row.fetch_error) {
        (true, None) => wire::AttestorStatus::Ready,
        (true, Some(_)) => wire::AttestorStatus::Stale,
        (false, Some(_)) => wire::AttestorStatus::FetchFailed,
        (false, None) if issuer.keys.is_empty() => wire::AttestorStatus::Pending,
        (false, None) => wire::AttestorStatus::NoUsableKey,
    }
}

fn from_wire(attestor: &wire::Attestor) -> Result<Attestor, Refusal> {
    let trusted = match attestor.trust_source.clone() {
        Some(attestor::TrustSource::Issuer(wire::TokenIssuer { issuer, audience, jwks, use_discovery })) => {
            TrustSource::Issuer(TokenIssuer { issuer, audience, keys: jwks, uses_discovery: use_discovery })
        }
        Some(attestor::TrustSource::Roots(wire::X509PopRoots { certificates })) => {
            TrustSource::Roots(MachineRoots { roots: certificates })
        }
        Some(attestor::TrustSource::Kubernetes(wire::KubernetesTokens { audience })) => {
            TrustSource::Kubernetes(KubernetesTokens { audience })
        }
        Some(attestor::TrustSource::Aws(wire::AwsSigners { certificates, max_instance_age })) => {
            let max_instance_age = max_instance_age.map(|age| parse_duration("max_instance_age", &age)).transpose()?;
            TrustSource::Aws(AwsSigners { certificates, max_instance_age })
        }
        None => {
            return Err(Refusal::invalid(
                "the attestor has no trust anchor: set `issuer`, `roots`, `kubernetes` or `aws`",
            ));
        }
    };
    let attestor = Attestor {
        trust_source: trusted,
        conditions: attestor.conditions.clone(),
        agent: Template::parse(&attestor.agent_id)?,
        allowed_namespaces: attestor
            .allowed_namespaces
            .iter()
            .map(|namespace| resource_name::namespace(namespace))
            .collect::<Result<_, _>>()?,
    };
    attestor.check()?;
    let has_condition = |start: &str| attestor.conditions.iter().any(|condition| condition.starts_with(start));
    let is_for_issuer = matches!(attestor.trust_source, TrustSource::Issuer(_));
    if is_for_issuer && has_condition("email=") && !has_condition("email_verified=true") {
        let message = "an email address proves nothing unless the issuer has verified it: add the condition \
                       `email_verified=true`, or use the `sub` claim instead";
        return Err(Refusal::invalid(message));
    }
    Ok(attestor)
}

impl Mutation<CaFeature> for wire::SetAttestorRequest {
    request_fields!(dry);

    /// Checks that the leader can review tokens, so that a missing setting or permission is reported to the admin.
    async fn prepare(&self, node: &Arc<Node>, _unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        // `command` reports an invalid attestor.
        let source = self.attestor.as_ref().and_then(|attestor| from_wire(attestor).ok());
        if let Some(TrustSource::Kubernetes(source)) = source.map(|attestor| attestor.trust_source) {
            let review = Box::pin(token_review::review(&node.config.kubernetes, &source, "connection-test")).await;
            review.map_err(|reason| {
                let message = format!("the leader cannot review Kubernetes tokens: {reason}");
                ProposalError::Refused(Refusal::new(Reason::PreconditionFailed, message))
            })?;
        }
        Ok(Prepared::default())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let requested = self.attestor.clone().unwrap_or_default();
        let name = resource_name::attestor(&requested.name)?;
        let attestor = Box::new(from_wire(&requested)?);
        context.require_etag(&requested.etag, Command::Attestor(AttestorCommand::Set { name, attestor }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Attestor, Refusal> {
        let name = resource_name::attestor(&self.attestor.clone().unwrap_or_default().name)?;
        let row = context.state.attestor(&name).ok_or_else(|| Refusal::not_found(ResourceKind::Attestor, &name))?;
        Ok(to_wire(context.state, &name, row))
    }
}

impl Mutation<CaFeature> for wire::DeleteAttestorRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = resource_name::attestor(&self.name)?;
        context.require_etag(&self.etag, Command::Attestor(AttestorCommand::Delete { name }))
    }
}

impl Query<CaFeature> for wire::ListAttestorsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| AttestorName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.ca.v1.Attestor", size, after, |after, size| {
            context.state.attestors_after(after, size).map(|(name, row)| to_wire(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListAttestorsResponse { attestors: page.items, next_page_token: page::token(page.next) }, detail))
    }
}

/// Returns the generic error for rejected evidence. The reason goes to this node's log.
fn rejection(request: &wire::AttestRequest, caller: &Caller, reason: &str) -> Refusal {
    // Debug level, because unauthenticated clients can trigger this at any rate.
    tracing::debug!(attestor = %request.attestor, source = ?caller.source, reason, "rejected attestation");
    Refusal::new(Reason::TokenRejected, "attestation failed: see the node's debug log for the reason")
}

/// Verifies an applicant's evidence against the current attestor configuration. For a Kubernetes token, this checks
/// only the claims, and `confirm_caller` asks the API server.
fn verify_evidence(
    state: &State,
    request: &wire::AttestRequest,
    caller: &Caller,
    now: Time,
) -> Result<VerifiedApplicant, Refusal> {
    let reject = |reason: String| rejection(request, caller, &reason);
    let name = resource_name::attestor(&request.attestor)?;
    let row = state.attestor(&name).ok_or_else(|| reject("the attestor does not exist".to_owned()))?;
    let cluster = state.cluster().ok_or_else(|| reject("the cluster is not initialized".to_owned()))?;
    let spki = caller.spki.ok_or_else(|| reject("the applicant presented no client certificate".to_owned()))?;
    let applicant = AgentCandidate { cluster: cluster.id, spki };
    let evidence = match (&request.x509_pop, &request.aws_instance) {
        (Some(proof), _) => Evidence::Machine { chain: &proof.chain, signature: &proof.signature },
        (_, Some(instance)) => Evidence::AwsInstance { document: &instance.document, signature: &instance.signature },
        _ if matches!(row.attestor.trust_source, TrustSource::Kubernetes(_)) => Evidence::ReviewedToken(&request.token),
        _ => Evidence::Token(&request.token),
    };
    let attested = row.attestor.attest(&evidence, &applicant, now).map_err(reject)?;
    // An attestor may trust the root above a certificate issuer. A namespace must not enroll agents that way,
    // whether with a certificate of a profile, an SVID or a subordinate CA.
    if request.x509_pop.iter().flat_map(|proof| &proof.chain).any(|der| is_issued_here(state, der)) {
        return Err(reject("the certificate is from one of this cluster's certificate issuers".to_owned()));
    }
    Ok(VerifiedApplicant { name, row: row.clone(), applicant, attested })
}

/// Whether one of the cluster's certificate issuers signed a certificate. The inventory has those of deleted issuers,
/// but lacks those that were issued after a restored backup.
fn is_issued_here(state: &State, der: &[u8]) -> bool {
    let mut versions = state.certificate_issuers().flat_map(|(_, issuer)| issuer.versions.values());
    Serial::from_certificate(der).is_some_and(|serial| state.has_certificate(&serial))
        || ca::spki_hash_of_cert(der).is_ok_and(|key| state.authority(&key).is_some())
        || versions.any(|version| version.chain.as_ref().is_some_and(|chain| chain.has_signed(der)))
}

struct VerifiedApplicant {
    name: AttestorName,
    row: rows::Attestor,
    applicant: AgentCandidate,
    attested: AttestedAgent,
}

impl Mutation<CaFeature> for wire::AttestRequest {
    request_fields!();

    /// Rejects invalid evidence early, so that an unauthenticated client cannot cause a log entry.
    fn caller(&self, state: &StateView, proof: &Credentials) -> Result<Caller, Refusal> {
        let caller = join_token_caller(proof)?;
        verify_evidence(state, self, &caller, clock::now(state).wall).map(|_| caller)
    }

    /// Has the Kubernetes API server verify the token, if the attestor trusts it.
    async fn confirm_caller(&self, node: &Node, unsealed: &UnsealedNode, caller: &mut Caller) -> Result<(), Refusal> {
        // Verify again, because the attestor may have changed since `caller` ran.
        let verified = {
            let state = unsealed.state();
            verify_evidence(&state, self, caller, clock::now(&state).wall)?
        };
        let TrustSource::Kubernetes(source) = &verified.row.attestor.trust_source else { return Ok(()) };
        let permit = node.rate_limits.token_reviews.acquire(caller.source);
        permit.map_err(|delay| {
            Refusal::rate_limited("too many attestations are running or have failed: try again", delay)
        })?;
        let review = Box::pin(token_review::review(&node.config.kubernetes, source, &self.token)).await;
        let review = review.map_err(|reason| {
            tracing::warn!(attestor = %verified.name, reason, "cannot review a Kubernetes token");
            Refusal::new(Reason::NodeNotReady, "the node cannot review Kubernetes tokens: see its log for the reason")
        })?;
        source.check_review(&self.token, &review).map_err(|reason| rejection(self, caller, &reason))?;
        node.rate_limits.token_reviews.refund(caller.source);
        Ok(())
    }

    /// Refuses to replace the key of an agent that is still connected, because evidence can be copied.
    async fn check_with_peers(&self, unsealed: &UnsealedNode, caller: &Caller) -> Result<(), Refusal> {
        let state = unsealed.fresh_state().await?;
        let VerifiedApplicant { applicant, attested, .. } =
            verify_evidence(&state, self, caller, clock::now(&state).wall)?;
        let agent = attested.agent;
        let current = state.agent(&agent).filter(|row| row.revoked.is_none() && row.spki != applicant.spki);
        let Some(key) = current.map(|row| row.spki) else { return Ok(()) };
        if !connected_agents::is_connected_anywhere(unsealed, key).await {
            return Ok(());
        }
        tracing::warn!(%agent, source = ?caller.source, "refused to replace a connected agent; its evidence may have been copied");
        let message = format!(
            "agent `{agent}` is connected with another key: stop that agent, or run `chancery agent evict {agent}`, and try again"
        );
        Err(Refusal::new(Reason::AlreadyExists, message))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let now = clock::now(context.state).wall;
        let VerifiedApplicant { name, row, applicant, attested } =
            verify_evidence(context.state, self, context.caller, clock::now(context.state).wall)?;
        Ok(Command::Attestor(AttestorCommand::Admit {
            name,
            revision: row.revision,
            agent: attested.agent,
            values: attested.values.as_map().clone(),
            issued: attested.issued,
            spki: applicant.spki,
            expires: now.after(limits::ENROLLMENT_TTL_MAX),
        }))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Agent, Refusal> {
        match reply {
            Reply::Agent(name) => agent_response(context.state, name),
            _ => Err(Refusal::new(Reason::Internal, "attestation did not enroll an agent")),
        }
    }
}
