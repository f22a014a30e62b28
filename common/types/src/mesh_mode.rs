//! How an agent applies its decisions about traffic to a service.

use serde::{Deserialize, Serialize};

use crate::named_enum;

named_enum! {
    /// The `mesh` setting of a registration entry. Processes that match such an entry are proxies, which may ask the
    /// agent about traffic to the entry's SPIFFE ID.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum MeshMode {
        /// Traffic that policy denies is recorded, but allowed.
        Monitor = "monitor",
        /// Traffic that policy denies is refused.
        Enforce = "enforce",
        /// Like `Enforce`, but a path may have `%2F` and `;` if policy allows every reading of it.
        #[serde(rename = "enforce-extended-paths")]
        EnforceExtendedPaths = "enforce-extended-paths",
    }
}

impl MeshMode {
    /// Returns whether traffic that policy denies is refused.
    #[must_use]
    pub const fn enforces(self) -> bool {
        !matches!(self, Self::Monitor)
    }
}
