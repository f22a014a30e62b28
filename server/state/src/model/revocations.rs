//! Quarantined and revoked SVIDs.

use serde::{Deserialize, Serialize};
use types::{LaterDeadline, Moment, NamespaceName, Principal, Revision, Time};

/// A change to the quarantined and revoked SVIDs of a namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevocationCommand {
    /// Namespace of the workloads.
    pub namespace: NamespaceName,
    /// The affected SVIDs.
    pub target: ca::RevocationTarget,
    /// The action to take.
    pub action: RevocationAction,
    /// Human-readable reason. May be empty.
    pub reason: String,
    /// Whether the leader found that the actor holds the admin role. The state alone cannot tell if the role comes from
    /// the groups claim of a user's credential.
    pub by_admin: bool,
}

/// An action on a set of SVIDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RevocationAction {
    /// Reject all of the SVIDs and issue no new ones until they are released.
    Quarantine,
    /// Resume issuance. SVIDs issued before the release stay revoked.
    ReleaseQuarantine,
    /// Revoke the SVIDs issued so far, and all stored credentials of the identity.
    Revoke,
}

/// A quarantine or revocation. The table key identifies the affected SVIDs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SvidRevocation {
    /// SVIDs issued up to this sequence number are revoked. `None` for a quarantine, which covers all SVIDs and blocks
    /// issuance.
    pub max_sequence: Option<u64>,
    /// When the row took effect.
    pub since: Time,
    /// When all affected SVIDs will have expired. `None` for a quarantine, which lasts until it is released.
    pub expires: Option<LaterDeadline>,
    /// The principal that quarantined or revoked. A release keeps it.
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
    pub fn is_expired(&self, now: Moment) -> bool {
        self.expires.is_some_and(|expires| expires.has_passed(now))
    }
}
