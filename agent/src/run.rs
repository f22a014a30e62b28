//! The whole agent: enrolled, linked to its cluster, serving.

use std::future::Future;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::config::{Config, Offer};
use crate::enrol::enrol;
use crate::error::AgentError;
use crate::link::Link;
use crate::serve::serve;

/// Runs the agent until `shutdown` resolves. The first start enrols it with its join token; later ones need none.
///
/// # Errors
/// When it cannot be enrolled, its folder or socket cannot be used, or a part breaks. An unreachable cluster is no
/// error for an agent that was enrolled before: it serves what it knew last, for as long as that holds.
pub async fn run(config: Config, shutdown: impl Future<Output = ()> + Send) -> Result<(), AgentError> {
    boxed(config, Box::pin(shutdown)).await
}

/// Pointers in and out, so that the whole agent is compiled once, here, and not where it is awaited.
fn boxed<'a>(config: Config, shutdown: BoxFuture<'a, ()>) -> BoxFuture<'a, Result<(), AgentError>> {
    Box::pin(run_here(config, shutdown))
}

async fn run_here(mut config: Config, mut shutdown: BoxFuture<'_, ()>) -> Result<(), AgentError> {
    // Before enrollment, so that an unsuitable host does not use up the join token.
    daemon::raise_open_files_limit(types::limits::AGENT_OPEN_FILES_MIN)?;
    let join_token = config.join_token.take();
    let enrolled = tokio::select! {
        enrolled = enrol(&config, join_token) => enrolled?,
        () = &mut shutdown => return Ok(()),
    };
    tracing::info!(agent = enrolled.name(), "enrolled");
    let offer = Offer {
        socket_path: config.socket_path,
        deliveries: config.deliveries,
        kubelet: config.kubelet,
        cache: Some(Arc::clone(enrolled.cache())),
    };
    serve(Link::new(enrolled), offer, shutdown).await
}
