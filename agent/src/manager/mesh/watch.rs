//! The background task that keeps the mesh policy current.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;

use super::{MeshHandle, MeshPolicy};
use crate::common::backoff::Backoff;
use crate::common::clock;
use crate::upstream::{MeshUpdate, Upstream, UpstreamError};

/// A stream is opened again if its updates arrive later than this, or than half of `mesh.max_outage`. That also
/// corrects the drift between the clocks of the node and the agent.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// Applies the cluster's updates to `mesh`, and reconnects after every failure. Never returns.
pub(crate) async fn watch_mesh<U: Upstream>(upstream: Arc<U>, mesh: MeshHandle) {
    let mut backoff = Backoff::default();
    let mut sequence = 0;
    loop {
        let result = watch_once(&*upstream, &mesh, &mut sequence, &mut backoff).await;
        mesh.0.is_streaming.store(false, Ordering::Relaxed);
        match result {
            Ok(()) => tracing::info!("the mesh stream has ended; reconnecting"),
            Err(error @ (UpstreamError::Refused(_) | UpstreamError::EnrollmentExpired(_))) => {
                mesh.publish(Err("agent_rejected"));
                tracing::error!(%error, "this agent may not receive policies, so it fails closed; retrying");
            }
            Err(error) => {
                let is_deciding = mesh.current().is_ok();
                tracing::warn!(%error, is_deciding, "the mesh stream failed; retrying");
            }
        }
        backoff.wait().await;
    }
}

/// Follows one stream. `newest` is the highest sequence that any stream has delivered.
pub(super) async fn watch_once<U: Upstream>(
    upstream: &U,
    mesh: &MeshHandle,
    newest: &mut u64,
    backoff: &mut Backoff,
) -> Result<(), UpstreamError> {
    let mut updates = upstream.watch_mesh().await?;
    let opened = clock::uptime();
    let mut current: Option<Arc<MeshPolicy>> = None;
    while let Some(update) = updates.next().await {
        let MeshUpdate { sequence, stream_age, trust_domain, changes, acknowledge } = update?;
        if sequence < *newest {
            return Err(UpstreamError::Unavailable("the node is behind the state that this agent has".to_owned()));
        }
        // Date the update by when it was sent, because it may have waited in a buffer, for example during a suspend.
        let sent = opened.saturating_add(stream_age.to_std()).min(clock::uptime());
        let is_late = clock::uptime().saturating_sub(sent) > DELAY_MAX.min(mesh.0.max_outage / 2);
        let is_first = current.is_none();
        let policy = match current {
            Some(policy) if changes.is_empty() => policy,
            base => {
                let previous = mesh.0.policy.read().clone().ok().map(|(policy, _)| policy);
                let build = move || {
                    let base = base.map_or_else(|| MeshPolicy::new(trust_domain), Arc::unwrap_or_clone);
                    base.updated(changes, previous.as_deref())
                };
                let built = tokio::task::spawn_blocking(build).await;
                Arc::new(built.map_err(|error| UpstreamError::InvalidResponse(error.to_string()))?)
            }
        };
        *newest = sequence;
        mesh.publish(Ok((Arc::clone(&policy), sent)));
        mesh.0.is_streaming.store(true, Ordering::Relaxed);
        mesh.0.is_new_stream.fetch_or(is_first, Ordering::Relaxed);
        if acknowledge {
            mesh.0.to_acknowledge.send_replace(sequence);
        }
        current = Some(policy);
        if is_late {
            return Err(UpstreamError::Unavailable("the node's updates arrive late".to_owned()));
        }
        backoff.reset();
    }
    Ok(())
}
