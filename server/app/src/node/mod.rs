//! The node: the resources that live as long as the process, and its phase (empty, sealed or unsealed).
//!
//! Everything that needs the root key is in [`UnsealedNode`], which exists only while the node is unsealed. A sealed
//! node therefore has no way to reach a key. The phase changes through [`Lifecycle`].
//!
//! The modules are the components of a node, and the operations that both request handlers and controllers need:
//!
//! - Replication: `state_machine`, `lease`, `fence`, `revocation_gate`, `leadership`, `clock_skew` and `journal`.
//! - Other nodes: `peers`, `peer_auth`, `peer_discovery`, `status`, `key_transfers` and `manual_seal`.
//! - Keys: `key_generation`, `key_activity`, `quota` and `backup`.
//! - Threats and controls: `detection` and `compliance`.
//! - Monitoring: `gauges`.
//! - Certificates: `authority`, `crls`, `issuing`, `serving` and `trust_document`.
//! - Clients: `policies`, `connection_limits`, `rate_limits`, `connected_agents`, `mesh_agents` and `authn_failures`.

pub(crate) mod audit_handover;
pub(crate) mod audit_logs;
pub(crate) mod audit_signer;
pub(crate) mod authn_failures;
pub(crate) mod authority;
pub(crate) mod backup;
pub(crate) mod clock_skew;
pub(crate) mod compliance;
pub(crate) mod connected_agents;
pub(crate) mod connection_limits;
pub(crate) mod crls;
pub(crate) mod detection;
pub(crate) mod fence;
pub(crate) mod gauges;
pub(crate) mod issuer_keys;
pub(crate) mod issuing;
pub(crate) mod journal;
pub(crate) mod key_activity;
pub(crate) mod key_generation;
pub(crate) mod key_transfers;
pub(crate) mod leadership;
pub(crate) mod lease;
pub(crate) mod manual_seal;
pub(crate) mod mesh_agents;
pub(crate) mod peer_auth;
pub(crate) mod peer_discovery;
pub(crate) mod peers;
mod phase_control;
pub(crate) mod policies;
pub(crate) mod quota;
pub(crate) mod rate_limits;
pub(crate) mod revocation_gate;
pub(crate) mod serving;
pub(crate) mod state_machine;
pub(crate) mod status;
pub(crate) mod stream_wakers;
pub(crate) mod trust_document;
pub(crate) mod unsealed;

pub(crate) use phase_control::{Lifecycle, UnsealInput};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use chancery_client::tls::{CertificateSlot, Identity, PinSet};
use crypto::sign::P256Signer;
use daemon::Supervisor;
use parking_lot::{Mutex, RwLock};
use raft::Role;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::{Action, ClusterId, NodeId, Reason, Refusal, limits};

use crate::common::config::Config;
use crate::common::data_dir::DataDir;
use crate::common::limiter::ConcurrencyLimiter;
use crate::common::metrics::Metrics;
use crate::common::node_file::Membership;
use crate::common::trace::Tracer;
use crate::keystore::seal::{SealContext, ShareCollector};
use crate::node::authn_failures::AuthnFailureCounter;
use crate::node::connection_limits::Limiters;
use crate::node::issuing::Signers;
use crate::node::key_transfers::KeyTransfers;
use crate::node::lease::ClockReading;
use crate::node::rate_limits::RateLimits;
use crate::node::serving::ServingCertificates;
use crate::node::unsealed::UnsealedNode;

/// A running node.
#[derive(Debug)]
pub(crate) struct Node {
    /// The node's configuration.
    pub config: Config,
    /// The data directory.
    pub data_dir: Arc<DataDir>,
    /// The identity key.
    pub signer: P256Signer,
    /// The identity key with a self-signed certificate.
    pub identity: Identity,
    /// The certificates of the API port.
    pub certificates: Arc<ServingCertificates>,
    /// The certificate of the web port.
    pub web_certificate: Arc<CertificateSlot>,
    /// The `host:port` at which clients reach this node.
    pub api_address: String,
    /// The `host:port` at which other nodes reach this node.
    pub peer_address: String,
    /// The peer port listener. It is bound once, and served by Raft or by the sealed listener depending on the phase.
    pub peer_listener: Arc<TcpListener>,
    /// The keys that the peer port accepts.
    pub pins: PinSet,
    /// Counts requests that failed authentication.
    pub(crate) authn_failures: AuthnFailureCounter,
    /// The limits per principal and per namespace.
    pub(crate) rate_limits: RateLimits,
    /// The Prometheus metrics.
    pub metrics: Metrics,
    /// Samples requests and queues their spans, if tracing is configured.
    pub(crate) tracer: Option<Arc<Tracer>>,
    /// Stops the node when canceled.
    pub stop: CancellationToken,
    /// Cancels `stop` when a background task fails.
    pub(crate) supervisor: Supervisor,
    /// Signaled on SIGHUP. Tasks that use a reloadable file subscribe to it.
    pub(crate) reload: watch::Sender<()>,
    /// The connection limits of the listeners.
    pub(crate) limiters: Limiters,
    /// Initializes, unseals, seals and decommissions this node.
    pub(crate) lifecycle: &'static dyn Lifecycle,
    /// Serializes phase changes such as initializing, unsealing and sealing.
    pub(crate) phase_lock: tokio::sync::Mutex<()>,
    /// Limits remote unseal attempts to one at a time. Attempts on the local socket have their own semaphore.
    pub(crate) remote_unseal: Arc<Semaphore>,
    pub(crate) local_unseal: Arc<Semaphore>,
    /// Limits backups to one at a time.
    pub(crate) backups: Arc<Semaphore>,
    /// Limits concurrent encryption and decryption streams.
    pub(crate) streams: ConcurrencyLimiter,
    /// Limits concurrent `AuditService.Tail` streams.
    pub(crate) audit_tails: ConcurrencyLimiter,
    /// Erasure receipts search the audit logs one at a time, because tenants can request them at any rate.
    pub(crate) receipt_searches: Semaphore,
    /// Limits concurrent compliance reports.
    pub(crate) compliance_reports: ConcurrencyLimiter,
    /// The workers that sign certificates.
    pub(crate) signers: Signers,
    /// Failed unseal attempts since the node was last unsealed. Reported in the audit record of the next successful
    /// one.
    pub(crate) failed_unseals: AtomicU64,
    /// Why the last automatic unseal failed. Set only while the node keeps retrying it.
    pub(crate) auto_unseal_error: Mutex<Option<String>>,
    /// Shamir shares submitted so far, kept until the threshold is reached.
    pub(crate) shares: Mutex<ShareCollector>,
    /// The task that serves the peer port while Raft is not running, and the token that stops it.
    pub(crate) sealed_port: tokio::sync::Mutex<Option<(JoinHandle<()>, CancellationToken)>>,
    phase: RwLock<Phase>,
    /// In-flight requests that will write to this node's own audit log.
    pub(crate) in_flight_requests: TaskTracker,
    /// True while the node is about to be removed. The node has returned its serving lease and does not request
    /// another.
    pub(crate) retired: AtomicBool,
    /// Canceled while the node is draining.
    drain_token: Mutex<CancellationToken>,
    /// True from startup until the first unseal, if the node can unseal without an operator.
    starting: AtomicBool,
    /// True while peers may unseal this node: from startup until the first unseal, unless an operator had sealed it.
    peer_unseal_allowed: AtomicBool,
    /// The peers to which this node is currently sending the root key.
    pub(crate) key_transfers: KeyTransfers,
}

/// The lifecycle phase of a node.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// The node has no cluster yet, and can initialize or join one.
    Empty,
    /// The node was admitted to a cluster. It fetches the root key from a peer once its own seal has the input that it
    /// needs.
    Admitted(Membership),
    /// The node belongs to a cluster and is sealed.
    Sealed(Membership),
    /// The node is unsealed and can serve requests.
    Unsealed(Arc<UnsealedNode>),
    /// The node was removed from the cluster. Its data directory cannot be used again.
    Removed(NodeId),
}

impl Node {
    pub(crate) fn new(parts: NodeParts, phase: Phase) -> Arc<Self> {
        let NodeParts {
            auto_unseal,
            config,
            data_dir,
            signer,
            identity,
            api_address,
            peer_address,
            peer_listener,
            signers,
            limiters,
            lifecycle,
            stop,
        } = parts;
        let peer_unseal_allowed = AtomicBool::new(!manual_seal::is_marked(&data_dir));
        let metrics = Metrics::default();
        let tracer = config
            .tracing
            .as_ref()
            .map(|traces| Tracer::new(traces.sample_ratio, metrics.health.spans_dropped.clone()));
        Arc::new(Self {
            certificates: ServingCertificates::new(&identity),
            web_certificate: CertificateSlot::new(&identity),
            rate_limits: RateLimits::new(config.limits.clone()),
            config,
            data_dir: Arc::new(data_dir),
            signer,
            identity,
            api_address,
            peer_address,
            peer_listener,
            pins: PinSet::new([]),
            authn_failures: AuthnFailureCounter::default(),
            metrics,
            tracer,
            supervisor: Supervisor::new(stop.clone()),
            reload: watch::Sender::new(()),
            limiters,
            lifecycle,
            stop,
            phase_lock: tokio::sync::Mutex::new(()),
            remote_unseal: Arc::new(Semaphore::new(1)),
            local_unseal: Arc::new(Semaphore::new(1)),
            backups: Arc::new(Semaphore::new(1)),
            receipt_searches: Semaphore::new(1),
            compliance_reports: ConcurrencyLimiter::new(
                "compliance reports",
                limits::COMPLIANCE_REPORTS_MAX,
                limits::COMPLIANCE_REPORTS_PER_CALLER_MAX,
            ),
            streams: ConcurrencyLimiter::new(
                "streams",
                limits::CRYPTO_STREAMS_MAX,
                limits::CRYPTO_STREAMS_PER_CALLER_MAX,
            ),
            audit_tails: ConcurrencyLimiter::new(
                "audit tails",
                limits::AUDIT_TAILS_MAX,
                limits::AUDIT_TAILS_PER_CALLER_MAX,
            ),
            signers,
            failed_unseals: AtomicU64::new(0),
            auto_unseal_error: Mutex::default(),
            shares: Mutex::default(),
            sealed_port: tokio::sync::Mutex::default(),
            phase: RwLock::new(phase),
            in_flight_requests: TaskTracker::new(),
            retired: AtomicBool::new(false),
            drain_token: Mutex::default(),
            starting: AtomicBool::new(auto_unseal),
            peer_unseal_allowed,
            key_transfers: KeyTransfers::default(),
        })
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase.read().clone()
    }

    /// Returns the data directory, cluster ID and HSM configuration that seal operations need.
    pub(crate) fn seal_context(&self, cluster: ClusterId) -> SealContext<'_> {
        SealContext {
            dir: &self.data_dir,
            cluster,
            hsm: self.config.hsm.as_ref(),
            aws_kms: self.config.aws_kms.as_ref(),
        }
    }

    /// Records that the node cannot unseal automatically and needs an operator.
    pub(crate) fn require_manual_unseal(&self) {
        self.starting.store(false, Ordering::Relaxed);
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        if matches!(phase, Phase::Unsealed(_)) {
            self.starting.store(false, Ordering::Relaxed);
        }
        *self.phase.write() = phase;
    }

    /// Returns the components that exist while the node is unsealed.
    ///
    /// # Errors
    /// Returns [`Reason::Sealed`], [`Reason::NotInitialized`] or [`Reason::Removed`] depending on the phase, or
    /// [`Reason::NodeNotReady`] while the node is unsealing automatically.
    pub(crate) fn unsealed(&self) -> Result<Arc<UnsealedNode>, Refusal> {
        match self.phase() {
            Phase::Unsealed(unsealed) => Ok(unsealed),
            // Clients do not retry on `Sealed`, which needs an operator. This node will unseal automatically, so they
            // should retry.
            Phase::Sealed(_) | Phase::Admitted(_) if self.starting.load(Ordering::Relaxed) => {
                Err(Refusal::new(Reason::NodeNotReady, "this node is starting: try again in a moment"))
            }
            Phase::Sealed(_) | Phase::Admitted(_) => {
                Err(Refusal::new(Reason::Sealed, "this node is sealed: run `chancery seal unseal`"))
            }
            Phase::Empty => Err(Refusal::new(
                Reason::NotInitialized,
                "this node does not belong to a cluster yet: run `chancery init`",
            )),
            Phase::Removed(id) => Err(removed_refusal(id)),
        }
    }

    /// Returns the unsealed node if it can accept a client request for `action`.
    ///
    /// # Errors
    /// Fails like [`Node::unsealed`], and if Raft has stopped or the node was removed. Returns [`Reason::Draining`] if
    /// the node is draining and another node can serve the request.
    pub(crate) fn accept_request(&self, action: Action) -> Result<Arc<UnsealedNode>, Refusal> {
        let unsealed = self.unsealed()?;
        unsealed.check_alive()?;
        self.check_not_removed(&unsealed)?;
        if let Some(version) = action.since_version() {
            unsealed.state().check_version(version)?;
        }
        // Requests about this node itself are served even while it is draining.
        let is_about_this_node = matches!(action, Action::GetClusterStatus | Action::DrainNode | Action::Seal);
        // Calls that suspend or revoke an operator are served too, so that an admin cannot prevent their own removal by
        // draining every node.
        let restricts_admin =
            matches!(action, Action::SuspendOperator | Action::RevokeOperator | Action::GetApproval | Action::Approve);
        if !is_about_this_node && !restricts_admin {
            self.check_not_draining()?;
        }
        Ok(unsealed)
    }

    /// Checks that the node is ready to serve requests.
    ///
    /// # Errors
    /// Returns the reason why it is not ready.
    pub(crate) fn check_ready(&self) -> Result<(), Refusal> {
        let unsealed = self.unsealed()?;
        unsealed.check_alive()?;
        self.check_not_removed(&unsealed)?;
        self.check_not_draining()?;
        // Check the audit log before the lease. A node that cannot write audit records also drops its lease, and the
        // audit error is the more useful one to report.
        unsealed.check_audit_writable()?;
        unsealed.lease.check(ClockReading::now())?;
        // Use the later of the estimated cluster clock and the system clock. The estimate lags for a few seconds when
        // all clocks jump forward.
        self.certificates.check_verifiable(
            &unsealed.state(),
            unsealed.clock_monitor.corrected_now().max(crate::common::clock::now()),
        )
    }

    /// Checks that this node has not been removed, according to its local state.
    ///
    /// # Errors
    /// Returns [`Reason::Removed`] if it has.
    pub(crate) fn check_not_removed(&self, unsealed: &UnsealedNode) -> Result<(), Refusal> {
        if unsealed.state().is_spki_revoked(&self.identity.spki()) {
            Err(removed_refusal(unsealed.node))
        } else {
            Ok(())
        }
    }

    fn check_not_draining(&self) -> Result<(), Refusal> {
        if self.is_draining() {
            let text = "this node is draining and accepts no new requests: try another node";
            return Err(Refusal::new(Reason::Draining, text));
        }
        Ok(())
    }

    /// Returns whether peers may still unseal this node.
    pub(crate) fn peer_unseal_allowed(&self) -> bool {
        self.peer_unseal_allowed.load(Ordering::Relaxed)
    }

    /// Disables peer unseal for the rest of this process. Only the node's own seals can unseal it afterward.
    pub(crate) fn disable_peer_unseal(&self) {
        self.peer_unseal_allowed.store(false, Ordering::Relaxed);
    }

    /// Returns whether the node is draining, that is, sending clients to other nodes.
    pub(crate) fn is_draining(&self) -> bool {
        self.drain_token().is_cancelled()
    }

    /// Returns a cancellation token that is canceled when the node starts draining. Open streams end when it is
    /// canceled.
    pub(crate) fn drain_token(&self) -> CancellationToken {
        self.drain_token.lock().clone()
    }

    /// Sends clients to other nodes until [`Node::undrain`] is called or the process exits.
    pub(crate) fn drain(&self) {
        self.drain_token().cancel();
    }

    /// Accepts requests again after a drain.
    pub(crate) fn undrain(&self) {
        let mut draining = self.drain_token.lock();
        if draining.is_cancelled() {
            *draining = CancellationToken::new();
        }
    }

    /// Returns the failure that stopped Raft, if any.
    pub(crate) fn raft_failure(&self) -> Option<String> {
        self.unsealed().ok().and_then(|unsealed| unsealed.raft.status().failure.clone())
    }

    /// Spawns a background task that may finish. If it panics, the node stops.
    pub(crate) fn spawn_finite(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.supervisor.supervise_finite(name, task));
    }

    /// Updates the gauges. Called on each scrape.
    pub(crate) fn refresh_metrics(&self) {
        let Ok(unsealed) = self.unsealed() else {
            self.metrics.sealed.set(1);
            self.metrics.security.set_gauges(Vec::new());
            self.metrics.pki.set_sample(None);
            return;
        };
        let status = unsealed.raft.status();
        let to_i64 = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        self.metrics.sealed.set(0);
        self.metrics.security.set_gauges(detection::status::samples(&unsealed));
        self.metrics.leader.set(i64::from(status.role == Role::Leader));
        self.metrics.applied.set(to_i64(status.applied.unwrap_or(0)));
        self.metrics.lease.set(i64::from(unsealed.lease.check(ClockReading::now()).is_ok()));
        self.metrics.audit_records.set(to_i64(unsealed.audit_head().size));
        self.metrics.rotations_due.set(to_i64(count_rotations_due(&unsealed)));
        if let Some(tls) = unsealed.state().api_tls() {
            self.metrics.api_root_expiry.set(to_i64(tls.active.not_after.as_unix_seconds()));
        }
        self.metrics.near_usage_limit(&unsealed.state().usage_levels());
        let state = unsealed.state();
        let comparisons = state.hash_comparisons();
        let matching = comparisons.values().filter(|result| **result == state::Comparison::Equal).count();
        self.metrics.state_hash_matching.set(to_i64(matching as u64));
        self.metrics.state_hash_mismatched.set(to_i64((comparisons.len() - matching) as u64));
        let subject_counts = || state.namespaces().map(|(name, _)| state.subject_counts(name));
        self.metrics.subjects_active.set(to_i64(subject_counts().map(|(active, _)| active).sum()));
        self.metrics.subjects_erased.set(to_i64(subject_counts().map(|(_, erased)| erased).sum()));
        let now = crate::node::unsealed::effective_time(&state);
        self.metrics.namespace_policy_bytes.set(to_i64(state.namespace_policy_usage().1 as u64));
        self.metrics.admin_credentials_expiring.set(to_i64(state.expiring_admins(now).count() as u64));
        self.metrics
            .last_admin_expiry
            .set(to_i64(state.last_admin_expiry(now).map_or(0, types::Time::as_unix_seconds)));
    }
}

fn count_rotations_due(unsealed: &UnsealedNode) -> u64 {
    let state = unsealed.state();
    state.rotations_due(state.time()).count() as u64
}

fn removed_refusal(id: NodeId) -> Refusal {
    let text = format!("{id} was permanently removed from the cluster: try another node");
    Refusal::new(Reason::Removed, text)
}

/// The arguments of [`Node::new`].
pub(crate) struct NodeParts {
    /// The workers that sign certificates.
    pub(crate) signers: Signers,
    /// Whether the node can unseal without an operator.
    pub(crate) auto_unseal: bool,
    pub(crate) config: Config,
    pub(crate) data_dir: DataDir,
    pub(crate) signer: P256Signer,
    pub(crate) identity: Identity,
    pub(crate) api_address: String,
    pub(crate) peer_address: String,
    pub(crate) peer_listener: Arc<TcpListener>,
    pub(crate) limiters: Limiters,
    pub(crate) lifecycle: &'static dyn Lifecycle,
    pub(crate) stop: CancellationToken,
}
