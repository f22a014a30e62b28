//! The `[vault]` settings: the listener of the Vault-compatible API.

use std::net::SocketAddr;

use serde::Deserialize;

/// The settings of the Vault-compatible API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct VaultSettings {
    /// An address that serves the API over TLS, with the certificates of the API port. Disabled if unset.
    pub listen: Option<SocketAddr>,
}
