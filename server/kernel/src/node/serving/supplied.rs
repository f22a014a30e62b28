//! Loads and reloads the operator-supplied certificates of the API (`[tls]`) and the web port (`[web]`).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::sign::CertifiedKey;

use super::validity;
use crate::common::clock;
use crate::node::Node;

/// How often the files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// A port for which the operator can supply a certificate.
#[derive(Clone, Copy)]
enum Port {
    Api,
    Web,
}

/// Reads the configured certificates at startup. An expired one does not stop the node, which can still serve clients
/// that pin its key.
///
/// # Errors
/// Fails if a file cannot be read or a key does not match its certificate.
pub fn load(node: &Node) -> Result<(), String> {
    for port in [Port::Api, Port::Web] {
        let Some(certified) = port.read(node)? else { continue };
        if let Err(error) = port.check_dates(&certified) {
            tracing::warn!(error, "clients will reject this certificate");
        }
        port.install(node, certified);
    }
    Ok(())
}

/// Reloads the files periodically and on SIGHUP. A certificate that is unusable or not valid now never replaces the
/// current one. Never returns.
pub async fn reload(node: &Node) {
    let mut reloads = node.reload.subscribe();
    loop {
        // The node owns the sender, so the channel stays open.
        let on_sighup = tokio::time::timeout(RELOAD_INTERVAL, reloads.changed()).await.is_ok();
        for port in [Port::Api, Port::Web] {
            match port.reload(node) {
                Ok(true) if on_sighup => tracing::info!(setting = port.setting(), "reloaded a certificate"),
                Ok(_) => {}
                Err(error) => tracing::warn!(error, "keeping the current certificate"),
            }
        }
    }
}

impl Port {
    /// Reloads the port's certificate. Returns false if none is configured.
    fn reload(self, node: &Node) -> Result<bool, String> {
        let Some(certified) = self.read(node)? else { return Ok(false) };
        self.check_dates(&certified)?;
        self.install(node, certified);
        Ok(true)
    }

    fn read(self, node: &Node) -> Result<Option<Arc<CertifiedKey>>, String> {
        let files: Option<&(PathBuf, PathBuf)> = match self {
            Self::Api => node.config.api_certificate.as_ref(),
            Self::Web => node.config.web.certificate.as_ref().filter(|_| node.config.web.listen.is_some()),
        };
        let read = files.map(|(certificate, key)| transport::pki_file::certified_key(certificate, key));
        read.transpose().map_err(|reason| self.error(reason))
    }

    fn check_dates(self, certified: &CertifiedKey) -> Result<(), String> {
        let valid = validity(certified).map_err(|reason| self.error(reason.message))?;
        if valid.contains(&clock::wall()) {
            return Ok(());
        }
        Err(self.error(format!("the certificate is valid only from {} to {}", valid.start, valid.end)))
    }

    fn install(self, node: &Node, certified: Arc<CertifiedKey>) {
        if let Ok(valid) = validity(&certified) {
            node.metrics.health.supplied_certificates.lock().insert(self.setting(), valid.end);
        }
        match self {
            Self::Api => node.certificates.update(|current| current.supplied = Some(certified)),
            Self::Web => node.web_certificate.replace(certified),
        }
    }

    fn error(self, reason: impl std::fmt::Display) -> String {
        format!("cannot use `{}`: {reason}", self.setting())
    }

    const fn setting(self) -> &'static str {
        match self {
            Self::Api => "tls.certificate",
            Self::Web => "web.certificate",
        }
    }
}
