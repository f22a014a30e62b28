//! Keeps one tenant's changes from delaying those of others without bound, and from making an admin's fail.
//!
//! Raft commits entries in the order of their arrival, so each tenant may have only a few in flight. An entry conflicts
//! if one ahead of it changes what its authorization read (invariant 5), which a `policy-admin` can do without pause.
//! An admin's last attempt therefore runs alone. The queue only orders proposals: safety does not depend on it.

use std::sync::Arc;

use audit::Tenant;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use types::Refusal;

use crate::common::fair_semaphore::{FairSemaphore, Turn};
use crate::limits::{PROPOSAL_UNIT_BYTES, PROPOSALS_PER_TENANT_MAX};

/// Orders the changes that callers request. Hold each guard until the entry is applied, even if the caller cancels.
#[derive(Debug)]
pub struct ProposalQueue {
    tenants: FairSemaphore<Tenant>,
    in_flight: Arc<RwLock<()>>,
}

impl Default for ProposalQueue {
    fn default() -> Self {
        Self { tenants: FairSemaphore::new("changes", None, PROPOSALS_PER_TENANT_MAX), in_flight: Arc::default() }
    }
}

impl ProposalQueue {
    /// Waits until `tenant` may propose a change of about `bytes` bytes.
    ///
    /// # Errors
    /// Returns `RateLimited` if too many of the tenant's changes are waiting.
    pub async fn wait_for_turn(&self, tenant: Tenant, bytes: usize) -> Result<Turn, Refusal> {
        let units = u32::try_from(bytes / PROPOSAL_UNIT_BYTES).unwrap_or(u32::MAX).saturating_add(1);
        self.tenants.acquire_many(tenant, units).await
    }

    /// Waits until no change runs alone.
    pub(crate) async fn run_with_others(&self) -> OwnedRwLockReadGuard<()> {
        Arc::clone(&self.in_flight).read_owned().await
    }

    /// Waits until the changes in flight are applied, and holds back new ones.
    pub(crate) async fn run_alone(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.in_flight).write_owned().await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use types::NamespaceName;

    use super::*;

    #[test]
    fn large_changes_fill_only_their_own_share() {
        let queue = ProposalQueue::default();
        let [evil, pay] =
            ["evil", "pay"].map(|name| Tenant::Namespace(NamespaceName::parse(name).expect("valid name")));
        let turn = |tenant: &Tenant, bytes| queue.wait_for_turn(tenant.clone(), bytes).now_or_never();
        let large: Vec<_> = std::iter::from_fn(|| turn(&evil, 512 * 1_024)).collect();
        let small: Vec<_> = std::iter::from_fn(|| turn(&pay, 100)).collect();
        assert_eq!((large.len(), small.len()), (3, 128));
    }
}
