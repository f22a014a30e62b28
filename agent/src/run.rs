//! The agent's entry point: enrolls, connects to the cluster and serves workloads.

use std::future::Future;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::config::{Config, ServeConfig};
use crate::enroll::enroll;
use crate::error::AgentError;
use crate::grpc_upstream::GrpcUpstream;
use crate::serve::serve;

/// Runs the agent until `shutdown` resolves. The first start enrolls the agent; later starts need no join token.
///
/// # Errors
/// Fails if enrollment fails, the data directory or socket is unusable, or a background task fails. For an enrolled
/// agent an unreachable cluster is not an error: it serves its cached SVIDs while they are valid.
pub async fn run(config: Config, shutdown: impl Future<Output = ()> + Send) -> Result<(), AgentError> {
    run_boxed(config, Box::pin(shutdown)).await
}

/// Takes and returns boxed futures, so that the agent is compiled once in this crate and not in each caller.
fn run_boxed<'a>(config: Config, shutdown: BoxFuture<'a, ()>) -> BoxFuture<'a, Result<(), AgentError>> {
    Box::pin(run_inner(config, shutdown))
}

async fn run_inner(mut config: Config, mut shutdown: BoxFuture<'_, ()>) -> Result<(), AgentError> {
    // Before enrollment, so that an unsuitable host does not use up the join token.
    daemon::raise_open_files_limit(types::limits::AGENT_OPEN_FILES_MIN)?;
    let join_token = config.join_token.take();
    let enrollment = tokio::select! {
        enrollment = enroll(&config, join_token) => enrollment?,
        () = &mut shutdown => return Ok(()),
    };
    tracing::info!(agent = enrollment.name(), "enrolled");
    let serve_config = ServeConfig {
        socket_path: config.socket_path,
        deliveries: config.deliveries,
        kubelet: config.kubelet,
        cache: Some(Arc::clone(enrollment.cache())),
    };
    serve(GrpcUpstream::new(enrollment), serve_config, shutdown).await
}
