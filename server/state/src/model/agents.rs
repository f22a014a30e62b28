//! Commands and rows for workload agents.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{AgentName, AttestorName, EarlierDeadline, Moment, Revision, SpkiHash, Time, TokenId};

/// A change to a workload agent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AgentCommand {
    /// Redeems a join token and enrolls an agent.
    RedeemToken {
        /// Token ID.
        token: TokenId,
        /// SHA-256 of the presented secret.
        secret_hash: [u8; 32],
        /// SHA-256 of the agent's public key.
        spki: SpkiHash,
        /// When the enrollment expires.
        expires: Time,
    },
    /// Bans or evicts an agent.
    Revoke {
        /// Agent name.
        name: AgentName,
        /// If true, the agent is banned permanently. Otherwise it is evicted and may rejoin.
        ban: bool,
    },
    /// Records that an agent has pushed a bundle to all its subscribed streams.
    AckBundle {
        /// Agent name.
        agent: AgentName,
        /// Sequence number of the bundle.
        sequence: u64,
        /// Whether the agent has replaced every SVID signed by an authority that this bundle marks as tainted.
        tainted_replaced: bool,
    },
    /// Removes an agent that has been silent for long enough.
    Prune {
        /// Agent name.
        name: AgentName,
    },
}

/// How an agent joined without a join token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The attestor that admitted the agent.
    pub attestor: AttestorName,
    /// Values of the attestor's template variables.
    pub values: BTreeMap<String, String>,
    /// When the evidence was issued, by its issuer's clock, unless it was bound to the agent's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued: Option<Time>,
}

/// A workload agent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Agent {
    /// SHA-256 of the agent's public key.
    pub spki: SpkiHash,
    /// When this key was enrolled.
    pub enrolled: Moment,
    /// When the enrollment expires.
    pub expires: EarlierDeadline,
    /// When the agent was evicted or banned.
    pub revoked: Option<Moment>,
    /// Whether the agent's name is blocked permanently. An agent that was only evicted may rejoin.
    pub banned: bool,
    /// Sequence number of the latest bundle that the agent has pushed to all its subscribed streams.
    pub acknowledged: u64,
    /// Sequence number of the latest bundle for which the agent has replaced all SVIDs from tainted authorities.
    pub tainted_replaced: u64,
    /// When the agent last advanced `acknowledged` or `tainted_replaced`, or when it enrolled.
    pub last_seen: Moment,
    /// How the agent was attested, or `None` if it used a join token.
    pub admission: Option<Admission>,
    /// Index of the log entry that last changed the agent's status. Bundle acknowledgments do not update it.
    pub revision: Revision,
}
