//! How an agent applies its decisions about traffic to a service.

use serde::{Deserialize, Serialize};

/// The `mesh` setting of a registration entry. Processes that match such an entry are proxies, which may ask the agent
/// about traffic to the entry's SPIFFE ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MeshMode {
    /// Traffic that policy denies is recorded, but allowed.
    Monitor,
    /// Traffic that policy denies is refused.
    Enforce,
    /// Like `Enforce`, but a path may have `%2F` and `;` if policy allows every reading of it.
    #[serde(rename = "enforce-extended-paths")]
    EnforceExtendedPaths,
}

impl MeshMode {
    /// Returns whether traffic that policy denies is refused.
    #[must_use]
    pub const fn enforces(self) -> bool {
        !matches!(self, Self::Monitor)
    }
}

impl std::fmt::Display for MeshMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Monitor => "monitor",
            Self::Enforce => "enforce",
            Self::EnforceExtendedPaths => "enforce-extended-paths",
        })
    }
}
