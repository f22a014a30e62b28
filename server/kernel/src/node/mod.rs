//! The node: the resources that live as long as the process, and its phase (empty, sealed or unsealed).
//!
//! Everything that needs the root key is in [`UnsealedNode`], which exists only while the node is unsealed. A sealed
//! node therefore has no way to reach a key. A feature keeps its own state in [`Node::local`] or
//! [`UnsealedNode::local`], depending on how long it must live.

pub mod activity_flush;
pub mod audit_logs;
pub mod audit_placement;
pub mod audit_signer;
pub mod authn_failures;
pub mod authority;
pub mod connection_limits;
pub mod copy;
pub mod destination_contents;
pub mod destination_speed;
pub mod disks;
pub mod drain;
pub mod election_wait;
pub mod fence;
pub mod https_fetch;
pub mod key_generation;
pub mod lease;
pub mod log_tail;
mod node_clock;
pub mod peer_auth;
pub mod policies;
pub mod proposal_queue;
pub mod protection;
pub mod provider_keys;
pub mod rate_limits;
pub mod revocation_gate;
pub mod serving;
pub mod state_machine;
pub mod stream_wakers;
pub mod unsealed;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use config::Config;
use crypto::sign::P256Signer;
use daemon::Supervisor;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use transport::tls::{CertificateSlot, Identity, PinSet};
use types::{Action, Cause, NodeId, Reason, Refusal};

use crate::common::damage::Damage;
use crate::common::data_dir::DataDir;
use crate::common::locals::Locals;
use crate::common::metrics::Metrics;
use crate::common::node_file::{self, Membership};
use crate::common::trace::Tracer;
use crate::node::authn_failures::AuthnFailureCounter;
use crate::node::connection_limits::Limiters;
use crate::node::drain::Drain;
use crate::node::rate_limits::RateLimits;
use crate::node::serving::ServingCertificates;
use crate::node::unsealed::UnsealedNode;

/// A running node.
#[derive(Debug)]
pub struct Node {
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
    pub authn_failures: AuthnFailureCounter,
    /// The limits per principal and per namespace.
    pub rate_limits: RateLimits,
    /// The Prometheus metrics.
    pub metrics: Metrics,
    /// Samples requests and queues their spans, if tracing is configured.
    pub tracer: Option<Arc<Tracer>>,
    /// Stops the node when canceled.
    pub stop: CancellationToken,
    /// Cancels `stop` when a background task fails.
    pub supervisor: Supervisor,
    /// Signaled on SIGHUP. Tasks that use a reloadable file subscribe to it.
    pub reload: watch::Sender<()>,
    /// The connection limits of the listeners.
    pub limiters: Limiters,
    /// The application that this node is part of.
    pub app: &'static dyn App,
    locals: Locals,
    phase: RwLock<Phase>,
    /// In-flight requests that will write to this node's own audit log.
    pub in_flight_requests: TaskTracker,
    /// Whether the node is draining or closing its ports.
    pub drain: Arc<Drain>,
    /// Canceled once the node is ready for the first time, or is not expected to be soon. Until then, connections wait.
    pub started: CancellationToken,
    /// True while the node is about to be removed and accepts no requests, so that its audit log is complete.
    pub refuses_requests: AtomicBool,
    /// True from startup until the node is first sealed again, if it can unseal without an operator.
    starting: AtomicBool,
    /// When the node started or entered its phase. `None` once a call has found it ready.
    phase_entered_at: Mutex<Option<Instant>>,
    /// Why the last unseal failed, unless a wrong secret was the cause.
    unseal_failure: Mutex<Option<UnsealFailure>>,
    /// Why the node has halted, if it has.
    halt_reason: OnceLock<String>,
}

/// The application that assembles the features. Through it, the kernel and each feature reach the other features
/// without depending on them.
pub trait App: std::fmt::Debug + Send + Sync {
    /// Adds every feature's metrics, which are in `locals`, to `registry`.
    fn register_metrics(&self, locals: &Locals, registry: &mut Registry);

    /// Returns the services that the node offers to its peers, other than Raft's.
    fn peer_routes(&self, node: &Arc<Node>) -> tonic::service::Routes;

    /// Returns the function that sees this node's audit records once they are durable. `locals` becomes the local state
    /// of the unsealed node.
    fn audit_observer(&self, locals: &Locals) -> audit_store::Observer;

    /// Spawns every feature's background tasks on a node that has just been unsealed.
    fn spawn_controllers(&self, node: &Arc<Node>, unsealed: &Arc<UnsealedNode>);

    /// Commits the activity that this node has counted in memory.
    fn flush_activity<'a>(&self, unsealed: &'a UnsealedNode) -> BoxFuture<'a, Result<(), Refusal>>;
}

/// The lifecycle phase of a node.
#[derive(Clone, Debug)]
pub enum Phase {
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

/// Why the right secret does not unseal a node. Unauthenticated clients can read its text.
#[derive(Clone, Debug, thiserror::Error)]
pub enum UnsealFailure {
    /// A file is damaged.
    #[error(transparent)]
    Damaged(Damage),
    /// Anything else, such as a full disk.
    #[error("this node failed to start: fix the error in its log, and then unseal it again")]
    Other,
}

impl Node {
    /// Creates a node in the given phase.
    pub fn new(parts: NodeParts, phase: Phase) -> Arc<Self> {
        let NodeParts {
            auto_unseal,
            config,
            data_dir,
            signer,
            identity,
            api_address,
            peer_address,
            peer_listener,
            limiters,
            app,
            stop,
        } = parts;
        let locals = Locals::default();
        let metrics = Metrics::new(|registry| app.register_metrics(&locals, registry));
        let tracer = config
            .tracing
            .as_ref()
            .map(|traces| Tracer::new(traces.sample_ratio, metrics.health.spans_dropped.clone()));
        let drain = Drain::new(&stop);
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
            app,
            locals,
            stop,
            phase: RwLock::new(phase),
            in_flight_requests: TaskTracker::new(),
            started: drain.closing.child_token(),
            drain,
            refuses_requests: AtomicBool::new(false),
            starting: AtomicBool::new(auto_unseal),
            phase_entered_at: Mutex::new(Some(Instant::now())),
            unseal_failure: Mutex::default(),
            halt_reason: OnceLock::new(),
        })
    }

    /// Returns a feature's state of type `T`, which lives as long as the process. It is created on first use.
    pub fn local<T: Default + Send + Sync + 'static>(&self) -> &T {
        self.locals.get()
    }

    /// Returns [`UnsealedNode::now`], or the wall clock while the node is sealed.
    pub fn now(&self) -> types::Time {
        match self.phase() {
            Phase::Unsealed(unsealed) => unsealed.now(),
            _ => crate::common::clock::wall(),
        }
    }

    /// Returns the current phase.
    pub fn phase(&self) -> Phase {
        self.phase.read().clone()
    }

    /// Records that the node cannot unseal automatically and needs an operator.
    pub fn require_manual_unseal(&self) {
        self.starting.store(false, Ordering::Relaxed);
    }

    /// Makes the node report `failure` instead of asking to be unsealed, until it is unsealed.
    pub fn set_unseal_failure(&self, failure: UnsealFailure) {
        *self.unseal_failure.lock() = Some(failure);
    }

    /// Returns why the right secret does not unseal the node, if that is known.
    pub fn unseal_failure(&self) -> Option<UnsealFailure> {
        self.unseal_failure.lock().clone()
    }

    /// Returns whether damaged files keep the node sealed.
    pub fn is_damaged(&self) -> bool {
        matches!(self.unseal_failure(), Some(UnsealFailure::Damaged(_)))
    }

    /// Changes the phase. The caller serializes such changes.
    pub fn set_phase(&self, phase: Phase) {
        // Cleared only when the node leaves this phase, so that no caller finds it sealed and no longer starting just
        // before its first unseal.
        if matches!(self.phase(), Phase::Unsealed(_)) {
            self.starting.store(false, Ordering::Relaxed);
        }
        if matches!(phase, Phase::Unsealed(_)) {
            *self.unseal_failure.lock() = None;
        }
        *self.phase_entered_at.lock() = Some(Instant::now());
        *self.phase.write() = phase;
    }

    /// Returns the components that exist while the node is unsealed.
    ///
    /// # Errors
    /// Returns [`Reason::Sealed`], [`Reason::NotInitialized`] or [`Reason::Removed`] depending on the phase, or
    /// [`Reason::NodeNotReady`] while the node is unsealing automatically or has an [`UnsealFailure`].
    pub fn unsealed(&self) -> Result<Arc<UnsealedNode>, Refusal> {
        match self.phase() {
            Phase::Unsealed(unsealed) => Ok(unsealed),
            // Clients do not retry on `Sealed`, which needs an operator. This node will unseal automatically, so they
            // should retry.
            Phase::Sealed(_) | Phase::Admitted(_) if self.starting.load(Ordering::Relaxed) => {
                Err(Refusal::new(Reason::NodeNotReady, "this node is starting: try again in a moment"))
            }
            Phase::Sealed(_) | Phase::Admitted(_) => Err(match self.unseal_failure() {
                Some(failure) => Refusal::new(Reason::NodeNotReady, failure.to_string())
                    .with_cause(matches!(failure, UnsealFailure::Damaged(_)).then_some(Cause::NodeDamaged)),
                None => Refusal::new(Reason::Sealed, "this node is sealed: run `chancery seal unseal`"),
            }),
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
    /// it is about to be removed.
    pub fn accept_request(&self, action: Action) -> Result<Arc<UnsealedNode>, Refusal> {
        let unsealed = self.unsealed()?;
        unsealed.check_alive()?;
        self.check_not_removed(&unsealed)?;
        self.config.versions.check_action(&unsealed.state(), action)?;
        if self.refuses_requests.load(Ordering::Relaxed) && !matches!(action, Action::GetClusterStatus | Action::Seal) {
            return Err(Refusal::new(Reason::Draining, "this node is about to be removed: try another node"));
        }
        Ok(unsealed)
    }

    /// Checks that the node is ready to serve requests.
    ///
    /// # Errors
    /// Returns the reason why it is not ready.
    pub fn check_ready(&self) -> Result<(), Refusal> {
        let unsealed = self.unsealed()?;
        unsealed.check_alive()?;
        self.check_not_removed(&unsealed)?;
        self.drain.check()?;
        // Check the audit log before the lease. A node that cannot write audit records also drops its lease, and the
        // audit error is the more useful one to report.
        unsealed.check_audit_writable()?;
        unsealed.check_serving()?;
        self.certificates.check_verifiable(&unsealed.state(), unsealed.now())
    }

    /// Returns whether the node is sealed, but is trying to unseal without an operator.
    pub fn is_unsealing(&self) -> bool {
        matches!(self.phase(), Phase::Sealed(_) | Phase::Admitted(_)) && self.starting.load(Ordering::Relaxed)
    }

    /// Returns whether the node was started, admitted or unsealed recently, and is expected to be ready soon: it is
    /// unsealing itself, or lacks only its first lease or its certificates.
    pub fn is_becoming_ready(&self) -> bool {
        let entered_at = *self.phase_entered_at.lock();
        if entered_at.is_none_or(|at| at.elapsed() >= crate::limits::CALL_TIMEOUT.to_std()) {
            return false;
        }
        if self.is_unsealing() {
            return true;
        }
        let Err(refusal) = self.check_ready() else {
            *self.phase_entered_at.lock() = None;
            return false;
        };
        matches!(refusal.reason, Reason::NodeNotReady | Reason::NoAuthority)
            && self.unsealed().is_ok_and(|unsealed| unsealed.check_alive().is_ok() && !unsealed.is_leader_lost())
    }

    /// Checks that this node has not been removed, according to its local state.
    ///
    /// # Errors
    /// Returns [`Reason::Removed`] if it has.
    pub fn check_not_removed(&self, unsealed: &UnsealedNode) -> Result<(), Refusal> {
        if unsealed.state().is_spki_revoked(&self.identity.spki()) {
            Err(removed_refusal(unsealed.node))
        } else {
            Ok(())
        }
    }

    /// Stops a node whose state is out of date, and records why. Its data is kept.
    pub fn halt(&self, halt: node_file::Halt) {
        if let Ok(unsealed) = self.unsealed() {
            unsealed.lease.relinquish();
        }
        tracing::error!("{}", halt.reason);
        if let Err(error) = self.data_dir.write_json(node_file::HALTED_FILE, &halt) {
            tracing::error!(%error, "cannot record that this node has halted: do not start it again");
        }
        self.halt_reason.get_or_init(|| halt.reason);
        self.stop.cancel();
    }

    /// Returns the reason that was given to [`Node::halt`], if any.
    pub fn halt_reason(&self) -> Option<&str> {
        self.halt_reason.get().map(String::as_str)
    }

    /// Returns the failure that stopped Raft, if any.
    pub fn raft_failure(&self) -> Option<String> {
        self.unsealed().ok().and_then(|unsealed| unsealed.raft.status().failure.clone())
    }

    /// Spawns a background task that may finish. If it panics, the node stops.
    pub fn spawn_finite(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.supervisor.supervise_finite(name, task));
    }
}

fn removed_refusal(id: NodeId) -> Refusal {
    let text = format!("{id} was permanently removed from the cluster: try another node");
    Refusal::new(Reason::Removed, text)
}

/// The arguments of [`Node::new`].
#[expect(missing_docs, reason = "see the fields of `Node`")]
pub struct NodeParts {
    /// Whether the node can unseal without an operator.
    pub auto_unseal: bool,
    pub config: Config,
    pub data_dir: DataDir,
    pub signer: P256Signer,
    pub identity: Identity,
    pub api_address: String,
    pub peer_address: String,
    pub peer_listener: Arc<TcpListener>,
    pub limiters: Limiters,
    pub app: &'static dyn App,
    pub stop: CancellationToken,
}
