//! The `[tls]` section: an operator-supplied certificate for the API port.

use std::path::PathBuf;

use serde::Deserialize;

use crate::ConfigError;

/// A certificate that the API presents to standard TLS clients instead of the one under the API root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TlsSettings {
    /// The certificate chain, leaf first.
    pub certificate: Option<PathBuf>,
    /// The leaf's private key.
    pub key: Option<PathBuf>,
}

impl TlsSettings {
    /// Returns the paths of the certificate and the key, if they are set.
    pub(crate) fn resolve(self) -> Result<Option<(PathBuf, PathBuf)>, ConfigError> {
        match (self.certificate, self.key) {
            (None, None) => Ok(None),
            (Some(certificate), Some(key)) => Ok(Some((certificate, key))),
            _ => Err(ConfigError::IncompleteTls),
        }
    }
}
