//! Federated trust domains.

use serde::{Deserialize, Serialize};
use types::{Revision, Time, TrustDomain};

/// A change to a federated trust domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FederationCommand {
    /// Creates or updates the federation relationship.
    Set {
        /// The foreign trust domain.
        trust_domain: TrustDomain,
        /// Endpoint to fetch the bundle from, or `None` if the bundle is set manually.
        endpoint: Option<ca::Endpoint>,
        /// A SPIFFE bundle document, or `None` to keep the stored one.
        document: Option<String>,
    },
    /// Deletes the relationship, so that the trust domain's workloads are no longer trusted.
    Delete {
        /// The foreign trust domain.
        trust_domain: TrustDomain,
    },
    /// Stores a newer bundle fetched from the endpoint.
    UpdateBundle {
        /// The foreign trust domain.
        trust_domain: TrustDomain,
        /// The relationship's revision when the fetch started.
        revision: Revision,
        /// The fetched SPIFFE bundle document.
        document: String,
    },
    /// Records that fetching the bundle failed, or works again.
    SetFetchError {
        /// The trust domain.
        trust_domain: TrustDomain,
        /// Its revision when the fetch started.
        revision: Revision,
        /// Why the fetch failed, or `None` if it succeeded.
        error: Option<String>,
    },
}

/// A federated trust domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Federation {
    /// Endpoint to fetch the bundle from, or `None` if the bundle is set manually.
    pub endpoint: Option<ca::Endpoint>,
    /// The SPIFFE bundle document. Empty until there is one.
    pub document: String,
    /// When the bundle last changed.
    pub changed: Time,
    /// Index of the log entry that last set the relationship. Storing a fetched bundle does not update it.
    pub revision: Revision,
    /// Why the last fetch from the endpoint failed, if it did.
    pub fetch_error: Option<String>,
}
