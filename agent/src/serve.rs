//! Starts the agent's background tasks and serves the workload socket until shutdown.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use daemon::Supervisor;
use proto::envoy::secret_discovery_service_server::{self, SecretDiscoveryServiceServer};
use proto::workload::spiffe_workload_api_server::SpiffeWorkloadApiServer;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tower::layer::util::{Identity, Stack};
use types::limits::{SDS_REQUEST_BYTES_MAX, TOKEN_CALLS_PER_UID_MAX, WORKLOAD_REQUEST_BYTES_MAX, WORKLOAD_STREAMS_MAX};

use crate::attest::ProcessAttestor;
use crate::cache;
use crate::call_tracking::TrackCallsLayer;
use crate::cluster_sync::{acknowledge_bundles, watch_cluster};
use crate::config::ServeConfig;
use crate::context::WorkloadContext;
use crate::error::AgentError;
use crate::files::{FileWriter, run_delivery};
use crate::jwt_cache::JwtSvidCache;
use crate::peer;
use crate::sds::SdsService;
use crate::socket::{Socket, connection_limiter};
use crate::subscribers::Subscribers;
use crate::svid_manager::SvidManager;
use crate::uid_limiter::UidLimiter;
use crate::upstream::Upstream;
use crate::view::View;
use crate::workload_api::WorkloadApi;

/// Time allowed for connections to close after their streams have ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Capacity of the SVID manager's request queue. Callers wait when it is full.
const SVID_REQUEST_QUEUE_LEN: usize = 1_024;
/// Maximum size of a request's header list. The Workload API needs only one custom header.
const HEADER_LIST_BYTES_MAX: u32 = 16 * 1_024;
pub(crate) const WORKLOAD_API_SERVICE: &str = "SpiffeWorkloadAPI";
/// The service name that gRPC health checking uses for the whole server.
pub(crate) const OVERALL_SERVICE: &str = "";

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
    let ServeConfig { socket_path, deliveries, kubelet, cache } = config;
    peer::check_kernel_support().map_err(AgentError::Kernel)?;
    let limiter = connection_limiter()?;
    let socket =
        Socket::bind(&socket_path).map_err(|source| AgentError::Socket { path: socket_path.clone(), source })?;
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
    let cached = cache.as_ref().and_then(|cache| cache.load());
    tasks.spawn(supervisor.supervise("cluster watch", watch_cluster(Arc::clone(&upstream), events_tx, cache.clone())));
    let manager = SvidManager::new(Arc::clone(&upstream), events, svid_requests, view_tx, cached);
    tasks.spawn(supervisor.supervise("SVID renewal", manager.run()));
    let jwt_upstream = Arc::clone(&upstream);
    tasks.spawn(
        supervisor
            .supervise("bundle acknowledgment", acknowledge_bundles(upstream, view.clone(), Arc::clone(&subscribers))),
    );
    tasks.spawn(supervisor.supervise("health reporting", report_health(reporter, view.clone())));

    if let Some(cache) = &cache {
        tasks.spawn(supervisor.supervise("cache writer", cache::run_writer(Arc::clone(cache), view.clone())));
    }
    let attestor = ProcessAttestor::new(kubelet);
    let jwt_limiter = Arc::new(UidLimiter::new(TOKEN_CALLS_PER_UID_MAX));
    let context = WorkloadContext {
        view: view.clone(),
        svid_requests: svid_requests_tx,
        subscribers,
        attestor,
        jwt_limiter,
        shutdown: cancel.clone(),
    };
    for delivery in deliveries {
        tasks.spawn(supervisor.supervise("file delivery", run_delivery(context.clone(), delivery)));
    }
    let connections = futures::stream::unfold((socket, limiter), |(socket, limiter)| async move {
        let connection = socket.accept(&limiter).await;
        Some((Ok::<_, io::Error>(connection), (socket, limiter)))
    });
    let router = router(context, JwtSvidCache::new(jwt_upstream))?.add_service(health);
    tracing::info!(socket = %socket_path.display(), "listening for workloads");
    let server = router.serve_with_incoming_shutdown(Box::pin(connections), cancel.cancelled());
    tokio::pin!(server, shutdown);
    tokio::select! {
        result = &mut server => result?,
        // At this point only a failed background task cancels the token.
        () = cancel.cancelled() => {}
        () = &mut shutdown => {}
    }
    if let Some(failure) = supervisor.failure() {
        return Err(failure.into());
    }
    // End all streams with `Unavailable` first, so that the connections can drain.
    cancel.cancel();
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, &mut server).await;
    if let Some(cache) = &cache {
        let final_view = Arc::clone(&view.borrow());
        cache::save_now(cache, final_view).await;
    }
    Ok(())
}

fn router<U: Upstream>(
    context: WorkloadContext,
    tokens: JwtSvidCache<U>,
) -> Result<Router<Stack<TrackCallsLayer, Identity>>, AgentError> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET)
            .with_service_name(tonic_health::pb::health_server::SERVICE_NAME)
            .with_service_name(tonic_reflection::pb::v1::server_reflection_server::SERVICE_NAME)
            .with_service_name(tonic_reflection::pb::v1alpha::server_reflection_server::SERVICE_NAME)
            .with_service_name(WORKLOAD_API_SERVICE)
            .with_service_name(secret_discovery_service_server::SERVICE_NAME)
    };
    let sds = SecretDiscoveryServiceServer::new(SdsService::new(context.clone()));
    let api = SpiffeWorkloadApiServer::new(WorkloadApi::new(context, tokens));
    let api = api.max_decoding_message_size(WORKLOAD_REQUEST_BYTES_MAX);
    Ok(Server::builder()
        .max_concurrent_streams(WORKLOAD_STREAMS_MAX)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
        .layer(TrackCallsLayer)
        .add_service(api)
        .add_service(sds.max_decoding_message_size(SDS_REQUEST_BYTES_MAX))
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?))
}

/// The state reported through the gRPC health service.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Health {
    /// True once the agent has a snapshot, including while the cluster is unreachable.
    is_serving: bool,
    /// True if a renewal is still failing halfway between its due time and expiry. The server then reports unhealthy
    /// well before the SVID expires.
    is_renewal_overdue: bool,
}

async fn set_health(reporter: &HealthReporter, health: Health) {
    let status = |is_healthy: bool| if is_healthy { ServingStatus::Serving } else { ServingStatus::NotServing };
    reporter.set_service_status(WORKLOAD_API_SERVICE, status(health.is_serving)).await;
    reporter.set_service_status(OVERALL_SERVICE, status(health.is_serving && !health.is_renewal_overdue)).await;
}

async fn report_health(reporter: HealthReporter, mut view: watch::Receiver<Arc<View>>) {
    let mut reported = Health::default();
    loop {
        let health = {
            let view = view.borrow_and_update();
            Health { is_serving: view.snapshot.is_some(), is_renewal_overdue: view.is_renewal_overdue }
        };
        if health != reported {
            if health.is_renewal_overdue {
                tracing::error!("SVID renewal is overdue: check that the cluster is reachable");
            }
            set_health(&reporter, health).await;
            reported = health;
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::{BundleProgress, IssuedCertificate, IssuedJwt, SnapshotStream, UpstreamError, Workload};

    struct PanickingUpstream;

    impl Upstream for PanickingUpstream {
        async fn watch(&self) -> Result<SnapshotStream, UpstreamError> {
            panic!("injected")
        }

        async fn issue_x509(&self, _: &Workload, _: Vec<u8>) -> Result<IssuedCertificate, UpstreamError> {
            std::future::pending().await
        }

        async fn issue_jwt(&self, _: &Workload, _: &[String]) -> Result<IssuedJwt, UpstreamError> {
            std::future::pending().await
        }

        async fn acknowledge(&self, _: BundleProgress) -> Result<(), UpstreamError> {
            std::future::pending().await
        }
    }

    #[tokio::test]
    async fn failed_task_stops_agent_with_task_name() {
        let directory = tempfile::tempdir().expect("create temp dir");
        let config = ServeConfig::new(directory.path().join("agent.sock"));
        let error = serve(PanickingUpstream, config, std::future::pending()).await.expect_err("fails");
        assert_eq!(error.to_string(), "the agent has stopped: background task `cluster watch` panicked");
    }
}
