//! External authorities: the roots and JWT keys of another issuer in the cluster's own trust domain.

use serde::{Deserialize, Serialize};
use types::{Moment, Principal, Revision, Time};

use crate::limits::EXTERNAL_SYNC_TIMEOUT;

/// A change to the external authorities.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ExternalAuthoritiesCommand {
    /// Creates or changes them.
    Set {
        /// Where they come from, or `None` to keep that.
        source: Option<ExternalSource>,
        /// Whether their SVIDs can call the API, or `None` to keep that. At first they cannot.
        allows_api: Option<bool>,
    },
    /// Replaces the authorities, on behalf of the principal that synchronizes them.
    Sync {
        /// The other issuer's SPIFFE bundle document.
        document: String,
        /// The sequence number of our latest bundle whose authorities the other issuer has given to its workloads.
        acknowledged_sequence: u64,
    },
    /// Removes all of them, and ends the sync.
    Delete,
}

/// Where the external authorities come from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ExternalSource {
    /// This SPIFFE bundle document.
    Document(String),
    /// The reports that the actor will send.
    Sync,
}

/// The external authorities and their settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExternalAuthorities {
    /// The authorities as a SPIFFE bundle document. Empty until a sync first reports them.
    pub document: String,
    /// Whether their SVIDs can call the API.
    pub allows_api: bool,
    /// The sync that keeps both issuers' bundles in step, if there is one.
    pub sync: Option<ExternalSync>,
    /// When the document last changed.
    pub changed: Time,
    /// The entry that last set them. A report of the sync does not change it.
    pub revision: Revision,
}

/// The progress of a sync.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExternalSync {
    /// The only principal that can report.
    pub principal: Principal,
    /// The highest `acknowledged_sequence` that was reported.
    pub acknowledged_sequence: u64,
    /// When the last report arrived, or else when the sync was set up.
    pub reported: Moment,
}

impl ExternalSync {
    /// Returns whether the next report is overdue.
    #[must_use]
    pub fn is_stopped(&self, now: Moment) -> bool {
        now.running.since(self.reported.running) > EXTERNAL_SYNC_TIMEOUT
    }
}
