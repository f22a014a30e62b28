//! The gRPC implementation of [`Upstream`]. Calls go to any node that responds. A broken watch is reopened using all
//! known node addresses, and `placement` later moves it back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ca::{DnsName, Serial};
use chancery_client::{Client, Error};
use parking_lot::Mutex;
use proto::access::v1::{ReportPostureRequest, WatchMeshRequest};
use proto::ca::v1::{
    AckBundleRequest, CreateCertificateRequest, GetCertificateProfileRequest, GetCertificateRequest,
    IssueJwtSvidRequest, IssueX509SvidRequest, WatchRequest,
};
use transport::tls::Identity;
use transport::trust::TrustError;
use types::{Cause, Millis, Posture, Reason};

use crate::limits::MESH_HEARTBEAT_TIMEOUT;
use crate::upstream::enroll::Enrollment;
use crate::upstream::mesh::{MeshUpdateBuilder, heartbeat_timeout, mesh_request};
use crate::upstream::placement::{Placement, StreamKind, rebalance_delay};
use crate::upstream::wire;
use crate::upstream::{
    BundleProgress, IssuedCertificate, IssuedJwt, MeshStream, ProfileCall, ProfileStatus, SnapshotStream,
    TrafficReceipt, TrafficReport, Upstream, UpstreamError, Workload,
};

/// The trust document is fetched about once an hour even if no response shows a change, to notice a replaced pin.
const ROUNDS_PER_TRUST_REFRESH: u32 = 120;

/// An enrolled agent's gRPC connection to the cluster.
pub(crate) struct GrpcUpstream {
    enrollment: Enrollment,
    client: Mutex<Client>,
    mesh_request: WatchMeshRequest,
    placement: Placement,
    has_watched: AtomicBool,
    is_pin_replaced: Arc<AtomicBool>,
}

impl GrpcUpstream {
    /// `max_outage` is the setting `mesh.max_outage`.
    pub(crate) fn new(enrollment: Enrollment, max_outage: Millis) -> Self {
        let upstream = Self {
            client: Mutex::new(enrollment.client()),
            enrollment,
            mesh_request: mesh_request(max_outage),
            placement: Placement::default(),
            has_watched: AtomicBool::new(false),
            is_pin_replaced: Arc::default(),
        };
        upstream.update_endpoints();
        upstream
    }

    fn client(&self) -> Client {
        self.client.lock().clone()
    }

    /// Returns a client that presents the workload's SVID. Its connections close when it is dropped.
    async fn workload_client(&self, call: ProfileCall<'_>) -> Result<Client, UpstreamError> {
        let identity = Identity::from_chain(call.svid_key.expose(), call.svid_chain.to_vec());
        let identity = identity.map_err(|error| wire::invalid_response(&error.to_string()))?;
        self.enrollment.client_as(&identity).await.map_err(|error| to_upstream_error(&error))
    }

    /// Fetches the trust document. Failures are only logged, because the current one may still work.
    async fn refresh_trust(&self) {
        match self.client().refresh_trust().await {
            Ok(()) => {
                self.is_pin_replaced.store(false, Ordering::Relaxed);
                self.enrollment.warn_if_site_is_unknown();
            }
            // The cluster key was replaced. The message says what to do.
            Err(error) if error.reason() == Some(Reason::PreconditionFailed) => {
                self.is_pin_replaced.store(true, Ordering::Relaxed);
                tracing::error!(%error, "cannot refresh the trust document");
            }
            // A node that only lags has the same generation. The message says what to do.
            Err(error @ Error::Trust(TrustError::Outdated { offered, seen })) if offered.0 < seen.0 => {
                tracing::error!(%error, "cannot refresh the trust document");
            }
            Err(error) => tracing::debug!(%error, "cannot refresh the trust document"),
        }
    }

    /// Makes the client use the nodes of the current trust document, and keeps its connections.
    fn update_endpoints(&self) {
        let endpoints = self.enrollment.endpoints();
        let mut client = self.client.lock();
        if client.addresses().eq(endpoints.iter()) {
            return;
        }
        match client.for_addresses(&endpoints) {
            Ok(updated) => *client = updated,
            Err(error) => tracing::warn!(%error, "cannot connect to the new node addresses; keeping the current ones"),
        }
    }
}

impl Upstream for GrpcUpstream {
    fn is_pin_replaced(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_pin_replaced)
    }

    async fn rebalance(&self) {
        let mut moves_in_a_row = 0_u32;
        let mut rounds_to_skip = 0_u32;
        for round in (1..=ROUNDS_PER_TRUST_REFRESH).cycle() {
            tokio::time::sleep(rebalance_delay()).await;
            if round == ROUNDS_PER_TRUST_REFRESH || self.client().is_trust_outdated() {
                self.refresh_trust().await;
            }
            self.update_endpoints();
            let client = self.client();
            let ranked: Vec<_> = client.addresses().cloned().collect();
            // A node can be ready and still too busy to open streams. Each such move interrupts them, so back off.
            if self.placement.better_nodes(&ranked).next().is_none() {
                moves_in_a_row = 0;
                rounds_to_skip = 0;
            } else if rounds_to_skip > 0 {
                rounds_to_skip -= 1;
                continue;
            }
            for node in self.placement.better_nodes(&ranked) {
                if client.prefer(node).await {
                    tracing::info!(%node, "moving to a node that is new or has come back");
                    self.placement.move_to(node);
                    rounds_to_skip = (1 << moves_in_a_row) - 1;
                    moves_in_a_row = (moves_in_a_row + 1).min(4);
                    break;
                }
            }
        }
    }

    async fn watch(&self) -> Result<SnapshotStream, UpstreamError> {
        // A reconnect does not fetch the trust document, which takes a TLS handshake of its own while the node's other
        // agents are reconnecting too. The response shows whether it is outdated, and an unknown node key fetches it.
        if !self.has_watched.swap(true, Ordering::Relaxed) {
            self.refresh_trust().await;
        }
        self.update_endpoints();
        let mut stream = self.client().agents().watch(WatchRequest {}).await;
        if let Err(error) = &stream
            && error.reason() == Some(Reason::CredentialRejected)
        {
            let key = self.enrollment.identity().spki();
            let result = self.enrollment.reenroll().await;
            if self.enrollment.identity().spki() != key {
                *self.client.lock() = self.enrollment.client();
            }
            result.map_err(|reason| match to_upstream_error(error) {
                expired @ UpstreamError::EnrollmentExpired(_) => {
                    tracing::warn!(%reason, "re-enrollment failed");
                    expired
                }
                _ => UpstreamError::Refused(format!("{error}; re-enrollment failed: {reason}")),
            })?;
            tracing::info!(
                agent = self.enrollment.name(),
                "enrolled again because the cluster no longer recognized this agent"
            );
            stream = self.client().agents().watch(WatchRequest {}).await;
        }
        let stream = stream.map_err(|error| to_upstream_error(&error))?;
        let node = stream.address().clone();
        let snapshots = futures::stream::try_unfold(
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
        );
        Ok(self.placement.track(StreamKind::Entries, node, snapshots))
    }

    async fn issue_x509(&self, workload: &Workload, csr: Vec<u8>) -> Result<IssuedCertificate, UpstreamError> {
        let entry = workload.entry.to_string();
        let values = workload.values.as_map().clone();
        let request = IssueX509SvidRequest { entry, csr, variables: values };
        let response = self.client().svids().issue_x509(request).await.map_err(|error| to_upstream_error(&error))?;
        wire::parse_x509_response(response)
    }

    async fn check_profile(
        &self,
        call: ProfileCall<'_>,
        serial: Option<Serial>,
    ) -> Result<ProfileStatus, UpstreamError> {
        let pki = self.workload_client(call).await?.pki();
        let request = GetCertificateProfileRequest { name: call.profile.to_owned(), include_chains: true };
        let profile = pki.get_profile(request).await.map_err(|error| to_upstream_error(&error))?;
        if profile.subordinate_ca {
            return Err(UpstreamError::Refused(
                "the agent delivers no CA certificates: use another profile".to_owned(),
            ));
        }
        let mut is_revoked = false;
        if let (Some(serial), Some((namespace, _))) = (serial, call.profile.split_once("/certificateProfiles/")) {
            let name = format!("{namespace}/certificates/{}", serial.to_hex());
            is_revoked = match pki.get_certificate(GetCertificateRequest { name }).await {
                Ok(certificate) => certificate.revoke_time.is_some(),
                // The profile skips the inventory, or a restore has dropped the certificate from it.
                Err(error) if error.reason() == Some(Reason::NotFound) => false,
                Err(error) => return Err(to_upstream_error(&error)),
            };
        }
        let revision = crypto::hash::sha256(&[profile.etag.into_bytes(), profile.chain.concat()].concat());
        Ok(ProfileStatus { revision, roots: profile.roots, names_caller: !profile.caller.is_empty(), is_revoked })
    }

    async fn issue_certificate(
        &self,
        call: ProfileCall<'_>,
        dns_names: &[DnsName],
        csr: Vec<u8>,
    ) -> Result<IssuedCertificate, UpstreamError> {
        let dns_names = dns_names.iter().map(|name| name.as_str().to_owned()).collect();
        let request =
            CreateCertificateRequest { profile: call.profile.to_owned(), csr, dns_names, ..Default::default() };
        let pki = self.workload_client(call).await?.pki();
        wire::parse_certificate(pki.create_certificate(request).await.map_err(|error| to_upstream_error(&error))?)
    }

    async fn issue_jwt(&self, workload: &Workload, audience: &[String]) -> Result<IssuedJwt, UpstreamError> {
        let entry = workload.entry.to_string();
        let values = workload.values.as_map().clone();
        let request = IssueJwtSvidRequest { entry, audience: audience.to_vec(), variables: values };
        let response = self.client().svids().issue_jwt(request).await.map_err(|error| to_upstream_error(&error))?;
        wire::parse_jwt_response(response)
    }

    async fn acknowledge(&self, progress: BundleProgress) -> Result<(), UpstreamError> {
        let BundleProgress { sequence, replaced } = progress;
        let request_id = chancery_client::api::request_id();
        let request = AckBundleRequest { sequence, replacement_pending: !replaced, request_id };
        let response = self.client().agents().ack_bundle(request).await;
        response.map(drop).map_err(|error| to_upstream_error(&error))
    }

    async fn report_posture(&self, posture: &Posture) -> Result<(), UpstreamError> {
        let Posture { os, os_version, kernel_version, disk_encrypted, secure_boot } = posture.clone();
        let posture = Some(proto::ca::v1::Posture { os, os_version, kernel_version, disk_encrypted, secure_boot });
        let request = ReportPostureRequest { posture, request_id: chancery_client::api::request_id() };
        let response = self.client().mesh().report_posture(request).await;
        response.map(drop).map_err(|error| to_upstream_error(&error))
    }

    async fn watch_mesh(&self) -> Result<MeshStream, UpstreamError> {
        // A node without a lease refuses the call, so the client moves on to another node.
        let request = self.mesh_request;
        let stream = self.client().mesh().watch(request).await.map_err(|error| to_upstream_error(&error))?;
        // This node has a lease, and the one that sends the entries may not.
        let node = stream.address().clone();
        self.placement.move_to(&node);
        let start = (stream, MESH_HEARTBEAT_TIMEOUT.to_std());
        let updates = futures::stream::try_unfold(start, move |(mut stream, mut timeout)| async move {
            let mut builder = MeshUpdateBuilder::default();
            loop {
                let Ok(message) = tokio::time::timeout(timeout, stream.next()).await else {
                    return Err(UpstreamError::Unavailable("the node has stopped sending heartbeats".to_owned()));
                };
                let Some(message) = message.map_err(|error| to_upstream_error(&error))? else { return Ok(None) };
                timeout = heartbeat_timeout(&request, &message);
                if let Some(update) = builder.apply(message)? {
                    return Ok(Some((update, (stream, timeout))));
                }
            }
        });
        Ok(self.placement.track(StreamKind::Mesh, node, updates))
    }

    fn report_delay(&self) -> Duration {
        self.client().report_delay()
    }

    async fn report_traffic(&self, report: &TrafficReport) -> Result<TrafficReceipt, UpstreamError> {
        let response = self.client().mesh().report_traffic(report.to_wire()).await;
        let response = response.map_err(|error| to_upstream_error(&error))?;
        if response.rejected_count > 0 {
            let records = response.rejected_count;
            tracing::warn!(
                records,
                "the cluster discarded traffic records of entries that this agent no longer serves"
            );
        }
        let deferred = response.deferred.into_iter().map(|position| position as usize).collect();
        Ok(TrafficReceipt { deferred })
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
    if let Some(Cause::AgentExpired(now)) = error.cause() {
        return UpstreamError::EnrollmentExpired(now);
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
