//! Test fixtures: a host with a certificate from an external CA, an HTTP server, and a cluster that never responds.

use std::net::Ipv4Addr;

use ca::{Authority, DnsName, Issuer, NodeSigningRequest, Serial, Step};
use crypto::sign::P256Signer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use types::{Millis, Moment, NodeId, TrustDomain};

use crate::common::clock;
use crate::upstream::{
    BundleProgress, IssuedCertificate, IssuedJwt, MeshStream, ProfileCall, ProfileStatus, SnapshotStream,
    TrafficReceipt, TrafficReport, Upstream, UpstreamError, Workload,
};

/// A host with a certificate issued by its platform.
pub(crate) struct Host {
    /// The CA certificate, in DER.
    pub(crate) root: Vec<u8>,
    /// The host certificate, in DER. Valid for both client and server authentication.
    pub(crate) certificate: Vec<u8>,
    pub(crate) key: P256Signer,
}

impl Host {
    /// Creates a host with a certificate for `name` and 127.0.0.1, issued by a new CA.
    pub(crate) fn new(name: &str) -> Self {
        let signer = P256Signer::generate();
        let key = P256Signer::generate();
        let now = clock::wall();
        let trust_domain = TrustDomain::parse("platform").expect("valid name");
        let serial = || Serial::from_random(crypto::entropy::array());
        let root = ca::generate_authority(NodeId(1), &trust_domain, &signer, serial(), now).expect("generate CA");
        let root = root.into_der();
        let point = P256Signer::generate().public_point();
        let mut authority = Authority::generated(NodeId(1), root.clone(), point, &trust_domain, now).expect("lints");
        authority.advance(Step::Publish, Moment::start(now), 1).expect("published");
        authority.advance(Step::Activate, Moment::start(now), 1).expect("active");
        let request = NodeSigningRequest {
            node: NodeId(1),
            key: &ca::RequestedKey::from_csr(&ca::certificate_request(&key).expect("create CSR")).expect("parse CSR"),
            dns_names: &[DnsName::parse(name).expect("valid name")],
            addresses: &[Ipv4Addr::LOCALHOST.into()],
            spiffe_id: None,
            ttl: Millis::from_hours(1),
            serial: serial(),
            now,
        };
        let issued = Issuer::new(&authority, &signer, now).expect("create issuer").issue_node(&request).expect("signs");
        Self { root, certificate: issued.certificate.into_der(), key }
    }
}

/// Reads an HTTP request without a body, and sends the status and body that `respond` returns for its text.
pub(crate) async fn answer_http(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl FnOnce(&str) -> (u16, &'static str),
) {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        request.push(stream.read_u8().await.expect("reads").into());
    }
    let (status, body) = respond(&request);
    let response = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await.expect("writes");
}

/// An upstream whose calls never complete.
pub(crate) struct UnresponsiveUpstream {
    pub(crate) watch_panics: bool,
}

impl Upstream for UnresponsiveUpstream {
    async fn watch(&self) -> Result<SnapshotStream, UpstreamError> {
        assert!(!self.watch_panics, "injected");
        std::future::pending().await
    }
    async fn issue_x509(&self, _: &Workload, _: Vec<u8>) -> Result<IssuedCertificate, UpstreamError> {
        std::future::pending().await
    }
    async fn check_profile(&self, _: ProfileCall<'_>, _: Option<Serial>) -> Result<ProfileStatus, UpstreamError> {
        std::future::pending().await
    }
    async fn issue_certificate(
        &self,
        _: ProfileCall<'_>,
        _: &[DnsName],
        _: Vec<u8>,
    ) -> Result<IssuedCertificate, UpstreamError> {
        std::future::pending().await
    }
    async fn issue_jwt(&self, _: &Workload, _: &[String]) -> Result<IssuedJwt, UpstreamError> {
        std::future::pending().await
    }
    async fn report_posture(&self, _: &types::Posture) -> Result<(), UpstreamError> {
        std::future::pending().await
    }
    async fn watch_mesh(&self) -> Result<MeshStream, UpstreamError> {
        std::future::pending().await
    }
    async fn report_traffic(&self, _: &TrafficReport) -> Result<TrafficReceipt, UpstreamError> {
        std::future::pending().await
    }
    async fn acknowledge(&self, _: BundleProgress) -> Result<(), UpstreamError> {
        std::future::pending().await
    }
}
