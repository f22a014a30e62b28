//! Writes the counts of failed authentications to the audit log.

use std::time::Duration;

use crate::common::clock::ClockReading;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// How often the counts are written.
const FLUSH_INTERVAL: Duration = Duration::from_secs(60);

/// The step of the node loop that writes the counts.
#[derive(Default)]
pub struct AuthnFailureFlush {
    last_flush: Option<ClockReading>,
}

impl AuthnFailureFlush {
    /// Writes the accumulated authentication failures to the audit log: the first of a known credential at once, and
    /// the others once a minute.
    pub async fn reconcile(&mut self, node: &Node, unsealed: &UnsealedNode) {
        let now = ClockReading::now();
        let since = self.last_flush.get_or_insert(now);
        let events = if now.boot.saturating_sub(since.boot) < FLUSH_INTERVAL {
            node.authn_failures.take_first()
        } else {
            self.last_flush = Some(now);
            node.authn_failures.take(unsealed.now())
        };
        // Write them together, so that they share a sync.
        let writes: Vec<_> = events.into_iter().map(|event| unsealed.record_audit(event)).collect();
        if let Some(refusal) = futures::future::join_all(writes).await.into_iter().find_map(Result::err) {
            tracing::warn!(%refusal, "failed to write authentication failures to the audit log");
        }
    }
}
