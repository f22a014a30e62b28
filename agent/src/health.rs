//! A client for the agent's `grpc.health.v1` service, for probes that do not speak gRPC.

use std::path::Path;

use chancery_client::workload::WorkloadError;
use chancery_client::{Error, tls};
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::serve::{OVERALL_SERVICE, WORKLOAD_API_SERVICE};

/// The health that an agent reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HealthStatus {
    /// The agent is serving workloads and renewing their SVIDs on time.
    Healthy,
    /// The agent is serving workloads, but the renewal of an SVID is overdue.
    RenewalOverdue,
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
    Ok(if is_serving(&mut client, WORKLOAD_API_SERVICE).await? {
        HealthStatus::RenewalOverdue
    } else {
        HealthStatus::NotReady
    })
}

async fn is_serving(client: &mut HealthClient<Channel>, service: &str) -> Result<bool, WorkloadError> {
    let response = client.check(HealthCheckRequest { service: service.to_owned() }).await;
    let response = response.map_err(|status| Error::from_status(&status))?.into_inner();
    Ok(response.status() == ServingStatus::Serving)
}
