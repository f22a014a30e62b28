//! A simulated agent. It has its own key, enrollment, source address and TLS connections, and it holds the streams,
//! sends the reports and renews the SVIDs of a real agent with `mesh.enabled`.
//!
//! It calls the nodes through the same client as a real agent, so it retries, hedges and fails over as that does.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use access::mesh::MeshChange;
use agent::Backoff;
use agent::limits::{CALL_TIMEOUT, MESH_HEARTBEAT_TIMEOUT};
use agent::upstream::{heartbeat_timeout, mesh_request};
use chancery_client::api::request_id;
use chancery_client::trust::TrustCache;
use chancery_client::{Address, Client, Config, KeepAlive};
use crypto::sign::P256Signer;
use launcher::now;
use parking_lot::Mutex;
use proto::access::v1::{ReportPostureRequest, ReportTrafficRequest, TrafficOutcome, TrafficRecord};
use proto::ca::v1::{AckBundleRequest, Posture, RedeemTokenRequest, WatchRequest};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use transport::tls::Identity;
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

/// What all agents of a process share.
pub(super) struct Shared {
    /// The API address of each node, and how many times it was killed.
    pub(super) nodes: Vec<(Address, AtomicU64)>,
    pub(super) svid_ttl: Duration,
    pub(super) cluster_key_hash: SpkiHash,
    pub(super) trust_cache: TrustCache,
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
    config: Config,
    client: Client,
    phase: u32,
    /// The position of the node that its streams should be on.
    node: watch::Sender<usize>,
    /// The node that serves each stream, once that has delivered its first update.
    entries_node: Mutex<Option<NodeProcess>>,
    mesh_node: Mutex<Option<NodeProcess>>,
    entry_count: AtomicU64,
    bundle_sequence: AtomicU64,
    revisions: Mutex<BTreeMap<String, u64>>,
    /// The SHA-256 of each workload's current SVID, by the number of its entry.
    svids: Mutex<BTreeMap<usize, [u8; 32]>>,
    /// The number of workloads that lack a valid SVID.
    missing_svids: watch::Sender<usize>,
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
    pub(super) async fn new(index: usize, shared: Arc<Shared>) -> Result<Self, BoxError> {
        let identity = Identity::self_signed(&P256Signer::generate(), &format!("agents/{}", agent_id(index)), now())?;
        let number = u32::try_from(index)?;
        let count = shared.nodes.len();
        let mut endpoints: Vec<_> = shared.nodes.iter().map(|(address, _)| address.clone()).collect();
        endpoints.rotate_left(index % count);
        // The agents of a node differ in their second choice.
        if let [_, others @ ..] = endpoints.as_mut_slice() {
            others.rotate_left(index / count % others.len().max(1));
        }
        let config = Config {
            trust_cache: Some(shared.trust_cache.clone()),
            timeout: CALL_TIMEOUT.to_std(),
            keep_alive: KeepAlive::Probes,
            source: Some(Ipv4Addr::from_bits(FIRST_SOURCE.to_bits() + number).into()),
            ..Config::new(endpoints, identity, shared.cluster_key_hash)
        };
        Ok(Self {
            index,
            node: watch::Sender::new(index % count),
            shared,
            client: Client::connect(config.clone()).await?,
            config,
            phase: number % PHASES,
            entries_node: Mutex::default(),
            mesh_node: Mutex::default(),
            entry_count: AtomicU64::new(0),
            bundle_sequence: AtomicU64::new(0),
            revisions: Mutex::default(),
            svids: Mutex::default(),
            missing_svids: watch::Sender::new(0),
            reporters: Default::default(),
        })
    }

    /// Redeems a join token, on a connection that is then closed. Retries for up to a minute.
    pub(super) async fn enroll(&self, token: String) -> Result<(), BoxError> {
        let request = RedeemTokenRequest { token, request_id: request_id() };
        let client = Client::connect(self.config.clone()).await?.with_timeout(Duration::from_secs(60));
        Ok(client.agents().redeem_token(request).await.map(drop)?)
    }

    /// Holds both streams and sends the reports. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        let entries = async {
            self.record(self.client.refresh_trust().await.map_err(Into::into));
            self.hold_stream(&self.entries_node, || self.watch_entries()).await;
        };
        let tasks: [futures::future::BoxFuture<'_, ()>; 9] = [
            Box::pin(entries),
            Box::pin(self.hold_stream(&self.mesh_node, || self.watch_mesh())),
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
        let mut due = Instant::now();
        // The first renewal comes early, as if the workloads had started at different times.
        let mut pause = half_life.mul_f64(random_fraction());
        let mut expires = None::<Instant>;
        loop {
            let mut backoff = Backoff::default();
            let mut has_failed = false;
            let mut is_missing = false;
            loop {
                if !is_missing && expires.is_none_or(|expires| Instant::now() > expires) {
                    is_missing = true;
                    self.missing_svids.send_modify(|count| *count += 1);
                }
                if self.record(Box::pin(self.issue(number)).await) {
                    break;
                }
                self.shared.counters.lock().failed_svid_requests += 1;
                self.shared.retrying.fetch_add(u64::from(!std::mem::replace(&mut has_failed, true)), SeqCst);
                backoff.wait().await;
            }
            self.missing_svids.send_modify(|count| *count -= usize::from(is_missing));
            self.shared.retrying.fetch_sub(u64::from(has_failed), SeqCst);
            let issued = Instant::now();
            {
                let mut counters = self.shared.counters.lock();
                counters.svid_millis.push(issued.duration_since(due).as_secs_f64() * 1e3);
                counters.expired_svids += u64::from(expires.is_some_and(|expires| issued > expires));
            }
            due = issued + pause;
            expires = Some(issued + self.shared.svid_ttl);
            pause = half_life.mul_f64(0.9 + 0.2 * random_fraction());
            tokio::time::sleep_until(due.into()).await;
        }
    }

    /// Reports traffic from the workload with this number, in a certificate that no node has issued.
    pub(super) async fn report_forgery(&self, number: usize) -> Result<(), BoxError> {
        let records = vec![traffic_record(number, crypto::entropy::array())];
        Ok(self.client.mesh().report_traffic(ReportTrafficRequest { records, ..Default::default() }).await.map(drop)?)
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

    /// Runs `watch`, and again whenever it ends. Never returns.
    async fn hold_stream<F>(&self, served_by: &Mutex<Option<NodeProcess>>, watch: impl Fn() -> F)
    where
        F: Future<Output = Result<(), BoxError>>,
    {
        let mut backoff = Backoff::default();
        let mut moves = self.node.subscribe();
        loop {
            let result = tokio::select! {
                result = watch() => result,
                _ = moves.wait_for(|target| served_by.lock().is_some_and(|(node, _)| node != *target)) => Ok(()),
            };
            let process = served_by.lock().take();
            if let Some(process) = process {
                backoff.reset();
                let is_lost = result.is_err() && process == self.process(process.0);
                self.shared.counters.lock().lost_streams += u64::from(is_lost);
            }
            self.record(result);
            backoff.wait().await;
        }
    }

    async fn watch_entries(&self) -> Result<(), BoxError> {
        let mut stream = self.client.agents().watch(WatchRequest {}).await?;
        let process = self.process_at(stream.address());
        let mut received = 0;
        while let Some(message) = stream.next().await? {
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
        }
        Err("the node closed the entry stream".into())
    }

    async fn watch_mesh(&self) -> Result<(), BoxError> {
        let request = mesh_request(agent::MeshConfig::default().max_outage);
        let mut stream = self.client.mesh().watch(request).await?;
        let process = self.process_at(stream.address());
        let mut json = Vec::<u8>::new();
        self.node.send_replace(process.0);
        let mut time_limit = MESH_HEARTBEAT_TIMEOUT.to_std();
        while let Some(message) = timeout(time_limit, stream.next()).await?? {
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
        let Some(first) = self.client.addresses().next() else { return };
        loop {
            sleep(REBALANCE_INTERVAL.mul_f64(0.5 + random_fraction())).await;
            let has_left = self.stream_nodes().iter().flatten().any(|(node, _)| *node != self.first_choice());
            if has_left && self.client.prefer(first).await {
                self.node.send_replace(self.first_choice());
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
            let is_immediate = match kind {
                Report::Traffic => true,
                Report::Bundle | Report::Posture => reporter.sent.load(SeqCst) == 0,
                Report::Revisions => false,
            };
            if !is_immediate {
                let mut missing = self.missing_svids.subscribe();
                let is_needed = missing.wait_for(|count| matches!(kind, Report::Bundle) && *count > 0);
                drop(timeout(self.client.report_delay(), is_needed).await);
            }
            let requested = reporter.requested.load(SeqCst);
            let mut backoff = Backoff::default();
            while !self.record(Box::pin(self.send(kind)).await) {
                backoff.wait().await;
            }
            reporter.sent.store(requested, SeqCst);
        }
    }

    async fn send(&self, kind: Report) -> Result<(), BoxError> {
        match kind {
            Report::Bundle => {
                let sequence = self.bundle_sequence.load(SeqCst);
                let request = AckBundleRequest { sequence, request_id: request_id(), ..Default::default() };
                self.client.agents().ack_bundle(request).await?;
            }
            Report::Posture => {
                let posture = Some(Posture { os: "debian".to_owned(), ..Default::default() });
                let request = ReportPostureRequest { posture, request_id: request_id() };
                self.client.mesh().report_posture(request).await?;
            }
            Report::Revisions => {
                let revisions = self.revisions.lock().clone();
                let request = ReportTrafficRequest { revisions: revisions.into_iter().collect(), ..Default::default() };
                self.client.mesh().report_traffic(request).await?;
            }
            Report::Traffic => {
                let records: Vec<_> = self.svids.lock().iter().map(|(n, hash)| traffic_record(*n, *hash)).collect();
                for records in records.chunks(TRAFFIC_RECORDS_MAX) {
                    let request = ReportTrafficRequest { records: records.to_vec(), ..Default::default() };
                    self.client.mesh().report_traffic(request).await?;
                }
            }
        }
        Ok(())
    }

    /// Requests an SVID for a new key.
    async fn issue(&self, number: usize) -> Result<(), BoxError> {
        let request = svid_request(&format!("service-{number}"))?;
        let response = self.client.svids().issue_x509(request).await?;
        let leaf = response.chain.first().ok_or("the node returned no certificate")?;
        self.svids.lock().insert(number, crypto::hash::sha256(leaf));
        Ok(())
    }

    /// Counts a failure, and returns whether `result` is a success.
    fn record(&self, result: Result<(), BoxError>) -> bool {
        let Err(error) = result else { return true };
        let mut counters = self.shared.counters.lock();
        counters.failures += 1;
        counters.last_failure = error.to_string();
        false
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

    fn process_at(&self, address: &Address) -> NodeProcess {
        self.process(self.shared.nodes.iter().position(|(other, _)| other == address).unwrap_or_default())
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
