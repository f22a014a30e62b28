//! A change's places in the leader's queues. They only order proposals: safety does not depend on them.

use audit::Tenant;
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard};
use types::Refusal;

use crate::common::fair_semaphore::Turn;
use crate::node::unsealed::UnsealedNode;

/// The guards that a change holds until its entry is applied.
///
/// To prevent deadlocks, they are acquired in the order of the fields.
#[derive(Default)]
pub(super) struct Turns {
    /// Counts toward the tenant's changes in flight.
    tenant: Option<Turn>,
    /// For a revocation that needs no role. It excludes `pause`.
    revocation: Option<(OwnedRwLockWriteGuard<()>, OwnedMutexGuard<()>)>,
    /// Holds back such revocations.
    pause: Option<OwnedRwLockReadGuard<()>>,
    /// Holds back all other changes. Only a last attempt has it.
    alone: Option<OwnedRwLockWriteGuard<()>>,
}

impl Turns {
    /// Waits until `tenant` may propose a change of about `bytes` bytes. Fails if too many of its changes are waiting.
    pub(super) async fn wait_for_tenant(
        &mut self,
        unsealed: &UnsealedNode,
        tenant: Tenant,
        bytes: usize,
    ) -> Result<(), Refusal> {
        self.tenant = Some(unsealed.proposals.wait_for_turn(tenant, bytes).await?);
        Ok(())
    }

    pub(super) const fn is_in_revocation_gate(&self) -> bool {
        self.revocation.is_some()
    }

    /// Waits for the revocations ahead of this one, and for the changes that have paused them.
    pub(super) async fn enter_revocation_gate(&mut self, unsealed: &UnsealedNode) {
        self.pause = None;
        self.alone = None;
        self.revocation = Some(unsealed.revocation_gate.enter().await);
    }

    /// Holds back the revocations that need no role, unless this change already does.
    pub(super) async fn pause_revocations(&mut self, unsealed: &UnsealedNode) {
        if self.revocation.is_none() && self.pause.is_none() {
            self.pause = Some(unsealed.revocation_gate.pause().await);
        }
    }

    /// Waits for the changes in flight, and holds back new ones. That makes a pause unnecessary.
    pub(super) async fn run_alone(&mut self, unsealed: &UnsealedNode) {
        self.pause = None;
        self.alone = Some(unsealed.proposals.run_alone().await);
    }

    /// Waits until no other change runs alone. Hold the result until the entry is applied.
    pub(super) async fn join_in_flight(&self, unsealed: &UnsealedNode) -> Option<OwnedRwLockReadGuard<()>> {
        match self.alone {
            Some(_) => None,
            None => Some(unsealed.proposals.run_with_others().await),
        }
    }
}
