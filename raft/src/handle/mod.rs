//! Public API of a Raft node: open, propose, read, watch and shut down. Membership changes are in `changes`, and
//! erasure is in `erase`.
//!
//! Operations that wait for the cluster take a timeout. Payloads are never inspected.

mod changes;
mod erase;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::{DiskWrites, Supervisor};
use openraft::errors::{ClientWriteError, ForwardReason, LinearizableReadError, RaftError};
use openraft::{Raft, ReadPolicy};
use proto::raft::v1 as wire;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use types::NodeId;

use crate::apply::{Applier, ViewSender};
use crate::cipher::{LocalNode, RecordCipher};
use crate::config::{Config, PAYLOAD_BYTES_MAX};
use crate::error::{ChangeError, OpenError, ProposeError, ReadError};
use crate::machine::{Machine, View};
use crate::maintenance::Maintenance;
use crate::maintenance::erasure::ErasureTracker;
use crate::member::{Member, Members};
use crate::peer::{
    self, ConnectionPool, NetworkFactory, PeerAddresses, PeerAdmission, PeerPortConfig, PeerService, SnapshotReceiver,
    serve_peers,
};
use crate::startup::{self, NodeStorage};
use crate::status::{Role, Status};
use crate::storage::disk_monitor::{DiskMonitor, DiskSpace};
use crate::storage::log::WeakLogStore;
use crate::storage::snapshot::SnapshotStore;
use crate::system::{DedicatedRuntime, blocking};
use crate::type_config::{Payload, TypeConfig, log_id_parts};

/// Delay before retrying a proposal on a leader whose Raft leader lease is not confirmed by a quorum.
const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Delay before retrying a read index request.
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for a triggered snapshot before triggering it again.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long shutdown waits for the log to be released.
const LOG_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// An entry that was committed and applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedEntry {
    /// Log index of the entry.
    pub index: u64,
    /// Term in which the entry was proposed and committed.
    pub term: u64,
    /// The reply returned by [`Machine::apply`].
    pub reply: Vec<u8>,
}

/// Handle to a running Raft node. Clones share the node, and [`RaftHandle::shutdown`] stops it for all of them.
pub struct RaftHandle<M: Machine> {
    inner: Arc<Inner<M>>,
    /// The dedicated runtime that runs all Raft tasks.
    runtime: Arc<DedicatedRuntime>,
}

struct Inner<M: Machine> {
    config: Config,
    raft: Raft<TypeConfig, Applier<M>>,
    views: ViewSender<M>,
    status: watch::Receiver<Arc<Status>>,
    pool: ConnectionPool,
    disk_monitor: DiskMonitor,
    log: WeakLogStore,
    disk_writes: [DiskWrites; 2],
    erasure: Arc<ErasureTracker>,
    snapshots: SnapshotStore,
    stop: CancellationToken,
    tasks: tokio::sync::Mutex<Vec<JoinHandle<()>>>,
}

impl<M: Machine> Clone for RaftHandle<M> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), runtime: Arc::clone(&self.runtime) }
    }
}

impl<M: Machine> std::fmt::Debug for RaftHandle<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftHandle").field("node", &self.inner.config.node).finish_non_exhaustive()
    }
}

impl<M: Machine> RaftHandle<M> {
    /// Opens the log, restores the state from the newest valid snapshot and the committed entries after it, and starts
    /// serving the peer port. A new node then waits for [`RaftHandle::initialize`] or for a leader to contact it.
    ///
    /// # Errors
    /// Fails if the files are corrupt, belong to another node or are in use. Acknowledged data is never discarded to
    /// repair them.
    pub async fn open(
        config: Config,
        machine: M,
        cipher: Arc<dyn RecordCipher>,
        peer_config: PeerPortConfig,
    ) -> Result<Self, OpenError> {
        let fatal_error = |error: std::io::Error| OpenError::Fatal(error.to_string());
        let runtime = DedicatedRuntime::start("raft").map_err(fatal_error)?;
        // A new leader must connect to its peers even if their clients overload them, so handshakes cannot run on the
        // caller's runtime. On Raft's runtime, unauthenticated clients could use them to delay heartbeats.
        let handshake_runtime = DedicatedRuntime::start("peer-handshake").map_err(fatal_error)?;
        // The future is large, and an unoptimized build has copies of it in the stack frame of every caller.
        let start = Box::pin(Self::start(config, machine, cipher, peer_config, handshake_runtime));
        let inner = runtime.run(start).await.map_err(fatal_error)??;
        Ok(Self { inner: Arc::new(inner), runtime: Arc::new(runtime) })
    }

    async fn start(
        config: Config,
        machine: M,
        cipher: Arc<dyn RecordCipher>,
        peer_config: PeerPortConfig,
        handshake_runtime: DedicatedRuntime,
    ) -> Result<Inner<M>, OpenError> {
        let settings = config.to_openraft().map_err(|error| OpenError::Config(error.to_string()))?;
        let local_node = LocalNode { cluster: config.cluster, node: config.node };
        let pool = ConnectionPool::new(
            local_node,
            Arc::clone(&peer_config.client_tls),
            Arc::clone(&peer_config.authenticator),
        );
        let open_storage = startup::open(&config, machine, cipher, &pool, &peer_config.known_members);
        let NodeStorage { log, snapshots, disk_monitor, applier } = open_storage.await?;
        let views = applier.views();

        let network = NetworkFactory {
            pool: pool.clone(),
            snapshots: snapshots.clone(),
            open_timeout: config.election_timeout_max,
        };
        let raft = Raft::new(config.node.0, settings, network, log.clone(), applier)
            .await
            .map_err(|error| OpenError::Fatal(error.to_string()))?;
        raft.with_state_machine(|applier| Box::pin(async { applier.finish_restore() }))
            .await
            .map_err(|error| OpenError::Fatal(error.to_string()))?;

        let stop = CancellationToken::new();
        let weak_log = log.downgrade();
        let disk_writes = log.disk_writes();
        let (status, status_receiver) = watch::channel(Arc::new(Status::initial(config.node, Members::default())));
        // If either the peer server or the maintenance task fails, both stop. That closes the status channel, which the
        // owner of this handle watches.
        let supervisor = Supervisor::new(stop.clone());
        let peer_server =
            serve(&raft, local_node, &snapshots, &disk_monitor, peer_config, handshake_runtime, stop.clone());
        let peer_server = tokio::spawn(supervisor.supervise("peer listener", peer_server));
        let erasure = Arc::<ErasureTracker>::default();
        let maintenance = Maintenance {
            raft: raft.clone(),
            log,
            snapshots: snapshots.clone(),
            status,
            pool: pool.clone(),
            disk_monitor: disk_monitor.clone(),
            watermark_interval: config.watermark_interval,
            disk_check_interval: config.disk_check_interval,
            snapshot_log_bytes_min: config.snapshot_log_bytes_min,
            erasure: Arc::clone(&erasure),
            stop: stop.clone(),
        };
        // The maintenance task may finish without failing: it returns when openraft stops, and a shutdown stops
        // openraft before it cancels `stop`.
        let maintenance = tokio::spawn(supervisor.supervise_finite("raft maintenance", maintenance.run()));
        let tasks = tokio::sync::Mutex::new(vec![peer_server, maintenance]);
        Ok(Inner {
            config,
            raft,
            views,
            status: status_receiver,
            pool,
            disk_monitor,
            log: weak_log,
            disk_writes,
            erasure,
            snapshots,
            stop,
            tasks,
        })
    }

    /// Forms a new cluster with this node as its only voter, and waits until it is the leader. Call this once, on one
    /// node.
    ///
    /// # Errors
    /// Fails if this node already has a log, or does not become leader within `timeout`.
    pub async fn initialize(&self, member: Member, timeout: Duration) -> Result<(), ChangeError> {
        let expires_at = Instant::now() + timeout;
        let members = BTreeMap::from([(self.inner.config.node.0, member)]);
        self.inner.raft.initialize(members).await.map_err(|error| match error {
            RaftError::APIError(error) => ChangeError::Refused(error.to_string()),
            RaftError::Fatal(fatal) => ChangeError::Fatal(fatal.to_string()),
        })?;
        // Changes and reads are possible once the first term's blank entry has been applied.
        self.wait_for_status(expires_at, |status| {
            status.role == Role::Leader && status.applied.is_some_and(|index| index > 0)
        })
        .await?;
        Ok(())
    }

    /// Returns whether this node has a log, because it was initialized or a leader has contacted it.
    ///
    /// # Errors
    /// Fails if Raft has stopped.
    pub async fn is_initialized(&self) -> Result<bool, ReadError> {
        self.inner.raft.is_initialized().await.map_err(|fatal| ReadError::Fatal(fatal.to_string()))
    }

    /// Proposes an entry and waits until it is fsynced on a majority and applied locally. Afterward,
    /// [`RaftHandle::state`] reflects the entry.
    ///
    /// # Errors
    /// Returns a [`ProposeError`]. For some variants, the entry may still be committed.
    pub async fn propose(&self, payload: Vec<u8>, timeout: Duration) -> Result<CommittedEntry, ProposeError> {
        if self.inner.disk_monitor.disk_space() != DiskSpace::Sufficient && self.status().role == Role::Leader {
            return Err(ProposeError::DiskFull { free_bytes: self.inner.disk_monitor.free_bytes() });
        }
        self.propose_critical(payload, timeout).await
    }

    /// Like [`RaftHandle::propose`], but also accepted when disk space is low. Use this for entries that keep the
    /// cluster running or revoke access.
    ///
    /// # Errors
    /// Fails like [`RaftHandle::propose`], except that [`ProposeError::DiskFull`] is returned only when space is
    /// exhausted.
    pub async fn propose_critical(&self, payload: Vec<u8>, timeout: Duration) -> Result<CommittedEntry, ProposeError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(ProposeError::TooLarge { size: payload.len(), max: PAYLOAD_BYTES_MAX });
        }
        if !self.try_reserve_space(&payload) {
            return Err(ProposeError::DiskFull { free_bytes: self.inner.disk_monitor.free_bytes() });
        }
        match tokio::time::timeout(timeout, self.propose_with_lease_retry(Payload(payload))).await {
            Err(_) => Err(ProposeError::NoQuorum),
            Ok(result) => result,
        }
    }

    /// Waits until the local state includes every entry acknowledged by any node before this call, and returns the read
    /// index. This costs one round of heartbeats on the leader, and one request to the leader on other nodes.
    ///
    /// # Errors
    /// Fails if no quorum confirms the leader, or this node does not catch up, within `timeout`.
    pub async fn read_index(&self, timeout: Duration) -> Result<u64, ReadError> {
        let expires_at = Instant::now() + timeout;
        let index = loop {
            let result = tokio::time::timeout_at(expires_at, self.request_read_index())
                .await
                .map_err(|_| ReadError::NoQuorum)?;
            match result {
                Ok(index) => break index,
                Err(ReadError::Fatal(reason)) => return Err(ReadError::Fatal(reason)),
                // Retry until the timeout: an election may be in progress, or a new leader may not know its commit
                // index yet.
                Err(error) if Instant::now() + READ_RETRY_INTERVAL >= expires_at => return Err(error),
                Err(_) => tokio::time::sleep(READ_RETRY_INTERVAL).await,
            }
        };
        self.await_applied(index, expires_at.saturating_duration_since(Instant::now())).await?;
        Ok(index)
    }

    /// Confirms with a quorum that this node is still the leader, waits until it has applied everything committed at
    /// that point, and returns its term. Unlike [`RaftHandle::read_index`], this never forwards to another node, so it
    /// can guard actions that only the leader may take.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or no quorum confirms it within `timeout`.
    pub async fn confirm_leadership(&self, timeout: Duration) -> Result<u64, ReadError> {
        let expires_at = Instant::now() + timeout;
        // Box the future to limit stack usage: openraft's futures are deeply nested, and so are those of our callers.
        let result = Box::pin(self.inner.raft.get_read_linearizer(ReadPolicy::ReadIndex));
        let result = tokio::time::timeout_at(expires_at, result).await.map_err(|_| ReadError::NoQuorum)?;
        let linearizer = result.map_err(|error| match error {
            RaftError::Fatal(fatal) => ReadError::Fatal(fatal.to_string()),
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => ReadError::NoQuorum,
            RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => ReadError::NoLeader,
        })?;
        let read = linearizer.read_log_id();
        // A leader's read index is at or after the first entry of its term, so the entry at the read index has the
        // current term (Raft §6.4).
        let term = **read.committed_leader_id();
        let index = read.index();
        self.await_applied(index, expires_at.saturating_duration_since(Instant::now())).await?;
        Ok(term)
    }

    /// Returns whether a quorum confirms, within `timeout`, the leader that this node knows.
    pub async fn is_leader_confirmed(&self, timeout: Duration) -> bool {
        matches!(tokio::time::timeout(timeout, Box::pin(self.request_read_index())).await, Ok(Ok(_)))
    }

    /// Returns the writes to the log and those to the watermark file, so that the caller can detect a hung disk.
    #[must_use]
    pub fn disk_writes(&self) -> [DiskWrites; 2] {
        self.inner.disk_writes.clone()
    }

    /// Waits until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// Fails if the entry is not applied within `timeout`.
    pub async fn await_applied(&self, index: u64, timeout: Duration) -> Result<(), ReadError> {
        let mut views = self.inner.views.subscribe();
        let reached = views.wait_for(|view| view.applied >= index);
        match tokio::time::timeout(timeout, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReadError::Fatal("the state is no longer published".to_owned())),
            Err(_) => Err(ReadError::NoQuorum),
        }
    }

    /// Returns the applied state. This is cheap and never blocks `apply`. The result is linearizable only after
    /// [`RaftHandle::read_index`].
    #[must_use]
    pub fn state(&self) -> Arc<View<M::Snapshot>> {
        Arc::clone(&self.inner.views.borrow())
    }

    /// Subscribes to the applied state. A slow receiver sees only the latest state.
    #[must_use]
    pub fn watch_state(&self) -> watch::Receiver<Arc<View<M::Snapshot>>> {
        self.inner.views.subscribe()
    }

    /// Returns this node's current status.
    #[must_use]
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&self.inner.status.borrow())
    }

    /// Subscribes to this node's status.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<Arc<Status>> {
        self.inner.status.clone()
    }

    /// Waits until Raft has stopped: after [`RaftHandle::shutdown`], a fatal error, or the failure of one of its tasks.
    pub async fn stopped(&self) {
        let mut status = self.watch_status();
        while status.changed().await.is_ok() {}
    }

    /// Returns the last known leader, which may since have lost leadership.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.status().leader
    }

    /// Returns the latest membership in this node's log, which may not be committed yet.
    #[must_use]
    pub fn membership(&self) -> Arc<Members> {
        Arc::clone(&self.status().members)
    }

    /// Sets whether this node starts an election when it stops hearing from the leader. Disable this on a node that is
    /// about to stop.
    pub fn set_elections_enabled(&self, enabled: bool) {
        self.inner.raft.runtime_config().elect(enabled);
    }

    /// Takes a snapshot of the applied state, waits until it is written and verified, and returns its last index.
    ///
    /// # Errors
    /// Fails if no entry has been applied yet, or on timeout.
    pub async fn trigger_snapshot(&self, timeout: Duration) -> Result<u64, ChangeError> {
        let applied = openraft::async_runtime::WatchReceiver::borrow_watched(&self.inner.raft.metrics()).last_applied;
        let Some(applied) = applied.map(|id| id.index) else {
            return Err(ChangeError::Refused("no entry has been applied yet".to_owned()));
        };
        // The metrics can lag behind the published state.
        let applied = applied.max(self.state().applied);
        let expires_at = Instant::now() + timeout;
        loop {
            // The trigger is ignored while another, possibly older, snapshot is being written, so repeat it.
            self.inner.raft.trigger().snapshot().await.map_err(|error| ChangeError::Fatal(error.to_string()))?;
            let reached = |status: &Status| status.snapshot >= Some(applied);
            match self.wait_for_status(expires_at.min(Instant::now() + SNAPSHOT_RETRY_INTERVAL), reached).await {
                Ok(new_status) => return Ok(new_status.snapshot.unwrap_or(applied)),
                Err(ChangeError::NoQuorum) if Instant::now() < expires_at => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Checks that the whole log, all snapshots and the watermark file can be decrypted. Data written concurrently may
    /// be skipped.
    ///
    /// # Errors
    /// Fails if a file is unreadable or was replaced during the check.
    pub async fn verify_storage(&self) -> std::io::Result<()> {
        let log = self.inner.log.upgrade().ok_or_else(|| std::io::Error::other("the log was closed"))?;
        let snapshots = self.inner.snapshots.clone();
        blocking(move || {
            log.verify()?;
            snapshots.verify_all()
        })
        .await
    }

    /// Returns the control channel to a node for the server's own services, or `None` if the node is not in the
    /// membership. Heartbeats share this channel, so use it only for small requests with a timeout.
    #[must_use]
    pub fn channel(&self, id: NodeId) -> Option<Channel> {
        let members = self.membership();
        members.get(id).map(|member| self.inner.pool.peer_channels(id, member).control)
    }

    /// Like [`Self::channel`], for streams of responses. One that is not read delays neither Raft nor the others.
    #[must_use]
    pub fn stream_channel(&self, id: NodeId) -> Option<Channel> {
        let members = self.membership();
        members.get(id).map(|member| self.inner.pool.peer_channels(id, member).streams)
    }

    /// The addresses at which this node dials its peers.
    #[must_use]
    pub fn peer_addresses(&self) -> &PeerAddresses {
        self.inner.pool.addresses()
    }

    /// Stops Raft, its tasks and its peer connections. The listener stays open for its other users.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::error!(%error, "raft did not shut down cleanly");
        }
        self.inner.stop.cancel();
        for task in self.inner.tasks.lock().await.drain(..) {
            if let Err(error) = task.await {
                tracing::error!(%error, "a raft task failed");
            }
        }
        // openraft's tasks release the log shortly after they are told to stop.
        let expires_at = Instant::now() + LOG_RELEASE_TIMEOUT;
        while !self.inner.log.is_released() {
            if Instant::now() >= expires_at {
                tracing::error!("the log is still in use after the shutdown");
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn raft(&self) -> &Raft<TypeConfig, Applier<M>> {
        &self.inner.raft
    }

    /// Reserves log space for `payload` and returns whether it fits. Always succeeds if this node is not the leader.
    fn try_reserve_space(&self, payload: &[u8]) -> bool {
        self.status().role != Role::Leader
            || self.inner.disk_monitor.try_reserve(u64::try_from(payload.len()).unwrap_or(u64::MAX))
    }

    /// Proposes an entry. If the leader lease has expired, retries until a quorum renews it.
    async fn propose_with_lease_retry(&self, payload: Payload) -> Result<CommittedEntry, ProposeError> {
        loop {
            let error = match self.inner.raft.client_write(payload.clone()).await {
                Ok(response) => {
                    let (term, index) = log_id_parts(&response.log_id);
                    return Ok(CommittedEntry { index, term, reply: response.data.0 });
                }
                Err(RaftError::Fatal(fatal)) => return Err(ProposeError::Fatal(fatal.to_string())),
                Err(RaftError::APIError(error)) => error,
            };
            match error {
                // Nothing was proposed. This node is still the leader as far as it knows, but it was just elected or
                // its Raft leader lease has expired.
                ClientWriteError::ForwardToLeader(forward) if forward.reason == ForwardReason::LeaseExpired => {
                    tokio::time::sleep(LEASE_RETRY_INTERVAL).await;
                }
                ClientWriteError::ForwardToLeader(forward) => {
                    return Err(ProposeError::NotLeader { leader: forward.leader_id.map(NodeId) });
                }
                ClientWriteError::LogEntryDiscarded(forward) => {
                    return Err(ProposeError::LeaderChanged { leader: forward.leader_id.map(NodeId) });
                }
                error @ (ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)) => {
                    return Err(ProposeError::Fatal(format!(
                        "unexpected membership change error for a normal entry: {error}"
                    )));
                }
            }
        }
    }

    /// Waits until the status satisfies `condition`. Fails on timeout or if Raft stops.
    async fn wait_for_status(
        &self,
        expires_at: Instant,
        condition: impl Fn(&Status) -> bool,
    ) -> Result<Arc<Status>, ChangeError> {
        let mut status = self.watch_status();
        let reached = status.wait_for(|status| condition(status) || status.role == Role::Stopped);
        let reached = tokio::time::timeout_at(expires_at, reached).await.map_err(|_| ChangeError::NoQuorum)?;
        match reached {
            Ok(status) if condition(&status) => Ok(Arc::clone(&status)),
            Ok(status) => {
                Err(ChangeError::Fatal(status.failure.clone().unwrap_or_else(|| "the node was shut down".to_owned())))
            }
            Err(_) => Err(ChangeError::Fatal("the status is no longer published".to_owned())),
        }
    }

    async fn request_read_index(&self) -> Result<u64, ReadError> {
        let result = self.inner.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
        let forward = match result {
            Ok(linearizer) => return Ok(linearizer.read_log_id().index()),
            Err(RaftError::Fatal(fatal)) => return Err(ReadError::Fatal(fatal.to_string())),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => return Err(ReadError::NoQuorum),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => forward,
        };
        let (Some(leader), Some(member)) = (forward.leader_id, forward.leader_node) else {
            return Err(ReadError::NoLeader);
        };
        let leader = NodeId(leader);
        let channel = self.inner.pool.peer_channels(leader, &member).control;
        let request = peer::peer_request(self.inner.pool.local_node(), leader, wire::ReadIndexRequest {});
        let response = self.inner.pool.client(leader, channel).read_index(request).await;
        let reply = response.map_err(|status| {
            tracing::debug!(%leader, %status, "read index request to the leader failed");
            ReadError::NoLeader
        })?;
        reply.into_inner().read_log_id.map(|read| read.index).ok_or(ReadError::NoLeader)
    }
}

fn serve<M: Machine>(
    raft: &Raft<TypeConfig, Applier<M>>,
    local_node: LocalNode,
    snapshots: &SnapshotStore,
    disk_monitor: &DiskMonitor,
    peer_config: PeerPortConfig,
    handshake_runtime: DedicatedRuntime,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + use<M> {
    let PeerPortConfig {
        listener,
        server_tls,
        client_tls: _,
        spki_hasher,
        trust,
        authenticator,
        known_members: _,
        routes,
    } = peer_config;
    let admission = PeerAdmission::new(local_node, raft.metrics(), trust, authenticator);
    let snapshots = snapshots.clone();
    let disk_monitor = disk_monitor.clone();
    let service = PeerService {
        raft: raft.clone(),
        admission,
        snapshot_receiver: SnapshotReceiver::new(snapshots.clone()),
        snapshots,
        disk_monitor,
    };
    let routes = routes.add_service(service.into_server());
    async move {
        let handshakes = handshake_runtime.handle();
        let result = serve_peers(listener, server_tls, spki_hasher, routes, handshakes, stop.cancelled_owned()).await;
        if let Err(error) = result {
            tracing::error!(%error, "the peer port stopped serving");
        }
    }
}
