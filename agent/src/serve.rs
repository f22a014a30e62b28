//! Puts the parts together and serves the socket until told to stop.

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

use crate::attachments::Attachments;
use crate::attest::ProcessAttestor;
use crate::cache;
use crate::calls::TrackCallsLayer;
use crate::config::Offer;
use crate::error::AgentError;
use crate::files::{Prepared, deliver};
use crate::follow::{acknowledge, follow};
use crate::hub::Hub;
use crate::keeper::Keeper;
use crate::peer;
use crate::sds::Sds;
use crate::shares::Shares;
use crate::socket::{Socket, connection_limiter};
use crate::tokens::Tokens;
use crate::upstream::Upstream;
use crate::view::View;
use crate::workload_api::WorkloadApi;

/// How long open connections may take to end after their streams have.
const DRAIN: Duration = Duration::from_secs(2);
/// Requests that wait for the keeper; past it callers wait.
const WANTED_QUEUE: usize = 1_024;
/// Largest header list; the API needs one header of its own.
const HEADER_LIST_BYTES_MAX: u32 = 16 * 1_024;
pub(crate) const SERVICE: &str = "SpiffeWorkloadAPI";
/// gRPC health's name for a server as a whole.
pub(crate) const WHOLE: &str = "";

/// Serves the Workload API on a unix socket over that cluster until `shutdown` resolves. The socket answers from the
/// first moment, with `Unavailable` until the cluster has been reached.
///
/// # Errors
/// When the kernel cannot attest, the socket cannot be bound, or a part breaks.
pub async fn serve<U: Upstream>(
    upstream: U,
    offer: Offer,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), AgentError> {
    let Offer { socket_path, deliveries, kubelet, cache } = offer;
    peer::probe().map_err(AgentError::Kernel)?;
    let limiter = connection_limiter()?;
    let socket =
        Socket::bind(&socket_path).map_err(|source| AgentError::Socket { path: socket_path.clone(), source })?;
    let deliveries = deliveries.into_iter().map(Prepared::new).collect::<Result<Vec<_>, _>>()?;
    let upstream = Arc::new(upstream);
    let (news_in, news) = mpsc::channel(1);
    let (wanted_in, wanted) = mpsc::channel(WANTED_QUEUE);
    let (view_in, view) = watch::channel(Arc::new(View::default()));
    let attachments = Arc::new(Attachments::default());
    let closing = CancellationToken::new();
    let (reporter, health) = tonic_health::server::health_reporter();
    tell(&reporter, Health::default()).await;

    let supervisor = Supervisor::new(closing.clone());
    let mut parts = JoinSet::new();
    let recalled = cache.as_ref().and_then(|cache| cache.recall());
    parts.spawn(supervisor.supervise("cluster watch", follow(Arc::clone(&upstream), news_in, cache.clone())));
    let keeper = Keeper::new(Arc::clone(&upstream), news, wanted, view_in, recalled);
    parts.spawn(supervisor.supervise("SVID renewal", keeper.run()));
    let issuing = Arc::clone(&upstream);
    parts.spawn(
        supervisor.supervise("bundle acknowledgment", acknowledge(upstream, view.clone(), Arc::clone(&attachments))),
    );
    parts.spawn(supervisor.supervise("health reporting", report(reporter, view.clone())));

    if let Some(cache) = &cache {
        parts.spawn(supervisor.supervise("cache writer", cache::keep(Arc::clone(cache), view.clone())));
    }
    let attestor = ProcessAttestor::new(kubelet);
    let token_calls = Arc::new(Shares::of(TOKEN_CALLS_PER_UID_MAX));
    let hub =
        Hub { view: view.clone(), wanted: wanted_in, attachments, attestor, token_calls, closing: closing.clone() };
    for delivery in deliveries {
        parts.spawn(supervisor.supervise("file delivery", deliver(hub.clone(), delivery)));
    }
    let connections = futures::stream::unfold((socket, limiter), |(socket, limiter)| async move {
        let connection = socket.accept(&limiter).await;
        Some((Ok::<_, io::Error>(connection), (socket, limiter)))
    });
    let router = router(hub, Tokens::new(issuing))?.add_service(health);
    tracing::info!(socket = %socket_path.display(), "workloads may connect");
    let serving = router.serve_with_incoming_shutdown(Box::pin(connections), closing.cancelled());
    tokio::pin!(serving, shutdown);
    tokio::select! {
        served = &mut serving => served?,
        // Only a failed task cancels it this early.
        () = closing.cancelled() => {}
        () = &mut shutdown => {}
    }
    if let Some(failure) = supervisor.failure() {
        return Err(failure.into());
    }
    // Streams end with `Unavailable` first; then the connections have nothing left to wait for.
    closing.cancel();
    let _ = tokio::time::timeout(DRAIN, &mut serving).await;
    if let Some(cache) = &cache {
        let last = Arc::clone(&view.borrow());
        cache::keep_now(cache, last).await;
    }
    Ok(())
}

fn router<U: Upstream>(hub: Hub, tokens: Tokens<U>) -> Result<Router<Stack<TrackCallsLayer, Identity>>, AgentError> {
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
            .with_service_name(SERVICE)
            .with_service_name(secret_discovery_service_server::SERVICE_NAME)
    };
    let sds = SecretDiscoveryServiceServer::new(Sds::new(hub.clone()));
    let api = SpiffeWorkloadApiServer::new(WorkloadApi::new(hub, tokens));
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

/// What the agent says of itself.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Health {
    /// The API serves from the first state on, and goes on doing so while the cluster is away.
    serves: bool,
    /// A certificate is not renewed although half of the time for it is over: the whole is not well, long before anything expires.
    late: bool,
}

async fn tell(reporter: &HealthReporter, health: Health) {
    let status = |well: bool| if well { ServingStatus::Serving } else { ServingStatus::NotServing };
    reporter.set_service_status(SERVICE, status(health.serves)).await;
    reporter.set_service_status(WHOLE, status(health.serves && !health.late)).await;
}

async fn report(reporter: HealthReporter, mut view: watch::Receiver<Arc<View>>) {
    let mut told = Health::default();
    loop {
        let health = {
            let view = view.borrow_and_update();
            Health { serves: view.snapshot.is_some(), late: view.late }
        };
        if health != told {
            if health.late {
                tracing::error!("certificates are not renewed in time: is the cluster reachable?");
            }
            tell(&reporter, health).await;
            told = health;
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::{Issued, Snapshots, Taken, Token, UpstreamError, Workload};

    struct Panicking;

    impl Upstream for Panicking {
        async fn watch(&self) -> Result<Snapshots, UpstreamError> {
            panic!("injected")
        }

        async fn issue(&self, _: &Workload, _: Vec<u8>) -> Result<Issued, UpstreamError> {
            std::future::pending().await
        }

        async fn issue_token(&self, _: &Workload, _: &[String]) -> Result<Token, UpstreamError> {
            std::future::pending().await
        }

        async fn acknowledge(&self, _: Taken) -> Result<(), UpstreamError> {
            std::future::pending().await
        }
    }

    #[tokio::test]
    async fn a_failed_background_task_stops_the_agent_and_is_named() {
        let directory = tempfile::tempdir().expect("a directory");
        let offer = Offer::on(directory.path().join("agent.sock"));
        let error = serve(Panicking, offer, std::future::pending()).await.expect_err("fails");
        assert_eq!(error.to_string(), "the agent has stopped: background task `cluster watch` panicked");
    }
}
