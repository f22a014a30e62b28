//! Waits for entries to be protected, and tracks whether they can be (docs/spec/continuous-backup.md).
//!
//! The protected index itself is in the replicated state. The cluster feature writes the backup log, and reports here
//! on the destination.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use state::{Durability, NodeChange, NodeCommand, Placement, Proposal};
use types::{Cause, Reason, Refusal, Revision, Time};

use crate::common::{clock, trace};
use crate::node::destination_speed::DestinationSpeed;
use crate::node::unsealed::UnsealedNode;

/// How long one call waits for its entry to be protected. Clients retry to keep waiting.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// What a caller must know about a change that is committed, but not protected.
pub(super) const UNPROTECTED_RISK: &str = "it is not in the backup destination or another site yet, so a restore, or a \
                                           recovery after the loss or rollback of the disks, would undo it";

/// What this node knows about the backup destination and the other sites.
#[derive(Debug)]
pub struct ProtectionMonitor {
    /// How fast this node writes to the destination.
    pub speed: DestinationSpeed,
    placement: Placement,
    /// When the current failure began, and its most recent error.
    failure: Mutex<Option<(Instant, String)>>,
    may_serve: AtomicBool,
    is_stalled: AtomicBool,
}

/// An ongoing failure to read or write the backup destination.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DestinationFailure {
    /// When the failures began, by this node's clock.
    pub since: Time,
    /// The most recent error. It can name the destination, so tenants must not see it.
    pub reason: String,
}

/// The status of the backup destination, as one node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DestinationStatus {
    /// Whether this node has a destination.
    pub is_configured: bool,
    /// The current failure, if any.
    pub failure: Option<DestinationFailure>,
}

impl ProtectionMonitor {
    pub(crate) fn new(placement: Placement) -> Self {
        let may_serve = AtomicBool::new(placement.destination_site.is_none());
        let speed = DestinationSpeed::default();
        Self { speed, placement, failure: Mutex::default(), may_serve, is_stalled: AtomicBool::new(false) }
    }

    /// Returns the status that `cluster status` shows.
    pub fn destination_status(&self) -> DestinationStatus {
        let is_configured = self.placement.destination_site.is_some();
        let failure = self.failure.lock().clone();
        let failure = failure.map(|(began, reason)| DestinationFailure { since: clock::wall_at(began), reason });
        DestinationStatus { is_configured, failure }
    }

    /// Adds what this node knows about why entries are not protected to a refusal. Only an admin learns the
    /// destination's error.
    pub fn explain(&self, refusal: Refusal, is_admin: bool) -> Refusal {
        let problem = match self.destination_status().failure {
            Some(failure) if is_admin => format!("the backup destination is failing: {}", failure.reason),
            Some(_) => "the backup destination is failing: ask an admin to check `chancery status`".to_owned(),
            None => "if this lasts, an admin can find the cause with `chancery status`".to_owned(),
        };
        Refusal::new(refusal.reason, format!("{}; {problem}", refusal.message)).with_cause(refusal.cause())
    }

    /// Records why the destination is failing, or `None` if it works. Logs each change.
    pub fn set_destination_failure(&self, reason: Option<String>) {
        let mut failure = self.failure.lock();
        match (&*failure, &reason) {
            (Some((_, old)), Some(new)) if old == new => {}
            (_, Some(error)) => tracing::error!(%error, "the backup destination is failing"),
            (Some(_), None) => tracing::info!("the backup destination works again"),
            (None, None) => {}
        }
        let began = failure.as_ref().map_or_else(Instant::now, |(began, _)| *began);
        *failure = reason.map(|reason| (began, reason));
    }

    /// Lets the node take a lease. Call it once the destination has shown no rollback, or could not be read.
    pub fn allow_serving(&self) {
        self.may_serve.store(true, Ordering::Relaxed);
    }

    pub(crate) fn may_serve(&self) -> bool {
        self.may_serve.load(Ordering::Relaxed)
    }

    /// Whether this node is the leader, and new entries reach neither the backup destination nor another site.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Sets the value of [`Self::is_stalled`], and logs each change.
    pub fn set_stalled(&self, is_stalled: bool) {
        if !self.is_stalled.swap(is_stalled, Ordering::Relaxed) && is_stalled {
            tracing::error!(
                "changes reach neither the backup destination nor another site: new keys and rotations wait"
            );
        }
    }
}

impl UnsealedNode {
    /// Waits until the entry at `index` is protected. Returns at once if the cluster has no protected index.
    ///
    /// # Errors
    /// Returns [`Reason::ProtectionPending`] on timeout, worded for the caller that made the change. The change stays
    /// committed, and a retry of the request succeeds once it is protected.
    pub async fn await_protected(&self, index: u64) -> Result<(), Refusal> {
        if self.state().is_protected(Revision(index)) {
            return Ok(());
        }
        let _span = trace::child("protection");
        let mut views = self.raft.watch_state();
        let protected = views.wait_for(|view| view.state.state.is_protected(Revision(index)));
        if tokio::time::timeout(WAIT_TIMEOUT, protected).await.is_ok_and(|view| view.is_ok()) {
            return Ok(());
        }
        let effect = if self.state().has_unprotected_material_from(Revision(index)) {
            "the change is committed, but its new key material is not used, and a rotated key keeps its previous \
             version:"
        } else {
            "the change is in effect, but"
        };
        let text = format!("{effect} {UNPROTECTED_RISK}; retry with the same request ID to wait until it is safe");
        Err(Refusal::new(Reason::ProtectionPending, text).with_cause(Cause::Committed))
    }

    /// Waits until the changes so far are protected. Call it before refusing a change because its target is gone:
    /// clients that repeat a deletion under a new request ID take that refusal as its acknowledgment.
    ///
    /// # Errors
    /// Returns `ProtectionPending` if that takes too long. The leader also waits for its fences, or returns `Conflict`.
    pub async fn await_earlier_changes(&self) -> Result<(), Refusal> {
        self.await_started_fences().await?;
        let awaited = self.state().protection().awaited;
        self.await_protected(awaited.0).await.map_err(|_| {
            let text = "the resource is missing or cannot be changed, perhaps because of a recent change that is not \
                        backed up yet: try again";
            Refusal::new(Reason::ProtectionPending, text)
        })
    }

    /// Commits this node's sites, unless the state has them.
    ///
    /// # Errors
    /// Fails if no leader accepts the entry.
    pub async fn record_placement(&self) -> Result<(), Refusal> {
        let placement = &self.protection.placement;
        if self.state().node(self.node).is_none_or(|row| row.placement.as_ref() == Some(placement)) {
            return Ok(());
        }
        let command = NodeCommand::Update { node: self.node, change: NodeChange::Placement(placement.clone()) };
        self.propose_own(command.into()).await.map(drop)
    }

    /// Prepares the leader for a proposal that must be protected. Refuses key material that could not be used.
    pub(super) async fn check_protectable(&self, proposal: &Proposal) -> Result<(), Refusal> {
        if proposal.durability() != Durability::Required || !self.is_leader() {
            return Ok(());
        }
        // A node that has just been given a destination must not let an entry pass as protected without it.
        if self.protection.placement.destination_site.is_some() && !self.state().has_destination() {
            self.record_placement_boxed().await?;
        }
        if self.protection.is_stalled() && proposal.command.adds_key_material() {
            let text = "nothing was changed, because no key can be added while changes reach neither the backup \
                        destination nor another site: try again later";
            return Err(Refusal::new(Reason::ProtectionPending, text));
        }
        Ok(())
    }

    /// [`Self::record_placement`] proposes an entry, so its future would otherwise contain itself.
    fn record_placement_boxed(&self) -> futures::future::BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(self.record_placement())
    }
}
