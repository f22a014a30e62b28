//! The agent's `grpc.health.v1` service, and a client for probes that do not speak gRPC.

use std::path::Path;
use std::sync::Arc;

use chancery_client::Error;
use chancery_client::workload::WorkloadError;
use proto::workload::spiffe_workload_api_server::SERVICE_NAME as WORKLOAD_API_SERVICE;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus as ReportedStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::server::HealthReporter;
use transport::tls;

use crate::common::clock;
use crate::manager::view::View;

/// The service name that gRPC health checking uses for the whole server.
const OVERALL_SERVICE: &str = "";
/// The service name that reports whether the agent can list pods. It is serving if no kubelet is configured.
const KUBELET_SERVICE: &str = "kubelet";
/// The service name that reports whether the host's clock agrees with the cluster's.
const CLOCK_SERVICE: &str = "clock";

/// The health that an agent reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HealthStatus {
    /// The agent is serving workloads and renewing their SVIDs on time.
    Healthy,
    /// The agent is serving workloads, but the renewal of an SVID is overdue.
    RenewalOverdue,
    /// The agent cannot list pods from the kubelet, so new pods get no identity.
    KubeletUnavailable,
    /// The host's clock differs from the cluster's, so workloads may get no SVIDs, or reject them.
    ClockSkewed,
    /// The agent is not serving workloads because it has not reached the cluster yet.
    NotReady,
}

/// Queries the health of the agent that listens on `socket`.
///
/// # Errors
/// Fails if no agent listens on the socket or the health check call fails.
pub async fn check_health(socket: &Path) -> Result<HealthStatus, WorkloadError> {
    let channel = tls::unix_channel(socket).await;
    let channel = channel.map_err(|source| WorkloadError::AgentUnreachable { path: socket.to_owned(), source })?;
    let mut client = HealthClient::new(channel);
    if is_serving(&mut client, OVERALL_SERVICE).await? {
        return Ok(HealthStatus::Healthy);
    }
    if !is_serving(&mut client, WORKLOAD_API_SERVICE).await? {
        return Ok(HealthStatus::NotReady);
    }
    if !is_serving(&mut client, CLOCK_SERVICE).await? {
        return Ok(HealthStatus::ClockSkewed);
    }
    let is_kubelet_available = is_serving(&mut client, KUBELET_SERVICE).await?;
    Ok(if is_kubelet_available { HealthStatus::RenewalOverdue } else { HealthStatus::KubeletUnavailable })
}

async fn is_serving(client: &mut HealthClient<Channel>, service: &str) -> Result<bool, WorkloadError> {
    let response = client.check(HealthCheckRequest { service: service.to_owned() }).await;
    let response = response.map_err(|status| Error::from_status(&status))?.into_inner();
    Ok(response.status() == ReportedStatus::Serving)
}

/// The state reported through the gRPC health service.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// True once the agent has a snapshot, including while the cluster is unreachable.
    is_serving: bool,
    /// True if an SVID's renewal is still failing halfway between the time it was due and the SVID's expiry. The agent
    /// thus reports unhealthy well before the SVID expires.
    is_renewal_overdue: bool,
    /// True if a kubelet is configured, and the last periodic request for its pods did not succeed.
    is_kubelet_unavailable: bool,
    is_clock_skewed: bool,
}

pub(crate) async fn set_health(reporter: &HealthReporter, health: Health) {
    let status = |is_healthy: bool| if is_healthy { ServingStatus::Serving } else { ServingStatus::NotServing };
    reporter.set_service_status(WORKLOAD_API_SERVICE, status(health.is_serving)).await;
    reporter.set_service_status(KUBELET_SERVICE, status(!health.is_kubelet_unavailable)).await;
    reporter.set_service_status(CLOCK_SERVICE, status(!health.is_clock_skewed)).await;
    let is_healthy = health == Health { is_serving: true, ..Health::default() };
    reporter.set_service_status(OVERALL_SERVICE, status(is_healthy)).await;
}

/// Updates the health service whenever the view, the kubelet's availability or the clock changes.
pub(crate) async fn report_health(
    reporter: HealthReporter,
    mut view: watch::Receiver<Arc<View>>,
    mut kubelet: watch::Receiver<bool>,
) {
    let mut reported = Health::default();
    loop {
        let health = {
            let view = view.borrow_and_update();
            let skew = view.snapshot.as_ref().and_then(|snapshot| snapshot.clock().now().skew_warning());
            match (&skew, reported.is_clock_skewed) {
                (Some(warning), false) => tracing::error!("{warning}"),
                (None, true) => tracing::info!("this host's clock agrees with the cluster's again"),
                _ => {}
            }
            Health {
                is_serving: view.snapshot.is_some(),
                is_renewal_overdue: view.is_renewal_overdue,
                is_kubelet_unavailable: !*kubelet.borrow_and_update(),
                is_clock_skewed: skew.is_some(),
            }
        };
        if health != reported {
            if health.is_renewal_overdue && !reported.is_renewal_overdue {
                tracing::error!("SVID renewal is overdue: check that the cluster is reachable");
            }
            set_health(&reporter, health).await;
            reported = health;
        }
        tokio::select! {
            Ok(()) = kubelet.changed() => {}
            () = tokio::time::sleep(clock::CHECK_INTERVAL) => {}
            changed = view.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}
