//! The gRPC implementation of [`Upstream`]. Calls go to any node that responds. A broken watch is reopened using all
//! known node addresses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_client::{Client, Error};
use futures::StreamExt;
use proto::access::v1::{ReportPostureRequest, WatchMeshRequest};
use proto::ca::v1::{AckBundleRequest, IssueJwtSvidRequest, IssueX509SvidRequest, WatchRequest};
use tokio::sync::RwLock;
use types::limits::MESH_HEARTBEAT_TIMEOUT;
use types::{Posture, Reason};

use crate::upstream::enroll::Enrollment;
use crate::upstream::mesh::MeshUpdateBuilder;
use crate::upstream::wire;
use crate::upstream::{
    BundleProgress, IssuedCertificate, IssuedJwt, MeshStream, SnapshotStream, TrafficReport, Upstream, UpstreamError,
    Workload,
};

/// An enrolled agent's gRPC connection to the cluster.
pub(crate) struct GrpcUpstream {
    enrollment: Enrollment,
    client: RwLock<Client>,
    is_pin_replaced: Arc<AtomicBool>,
}

impl GrpcUpstream {
    pub(crate) fn new(enrollment: Enrollment) -> Self {
        let client = RwLock::new(enrollment.client());
        Self { enrollment, client, is_pin_replaced: Arc::default() }
    }

    async fn client(&self) -> Client {
        self.client.read().await.clone()
    }

    /// Refreshes the trust document and reconnects if the node addresses changed. Failures are only logged, because the
    /// current addresses may still work.
    async fn refresh_endpoints(&self) {
        match self.enrollment.client().refresh_trust().await {
            Ok(()) => self.is_pin_replaced.store(false, Ordering::Relaxed),
            // The cluster key was replaced. The message says what to do.
            Err(error) if error.reason() == Some(Reason::PreconditionFailed) => {
                self.is_pin_replaced.store(true, Ordering::Relaxed);
                tracing::error!(%error, "cannot refresh the trust document");
            }
            Err(error) => tracing::debug!(%error, "cannot refresh the trust document"),
        }
        let endpoints = self.enrollment.endpoints();
        let current = self.client().await;
        if current.addresses().eq(endpoints.iter()) {
            return;
        }
        match self.enrollment.connect(endpoints).await {
            Ok(client) => *self.client.write().await = client,
            Err(error) => tracing::warn!(%error, "cannot connect to the new node addresses; keeping the current ones"),
        }
    }
}

impl Upstream for GrpcUpstream {
    fn is_pin_replaced(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_pin_replaced)
    }

    async fn watch(&self) -> Result<SnapshotStream, UpstreamError> {
        self.refresh_endpoints().await;
        let mut stream = self.client().await.agents().watch(WatchRequest { supports_path_prefixes: true }).await;
        if let Err(error) = &stream
            && error.reason() == Some(Reason::CredentialRejected)
        {
            let key = self.enrollment.identity().spki();
            let result = self.enrollment.reenroll().await;
            if self.enrollment.identity().spki() != key {
                *self.client.write().await = self.enrollment.client();
            }
            result.map_err(|reason| UpstreamError::Refused(format!("{error}; re-enrollment failed: {reason}")))?;
            tracing::info!(
                agent = self.enrollment.name(),
                "enrolled again because the cluster no longer recognized this agent"
            );
            stream = self.client().await.agents().watch(WatchRequest { supports_path_prefixes: true }).await;
        }
        let stream = stream.map_err(|error| to_upstream_error(&error))?;
        Ok(futures::stream::try_unfold(
            (stream, wire::SnapshotBuilder::default()),
            |(mut stream, mut builder)| async move {
                // A snapshot may span several messages. An incomplete snapshot is discarded.
                while let Some(message) = stream.next().await.map_err(|error| to_upstream_error(&error))? {
                    if let Some(snapshot) = builder.apply(message)? {
                        return Ok(Some((snapshot, (stream, builder))));
                    }
                }
                Ok(None)
            },
        )
        .boxed())
    }

    async fn issue_x509(&self, workload: &Workload, csr: Vec<u8>) -> Result<IssuedCertificate, UpstreamError> {
        let (entry, values) = (workload.entry.to_string(), workload.values.as_map().clone());
        let request = IssueX509SvidRequest { entry, csr, variables: values };
        let response =
            self.client().await.svids().issue_x509(request).await.map_err(|error| to_upstream_error(&error))?;
        wire::parse_x509_response(response)
    }

    async fn issue_jwt(&self, workload: &Workload, audience: &[String]) -> Result<IssuedJwt, UpstreamError> {
        let (entry, values) = (workload.entry.to_string(), workload.values.as_map().clone());
        let request = IssueJwtSvidRequest { entry, audience: audience.to_vec(), variables: values };
        let response =
            self.client().await.svids().issue_jwt(request).await.map_err(|error| to_upstream_error(&error))?;
        wire::parse_jwt_response(response)
    }

    async fn acknowledge(&self, progress: BundleProgress) -> Result<(), UpstreamError> {
        let BundleProgress { sequence, replaced } = progress;
        let request_id = chancery_client::api::request_id();
        let request = AckBundleRequest {
            sequence,
            replacement_pending: !replaced,
            request_id,
            supports_external_authorities: true,
        };
        let response = self.client().await.agents().ack_bundle(request).await;
        response.map(drop).map_err(|error| to_upstream_error(&error))
    }

    async fn report_posture(&self, posture: &Posture) -> Result<(), UpstreamError> {
        let Posture { os, os_version, kernel_version, disk_encrypted, secure_boot } = posture.clone();
        let posture = Some(proto::ca::v1::Posture { os, os_version, kernel_version, disk_encrypted, secure_boot });
        let request = ReportPostureRequest { posture, request_id: chancery_client::api::request_id() };
        let response = self.client().await.mesh().report_posture(request).await;
        response.map(drop).map_err(|error| to_upstream_error(&error))
    }

    async fn watch_mesh(&self) -> Result<MeshStream, UpstreamError> {
        // A node without a lease refuses the call, so the client moves on to another node.
        let stream = self.client().await.mesh().watch(WatchMeshRequest { supports_isolated: true }).await;
        let stream = stream.map_err(|error| to_upstream_error(&error))?;
        let updates = futures::stream::try_unfold(stream, |mut stream| async move {
            let mut builder = MeshUpdateBuilder::default();
            loop {
                let Ok(message) = tokio::time::timeout(MESH_HEARTBEAT_TIMEOUT.to_std(), stream.next()).await else {
                    return Err(UpstreamError::Unavailable("the node has stopped sending heartbeats".to_owned()));
                };
                let Some(message) = message.map_err(|error| to_upstream_error(&error))? else { return Ok(None) };
                if let Some(update) = builder.apply(message)? {
                    return Ok(Some((update, stream)));
                }
            }
        });
        Ok(updates.boxed())
    }

    async fn report_traffic(&self, report: &TrafficReport) -> Result<Vec<usize>, UpstreamError> {
        let response = self.client().await.mesh().report_traffic(report.to_wire()).await;
        let response = response.map_err(|error| to_upstream_error(&error))?;
        if response.rejected_count > 0 {
            let records = response.rejected_count;
            tracing::warn!(
                records,
                "the cluster discarded traffic records of entries that this agent no longer serves"
            );
        }
        Ok(response.deferred.into_iter().map(|position| position as usize).collect())
    }
}

/// Classifies a client error. Errors that a retry or another node may resolve become `Unavailable`, so that the
/// workload retries.
fn to_upstream_error(error: &Error) -> UpstreamError {
    if let Error::Refused { refusal, .. } = error
        && refusal.reason == Reason::RateLimited
    {
        return UpstreamError::RateLimited(refusal.clone());
    }
    match error.reason() {
        Some(
            Reason::NotFound
            | Reason::PermissionDenied
            | Reason::InvalidArgument
            | Reason::OutsideNamespace
            | Reason::CredentialRejected
            | Reason::Unimplemented,
        ) => UpstreamError::Refused(error.to_string()),
        _ => UpstreamError::Unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_is_not_an_outage() {
        let refusal = types::Refusal::rate_limited("too many calls", std::time::Duration::from_secs(2));
        let error = Error::Refused { refusal: refusal.clone(), code: tonic::Code::ResourceExhausted };
        assert_eq!(to_upstream_error(&error), UpstreamError::RateLimited(refusal));
    }
}
