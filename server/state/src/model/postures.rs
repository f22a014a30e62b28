//! The posture that agents report. The row is [`types::PostureReport`].

use serde::{Deserialize, Serialize};
use types::{AgentName, Posture};

/// An agent's report about its host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PostureCommand {
    /// Stores a first or changed posture.
    Change {
        /// The reporting agent.
        agent: AgentName,
        /// The new posture.
        posture: Posture,
    },
    /// Records that the stored posture still holds.
    Refresh {
        /// The reporting agent.
        agent: AgentName,
    },
}
