//! The agent's connection to the cluster.
//!
//! [`Upstream`] is the interface that the rest of the agent uses, and no protobuf types appear in it. `grpc` implements
//! it with the credentials from `enroll`, and `wire` converts its messages. Tests implement it with an in-process CA.

pub(crate) mod enroll;
pub(crate) mod grpc;
pub(crate) mod mesh;
mod node_attestation;
mod placement;
mod snapshot;
mod trust;
pub(crate) mod wire;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ca::{DnsName, Serial};
use crypto::SecretBytes;
use futures::stream::BoxStream;
use types::{Posture, Refusal, Time};

pub use self::mesh::{
    MeshUpdate, TrafficOutcome, TrafficReceipt, TrafficRecord, TrafficReport, heartbeat_timeout, mesh_request,
};
pub use self::snapshot::{Registration, Snapshot, Workload};
pub use self::trust::{Trust, TrustPolicy};

/// A certificate chain from the cluster that the agent has not verified yet.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// DER certificates, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The expiry time.
    pub expires: Time,
}

/// A call about a certificate profile, which the agent makes as the workload.
#[derive(Clone, Copy, Debug)]
pub struct ProfileCall<'a> {
    /// The profile's resource name.
    pub profile: &'a str,
    /// The workload's SVID, as DER certificates with the leaf first.
    pub svid_chain: &'a [Vec<u8>],
    /// The SVID's key, as PKCS#8 DER.
    pub svid_key: &'a SecretBytes,
}

/// The state of a certificate profile, and of one of its certificates.
#[derive(Clone, Debug)]
pub struct ProfileStatus {
    /// Changes with the profile and with its issuer's active chain.
    pub revision: [u8; 32],
    /// The DER roots of the issuer's versions.
    pub roots: Vec<Vec<u8>>,
    /// Whether the profile derives names from the caller's identity.
    pub names_caller: bool,
    /// Whether the certificate is revoked.
    pub is_revoked: bool,
}

/// A JWT-SVID from the cluster that the agent has not verified yet.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedJwt {
    /// The token in JWS compact serialization.
    pub token: String,
    /// The expiry time.
    pub expires: Time,
}

impl std::fmt::Debug for IssuedJwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuedJwt(expires {}, redacted)", self.expires)
    }
}

/// The progress of a bundle's delivery to the workloads on this host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct BundleProgress {
    /// The sequence number of the bundle that has been delivered.
    pub sequence: u64,
    /// Whether all SVIDs signed by the bundle's tainted (possibly compromised) authorities have been replaced.
    pub replaced: bool,
}

/// A failed call to the cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UpstreamError {
    /// The cluster refused the request. An immediate retry will not help.
    #[error("the cluster refused the request: {0}")]
    Refused(String),
    /// The cluster is unreachable or temporarily unable to serve the request.
    #[error("the cluster is unavailable: {0}")]
    Unavailable(String),
    /// A rate limit of the cluster or the agent is exceeded. The cluster is still available.
    #[error("{}", .0.message)]
    RateLimited(Refusal),
    /// The response is invalid, which indicates a bug in the cluster or the agent.
    #[error("invalid response from the cluster: {0}")]
    InvalidResponse(String),
    /// The agent's enrollment has expired by this time of the cluster. That ends by itself if the time is wrong.
    #[error("this agent's enrollment has expired by the cluster's clocks, which show {0}")]
    EnrollmentExpired(Time),
    /// The only SVID that the agent could hand out has expired by one of the two clocks.
    #[error("this host's clock differs from the cluster's, so no SVID is valid by both: correct the wrong clock")]
    ClocksDisagree,
}

/// A stream of snapshots. An error ends the stream, and the agent then starts a new watch.
pub type SnapshotStream = BoxStream<'static, Result<Snapshot, UpstreamError>>;

/// A stream of mesh updates, of which the first replaces all earlier data. An error ends the stream.
pub type MeshStream = BoxStream<'static, Result<MeshUpdate, UpstreamError>>;

/// The cluster operations that the agent needs.
pub trait Upstream: Send + Sync + 'static {
    /// Streams the full state, once immediately and again after every change.
    fn watch(&self) -> impl Future<Output = Result<SnapshotStream, UpstreamError>> + Send;

    /// Issues an X.509-SVID for `workload` and the key in `csr` (PKCS#10, DER).
    fn issue_x509(
        &self,
        workload: &Workload,
        csr: Vec<u8>,
    ) -> impl Future<Output = Result<IssuedCertificate, UpstreamError>> + Send;

    /// Returns the state of a profile, and of the certificate `serial` if there is one.
    fn check_profile(
        &self,
        call: ProfileCall<'_>,
        serial: Option<Serial>,
    ) -> impl Future<Output = Result<ProfileStatus, UpstreamError>> + Send;

    /// Issues a certificate for the key in `csr`. The chain omits the root. Without names, the profile fills them in.
    fn issue_certificate(
        &self,
        call: ProfileCall<'_>,
        dns_names: &[DnsName],
        csr: Vec<u8>,
    ) -> impl Future<Output = Result<IssuedCertificate, UpstreamError>> + Send;

    /// Issues a JWT-SVID for `workload`.
    fn issue_jwt(
        &self,
        workload: &Workload,
        audience: &[String],
    ) -> impl Future<Output = Result<IssuedJwt, UpstreamError>> + Send;

    /// Reports the delivery progress of a bundle.
    fn acknowledge(&self, progress: BundleProgress) -> impl Future<Output = Result<(), UpstreamError>> + Send;

    /// Reports the posture of this host.
    fn report_posture(&self, posture: &Posture) -> impl Future<Output = Result<(), UpstreamError>> + Send;

    /// Streams the data for authorizing traffic, its changes, and heartbeats. The stream fails if the node goes silent.
    fn watch_mesh(&self) -> impl Future<Output = Result<MeshStream, UpstreamError>> + Send;

    /// Reports decisions about traffic.
    fn report_traffic(
        &self,
        report: &TrafficReport,
    ) -> impl Future<Output = Result<TrafficReceipt, UpstreamError>> + Send;

    /// Returns a random delay for a report that all agents may have to send at once. It is zero in a small fleet.
    fn report_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Keeps the list of nodes current, and moves the streams to a node that is new or has come back. Never returns.
    fn rebalance(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Returns a flag that is set while the cluster reports that a compromise recovery replaced the pinned key.
    fn is_pin_replaced(&self) -> Arc<AtomicBool> {
        Arc::default()
    }
}
