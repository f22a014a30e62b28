//! The `[pki]` settings: the plain HTTP listener for CRLs and CA certificates.

use std::net::SocketAddr;

use serde::Deserialize;

/// The settings for publishing the files of certificate issuers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PkiSettings {
    /// An address that serves CRLs and OCSP without TLS, as most clients require. Disabled if unset.
    pub listen: Option<SocketAddr>,
}
