//! The components of an unsealed node: the in-memory keys, Raft, the audit log, the lease and the CA keys.
//!
//! They exist only while the node is unsealed. Unsealing restores the state and starts the background tasks. Sealing
//! stops the tasks and wipes the keys.

use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::{Event, Head};
use audit_store::{AuditStore, Durability};
use daemon::Supervisor;
use futures::{FutureExt as _, TryFutureExt as _};
use parking_lot::Mutex;
use proto::member::v1::member_service_client::MemberServiceClient;
use proto::member::v1::{ProposeRequest, RenewLeaseRequest};
use raft::{PeerHeaders, ProposeError, RaftHandle, Role};
use state::{Command, IdempotencyKey, Proposal, Reply, State};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::interceptor::InterceptedService;
use types::{ClusterId, NodeId, Principal, Reason, Refusal};

use crate::common::clock::ClockReading;
use crate::common::locals::Locals;
use crate::common::node_file::Membership;
use crate::common::{grpc_status, trace};
use crate::keystore::ca_keys::CaKeyStore;
use crate::keystore::keyring::Keyring;
use crate::limits;
use crate::node::Node;
use crate::node::disks::{Disk, HungDisks};
use crate::node::fence::{GrantId, LeaseTracker};
use crate::node::lease::Lease;
use crate::node::log_tail::LogTail;
use crate::node::node_clock::NodeClock;
use crate::node::peer_auth::PeerAuthInterceptor;
use crate::node::policies::PolicyCache;
use crate::node::proposal_queue::ProposalQueue;
use crate::node::protection::ProtectionMonitor;
use crate::node::revocation_gate::RevocationGate;
use crate::node::state_machine::{AppliedState, StateMachine, decode_reply};

/// A client for another node's peer service. Each request carries both node IDs and a proof that the sender has the
/// root key.
pub type PeerClient = MemberServiceClient<InterceptedService<tonic::transport::Channel, PeerAuthInterceptor>>;

/// Delay between two attempts to find the leader.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(5);
/// Maximum time to wait for background tasks to finish when the node is sealed or stopped.
const TASK_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for returning the lease to the leader, unless the election timeout is longer.
const LEASE_RETURN_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Everything that a node has only while it is unsealed.
#[derive(Debug)]
pub struct UnsealedNode {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// This node's ID.
    pub node: NodeId,
    /// The replicated log and state machine.
    pub raft: RaftHandle<StateMachine>,
    /// The cluster versions that this node supports.
    pub(crate) versions: state::SupportedVersions,
    /// The in-memory keys.
    pub keyring: Arc<Keyring>,
    /// The lease that allows this node to serve and sign.
    pub lease: Lease,
    /// Timeout for returning the lease to the leader.
    lease_return_timeout: Duration,
    /// The leases of other nodes, tracked while this node is the leader. A revocation is acknowledged only once each
    /// lease holder has applied it or its lease has expired.
    pub(crate) fences: LeaseTracker,
    /// How long one request waits for a fence.
    pub(super) fence_timeout: Duration,
    /// Keeps revocations that need no role from making other changes conflict.
    pub revocation_gate: RevocationGate,
    /// Gives each tenant a share of the changes in flight.
    pub proposals: ProposalQueue,
    /// The private keys of this node's authorities.
    pub ca_keys: CaKeyStore,
    /// See [`UnsealedNode::now`].
    pub(super) clock: Mutex<NodeClock>,
    /// Whether entries can be protected against the loss of a site.
    pub protection: ProtectionMonitor,
    /// The entries that the backup destination lacks.
    pub log_tail: Arc<LogTail>,
    /// The compiled policies.
    pub policies: PolicyCache,
    /// The audit logs on this node's disk.
    pub audit: AuditStore,
    /// The disks whose writes do not finish.
    pub hung_disks: HungDisks,
    /// While this node has no leader, its commit index when it noticed that.
    pub(crate) leader_lost_at: Mutex<Option<Option<u64>>>,
    /// The state of the features; see [`UnsealedNode::local`].
    pub locals: Locals,
    /// Canceled when the node is sealed or stopped.
    pub stop: CancellationToken,
    /// The tasks that sealing waits for.
    pub tasks: TaskTracker,
    /// Supervises the tasks that must run until `stop`.
    pub supervisor: Supervisor,
}

/// The arguments of [`UnsealedNode::new`].
#[expect(missing_docs, reason = "see the fields of `UnsealedNode`")]
pub struct UnsealedParts {
    pub membership: Membership,
    pub raft: RaftHandle<StateMachine>,
    pub keyring: Arc<Keyring>,
    pub ca_keys: CaKeyStore,
    pub audit: AuditStore,
    pub log_tail: Arc<LogTail>,
    pub locals: Locals,
}

/// A log entry that the cluster has committed and the leader has applied.
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    /// The result of `apply`.
    pub reply: Result<Reply, Refusal>,
    /// The entry's log index.
    pub index: u64,
    /// The term of the leader that committed it.
    pub term: u64,
}

/// The reason why a change was not proposed, or its entry was not acknowledged.
#[derive(Clone, Debug)]
pub enum ProposalError {
    /// This node is not the leader, or cannot reach it. The entry may still have been committed, which the new leader
    /// knows.
    NotLeader,
    /// Any other failure.
    Refused(Refusal),
}

impl From<Refusal> for ProposalError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<ProposalError> for Refusal {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::NotLeader => no_leader(),
            ProposalError::Refused(refusal) => refusal,
        }
    }
}

/// An immutable snapshot of the applied state, held for as long as a request needs it.
#[derive(Clone, Debug)]
pub struct StateView(Arc<raft::View<AppliedState>>);

impl StateView {
    /// Returns how each node's latest state hash compares with ours.
    pub fn hash_comparisons(&self) -> &std::collections::BTreeMap<NodeId, state::Comparison> {
        &self.0.state.hash_comparisons
    }

    /// Returns the state hash for this node's next report.
    pub fn hash_checkpoint(&self) -> Option<state::StateHash> {
        self.0.state.hash_checkpoint
    }
}

impl std::ops::Deref for StateView {
    type Target = State;

    fn deref(&self) -> &State {
        &self.0.state.state
    }
}

/// Proof that this node has applied every log entry that was acknowledged before the catch-up started.
///
/// Starting a lease requires this proof, because a node that was offline could otherwise use a key that has since been
/// disabled. Only [`UnsealedNode::catch_up`] and [`UnsealedNode::confirm_leader_caught_up`] create it.
#[derive(Clone, Copy, Debug)]
pub struct CaughtUp(());

impl CaughtUp {
    #[cfg(test)]
    pub(crate) const FOR_TEST: Self = Self(());
}

impl UnsealedNode {
    /// Assembles an unsealed node. It has no background tasks yet.
    pub fn new(node: &Node, parts: UnsealedParts) -> Arc<Self> {
        let UnsealedParts { membership, raft, keyring, ca_keys, audit, log_tail, locals } = parts;
        let stop = node.stop.child_token();
        Arc::new(Self {
            cluster: membership.cluster(),
            node: membership.node(),
            raft,
            versions: node.config.versions,
            keyring,
            lease: Lease::default(),
            lease_return_timeout: node.config.raft.election_timeout.max(LEASE_RETURN_TIMEOUT_MIN),
            fences: LeaseTracker::default(),
            fence_timeout: node.config.fence_timeout,
            revocation_gate: RevocationGate::default(),
            proposals: ProposalQueue::default(),
            ca_keys,
            clock: Mutex::new(NodeClock::new()),
            protection: ProtectionMonitor::new(node.config.placement()),
            log_tail,
            policies: PolicyCache::default(),
            audit,
            hung_disks: HungDisks::default(),
            leader_lost_at: Mutex::default(),
            locals,
            supervisor: node.supervisor.scoped(stop.clone()),
            stop,
            tasks: TaskTracker::new(),
        })
    }

    /// Returns a feature's state of type `T`, which lives until the node is sealed. It is created on first use.
    pub fn local<T: Default + Send + Sync + 'static>(&self) -> &T {
        self.locals.get()
    }

    /// Waits until this node has applied every entry that was acknowledged before the call.
    ///
    /// # Errors
    /// Returns [`Reason::NoQuorum`] if no quorum confirms the leader in time.
    pub async fn catch_up(&self) -> Result<CaughtUp, Refusal> {
        self.fresh_state().await.map(|_| CaughtUp(()))
    }

    /// Waits until a quorum confirms that this node is the leader and it has applied every entry acknowledged before
    /// the call.
    ///
    /// A leader needs this to grant itself a lease. An ordinary catch-up is not enough: a deposed leader would catch up
    /// from its successor and then hold a lease that the successor does not know about.
    ///
    /// # Errors
    /// Returns [`Reason::NoQuorum`] if this node is not confirmed as the leader.
    pub async fn confirm_leader_caught_up(&self) -> Result<CaughtUp, Refusal> {
        let confirmed = self.raft.confirm_leadership(limits::CALL_TIMEOUT.to_std()).await;
        confirmed.map(|_| CaughtUp(())).map_err(|_| no_leader())
    }

    /// Returns this node's current applied state, which may be stale.
    #[must_use]
    pub fn state(&self) -> StateView {
        StateView(self.raft.state())
    }

    /// Performs a linearizable read. The returned state includes every entry that was acknowledged before the call.
    ///
    /// # Errors
    /// Returns [`Reason::NoQuorum`] if no quorum confirms the leader in time.
    pub async fn fresh_state(&self) -> Result<StateView, Refusal> {
        let _span = trace::child("read index");
        // Rarely awaited futures are boxed. Otherwise they would enlarge the future of every request and make it
        // costlier to move.
        let deadline = Instant::now() + limits::CALL_TIMEOUT.to_std();
        let read = async {
            loop {
                tokio::select! {
                    biased;
                    read = self.raft.read_index(deadline.saturating_duration_since(Instant::now())) => return read,
                    () = self.leader_change() => {}
                }
            }
        };
        let read = Box::pin(self.unless_hung(Disk::Raft, read)).await?;
        read.map_err(|error| {
            Refusal::new(Reason::NoQuorum, format!("cannot confirm the read with a quorum: {error}"))
        })?;
        Ok(self.state())
    }

    /// Checks that the node is not shutting down and that Raft is still running. A node whose disk has failed or is hung
    /// serves no requests.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] with the cause.
    pub fn check_alive(&self) -> Result<(), Refusal> {
        match self.raft.status().role {
            _ if self.stop.is_cancelled() => {
                Err(Refusal::new(Reason::NodeNotReady, "this node is being sealed or stopped: try another node"))
            }
            // The client should retry: a disk failure on this node does not affect the others.
            Role::Stopped => Err(Refusal::new(
                Reason::NodeNotReady,
                "this node's Raft log has stopped after a failed write: try another node",
            )),
            _ => self.hung_disks.check(),
        }
    }

    /// Runs `work`, but stops waiting for it once `disk` is hung. It is always started.
    pub(crate) async fn unless_hung<T>(&self, disk: Disk, work: impl Future<Output = T>) -> Result<T, Refusal> {
        tokio::select! {
            biased;
            output = work => Ok(output),
            refusal = self.hung_disks.wait_for(disk) => Err(refusal),
        }
    }

    /// Checks that the audit log accepts records. No response is sent without an audit record.
    ///
    /// # Errors
    /// Returns [`Reason::AuditUnavailable`] with the cause.
    pub fn check_audit_writable(&self) -> Result<(), Refusal> {
        let text = if self.audit.has_failed() {
            "this node's audit log has stopped after a disk error: check the disk, then restart the node"
        } else if self.audit.is_out_of_space() {
            "this node's disk is full and its audit reserve is used up: free space in its data directory"
        } else {
            return Ok(());
        };
        Err(Refusal::new(Reason::AuditUnavailable, text))
    }

    /// Checks that the data directory has enough free space to accept changes.
    ///
    /// # Errors
    /// Returns [`Reason::DiskFull`] if it does not.
    pub fn check_disk_space(&self) -> Result<(), Refusal> {
        if self.raft.status().disk_space == raft::DiskSpace::Sufficient {
            return Ok(());
        }
        let needed = limits::DISK_RESUME_BYTES / (1_024 * 1_024);
        let text = format!("this node's disk is full or nearly full: its data directory needs {needed} MiB free");
        Err(Refusal::new(Reason::DiskFull, text))
    }

    /// Returns whether this node is the leader according to its local Raft status.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft.status().role == Role::Leader
    }

    /// Returns the leader, unless this node has lost contact with it or it has no quorum. It takes a few seconds to
    /// notice either.
    #[must_use]
    pub fn active_leader(&self) -> Option<NodeId> {
        self.raft.leader().filter(|_| !self.is_leader_lost())
    }

    /// Returns whether this node has had no leader with a quorum for longer than an election takes.
    pub(crate) fn is_leader_lost(&self) -> bool {
        let committed = self.raft.status().committed;
        // Raft's status stops changing while a vote waits for the disk.
        *self.leader_lost_at.lock() == Some(committed) || self.hung_disks.contains(Disk::Raft)
    }

    /// Returns the durable head of this node's own audit log.
    #[must_use]
    pub fn audit_head(&self) -> Head {
        let log = self.audit.node_log();
        self.audit.head(log).unwrap_or_else(|| Head::empty(log))
    }

    /// Waits until [`Self::audit_head`] covers every call that this node has answered.
    ///
    /// # Errors
    /// Fails if syncs are deferred and the disk has failed or is hung.
    pub async fn sync_audit(&self) -> Result<(), Refusal> {
        if self.state().defers_audit_sync() {
            self.unless_hung(Disk::Audit, self.audit.sync()).await??;
        }
        Ok(())
    }

    /// Writes and syncs an audit record. The response may be sent only after this succeeds (invariant 6).
    ///
    /// # Errors
    /// Returns [`Reason::AuditUnavailable`] if the write fails, and [`Reason::NodeNotReady`] if it hangs. The response
    /// must then be withheld.
    pub fn record_audit(&self, event: Event) -> impl Future<Output = Result<(), Refusal>> {
        self.append_audit(event, Durability::Synced)
    }

    /// Like [`Self::record_audit`], but waits for `until`.
    pub(crate) fn append_audit(
        &self,
        mut event: Event,
        until: Durability,
    ) -> impl Future<Output = Result<(), Refusal>> {
        event.at = self.correct_time(event.at);
        let append = self.audit.append(event, until).map_ok(drop).map_err(|error| {
            tracing::error!(%error, "response withheld because its audit record could not be written");
            Refusal::new(
                Reason::AuditUnavailable,
                "the response was withheld because its audit record could not be written",
            )
        });
        self.unless_hung(Disk::Audit, append).map(|recorded| recorded.and_then(|result| result))
    }

    /// Proposes an entry on this node, which must be the leader.
    ///
    /// # Errors
    /// Fails if the entry was not acknowledged. A refusal by `apply` is returned in [`AppliedEntry::reply`] instead.
    pub async fn propose(&self, proposal: &Proposal) -> Result<AppliedEntry, ProposalError> {
        self.versions.check_command(&self.state(), &proposal.command)?;
        self.check_protectable(proposal).await?;
        let payload = state::codec::encode_proposal(proposal);
        check_decodable(&payload)?;
        let _span = trace::child("commit");
        let deadline = limits::CALL_TIMEOUT.to_std();
        let proposed = async {
            if proposal.command.grows_state() {
                self.raft.propose(payload, deadline).await
            } else {
                self.raft.propose_critical(payload, deadline).await
            }
        };
        // The other nodes can commit the entry without this node's disk.
        let may_be_applied = |hung: Refusal| {
            let text =
                format!("{}: the change may still be applied, so try again with the same request ID", hung.message);
            Refusal::new(hung.reason, text)
        };
        match Box::pin(self.unless_hung(Disk::Raft, proposed)).await.map_err(may_be_applied)? {
            Ok(raft::CommittedEntry { index, term, reply }) => {
                Ok(AppliedEntry { reply: decode_reply(&reply), index, term })
            }
            Err(ProposeError::NotLeader { .. } | ProposeError::LeaderChanged { .. }) if !self.stop.is_cancelled() => {
                Err(ProposalError::NotLeader)
            }
            Err(error) => Err(ProposalError::Refused(propose_error_to_refusal(&error, self.stop.is_cancelled()))),
        }
    }

    /// Waits up to `timeout` for a leader to be known.
    pub async fn await_leader(&self, timeout: Duration) {
        let mut status = self.raft.watch_status();
        let known = async {
            // A leadership transfer takes tens of milliseconds, during which the status still names the old leader.
            tokio::time::sleep(LEADER_RETRY_DELAY).await;
            // A closed channel means that the node is stopping, which the caller's next check reports.
            let _ = status.wait_for(|status| status.leader.is_some() || status.role == Role::Stopped).await;
        };
        let _ = tokio::time::timeout(timeout, known).await;
    }

    /// Proposes a command on behalf of this node, which must be the leader.
    ///
    /// # Errors
    /// Fails if `apply` refuses the command or the entry was not acknowledged.
    pub async fn propose_as_leader(&self, command: Command) -> Result<Reply, Refusal> {
        self.propose(&self.node_proposal(self.node, command)).await?.reply
    }

    /// Proposes a command on behalf of this node, forwarding it to the leader if necessary.
    ///
    /// # Errors
    /// Fails if `apply` refuses the command or no leader accepts it.
    pub async fn propose_own(&self, command: Command) -> Result<Reply, Refusal> {
        // The leader checks its own commands too, so that a test with one node notices what a follower may not send.
        command.check_proposable_by(self.node)?;
        if self.is_leader() {
            return self.propose_as_leader(command).await;
        }
        let encoded = state::codec::encode_command(&command);
        let mut leader = self.leader_client()?;
        let mut request = tonic::Request::new(ProposeRequest { command: encoded, idempotency_key: Vec::new() });
        request.set_timeout(Duration::from_secs(3));
        match leader.propose(request).await {
            Ok(response) => decode_reply(&response.into_inner().reply),
            Err(error) => Err(grpc_status::refusal(&error).unwrap_or_else(no_leader)),
        }
    }

    /// Proposes a command for a caller that has proved it can unseal this node, forwarding it to the leader if
    /// necessary.
    ///
    /// # Errors
    /// Fails if no leader accepts the command. A refusal by `apply` is returned in [`AppliedEntry::reply`] instead.
    pub async fn propose_for_seal(
        &self,
        command: Command,
        request: IdempotencyKey,
    ) -> Result<AppliedEntry, ProposalError> {
        if self.is_leader() {
            return self.propose(&self.seal_holder_proposal(command, request)).await;
        }
        let command = state::codec::encode_command(&command);
        let request = state::codec::encode_idempotency_key(&request);
        let mut leader = self.leader_client().map_err(|_| ProposalError::NotLeader)?;
        let mut request = tonic::Request::new(ProposeRequest { command, idempotency_key: request });
        request.set_timeout(limits::CALL_TIMEOUT.to_std());
        let response = leader.propose(request).await.map_err(|_| ProposalError::NotLeader)?.into_inner();
        // The response does not include the leader's term. The term is needed only to wait for a revocation to reach
        // all nodes (a fence), and this command revokes nothing.
        Ok(AppliedEntry { reply: decode_reply(&response.reply), index: response.index, term: 0 })
    }

    /// Builds a proposal for a caller that has proved it can unseal a node. That proof is the authorization, so there
    /// are no preconditions.
    pub fn seal_holder_proposal(&self, command: Command, request: IdempotencyKey) -> Proposal {
        Proposal { request: Some(request), ..self.proposal(Principal::Seal, command) }
    }

    /// Builds a proposal on behalf of `node`. It has no request ID or preconditions, and only `apply` validates it.
    pub fn node_proposal(&self, node: NodeId, command: Command) -> Proposal {
        self.proposal(Principal::Node(node), command)
    }

    fn proposal(&self, actor: Principal, command: Command) -> Proposal {
        Proposal { uptime: Some(self.uptime()), ..Proposal::new(actor, self.now(), command) }
    }

    /// Returns a client for the leader's peer service.
    ///
    /// # Errors
    /// Returns [`Reason::NoQuorum`] if no leader is known.
    pub(crate) fn leader_client(&self) -> Result<PeerClient, Refusal> {
        self.peer_client(self.raft.leader().ok_or_else(no_leader)?)
    }

    /// Returns a client for the peer service of node `id`.
    ///
    /// # Errors
    /// Returns [`Reason::NoQuorum`] if the node is unknown.
    pub fn peer_client(&self, id: NodeId) -> Result<PeerClient, Refusal> {
        Ok(self.client_over(self.raft.channel(id).ok_or_else(no_leader)?, id))
    }

    /// Like [`Self::peer_client`], for streams that a client of this node may read slowly.
    pub(crate) fn peer_stream_client(&self, id: NodeId) -> Result<PeerClient, Refusal> {
        Ok(self.client_over(self.raft.stream_channel(id).ok_or_else(no_leader)?, id))
    }

    fn client_over(&self, channel: tonic::transport::Channel, id: NodeId) -> PeerClient {
        let names = PeerHeaders { cluster: self.cluster, from: self.node, to: id };
        MemberServiceClient::with_interceptor(channel, PeerAuthInterceptor::new(names, &self.keyring))
            .max_decoding_message_size(2 * limits::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(2 * limits::MESSAGE_BYTES_MAX)
    }

    /// Returns the lease to the leader and accepts no new one until [`Lease::resume`] is called.
    pub async fn suspend_lease(&self) {
        let grant_id = self.lease.grant_id();
        self.lease.suspend();
        self.return_lease(grant_id).await;
    }

    /// Returns the lease to the leader and never accepts another.
    pub(crate) async fn relinquish_lease(&self) {
        let grant_id = self.lease.grant_id();
        self.lease.relinquish();
        self.return_lease(grant_id).await;
    }

    /// Tells the leader that this node no longer holds a lease, so that revocations need not wait for this node. The
    /// lease must already have been dropped locally.
    async fn return_lease(&self, grant_id: GrantId) {
        let Ok(mut leader) = self.leader_client() else { return };
        if self.is_leader() {
            return;
        }
        let returned = async {
            // The leader takes back only its newest grant. Ours may be from an earlier leader, or a renewal may have
            // been in flight. So ask for another, which this node never uses.
            let applied_index = self.raft.state().applied;
            let newest = leader.renew_lease(RenewLeaseRequest { applied_index, ..RenewLeaseRequest::default() }).await;
            let (lease_term, lease_grant) = newest
                .map_or((grant_id.term, grant_id.number), |newest| (newest.get_ref().term, newest.get_ref().grant));
            let request =
                RenewLeaseRequest { relinquish: true, lease_term, lease_grant, ..RenewLeaseRequest::default() };
            leader.renew_lease(request).await
        };
        // Best effort. If a message is lost, revocations wait for the lease to expire.
        let result = tokio::time::timeout(self.lease_return_timeout, Box::pin(returned)).await;
        tracing::debug!(?result, "returned the lease to the leader");
    }

    /// Returns whether this node knows the leader and holds a valid lease, which implies that it has caught up.
    pub fn has_leader_and_lease(&self) -> bool {
        self.raft.leader().is_some() && self.lease.is_held(ClockReading::now())
    }

    /// Spawns a background task that must run until [`UnsealedNode::close`]. If it panics or returns early, the node
    /// stops.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.supervisor.supervise(name, task));
    }

    /// Spawns a background task that may finish before [`UnsealedNode::close`]. If it panics, the node stops.
    pub fn spawn_finite(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.supervisor.supervise_finite(name, task));
    }

    /// Stops Raft, the background tasks and the audit log, and waits for them to finish.
    pub async fn close(&self) {
        self.stop.cancel();
        self.relinquish_lease().await;
        self.tasks.close();
        self.raft.shutdown().await;
        if tokio::time::timeout(TASK_SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::error!("a background task did not stop in time; closing without it");
        }
        let saved = tokio::time::timeout(TASK_SHUTDOWN_TIMEOUT, self.audit.save_deleted_files()).await;
        if let Err(error) = saved.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::error!(%error, "cannot save the records of a deleted audit log file");
        }
        // Close the audit log explicitly. Requests that still hold this `UnsealedNode` must not write to the log after
        // the next unseal has reopened it.
        let audit = self.audit.clone();
        if tokio::task::spawn_blocking(move || audit.close()).await.is_err() {
            tracing::error!("failed to close the audit log");
        }
    }
}

/// Returns the error for a cluster without a reachable leader.
pub fn no_leader() -> Refusal {
    Refusal::new(Reason::NoQuorum, "no leader can be reached: a majority of the nodes must be up and unsealed")
}

/// Checks that an encoded proposal decodes. A committed entry that does not would stop every node.
fn check_decodable(payload: &[u8]) -> Result<(), Refusal> {
    state::codec::decode_proposal(payload).map(drop).map_err(|error| {
        tracing::error!(%error, "refused a proposal whose encoding cannot be decoded");
        Refusal::new(Reason::Internal, "the request could not be encoded as a valid log entry: report this as a bug")
    })
}

/// Converts a failed proposal into a refusal for the caller.
fn propose_error_to_refusal(error: &ProposeError, closing: bool) -> Refusal {
    if closing {
        return no_leader();
    }
    match error {
        ProposeError::NotLeader { .. } => no_leader(),
        ProposeError::NoQuorum | ProposeError::LeaderChanged { .. } => {
            Refusal::new(Reason::NoQuorum, format!("{error}: try again with the same request ID"))
        }
        ProposeError::DiskFull { .. } => Refusal::new(
            Reason::DiskFull,
            "the leader's disk is nearly full, so changes are refused until you free space on it; reads, cryptographic \
             operations and revocations still work",
        ),
        ProposeError::TooLarge { .. } => Refusal::new(Reason::LimitExceeded, error.to_string()),
        ProposeError::Fatal(_) => {
            tracing::error!(%error, "this node's Raft log has stopped");
            let text = "this node's Raft log has stopped after a failed write: try again with the same request ID";
            Refusal::new(Reason::NoQuorum, text)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undecodable_proposal_is_refused() {
        let command = Command::Usage(state::UsageCommand::PruneBudgets);
        let proposal = Proposal::new(Principal::Node(NodeId(1)), types::Time(1), command);
        let mut payload = state::codec::encode_proposal(&proposal);
        assert!(check_decodable(&payload).is_ok());
        payload.push(0);
        assert_eq!(check_decodable(&payload).map_err(|refusal| refusal.reason), Err(Reason::Internal));
    }
}
