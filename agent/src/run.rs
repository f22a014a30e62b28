//! The agent's entry points: enroll, start the background tasks, and serve the workload socket until shutdown.

use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use daemon::Supervisor;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::attest::ProcessAttestor;
use crate::attest::peer;
use crate::common::rate_limits::RateLimits;
use crate::common::uid_limiter::UidLimiter;
use crate::config::{Config, ServeConfig};
use crate::endpoints::context::WorkloadContext;
use crate::endpoints::ext_authz::Enforcer;
use crate::endpoints::ext_authz::forward_auth::serve_forward_auth;
use crate::endpoints::files::{FileWriter, run_delivery};
use crate::endpoints::health::{Health, report_health, set_health};
use crate::endpoints::metrics::Metrics;
use crate::endpoints::router::router;
use crate::endpoints::socket::{Socket, connection_limiter};
use crate::error::AgentError;
use crate::limits::TOKEN_CALLS_PER_UID_MAX;
use crate::manager::cached_state;
use crate::manager::cluster_sync::{acknowledge_bundles, watch_cluster};
use crate::manager::jwt_cache::JwtSvidCache;
use crate::manager::mesh::{MeshHandle, keep_on_disk, report_remaining, report_traffic, watch_mesh};
use crate::manager::posture::report_posture;
use crate::manager::subscribers::Subscribers;
use crate::manager::svid_manager::SvidManager;
use crate::manager::view::View;
use crate::upstream::Upstream;
use crate::upstream::enroll::enroll;
use crate::upstream::grpc::GrpcUpstream;

/// Time allowed for connections to close after their streams have ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Time allowed for the last writes to the cache.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Capacity of the SVID manager's request queue. Callers wait when it is full.
const SVID_REQUEST_QUEUE_LEN: usize = 1_024;

/// Runs the agent until `shutdown` resolves. The first start enrolls the agent; later starts need no join token.
///
/// # Errors
/// Fails if enrollment fails, the data directory or socket is unusable, or a background task fails. For an enrolled
/// agent an unreachable cluster is not an error: it serves its cached SVIDs while they are valid.
pub async fn run(config: Config, shutdown: impl Future<Output = ()> + Send) -> Result<(), AgentError> {
    run_boxed(config, Box::pin(shutdown)).await
}

/// Serves the Workload API and SDS on a Unix socket, backed by `upstream`, until `shutdown` resolves. The socket
/// accepts calls immediately and returns `Unavailable` until the agent has state from the cluster or the cache.
///
/// # Errors
/// Fails if the kernel cannot identify callers, the socket cannot be bound, a file delivery is misconfigured, or a
/// background task fails.
pub async fn serve<U: Upstream>(
    upstream: U,
    config: ServeConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), AgentError> {
    let ServeConfig {
        socket_path,
        deliveries,
        kubelet,
        docker,
        cache,
        limits,
        mesh: mesh_config,
        posture,
        metrics_listen,
    } = config;
    peer::check_kernel_support().map_err(AgentError::Kernel)?;
    let sockets = 1 + usize::from(mesh_config.forward_auth_socket.is_some());
    let limiter = connection_limiter("workload socket", sockets)?;
    let socket = bind(&socket_path)?;
    let forward_auth_socket = mesh_config.forward_auth_socket.as_deref().map(bind).transpose()?;
    let deliveries = deliveries.into_iter().map(FileWriter::new).collect::<Result<Vec<_>, _>>()?;
    let upstream = Arc::new(upstream);
    let (events_tx, events) = mpsc::channel(1);
    let (svid_requests_tx, svid_requests) = mpsc::channel(SVID_REQUEST_QUEUE_LEN);
    let (view_tx, view) = watch::channel(Arc::new(View::default()));
    let subscribers = Arc::new(Subscribers::default());
    let cancel = CancellationToken::new();
    let (reporter, health) = tonic_health::server::health_reporter();
    set_health(&reporter, Health::default()).await;

    let supervisor = Supervisor::new(cancel.clone());
    let mut tasks = JoinSet::new();
    let cached = cache.as_deref().and_then(cached_state::load);
    let is_connected = Arc::new(AtomicBool::new(false));
    let cluster_watch = watch_cluster(Arc::clone(&upstream), events_tx, cache.clone(), Arc::clone(&is_connected));
    tasks.spawn(supervisor.supervise("cluster watch", cluster_watch));
    let rebalanced = Arc::clone(&upstream);
    tasks.spawn(supervisor.supervise("rebalancing", async move { rebalanced.rebalance().await }));
    let manager = SvidManager::new(Arc::clone(&upstream), events, svid_requests, view_tx, cached);
    tasks.spawn(supervisor.supervise("SVID renewal", manager.run()));
    tasks
        .spawn(supervisor.supervise("posture reporting", report_posture(Arc::clone(&upstream), posture, view.clone())));
    let mesh = mesh_config.enabled.then(|| MeshHandle::new(mesh_config.max_outage));
    if let Some(mesh) = &mesh {
        tasks.spawn(supervisor.supervise("mesh watch", watch_mesh(Arc::clone(&upstream), mesh.clone())));
        let reporter = report_traffic(Arc::clone(&upstream), mesh.clone());
        tasks.spawn(supervisor.supervise("traffic reporting", reporter));
    }
    let (kubelet_tx, is_kubelet_available) = watch::channel(kubelet.is_none());
    let attestor = ProcessAttestor::new(kubelet, docker);
    if let Some(pods) = attestor.pods() {
        tasks.spawn(supervisor.supervise("kubelet monitor", pods.monitor(kubelet_tx)));
    }
    if let Some(address) = metrics_listen {
        let listener =
            TcpListener::bind(address).await.map_err(|source| AgentError::MetricsPort { address, source })?;
        let kubelet = attestor.pods().map(|_| is_kubelet_available.clone());
        let metrics = Metrics::new(view.clone(), is_connected, upstream.is_pin_replaced(), mesh.clone(), kubelet);
        tasks.spawn(supervisor.supervise("metrics", metrics.serve(listener)));
    }
    let jwt_svids = JwtSvidCache::new(Arc::clone(&upstream));
    tasks.spawn(supervisor.supervise(
        "bundle acknowledgment",
        acknowledge_bundles(Arc::clone(&upstream), view.clone(), Arc::clone(&subscribers)),
    ));
    tasks.spawn(supervisor.supervise("health reporting", report_health(reporter, view.clone(), is_kubelet_available)));

    let mut writers = JoinSet::new();
    let stop_writers = CancellationToken::new();
    if let Some(cache) = &cache {
        tasks.spawn(supervisor.supervise("cache writer", cached_state::run_writer(Arc::clone(cache), view.clone())));
        let writer = jwt_svids.keep_on_disk(Arc::clone(cache), stop_writers.clone());
        writers.spawn(supervisor.supervise("JWT cache writer", writer));
        if let Some(mesh) = &mesh {
            let writer = keep_on_disk(Arc::clone(cache), mesh.clone(), stop_writers.clone());
            writers.spawn(supervisor.supervise("mesh cache writer", writer));
        }
    }
    let jwt_limiter = Arc::new(UidLimiter::new(TOKEN_CALLS_PER_UID_MAX));
    let context = WorkloadContext {
        view: view.clone(),
        svid_requests: svid_requests_tx,
        subscribers,
        attestor,
        mismatches: Arc::default(),
        jwt_limiter,
        rate_limits: Arc::new(RateLimits::new(limits)),
        mesh: mesh.clone(),
        shutdown: cancel.clone(),
    };
    for delivery in deliveries {
        tasks.spawn(supervisor.supervise("file delivery", run_delivery(context.clone(), delivery)));
    }
    let enforcer = Arc::new(Enforcer::new(context.clone()));
    if let Some(socket) = forward_auth_socket {
        let limiter = connection_limiter("forward-auth socket", sockets)?;
        tasks.spawn(supervisor.supervise("forward auth", serve_forward_auth(socket, limiter, Arc::clone(&enforcer))));
    }
    let connections = futures::stream::unfold((socket, limiter), |(socket, limiter)| async move {
        let connection = socket.accept(&limiter).await;
        Some((Ok::<_, io::Error>(connection), (socket, limiter)))
    });
    let router = router(context, jwt_svids, enforcer)?.add_service(health);
    tracing::info!(socket = %socket_path.display(), "listening for workloads");
    let server = router.serve_with_incoming_shutdown(Box::pin(connections), cancel.cancelled());
    tokio::pin!(server, shutdown);
    tokio::select! {
        result = &mut server => result?,
        // Before shutdown, `cancel` is triggered only by the failure of a background task.
        () = cancel.cancelled() => {}
        () = &mut shutdown => {}
    }
    if let Some(failure) = supervisor.failure() {
        return Err(failure.into());
    }
    // End all streams with `Unavailable` first, so that the connections can drain.
    cancel.cancel();
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, &mut server).await;
    let final_view = Arc::clone(&view.borrow());
    // Nothing may change after the last report and the last write.
    tasks.shutdown().await;
    if let Some(mesh) = &mesh {
        report_remaining(&*upstream, mesh).await;
    }
    if let Some(cache) = &cache {
        stop_writers.cancel();
        cached_state::save_now(cache, final_view).await;
        let _ = tokio::time::timeout(SAVE_TIMEOUT, writers.join_all()).await;
    }
    Ok(())
}

fn bind(path: &Path) -> Result<Socket, AgentError> {
    Socket::bind(path).map_err(|source| AgentError::Socket { path: path.to_owned(), source })
}

/// Takes and returns boxed futures, so that the agent is compiled once in this crate and not in each caller.
fn run_boxed<'a>(config: Config, shutdown: BoxFuture<'a, ()>) -> BoxFuture<'a, Result<(), AgentError>> {
    Box::pin(run_inner(config, shutdown))
}

async fn run_inner(mut config: Config, mut shutdown: BoxFuture<'_, ()>) -> Result<(), AgentError> {
    // Do this before enrollment, so that an unsuitable host does not use up the single-use join token.
    daemon::raise_open_files_limit(crate::limits::AGENT_OPEN_FILES_MIN)?;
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
        docker: config.docker,
        cache: Some(Arc::clone(enrollment.cache())),
        limits: config.limits,
        mesh: config.mesh,
        posture: config.posture,
        metrics_listen: config.metrics_listen,
    };
    serve(GrpcUpstream::new(enrollment, serve_config.mesh.max_outage), serve_config, shutdown).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::UnresponsiveUpstream;

    #[tokio::test]
    async fn failed_task_stops_agent_with_task_name() {
        let directory = tempfile::tempdir().expect("create temp dir");
        let config = ServeConfig::new(directory.path().join("agent.sock"));
        let upstream = UnresponsiveUpstream { watch_panics: true };
        let error = serve(upstream, config, std::future::pending()).await.expect_err("fails");
        assert_eq!(error.to_string(), "the agent has stopped: background task `cluster watch` panicked");
    }
}
