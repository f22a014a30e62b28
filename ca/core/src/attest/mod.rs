//! Node attestation: lets an agent enroll without a join token by presenting an OIDC token, a Kubernetes service
//! account token, a machine certificate or an AWS instance identity document.
//!
//! Each kind of evidence has its own module, which implements [`EvidenceVerifier`].

mod aws;
mod kubernetes;
mod token;
mod x509;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{AgentName, ClusterId, Millis, NamespaceName, Reason, Refusal, SpkiHash, Time};

pub use aws::AwsSigners;
pub use kubernetes::KubernetesTokens;
pub use token::{TokenIssuer, claim_values, find_claim, is_email_verified};
pub use x509::{MachineRoots, proof_bytes};

use crate::limits::{
    ATTESTOR_CONDITIONS_MAX, ATTESTOR_TRUST_BYTES_MAX, EVIDENCE_AGE_MAX, JWT_LEEWAY, SPIFFE_ID_BYTES_MAX,
};
use crate::{Template, TemplateValues};

/// Verified attributes of a candidate (an agent that wants to enroll), by name. An attribute can have several values.
type Attributes = BTreeMap<String, BTreeSet<String>>;

/// Verifies one kind of evidence.
trait EvidenceVerifier {
    /// Verifies the evidence and returns the candidate's attributes.
    ///
    /// # Errors
    /// Returns the reason for the rejection. It is meant for the node's log only, because the candidate is
    /// unauthenticated.
    fn verify(&self, evidence: &Evidence<'_>, candidate: &AgentCandidate, now: Time) -> Result<Attributes, String>;

    /// Returns when verified evidence was issued, or `None` if it is bound to the candidate's key. All other evidence
    /// can be replayed, so its age is limited.
    ///
    /// # Errors
    /// Fails if the evidence does not say. By default, that is the `iat` claim of a token.
    fn issue_time(&self, attributes: &Attributes) -> Result<Option<Time>, String> {
        let claim = attributes.get("iat").and_then(|values| values.first()?.parse().ok());
        let issued = crate::jwt::parse_numeric_date(claim.as_ref()).ok_or("the token has no `iat` claim")?;
        Ok(Some(issued))
    }

    /// Validates the verifier's configuration.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if no evidence could ever be accepted.
    fn check(&self) -> Result<(), Refusal>;
}

/// An agent that is requesting enrollment.
#[derive(Clone, Copy, Debug)]
pub struct AgentCandidate {
    /// The cluster that the agent wants to join.
    pub cluster: ClusterId,
    /// Hash of the key with which the agent will authenticate.
    pub spki: SpkiHash,
}

/// The evidence that a candidate presents.
#[derive(Clone, Copy, Debug)]
pub enum Evidence<'a> {
    /// A token from an identity provider, in JWS compact serialization.
    Token(&'a str),
    /// A Kubernetes service account token. Its signature is not checked: the result of the attestation is valid only
    /// if [`KubernetesTokens::check_review`] accepts the token too.
    ReviewedToken(&'a str),
    /// A machine certificate with proof of possession of its key.
    Machine {
        /// The certificate chain in DER, leaf first.
        chain: &'a [Vec<u8>],
        /// A signature over [`proof_bytes`] by the leaf's key.
        signature: &'a [u8],
    },
    /// The identity document of an Amazon EC2 instance. It changes only when the instance is started again.
    AwsInstance {
        /// The document in JSON, as the metadata service returns it.
        document: &'a [u8],
        /// AWS's RSA-2048 signature: PKCS#7 in BER.
        signature: &'a [u8],
    },
}

/// The source of evidence that an attestor trusts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TrustSource {
    /// An OpenID Connect issuer, such as Kubernetes, a CI system or a cloud provider.
    Issuer(TokenIssuer),
    /// The root CAs that issue machine certificates.
    Roots(MachineRoots),
    /// A Kubernetes API server, which reviews service account tokens.
    Kubernetes(KubernetesTokens),
    /// AWS, which signs the identity documents of EC2 instances.
    Aws(AwsSigners),
}

/// A rule that defines which unauthenticated clients may enroll as agents.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attestor {
    /// The issuer or roots that the evidence must come from.
    pub trust_source: TrustSource,
    /// The conditions for enrollment. An agent must meet all of them. Examples:
    /// `sub=system:serviceaccount:chancery:agent`, `kubernetes.io/node/uid={node}`.
    pub conditions: Vec<String>,
    /// Template for the agent's name, with at most one variable, such as `k8s-{node}`.
    pub agent: Template,
    /// The namespaces whose identities the agent may serve.
    pub allowed_namespaces: BTreeSet<NamespaceName>,
}

/// The result of a successful attestation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttestedAgent {
    /// The name assigned to the agent.
    pub agent: AgentName,
    /// The values bound to the variables in the conditions. Registration entries can select on them, as in
    /// `node:zone:eu-1`.
    pub values: TemplateValues,
    /// When the evidence was issued, if any holder of a copy could present it with another key.
    pub issued: Option<Time>,
}

impl Attestor {
    /// Validates the attestor. In particular, it must have a condition that restricts who may enroll.
    ///
    /// # Errors
    /// Returns `InvalidArgument` or `LimitExceeded` with a description of the problem.
    pub fn check(&self) -> Result<(), Refusal> {
        let invalid = |message: String| Err(Refusal::invalid(message));
        if self.conditions.len() > ATTESTOR_CONDITIONS_MAX {
            let message = format!("an attestor can have at most {ATTESTOR_CONDITIONS_MAX} conditions");
            return Err(Refusal::new(Reason::LimitExceeded, message));
        }
        if self.conditions.is_empty() {
            return invalid(
                "an attestor needs at least one condition, or anyone known to the issuer could enroll".to_owned(),
            );
        }
        let is_account = |condition: &String| condition.starts_with("accountId=") && !condition.contains('{');
        if matches!(self.trust_source, TrustSource::Aws(_)) && !self.conditions.iter().any(is_account) {
            return invalid(
                "add the condition `accountId=ID`, or the instances of any AWS account could enroll".to_owned(),
            );
        }
        let mut bound_variables = BTreeSet::new();
        for condition in &self.conditions {
            let (_, text) = parse_condition(condition)?;
            bound_variables.extend(text.variables().into_iter().map(str::to_owned));
        }
        if let Some(unknown) = self.agent.variables().into_iter().find(|variable| !bound_variables.contains(*variable))
        {
            return invalid(format!("variable `{{{unknown}}}` is used in the agent name but not in any condition"));
        }
        if self.agent.variables().len() > 1 {
            return invalid(
                "the agent name can have only one variable, or different machines could get the same name".to_owned(),
            );
        }
        AgentName::parse(&self.agent.fill_all_with("a")).map_err(|error| Refusal::invalid(error.to_string()))?;
        self.verifier().check()
    }

    /// Verifies the evidence, checks the conditions and derives the agent's name.
    ///
    /// # Errors
    /// Returns the reason for the rejection. It is meant for the log and must not be sent to the candidate.
    pub fn attest(
        &self,
        evidence: &Evidence<'_>,
        candidate: &AgentCandidate,
        now: Time,
    ) -> Result<AttestedAgent, String> {
        let attributes = self.verifier().verify(evidence, candidate, now)?;
        let issued = self.verifier().issue_time(&attributes)?;
        let max_age = self.max_evidence_age();
        if let Some(issued) = issued.filter(|issued| now.since(*issued) > max_age || now.after(JWT_LEEWAY) < *issued) {
            return Err(format!("the evidence was issued at {issued}, which is not within the last {max_age}"));
        }
        let mut values = TemplateValues::default();
        for condition in &self.conditions {
            let (name, text) = parse_condition(condition).map_err(|refusal| refusal.message)?;
            // DNS names and hexadecimal digits are case-insensitive, and these attributes are lowercase.
            let ignores_case =
                matches!((&self.trust_source, name), (TrustSource::Roots(_), "dns" | "serial" | "sha256"));
            let text = if ignores_case { text.into_lowercase() } else { text };
            let is_met = attributes
                .get(name)
                .is_some_and(|actual_values| actual_values.iter().any(|value| text.matches(value, &mut values)));
            if !is_met {
                return Err(format!("condition `{condition}` is not met"));
            }
        }
        let name = self.agent.fill(&values).map_err(|refusal| refusal.message)?;
        let agent = AgentName::parse(&name).map_err(|error| error.to_string())?;
        Ok(AttestedAgent { agent, values, issued })
    }

    /// Returns for how long after it was issued a token or an instance identity document is accepted.
    #[must_use]
    pub fn max_evidence_age(&self) -> Millis {
        match &self.trust_source {
            TrustSource::Aws(AwsSigners { max_instance_age: Some(age), .. }) => *age,
            _ => EVIDENCE_AGE_MAX,
        }
    }

    fn verifier(&self) -> &dyn EvidenceVerifier {
        match &self.trust_source {
            TrustSource::Issuer(issuer) => issuer,
            TrustSource::Roots(roots) => roots,
            TrustSource::Kubernetes(tokens) => tokens,
            TrustSource::Aws(signers) => signers,
        }
    }
}

/// Parses a `NAME=VALUE` condition, whose value can have at most one variable.
fn parse_condition(condition: &str) -> Result<(&str, Template), Refusal> {
    let excerpt: String = condition.chars().take(80).collect();
    let invalid = |reason: &str| Refusal::invalid(format!("invalid condition `{excerpt}`: {reason}"));
    if condition.len() > SPIFFE_ID_BYTES_MAX {
        return Err(invalid("it is too long"));
    }
    let parts = condition.split_once('=').filter(|(name, text)| !name.is_empty() && !text.is_empty());
    let (name, text) =
        parts.ok_or_else(|| invalid("use NAME=VALUE, as in sub=system:serviceaccount:chancery:agent"))?;
    let text = Template::parse(text)?;
    if text.variables().len() > 1 {
        return Err(invalid("it has more than one variable"));
    }
    Ok((name, text))
}

fn check_size(description: &str, bytes: usize) -> Result<(), Refusal> {
    if bytes <= ATTESTOR_TRUST_BYTES_MAX {
        return Ok(());
    }
    let message = format!("{description} can be at most {ATTESTOR_TRUST_BYTES_MAX} bytes, got {bytes}");
    Err(Refusal::new(Reason::LimitExceeded, message))
}

#[cfg(test)]
mod tests;
