//! Loads and reloads the operator-supplied API certificate (`[tls]`).

use std::time::Duration;

use super::expiry;
use crate::node::Node;
use crate::web;

/// How often the files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// Reads the configured certificate and key, if any, and presents them from now on.
///
/// # Errors
/// If a file cannot be read or the key does not match. The previous certificate stays in use.
pub(crate) fn load(node: &Node) -> Result<(), String> {
    let Some((certificate, key)) = &node.config.api_certificate else { return Ok(()) };
    let certified = web::read(certificate, key).map_err(|why| format!("cannot use `[tls]`: {why}"))?;
    let not_after = expiry(&certified).map_err(|why| format!("cannot use `{}`: {why}", certificate.display()))?;
    node.certificates.update(|current| current.supplied = Some((certified, not_after)));
    Ok(())
}

/// Reloads the files periodically and on SIGHUP. Never returns.
pub(crate) async fn reload(node: &Node) {
    let mut reloads = node.reload.subscribe();
    loop {
        // The node owns the sender, so the channel stays open.
        let _ = tokio::time::timeout(RELOAD_INTERVAL, reloads.changed()).await;
        if let Err(error) = load(node) {
            tracing::warn!(error, "the API keeps its previous certificate");
        }
    }
}
