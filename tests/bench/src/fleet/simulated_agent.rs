//! A simulated agent. It has its own key, enrollment, source address and TLS connections, and it holds the streams,
//! sends the reports and renews the SVIDs of a real agent with `mesh.enabled`.
//!
//! It calls one node at a time, moves to the next one when that is unavailable, and later returns to its first choice.
//! After a failure it waits with the agent's backoff, without the SDK's retries within a call.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use access::mesh::MeshChange;
use agent::Backoff;
use agent::upstream::{heartbeat_timeout, mesh_request};
use chancery_client::KeepAlive;
use chancery_client::api::request_id;
use crypto::sign::P256Signer;
use hyper_util::rt::TokioIo;
use launcher::now;
use parking_lot::Mutex;
use proto::access::v1::{ReportPostureRequest, ReportTrafficRequest, TrafficOutcome, TrafficRecord};
use proto::ca::v1::{AckBundleRequest, Posture, RedeemTokenRequest, WatchRequest};
use proto::cluster::v1::GetTrustDocumentRequest;
use proto::rpc::RpcChannel as _;
use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::transport::{Channel, Endpoint, Uri};
use transport::tls::{Identity, PinSet, PinnedServerVerifier, client_config, connect_in_task};
use types::limits::{CALL_TIMEOUT, HANDSHAKE_TIMEOUT, MESH_HEARTBEAT_TIMEOUT};
use types::{Scope, SpkiHash};

use crate::BoxError;
use crate::cluster::TRUST_DOMAIN;
use crate::identities::svid_request;

/// The source address of the first agent. Linux routes all of 127.0.0.0/8 to loopback, so ports never run out.
const FIRST_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
/// How often a real agent checks whether its posture or its policy revisions must be reported.
const POSTURE_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const REVISION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The average time until a real agent looks for a better node.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(30);
/// Each workload has one peer, and the capacity plan assumes 17 traffic records an hour for each such pair.
const TRAFFIC_INTERVAL: Duration = Duration::from_secs(3_600 / 17);
const TRAFFIC_RECORDS_MAX: usize = 128;
/// The agents' timers are spread evenly over this many phases.
const PHASES: u32 = 100;
/// How many agents of a process may have an extra connection to fetch the trust document.
pub(super) const TRUST_FETCHES_MAX: usize = 500;

/// What all agents of a process share.
pub(super) struct Shared {
    /// The API address of each node, and how many times it was killed.
    pub(super) nodes: Vec<(SocketAddr, AtomicU64)>,
    pub(super) svid_ttl: Duration,
    pub(super) trust_fetches: Semaphore,
    pub(super) counters: Mutex<Counters>,
    /// The number of workloads that are waiting to repeat a failed request for an SVID.
    pub(super) retrying: AtomicU64,
}

/// What has happened to the agents since the counters were last taken.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Counters {
    /// The number of streams and calls that failed.
    pub(super) failures: u64,
    pub(super) last_failure: String,
    /// The number of streams that failed after their first update, although their node was not killed.
    pub(super) lost_streams: u64,
    /// For each SVID, the milliseconds from the time at which it was due until it arrived, including retries.
    pub(super) svid_millis: Vec<f64>,
    pub(super) failed_svid_requests: u64,
    /// The number of SVIDs that were replaced only after their expiry.
    pub(super) expired_svids: u64,
}

/// One agent.
pub(super) struct Agent {
    pub(super) index: usize,
    shared: Arc<Shared>,
    source: Ipv4Addr,
    tls: TlsConnector,
    phase: u32,
    /// The position of the node that it calls, and its channel to each node.
    node: watch::Sender<usize>,
    channels: Mutex<BTreeMap<usize, Channel>>,
    /// The node that serves each stream, once that has delivered its first update.
    entries_node: Mutex<Option<NodeProcess>>,
    mesh_node: Mutex<Option<NodeProcess>>,
    entry_count: AtomicU64,
    bundle_sequence: AtomicU64,
    revisions: Mutex<BTreeMap<String, u64>>,
    /// The SHA-256 of each workload's current SVID, by the number of its entry.
    svids: Mutex<BTreeMap<usize, [u8; 32]>>,
    reporters: [Reporter; 4],
}

/// The position of a node, and how many times it had been killed.
type NodeProcess = (usize, u64);

#[derive(Default)]
struct Reporter {
    due: Notify,
    /// How many times the report has become due, and how many of those the last accepted one covers.
    requested: AtomicU64,
    sent: AtomicU64,
}

#[derive(Clone, Copy)]
enum Report {
    Bundle,
    Posture,
    Revisions,
    Traffic,
}

/// Returns the ID of the agent with this index.
pub(super) fn agent_id(index: usize) -> String {
    format!("host-{index}")
}

/// Returns the SPIFFE ID of the entry with this number.
pub(super) fn workload_id(number: usize) -> String {
    format!("spiffe://{TRUST_DOMAIN}/ns/default/service-{number}")
}

impl Agent {
    /// Creates an agent with a new key. Its first choice is the node at the position `index % nodes`.
    pub(super) fn new(index: usize, shared: Arc<Shared>, pins: &[SpkiHash]) -> Result<Self, BoxError> {
        let identity = Identity::self_signed(&P256Signer::generate(), &format!("agents/{}", agent_id(index)), now())?;
        let tls = client_config(&identity, PinnedServerVerifier::new(PinSet::new(pins.iter().copied())))?;
        let number = u32::try_from(index)?;
        Ok(Self {
            index,
            node: watch::Sender::new(index % shared.nodes.len()),
            shared,
            source: Ipv4Addr::from_bits(FIRST_SOURCE.to_bits() + number),
            tls: TlsConnector::from(Arc::new(tls)),
            phase: number % PHASES,
            channels: Mutex::default(),
            entries_node: Mutex::default(),
            mesh_node: Mutex::default(),
            entry_count: AtomicU64::new(0),
            bundle_sequence: AtomicU64::new(0),
            revisions: Mutex::default(),
            svids: Mutex::default(),
            reporters: Default::default(),
        })
    }

    /// Redeems a join token, on a connection that is then closed. Retries for up to a minute.
    pub(super) async fn enroll(&self, token: String) -> Result<(), BoxError> {
        let request = RedeemTokenRequest { token, request_id: request_id() };
        let (client, mut backoff) = (self.connect(self.first_choice()), Backoff::default());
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
        let entries = async {
            self.fetch_trust_document().await;
            self.hold_stream(&self.entries_node, |node| self.watch_entries(node)).await;
        };
        let tasks: [futures::future::BoxFuture<'_, ()>; 9] = [
            Box::pin(entries),
            Box::pin(self.hold_stream(&self.mesh_node, |node| self.watch_mesh(node))),
            Box::pin(self.rebalance()),
            Box::pin(self.repeat(Report::Posture, agent::PostureConfig::default().interval.to_std())),
            Box::pin(self.repeat(Report::Traffic, TRAFFIC_INTERVAL)),
            Box::pin(self.report(Report::Bundle, Duration::ZERO)),
            Box::pin(self.report(Report::Posture, POSTURE_CHECK_INTERVAL)),
            Box::pin(self.report(Report::Revisions, REVISION_CHECK_INTERVAL)),
            Box::pin(self.report(Report::Traffic, Duration::ZERO)),
        ];
        futures::future::join_all(tasks).await;
    }

    /// Obtains the SVID of the entry with this number, and renews it at half of its lifetime. Never returns.
    pub(super) async fn run_workload(self: Arc<Self>, number: usize) {
        let half_life = self.shared.svid_ttl / 2;
        // The first renewal comes early, as if the workloads had started at different times.
        let (mut due, mut pause, mut expires) = (Instant::now(), half_life.mul_f64(random_fraction()), None);
        loop {
            let (mut backoff, mut has_failed) = (Backoff::default(), false);
            while !self.succeeds(|channel| Box::pin(self.issue(channel, number))).await {
                self.shared.counters.lock().failed_svid_requests += 1;
                self.shared.retrying.fetch_add(u64::from(!std::mem::replace(&mut has_failed, true)), SeqCst);
                backoff.wait().await;
            }
            self.shared.retrying.fetch_sub(u64::from(has_failed), SeqCst);
            let issued = Instant::now();
            {
                let mut counters = self.shared.counters.lock();
                counters.svid_millis.push(issued.duration_since(due).as_secs_f64() * 1e3);
                counters.expired_svids += u64::from(expires.is_some_and(|expires| issued > expires));
            }
            (due, expires) = (issued + pause, Some(issued + self.shared.svid_ttl));
            pause = half_life.mul_f64(0.9 + 0.2 * random_fraction());
            tokio::time::sleep_until(due.into()).await;
        }
    }

    /// Reports traffic from the workload with this number, in a certificate that no node has issued.
    pub(super) async fn report_forgery(&self, number: usize) -> Result<(), BoxError> {
        let records = vec![traffic_record(number, crypto::entropy::array())];
        let channel = self.channel(*self.node.borrow());
        call(channel.unary(ReportTrafficRequest { records, ..Default::default() })).await.map(drop)
    }

    /// Whether both streams have delivered their first update, from nodes that were not killed since.
    pub(super) fn is_connected(&self) -> bool {
        self.stream_nodes().iter().all(|process| process.is_some_and(|process| process == self.process(process.0)))
    }

    /// Whether both streams are on the node that is its first choice.
    pub(super) fn is_balanced(&self) -> bool {
        self.stream_nodes() == [Some(self.process(self.first_choice())); 2]
    }

    /// Whether the nodes have accepted every report that is due.
    pub(super) fn has_reported(&self) -> bool {
        self.reporters.iter().all(|reporter| reporter.sent.load(SeqCst) == reporter.requested.load(SeqCst))
    }

    /// Returns the number of its workloads that have an SVID.
    pub(super) fn svid_count(&self) -> usize {
        self.svids.lock().len()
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
        let (node, request) = (self.first_choice(), GetTrustDocumentRequest::default());
        if let Err(error) = call(self.connect(node).unary(request)).await {
            self.handle_failure(node, &error);
        }
    }

    /// Runs `watch` on the current node, and again whenever it ends or the agent moves. Never returns.
    async fn hold_stream<F>(&self, served_by: &Mutex<Option<NodeProcess>>, watch: impl Fn(usize) -> F)
    where
        F: Future<Output = Result<(), BoxError>>,
    {
        let (mut backoff, mut moves) = (Backoff::default(), self.node.subscribe());
        loop {
            let node = *moves.borrow_and_update();
            let result = tokio::select! {
                result = watch(node) => result,
                _ = moves.changed() => Ok(()),
            };
            let process = served_by.lock().take();
            if process.is_some() {
                backoff.reset();
            }
            if let Err(error) = result {
                self.shared.counters.lock().lost_streams += u64::from(process == Some(self.process(node)));
                self.handle_failure(node, &error);
            }
            backoff.wait().await;
        }
    }

    async fn watch_entries(&self, node: usize) -> Result<(), BoxError> {
        let mut stream = call(self.channel(node).server_streaming(WatchRequest {})).await?;
        let (process, mut received) = (self.process(node), 0);
        while let Some(message) = stream.message().await? {
            received += message.entries.len() as u64;
            if message.has_more {
                continue;
            }
            let kept = if message.incremental { self.entry_count() } else { 0 };
            self.entry_count.store(kept + std::mem::take(&mut received), SeqCst);
            if let Some(bundle) = message.bundle {
                self.bundle_sequence.store(bundle.sequence, SeqCst);
                self.request(Report::Bundle);
                self.request(Report::Posture);
            }
            *self.entries_node.lock() = Some(process);
            self.channels.lock().retain(|other, _| *other == node);
        }
        Err("the node closed the entry stream".into())
    }

    async fn watch_mesh(&self, node: usize) -> Result<(), BoxError> {
        let request = mesh_request(agent::MeshConfig::default().max_outage);
        let mut stream = call(self.channel(node).server_streaming(request)).await?;
        let (process, mut json) = (self.process(node), Vec::<u8>::new());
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
            *self.mesh_node.lock() = Some(process);
        }
        Err("the node closed the mesh stream".into())
    }

    fn apply(&self, changes: Vec<MeshChange>) {
        for change in changes {
            if let MeshChange::Policies(namespace, Some(policies)) = change {
                let scope = namespace.map_or(Scope::Cluster, Scope::Namespace);
                self.revisions.lock().insert(scope.to_string(), policies.revision);
                self.request(Report::Revisions);
            }
        }
    }

    /// Returns to the first choice whenever the agent has left it, and it serves again. Never returns.
    async fn rebalance(&self) {
        let (first, mut moves) = (self.first_choice(), self.node.subscribe());
        while moves.wait_for(|node| *node != first).await.is_ok() {
            sleep(REBALANCE_INTERVAL.mul_f64(0.5 + random_fraction())).await;
            let channel = self.connect(first);
            let has_left = *moves.borrow() != first;
            if has_left && call(channel.unary(GetTrustDocumentRequest::default())).await.is_ok() {
                self.channels.lock().insert(first, channel);
                self.node.send_replace(first);
            }
        }
    }

    /// Makes a report due at each interval. Never returns.
    async fn repeat(&self, kind: Report, interval: Duration) {
        sleep(interval * self.phase / PHASES).await;
        loop {
            self.request(kind);
            sleep(interval).await;
        }
    }

    fn request(&self, kind: Report) {
        if let Some(reporter) = self.reporters.get(kind as usize) {
            reporter.requested.fetch_add(1, SeqCst);
            reporter.due.notify_one();
        }
    }

    /// Sends one kind of report whenever it is due, at the next of its checks. Never returns.
    async fn report(&self, kind: Report, check_interval: Duration) {
        let Some(reporter) = self.reporters.get(kind as usize) else { return };
        loop {
            reporter.due.notified().await;
            sleep(check_interval * self.phase / PHASES).await;
            let (requested, mut backoff) = (reporter.requested.load(SeqCst), Backoff::default());
            while !self.succeeds(|channel| Box::pin(self.send(channel, kind))).await {
                backoff.wait().await;
            }
            reporter.sent.store(requested, SeqCst);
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
            Report::Traffic => {
                let records: Vec<_> = self.svids.lock().iter().map(|(n, hash)| traffic_record(*n, *hash)).collect();
                for records in records.chunks(TRAFFIC_RECORDS_MAX) {
                    let request = ReportTrafficRequest { records: records.to_vec(), ..Default::default() };
                    call(channel.unary(request)).await?;
                }
                Ok(())
            }
        }
    }

    /// Requests an SVID for a new key.
    async fn issue(&self, channel: Channel, number: usize) -> Result<(), BoxError> {
        let request = svid_request(&format!("service-{number}"))?;
        let response = call(channel.unary(request)).await?;
        let leaf = response.chain.first().ok_or("the node returned no certificate")?;
        self.svids.lock().insert(number, crypto::hash::sha256(leaf));
        Ok(())
    }

    /// Makes one attempt at a call on the current node.
    async fn succeeds<F>(&self, attempt: impl FnOnce(Channel) -> F) -> bool
    where
        F: Future<Output = Result<(), BoxError>>,
    {
        let node = *self.node.borrow();
        attempt(self.channel(node)).await.inspect_err(|error| self.handle_failure(node, error)).is_ok()
    }

    /// Counts a failure. An agent that has no stream moves on from `node`.
    fn handle_failure(&self, node: usize, error: &BoxError) {
        let mut counters = self.shared.counters.lock();
        (counters.failures, counters.last_failure) = (counters.failures + 1, error.to_string());
        drop(counters);
        let next = (node + 1) % self.shared.nodes.len();
        if next != node && self.stream_nodes() == [None; 2] {
            self.node.send_if_modified(|current| {
                let is_current = *current == node;
                *current = if is_current { next } else { *current };
                is_current
            });
        }
    }

    fn first_choice(&self) -> usize {
        self.index % self.shared.nodes.len()
    }

    fn process(&self, node: usize) -> NodeProcess {
        (node, self.shared.nodes.get(node).map_or(0, |(_, kills)| kills.load(SeqCst)))
    }

    fn stream_nodes(&self) -> [Option<NodeProcess>; 2] {
        [&self.entries_node, &self.mesh_node].map(|process| *process.lock())
    }

    fn channel(&self, node: usize) -> Channel {
        self.channels.lock().entry(node).or_insert_with(|| self.connect(node)).clone()
    }

    /// Returns a new channel from this agent's source address. It connects on first use and after every failure.
    fn connect(&self, node: usize) -> Channel {
        let (source, node, tls) = (self.source, self.shared.nodes.get(node).map(|node| node.0), self.tls.clone());
        let attempt = move || {
            let tls = tls.clone();
            let handshake = async move {
                let node = node.ok_or(std::io::ErrorKind::NotFound)?;
                let socket = TcpSocket::new_v4()?;
                socket.bind((source, 0).into())?;
                let tcp = socket.connect(node).await?;
                tcp.set_nodelay(true)?;
                KeepAlive::Probes.configure_socket(&tcp)?;
                tls.connect(ServerName::IpAddress(node.ip().into()), tcp).await.map(TokioIo::new)
            };
            async { timeout(HANDSHAKE_TIMEOUT.to_std(), handshake).await? }
        };
        let connector = tower::service_fn(move |_: Uri| connect_in_task(attempt.clone()));
        KeepAlive::Probes
            .configure_endpoint(Endpoint::from_static("http://localhost"))
            .connect_with_connector_lazy(connector)
    }
}

/// Returns the record of one allowed connection from a workload to itself.
fn traffic_record(number: usize, certificate: [u8; 32]) -> TrafficRecord {
    TrafficRecord {
        destination: workload_id(number),
        peer: workload_id(number),
        certificate_sha256: certificate.to_vec(),
        outcome: TrafficOutcome::Allow.into(),
        count: 1,
        ..Default::default()
    }
}

fn random_fraction() -> f64 {
    f64::from(u32::from_le_bytes(crypto::entropy::array())) / f64::from(u32::MAX)
}

async fn call<T>(call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>) -> Result<T, BoxError> {
    Ok(timeout(CALL_TIMEOUT.to_std(), call).await??.into_inner())
}
