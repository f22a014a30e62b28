//! Who may become an agent without a join token: whoever shows something that a platform vouches for, a token of its identity provider or a
//! certificate of the machine. What there is to be shown, by kind, is one module for each ([`Attest`]).

mod token;
mod x509;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::limits::{ATTESTOR_CONDITIONS_MAX, ATTESTOR_TRUST_BYTES_MAX, SPIFFE_ID_BYTES_MAX};
use types::{AgentName, ClusterId, NamespaceName, Reason, Refusal, SpkiHash, Time};

pub use token::TokenIssuer;
pub use x509::{MachineRoots, proof_bytes};

use crate::{Template, Values};

/// What is known of an applicant, by name; some have several values.
type Facts = BTreeMap<String, BTreeSet<String>>;

/// One way to tell who an applicant is.
trait Attest {
    /// What the evidence says of an applicant, once it is believed.
    ///
    /// # Errors
    /// Why it is not. That is for the log of the node: an applicant is nobody yet.
    fn facts(&self, evidence: &Evidence<'_>, applicant: &Applicant, now: Time) -> Result<Facts, String>;

    /// Whether it can ever believe anybody.
    ///
    /// # Errors
    /// `InvalidArgument` when not.
    fn check(&self) -> Result<(), Refusal>;
}

/// Whoever wants to join.
#[derive(Clone, Copy, Debug)]
pub struct Applicant {
    /// The cluster that it wants to join.
    pub cluster: ClusterId,
    /// The key by which it will be known.
    pub spki: SpkiHash,
}

/// What an applicant shows.
#[derive(Clone, Copy, Debug)]
pub enum Evidence<'a> {
    /// A token of an identity provider, JWS compact serialization.
    Token(&'a str),
    /// A certificate of the machine, and the proof that it has the key.
    Machine {
        /// DER, leaf first.
        chain: &'a [Vec<u8>],
        /// By the leaf's key over [`proof_bytes`].
        signature: &'a [u8],
    },
}

/// Whom an attestor believes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Trusted {
    /// An OpenID Connect issuer: Kubernetes, a CI system, a cloud.
    Issuer(TokenIssuer),
    /// Whoever has issued certificates to machines.
    Roots(MachineRoots),
}

/// What lets strangers become agents, and which.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attestor {
    /// Whom it believes.
    pub trusted: Trusted,
    /// What must be true of an applicant, all of it: `sub=system:serviceaccount:chancery:agent`, `kubernetes.io/node/uid={node}`.
    pub conditions: Vec<String>,
    /// The name that it gets: `k8s-{node}`, with one variable at most.
    pub agent: Template,
    /// The namespaces whose identities it may deliver.
    pub delivers: BTreeSet<NamespaceName>,
}

/// An applicant that is somebody.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attested {
    /// The agent that it is.
    pub agent: AgentName,
    /// What the variables of the conditions stand for: entries can ask for it (`node:zone:eu-1`).
    pub values: Values,
}

impl Attestor {
    /// Whether it says who may join, and not just anybody.
    ///
    /// # Errors
    /// `InvalidArgument` or `LimitExceeded`, saying what is wrong.
    pub fn check(&self) -> Result<(), Refusal> {
        let invalid = |message: String| Err(Refusal::new(Reason::InvalidArgument, message));
        if self.conditions.len() > ATTESTOR_CONDITIONS_MAX {
            let message = format!("an attestor has at most {ATTESTOR_CONDITIONS_MAX} conditions");
            return Err(Refusal::new(Reason::LimitExceeded, message));
        }
        if self.conditions.is_empty() {
            return invalid("without a condition everybody whom the issuer knows could join: say who may".to_owned());
        }
        let mut known = BTreeSet::new();
        for condition in &self.conditions {
            let (_, text) = parse(condition)?;
            known.extend(text.variables().into_iter().map(str::to_owned));
        }
        if let Some(unknown) = self.agent.variables().into_iter().find(|variable| !known.contains(*variable)) {
            return invalid(format!("`{{{unknown}}}` stands in the agent's name, and in no condition"));
        }
        if self.agent.variables().len() > 1 {
            return invalid(
                "two variables in the agent's name would give different machines one name: use one".to_owned(),
            );
        }
        AgentName::parse(&self.agent.example("a"))
            .map_err(|error| Refusal::new(Reason::InvalidArgument, error.to_string()))?;
        self.attest_by().check()
    }

    /// Who an applicant is.
    ///
    /// # Errors
    /// Why it is nobody: for the log, not for the applicant.
    pub fn attest(&self, evidence: &Evidence<'_>, applicant: &Applicant, now: Time) -> Result<Attested, String> {
        let facts = self.attest_by().facts(evidence, applicant, now)?;
        let mut values = Values::default();
        for condition in &self.conditions {
            let (name, text) = parse(condition).map_err(|refusal| refusal.message)?;
            // DNS names and hexadecimal digits are case-insensitive, and these facts are lowercase.
            let ignores_case = matches!((&self.trusted, name), (Trusted::Roots(_), "dns" | "serial" | "sha256"));
            let text = if ignores_case { text.into_lowercase() } else { text };
            let holds = facts.get(name).is_some_and(|held| held.iter().any(|one| text.matches(one, &mut values)));
            if !holds {
                return Err(format!("`{condition}` is not true of it"));
            }
        }
        let name = self.agent.fill(&values).map_err(|refusal| refusal.message)?;
        let agent = AgentName::parse(&name).map_err(|error| error.to_string())?;
        Ok(Attested { agent, values })
    }

    fn attest_by(&self) -> &dyn Attest {
        match &self.trusted {
            Trusted::Issuer(issuer) => issuer,
            Trusted::Roots(roots) => roots,
        }
    }
}

/// `NAME=TEXT`, with one variable in the text at most.
fn parse(condition: &str) -> Result<(&str, Template), Refusal> {
    let shown: String = condition.chars().take(80).collect();
    let wrong = |why: &str| Refusal::new(Reason::InvalidArgument, format!("`{shown}` is no condition: {why}"));
    if condition.len() > SPIFFE_ID_BYTES_MAX {
        return Err(wrong("it is too long"));
    }
    let parts = condition.split_once('=').filter(|(name, text)| !name.is_empty() && !text.is_empty());
    let (name, text) = parts.ok_or_else(|| wrong("use NAME=VALUE, as in sub=system:serviceaccount:chancery:agent"))?;
    let text = Template::parse(text)?;
    if text.variables().len() > 1 {
        return Err(wrong("it has more than one variable"));
    }
    Ok((name, text))
}

fn check_size(what: &str, bytes: usize) -> Result<(), Refusal> {
    if bytes <= ATTESTOR_TRUST_BYTES_MAX {
        return Ok(());
    }
    let message = format!("{what} may have {ATTESTOR_TRUST_BYTES_MAX} bytes, these have {bytes}");
    Err(Refusal::new(Reason::LimitExceeded, message))
}

#[cfg(test)]
mod tests;
