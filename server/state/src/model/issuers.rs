//! Trusted issuers of JWTs.

use ca::issuer::TrustedIssuer;
use serde::{Deserialize, Serialize};
use types::{IssuerName, Revision, Time};

/// A change to a trusted issuer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IssuerCommand {
    /// Creates or replaces an issuer, and revokes the logins and tokens that the new configuration would not allow.
    Set {
        /// Issuer name.
        name: IssuerName,
        /// The issuer's configuration.
        issuer: Box<TrustedIssuer>,
    },
    /// Deletes an issuer and everything that belongs to it or its users.
    Delete {
        /// Issuer name.
        name: IssuerName,
    },
    /// Stores newly fetched keys.
    UpdateKeys {
        /// Issuer name.
        name: IssuerName,
        /// The issuer's [`Issuer::set_revision`] when the fetch started.
        revision: Revision,
        /// A JWK set, JSON.
        keys: String,
    },
    /// Records that fetching the keys failed, or works again.
    SetFetchError {
        /// Issuer name.
        name: IssuerName,
        /// The issuer's [`Issuer::set_revision`] when the fetch started.
        revision: Revision,
        /// Why the fetch failed, or `None` if it succeeded.
        error: Option<String>,
    },
}

/// A trusted issuer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Issuer {
    /// The configuration and the current keys.
    pub issuer: TrustedIssuer,
    /// The entry that last changed the configuration or the keys.
    pub revision: Revision,
    /// The entry that last set the configuration.
    pub set_revision: Revision,
    /// When the configuration was last set.
    pub updated: Time,
    /// Why the last fetch of the keys failed, if it did.
    pub fetch_error: Option<String>,
}
