//! Automated responses to findings.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::credential::CredentialType;
use types::detection::{EvidenceSource, ResponseStep};
use types::{AgentName, LaterDeadline, Moment, NamespaceName, Principal, Revision, Time};

use super::FindingId;

/// A change to the response to a finding. A finding has at most one response, so repeating a command has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResponseCommand {
    /// Starts the response that the finding's evidence justifies, or widens it after new evidence.
    Start(FindingId),
    /// Records that every connected node and agent enforces the response.
    Confirm(FindingId),
    /// Ends a response that has reached its expiry time.
    Expire(FindingId),
    /// Ends a response early, or lifts a revocation that has outlasted it.
    Undo {
        /// The finding.
        id: FindingId,
        /// An explanation. May be empty.
        reason: String,
    },
}

/// The response to one finding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Response {
    /// The identity that it applies to.
    pub subject: Principal,
    /// The steps.
    pub steps: BTreeSet<ResponseStep>,
    /// If set, only these agents isolate the subject, because the evidence comes from them alone.
    pub agents: Option<BTreeSet<AgentName>>,
    /// Whether it is in effect.
    pub state: ResponseState,
    /// When it started.
    pub created: Moment,
    /// When it expires.
    pub expires: LaterDeadline,
    /// When every connected node and agent first enforced it.
    pub effective: Option<Time>,
    /// The entry that last changed its steps, agents or state.
    pub revision: Revision,
    /// Where the subject is also isolated, but only from one namespace's services at one agent, because the evidence
    /// comes from that namespace's proxies. Empty unless `agents` is set.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub proxies: BTreeSet<(AgentName, NamespaceName)>,
    /// The credential that the step `revoke` applies to, as audit records name it. Empty without that step.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub credential: String,
}

/// Whether a response is in effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResponseState {
    /// It is enforced.
    Active,
    /// A safeguard prevented it.
    Skipped {
        /// The safeguard, as a sentence.
        reason: String,
    },
    /// It reached its expiry time.
    Expired {
        /// When it ended.
        at: Moment,
    },
    /// A person ended it.
    Undone {
        /// When it ended.
        at: Time,
        /// The principal that ended it.
        actor: Principal,
        /// An explanation. May be empty.
        reason: String,
    },
}

impl Response {
    /// Returns whether it is enforced.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state == ResponseState::Active
    }

    /// Returns whether it has a step against the subject itself, and not only against one credential.
    #[must_use]
    pub fn applies_to_identity(&self) -> bool {
        self.steps.iter().any(|step| *step != ResponseStep::Revoke)
    }

    /// Returns whether its credential stays rejected after it has expired, so that the thief cannot continue. An
    /// identity provider's JWT does not, because its holder may have no other.
    #[must_use]
    pub fn has_lasting_revocation(&self) -> bool {
        CredentialType::of(&self.credential).is_some_and(|kind| kind != CredentialType::Jwt)
    }

    /// Returns the credential that nodes reject.
    pub(crate) fn revoked_credential(&self) -> Option<&String> {
        let is_lasting = matches!(self.state, ResponseState::Expired { .. }) && self.has_lasting_revocation();
        Some(&self.credential).filter(|name| !name.is_empty() && (self.is_active() || is_lasting))
    }

    /// Returns `agents` and `proxies` as the sources on whose evidence they isolate the subject.
    pub fn local_sources(&self) -> impl Iterator<Item = EvidenceSource> {
        let agents = self.agents.iter().flatten().cloned().map(EvidenceSource::Agent);
        agents.chain(self.proxies.iter().cloned().map(|(agent, namespace)| EvidenceSource::Proxy(agent, namespace)))
    }
}

impl ResponseState {
    /// Returns the name that the API, audit records and metrics use.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Skipped { .. } => "skipped",
            Self::Expired { .. } => "expired",
            Self::Undone { .. } => "undone",
        }
    }

    /// Returns why the response was skipped or undone. Empty in the other states.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self {
            Self::Skipped { reason } | Self::Undone { reason, .. } => reason,
            Self::Active | Self::Expired { .. } => "",
        }
    }
}
