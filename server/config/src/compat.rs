//! The `[vault]`, `[aws]` and `[kmip]` settings: the listeners of the compatible APIs.

use std::net::SocketAddr;

use serde::Deserialize;

/// The settings of a compatible API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CompatSettings {
    /// An address that serves the API over TLS, with the certificates of the API port. Disabled if unset.
    pub listen: Option<SocketAddr>,
}
