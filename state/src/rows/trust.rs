//! Rows for SVID revocations and federated trust domains.

use serde::{Deserialize, Serialize};
use types::{Principal, Revision, Time};

/// A quarantine or revocation. The table key identifies the affected SVIDs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SvidRevocation {
    /// SVIDs issued up to this sequence number are revoked. `None` for a quarantine, which covers all SVIDs and blocks
    /// issuance.
    pub max_sequence: Option<u64>,
    /// Cluster time at which the row took effect.
    pub since: Time,
    /// When all affected SVIDs will have expired. `None` for a quarantine, which lasts until it is released.
    pub expires: Option<Time>,
    /// The principal that made the change.
    pub actor: Principal,
    /// Whether `actor` was an admin at the time. Only an admin can release such a quarantine.
    pub by_admin: bool,
    /// Human-readable reason. May be empty.
    pub reason: String,
    /// The entry that last changed this row.
    pub revision: Revision,
}

impl SvidRevocation {
    /// Whether all affected SVIDs have expired, so that the row can be removed.
    #[must_use]
    pub fn is_expired(&self, now: Time) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

/// A federated trust domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Federation {
    /// Endpoint to fetch the bundle from, or `None` if the bundle is set manually.
    pub endpoint: Option<ca::Endpoint>,
    /// The SPIFFE bundle document. Empty until there is one.
    pub document: String,
    /// Cluster time at which the bundle last changed.
    pub changed: Time,
    /// The entry that last set the relationship. Fetched bundles do not count.
    pub revision: Revision,
    /// Why the last fetch from the endpoint failed, if it did.
    pub fetch_error: Option<String>,
}
