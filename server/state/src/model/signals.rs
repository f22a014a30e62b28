//! Risk levels, device compliance and revoked sessions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
pub use types::Signals;
use types::{IdentityProviderName, Principal, RiskLevel, Time};

/// A change to the signals of principals.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SignalCommand {
    /// Applies a security event whose signature the leader has verified.
    Receive {
        /// The identity provider that signed the event.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The event.
        event: SecurityEvent,
    },
    /// Sets a principal's risk level, overriding the events received so far.
    SetRisk {
        /// An operator, user, workload or agent.
        principal: Principal,
        /// The new level.
        risk: RiskLevel,
    },
    /// Removes rows that have expired.
    Prune,
}

/// The parts of a Security Event Token (RFC 8417) that matter to the state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SecurityEvent {
    /// The token's `jti` claim.
    pub id: String,
    /// The last segment of the event's type, such as `session-revoked`.
    pub kind: String,
    /// When the event happened, according to the identity provider.
    pub time: Time,
    /// The keys of the rows to change, from [`Signals::key`] and its variants.
    pub subjects: BTreeSet<Principal>,
    /// What the event changes. `None` if it is only recorded.
    pub change: Option<SignalChange>,
}

/// The effect of a security event.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SignalChange {
    /// Rejects the credentials from authentications before the event.
    RevokeSessions,
    /// Sets whether the user's device is compliant.
    DeviceCompliant(bool),
    /// Sets the risk level.
    Risk(RiskLevel),
}
