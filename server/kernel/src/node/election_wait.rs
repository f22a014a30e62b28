//! Lets a call wait for an election, so that a client that knows only one address sees a delay instead of an error
//! (docs/spec/lease.md §6).

use std::time::{Duration, Instant};

use state::{Command, Reply};
use tokio::time::sleep;
use types::{Reason, Refusal};

use crate::common::clock::ClockReading;
use crate::limits::CALL_TIMEOUT;
use crate::node::Node;
use crate::node::unsealed::{StateView, UnsealedNode, no_leader};

/// How often a waiting call checks whether the leader has changed or is lost.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between two attempts is the time since the first one, divided by this.
const BACKOFF_DIVISOR: u32 = 20;

/// How long a call may wait for a leader or a lease.
#[derive(Clone, Copy, Debug)]
pub struct ElectionWait {
    max: Duration,
    /// Whether the client knows a node that it has not tried yet.
    pub(crate) can_fail_over: bool,
}

impl Default for ElectionWait {
    fn default() -> Self {
        Self::new(None, false)
    }
}

impl ElectionWait {
    /// Leaves a quarter of the caller's `timeout` for the error, which says more than a timeout would.
    pub(crate) fn new(timeout: Option<Duration>, can_fail_over: bool) -> Self {
        let max = timeout.map_or(Duration::MAX, |timeout| timeout / 4 * 3).min(CALL_TIMEOUT.to_std());
        Self { max, can_fail_over }
    }

    /// Pauses before the next attempt of a call that began at `started`. Returns false if it must fail instead.
    pub(crate) async fn pause(self, unsealed: &UnsealedNode, started: Instant) -> bool {
        let remaining = || self.max.saturating_sub(started.elapsed());
        if remaining().is_zero() || unsealed.check_alive().is_err() || self.can_fail_over && unsealed.is_leader_lost() {
            return false;
        }
        sleep((started.elapsed() / BACKOFF_DIVISOR).min(remaining())).await;
        unsealed.await_leader(remaining().min(POLL_INTERVAL)).await;
        true
    }

    /// Waits for a lease if the node has none and can expect one. The caller must still check the lease.
    pub(crate) async fn for_lease(self, unsealed: &UnsealedNode) {
        let is_expected = || {
            !unsealed.lease.is_held(ClockReading::now())
                && !unsealed.is_leader_lost()
                && unsealed.check_audit_writable().is_ok()
        };
        if !self.can_fail_over && is_expected() {
            let started = Instant::now();
            while Box::pin(self.pause(unsealed, started)).await && is_expected() {}
        }
    }

    /// Waits until a quorum confirms a leader, unless the leader is lost or the client can try another node.
    pub(crate) async fn for_leader(self, unsealed: &UnsealedNode) {
        if !self.can_fail_over {
            let _ = tokio::time::timeout(self.max, Box::pin(unsealed.latest_state())).await;
        }
    }
}

impl Node {
    /// Waits for a lease as a call does, before a public document is served. The caller must still check the lease.
    pub async fn await_lease(&self) {
        if let Ok(unsealed) = self.unsealed() {
            ElectionWait::default().for_lease(&unsealed).await;
        }
    }
}

impl UnsealedNode {
    /// Like [`UnsealedNode::fresh_state`], but fails as soon as this node counts the leader as lost.
    ///
    /// # Errors
    /// Returns [`Reason::NoQuorum`] if no quorum confirms the leader.
    pub async fn latest_state(&self) -> Result<StateView, Refusal> {
        let lost = async {
            // The first pause lets a quorum that has just returned confirm the read.
            sleep(POLL_INTERVAL).await;
            while !self.is_leader_lost() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            state = self.fresh_state() => state,
            () = lost => Err(no_leader()),
        }
    }

    /// Like [`UnsealedNode::propose_own`], for a command that a client waits for. It is repeated during an election, so
    /// it must be safe to apply twice.
    ///
    /// # Errors
    /// Fails if `apply` refuses the command or no leader accepts it.
    pub async fn propose_own_with_retries(&self, command: Command) -> Result<Reply, Refusal> {
        let wait = ElectionWait::default();
        let started = Instant::now();
        loop {
            let result = Box::pin(self.propose_own(command.clone())).await;
            let has_no_leader = result.as_ref().is_err_and(|refusal| refusal.reason == Reason::NoQuorum);
            if !has_no_leader || self.is_leader_lost() || !wait.pause(self, started).await {
                return result;
            }
        }
    }

    /// Resolves once a node other than the current leader has been elected. A request to a leader that hangs or has
    /// lost its network would otherwise wait for its timeout.
    pub(crate) async fn leader_change(&self) {
        let before = self.raft.leader();
        while self.raft.leader().is_none_or(|leader| Some(leader) == before) {
            sleep(POLL_INTERVAL).await;
        }
    }
}
