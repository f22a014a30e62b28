//! A simulated agent. It has its own key, enrollment, source address and TLS connection, and it holds the streams and
//! sends the reports of a real agent with `mesh.enabled`.
//!
//! It has no workloads, so it requests no SVIDs and reports no traffic. It calls only one node, and after a failure it
//! waits with the agent's backoff, without the SDK's retries within a call.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use access::mesh::MeshChange;
use agent::Backoff;
use agent::upstream::{heartbeat_timeout, mesh_request};
use chancery_client::KeepAlive;
use chancery_client::api::request_id;
use crypto::sign::P256Signer;
use hyper_util::rt::TokioIo;
use launcher::now;
use parking_lot::Mutex;
use proto::access::v1::{ReportPostureRequest, ReportTrafficRequest};
use proto::ca::v1::{AckBundleRequest, Posture, RedeemTokenRequest, WatchRequest};
use proto::cluster::v1::GetTrustDocumentRequest;
use proto::rpc::RpcChannel as _;
use tokio::net::TcpSocket;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::transport::{Channel, Endpoint, Uri};
use transport::tls::{Identity, PinSet, PinnedServerVerifier, client_config};
use types::limits::{CALL_TIMEOUT, HANDSHAKE_TIMEOUT, MESH_HEARTBEAT_TIMEOUT};
use types::{Scope, SpkiHash};

use crate::BoxError;

/// The source address of the first agent. Linux routes all of 127.0.0.0/8 to loopback.
const FIRST_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
/// How often a real agent checks whether its posture or its policy revisions must be reported.
const POSTURE_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const REVISION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The agents' timers are spread evenly over this many phases.
const PHASES: u32 = 100;

/// What all agents share.
pub(super) struct Shared {
    /// How many times the nodes have started.
    pub(super) round: AtomicU64,
    /// Limits the extra connections that fetch the trust document, to stay within the limit on open files.
    pub(super) trust_fetches: Semaphore,
    /// The number of streams and calls that failed.
    pub(super) failures: AtomicU64,
    /// The number of streams that failed although they had been opened since the nodes last started.
    pub(super) lost_streams: AtomicU64,
    pub(super) last_failure: Mutex<String>,
}

/// One agent. Each `…_round` field is the last [`Shared::round`] in which that step was completed.
pub(super) struct Agent {
    pub(super) index: usize,
    shared: Arc<Shared>,
    source: Ipv4Addr,
    node: SocketAddr,
    tls: TlsConnector,
    phase: u32,
    entries_round: AtomicU64,
    mesh_round: AtomicU64,
    entry_count: AtomicU64,
    bundle_sequence: AtomicU64,
    revisions: Mutex<BTreeMap<String, u64>>,
    bundle_report: Reporter,
    posture_report: Reporter,
    revisions_report: Reporter,
}

#[derive(Default)]
struct Reporter {
    due: Notify,
    sent_round: AtomicU64,
}

#[derive(Clone, Copy)]
enum Report {
    Bundle,
    Posture,
    Revisions,
}

/// Returns the ID of the agent with this index.
pub(super) fn agent_id(index: usize) -> String {
    format!("host-{index}")
}

impl Agent {
    /// Creates an agent with a new key, for the node at `node`.
    pub(super) fn new(
        index: usize,
        shared: Arc<Shared>,
        node: SocketAddr,
        pins: &[SpkiHash],
    ) -> Result<Self, BoxError> {
        let identity = Identity::self_signed(&P256Signer::generate(), &format!("agents/{}", agent_id(index)), now())?;
        let tls = client_config(&identity, PinnedServerVerifier::new(PinSet::new(pins.iter().copied())))?;
        let number = u32::try_from(index)?;
        Ok(Self {
            index,
            shared,
            source: Ipv4Addr::from_bits(FIRST_SOURCE.to_bits() + number),
            node,
            tls: TlsConnector::from(Arc::new(tls)),
            phase: number % PHASES,
            entries_round: AtomicU64::new(0),
            mesh_round: AtomicU64::new(0),
            entry_count: AtomicU64::new(0),
            bundle_sequence: AtomicU64::new(0),
            revisions: Mutex::default(),
            bundle_report: Reporter::default(),
            posture_report: Reporter::default(),
            revisions_report: Reporter::default(),
        })
    }

    /// Redeems a join token, on a connection that is then closed. Retries for up to a minute.
    pub(super) async fn enroll(&self, token: String) -> Result<(), BoxError> {
        let request = RedeemTokenRequest { token, request_id: request_id() };
        let (client, mut backoff) = (self.channel(), Backoff::default());
        for _ in 0..10 {
            if call(client.unary(request.clone())).await.is_ok() {
                return Ok(());
            }
            backoff.wait().await;
        }
        call(client.unary(request)).await.map(drop)
    }

    /// Holds both streams and sends the reports. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        let channel = self.channel();
        let entries = async {
            let mut backoff = Backoff::default();
            self.fetch_trust_document().await;
            loop {
                let result = self.watch_entries(&channel, &mut backoff).await;
                self.count_stream_end(result, &self.entries_round);
                backoff.wait().await;
            }
        };
        let mesh = async {
            let mut backoff = Backoff::default();
            loop {
                let result = self.watch_mesh(&channel, &mut backoff).await;
                self.count_stream_end(result, &self.mesh_round);
                backoff.wait().await;
            }
        };
        let posture_timer = async {
            let interval = agent::PostureConfig::default().interval.to_std();
            sleep(interval * self.phase / PHASES).await;
            loop {
                self.posture_report.due.notify_one();
                sleep(interval).await;
            }
        };
        let tasks: [futures::future::BoxFuture<'_, ()>; 6] = [
            Box::pin(entries),
            Box::pin(mesh),
            Box::pin(posture_timer),
            Box::pin(self.report(&channel, Report::Bundle)),
            Box::pin(self.report(&channel, Report::Posture)),
            Box::pin(self.report(&channel, Report::Revisions)),
        ];
        futures::future::join_all(tasks).await;
    }

    /// Whether both streams have delivered their first update since the nodes last started.
    pub(super) fn is_connected(&self) -> bool {
        let round = self.shared.round.load(SeqCst);
        self.entries_round.load(SeqCst) == round && self.mesh_round.load(SeqCst) == round
    }

    /// Whether the nodes have accepted each kind of report since they last started.
    pub(super) fn has_reported(&self) -> bool {
        let round = self.shared.round.load(SeqCst);
        let reporters = [&self.bundle_report, &self.posture_report, &self.revisions_report];
        reporters.iter().all(|reporter| reporter.sent_round.load(SeqCst) == round)
    }

    /// Returns the number of entries that the agent has. The benchmark only adds entries.
    pub(super) fn entry_count(&self) -> u64 {
        self.entry_count.load(SeqCst)
    }

    /// Returns the newest revision among the agent's policies.
    pub(super) fn policy_revision(&self) -> u64 {
        self.revisions.lock().values().copied().max().unwrap_or(0)
    }

    /// Fetches the trust document on a separate connection. A real agent does that when it starts.
    async fn fetch_trust_document(&self) {
        let _permit = self.shared.trust_fetches.acquire().await;
        let bootstrap = self.channel();
        let fetched = call(bootstrap.unary(GetTrustDocumentRequest::default())).await;
        self.count_failure(fetched.map(drop));
    }

    async fn watch_entries(&self, channel: &Channel, backoff: &mut Backoff) -> Result<(), BoxError> {
        let mut stream = call(channel.server_streaming(WatchRequest {})).await?;
        let (round, mut received) = (self.shared.round.load(SeqCst), 0);
        while let Some(message) = stream.message().await? {
            received += message.entries.len() as u64;
            if message.has_more {
                continue;
            }
            let kept = if message.incremental { self.entry_count() } else { 0 };
            self.entry_count.store(kept + std::mem::take(&mut received), SeqCst);
            if let Some(bundle) = message.bundle {
                self.bundle_sequence.store(bundle.sequence, SeqCst);
                self.bundle_report.due.notify_one();
                self.posture_report.due.notify_one();
            }
            self.entries_round.store(round, SeqCst);
            backoff.reset();
        }
        Err("the node closed the entry stream".into())
    }

    async fn watch_mesh(&self, channel: &Channel, backoff: &mut Backoff) -> Result<(), BoxError> {
        let request = mesh_request(agent::MeshConfig::default().max_outage);
        let mut stream = call(channel.server_streaming(request)).await?;
        let (round, mut json) = (self.shared.round.load(SeqCst), Vec::<u8>::new());
        let mut time_limit = MESH_HEARTBEAT_TIMEOUT.to_std();
        while let Some(message) = timeout(time_limit, stream.message()).await?? {
            time_limit = heartbeat_timeout(&request, &message);
            json.extend(message.changes);
            if message.has_more {
                continue;
            }
            if !json.is_empty() {
                self.apply(serde_json::from_slice(&std::mem::take(&mut json))?);
            }
            self.mesh_round.store(round, SeqCst);
            backoff.reset();
        }
        Err("the node closed the mesh stream".into())
    }

    fn apply(&self, changes: Vec<MeshChange>) {
        for change in changes {
            if let MeshChange::Policies(namespace, Some(policies)) = change {
                let scope = namespace.map_or(Scope::Cluster, Scope::Namespace);
                self.revisions.lock().insert(scope.to_string(), policies.revision);
                self.revisions_report.due.notify_one();
            }
        }
    }

    /// Sends one kind of report whenever it is due. Never returns.
    async fn report(&self, channel: &Channel, kind: Report) {
        let (reporter, check_interval) = match kind {
            Report::Bundle => (&self.bundle_report, Duration::ZERO),
            Report::Posture => (&self.posture_report, POSTURE_CHECK_INTERVAL),
            Report::Revisions => (&self.revisions_report, REVISION_CHECK_INTERVAL),
        };
        loop {
            reporter.due.notified().await;
            sleep(check_interval * self.phase / PHASES).await;
            let (round, mut backoff) = (self.shared.round.load(SeqCst), Backoff::default());
            loop {
                let result = Box::pin(self.send(channel.clone(), kind)).await;
                if !self.count_failure(result) {
                    break;
                }
                backoff.wait().await;
            }
            reporter.sent_round.store(round, SeqCst);
        }
    }

    async fn send(&self, channel: Channel, kind: Report) -> Result<(), BoxError> {
        match kind {
            Report::Bundle => {
                let sequence = self.bundle_sequence.load(SeqCst);
                let request = AckBundleRequest { sequence, request_id: request_id(), ..Default::default() };
                call(channel.unary(request)).await.map(drop)
            }
            Report::Posture => {
                let posture = Some(Posture { os: "debian".to_owned(), ..Default::default() });
                let request = ReportPostureRequest { posture, request_id: request_id() };
                call(channel.unary(request)).await.map(drop)
            }
            Report::Revisions => {
                let revisions = self.revisions.lock().clone();
                let request = ReportTrafficRequest { revisions: revisions.into_iter().collect(), ..Default::default() };
                call(channel.unary(request)).await.map(drop)
            }
        }
    }

    /// Counts the end of a stream. `round` is the last one in which such a stream delivered an update.
    fn count_stream_end(&self, result: Result<(), BoxError>, round: &AtomicU64) {
        if round.swap(0, SeqCst) == self.shared.round.load(SeqCst) {
            self.shared.lost_streams.fetch_add(1, SeqCst);
        }
        self.count_failure(result);
    }

    /// Returns whether `result` is a failure.
    fn count_failure(&self, result: Result<(), BoxError>) -> bool {
        let Err(error) = result else { return false };
        self.shared.failures.fetch_add(1, SeqCst);
        *self.shared.last_failure.lock() = error.to_string();
        true
    }

    /// Returns a channel from this agent's source address. It connects on first use and after every failure.
    fn channel(&self) -> Channel {
        let (source, node, tls) = (self.source, self.node, self.tls.clone());
        let connector = tower::service_fn(move |_: Uri| {
            let tls = tls.clone();
            async move {
                let socket = TcpSocket::new_v4()?;
                socket.bind((source, 0).into())?;
                let tcp = socket.connect(node).await?;
                tcp.set_nodelay(true)?;
                KeepAlive::Probes.configure_socket(&tcp)?;
                tls.connect(ServerName::IpAddress(node.ip().into()), tcp).await.map(TokioIo::new)
            }
        });
        KeepAlive::Probes
            .configure_endpoint(Endpoint::from_static("http://localhost"))
            .connect_timeout(HANDSHAKE_TIMEOUT.to_std())
            .connect_with_connector_lazy(connector)
    }
}

async fn call<T>(call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>) -> Result<T, BoxError> {
    Ok(timeout(CALL_TIMEOUT.to_std(), call).await??.into_inner())
}
