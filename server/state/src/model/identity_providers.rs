//! Identity providers of JWTs.

use access::provider::ProviderConfig;
use serde::{Deserialize, Serialize};
use types::{IdentityProviderName, Revision, Time};

/// A change to an identity provider.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IdentityProviderCommand {
    /// Creates or replaces a provider, and revokes the logins and tokens that the new configuration would not allow.
    Set {
        /// Provider name.
        name: IdentityProviderName,
        /// The provider's configuration.
        #[serde(rename = "issuer")]
        provider: Box<ProviderConfig>,
    },
    /// Deletes a provider and everything that belongs to it or its users.
    Delete {
        /// Provider name.
        name: IdentityProviderName,
    },
    /// Stores newly fetched keys.
    UpdateKeys {
        /// Provider name.
        name: IdentityProviderName,
        /// The provider's [`Provider::set_revision`] when the fetch started.
        revision: Revision,
        /// A JWK set, JSON.
        keys: String,
    },
    /// Records that fetching the keys failed, or works again.
    SetFetchError {
        /// Provider name.
        name: IdentityProviderName,
        /// The provider's [`Provider::set_revision`] when the fetch started.
        revision: Revision,
        /// Why the fetch failed, or `None` if it succeeded.
        error: Option<String>,
    },
}

/// An identity provider.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdentityProvider {
    /// The configuration and the current keys.
    #[serde(rename = "issuer")]
    pub config: ProviderConfig,
    /// The entry that last changed the configuration or the keys.
    pub revision: Revision,
    /// The entry that last set the configuration.
    pub set_revision: Revision,
    /// When the configuration was last set.
    pub updated: Time,
    /// Why the last fetch of the keys failed, if it did.
    pub fetch_error: Option<String>,
}
