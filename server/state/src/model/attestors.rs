//! Attestors, which admit agents without a join token.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{AgentName, AttestorName, Revision, SpkiHash, Time};

/// A change to an attestor, or an admission through one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AttestorCommand {
    /// Creates or replaces an attestor.
    Set {
        /// Attestor name.
        name: AttestorName,
        /// The attestor's configuration.
        attestor: Box<ca::Attestor>,
    },
    /// Deletes an attestor, so that no more agents can join through it.
    Delete {
        /// Attestor name.
        name: AttestorName,
    },
    /// Admits an agent that passed attestation.
    Admit {
        /// Attestor name.
        name: AttestorName,
        /// The attestor's revision at the time of attestation.
        revision: Revision,
        /// Name of the admitted agent.
        agent: AgentName,
        /// Values of the attestor's template variables.
        values: BTreeMap<String, String>,
        /// When the evidence was issued, unless it is bound to the agent's key.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        issued: Option<Time>,
        /// SHA-256 of the agent's public key.
        spki: SpkiHash,
        /// When the enrollment expires.
        expires: Time,
    },
    /// Stores newly fetched keys of the attestor's token issuer.
    UpdateKeys {
        /// Attestor name.
        name: AttestorName,
        /// The attestor's revision when the fetch started.
        revision: Revision,
        /// A JWK set, JSON.
        keys: String,
    },
    /// Records that fetching the issuer's keys failed, or works again.
    SetFetchError {
        /// The attestor.
        name: AttestorName,
        /// Its revision when the fetch started.
        revision: Revision,
        /// Why the fetch failed, or `None` if it succeeded.
        error: Option<String>,
    },
}

/// An attestor, which admits agents without a join token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attestor {
    /// The configuration: which evidence is trusted, and how it maps to agent names.
    pub attestor: ca::Attestor,
    /// When the attestor was last set.
    pub updated: Time,
    /// The entry that last set the attestor.
    pub revision: Revision,
    /// Why the last fetch of the issuer's keys failed, if it did.
    pub fetch_error: Option<String>,
}
