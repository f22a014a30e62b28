//! Keeps logouts, SCIM changes and security events from starving other changes.
//!
//! Each of these revocations invalidates every authorization decision that is not applied yet (invariant 5), and callers
//! without any role can send them at a high rate. The leader therefore proposes them one at a time, and pauses them while
//! it repeats a change that has conflicted. The gate only orders proposals: safety does not depend on it.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// Orders the leader's proposals.
#[derive(Default, Debug)]
pub struct RevocationGate {
    /// Revocations wait here, so that a pause waits for at most one of them.
    queue: Arc<Mutex<()>>,
    turn: Arc<RwLock<()>>,
}

impl RevocationGate {
    /// Waits until a revocation may be authorized and proposed. Drop the guards once it is applied.
    pub async fn enter(&self) -> (OwnedRwLockWriteGuard<()>, OwnedMutexGuard<()>) {
        let first_in_queue = Arc::clone(&self.queue).lock_owned().await;
        (Arc::clone(&self.turn).write_owned().await, first_in_queue)
    }

    /// Waits for the revocation in progress, and holds back the others until the guard is dropped.
    pub async fn pause(&self) -> OwnedRwLockReadGuard<()> {
        Arc::clone(&self.turn).read_owned().await
    }
}
