//! Rows for workload agents and attestors.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{AttestorName, Revision, SpkiHash, Time};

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

/// How an agent joined without a join token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The attestor that admitted the agent.
    pub attestor: AttestorName,
    /// Values of the attestor's template variables.
    pub values: BTreeMap<String, String>,
}

/// A workload agent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Agent {
    /// SHA-256 of the agent's public key.
    pub spki: SpkiHash,
    /// When this key was enrolled.
    pub enrolled: Time,
    /// Cluster time at which the enrollment expires.
    pub expires: Time,
    /// When the agent was evicted or banned.
    pub revoked: Option<Time>,
    /// Whether the agent's name is blocked permanently. An agent that was only evicted may rejoin.
    pub banned: bool,
    /// Sequence number of the latest bundle that the agent has pushed to all its subscribed streams.
    pub acknowledged: u64,
    /// Sequence number of the latest bundle for which the agent has replaced all SVIDs from tainted authorities.
    pub tainted_replaced: u64,
    /// When the agent last advanced either sequence number, or enrolled.
    pub last_seen: Time,
    /// How the agent was attested, or `None` if it used a join token.
    pub admission: Option<Admission>,
    /// The entry that last changed the agent's status. Acknowledgments do not count.
    pub revision: Revision,
}
