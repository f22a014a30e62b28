//! Limits the memory that partially received requests use on one port.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tonic::Status;
use types::limits::{REQUEST_BUFFER_BYTES_MAX, UNAUTHENTICATED_BUFFER_BYTES_MAX};

/// Estimated memory of a call apart from its message: headers and handler state.
pub const CALL_OVERHEAD_BYTES: usize = 16 * 1_024 + types::limits::HEADER_LIST_BYTES_MAX as usize;

/// Tracks the memory reserved by all calls on one port.
#[derive(Clone, Default)]
pub struct MemoryBudget(Arc<AtomicUsize>);

/// The bytes reserved for one call. They are released on drop.
pub struct Reservation {
    budget: MemoryBudget,
    /// The reserved size.
    pub bytes: usize,
}

impl MemoryBudget {
    /// Reserves `bytes` bytes. `is_known` is called only once the budget for unauthenticated clients is exhausted.
    ///
    /// # Errors
    /// Returns `UNAVAILABLE` if the budget for this caller is exhausted.
    pub fn reserve(&self, bytes: usize, is_known: impl Fn() -> bool) -> Result<Reservation, Status> {
        let total = self.0.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let reservation = Reservation { budget: self.clone(), bytes };
        if total <= UNAUTHENTICATED_BUFFER_BYTES_MAX || (total <= REQUEST_BUFFER_BYTES_MAX && is_known()) {
            return Ok(reservation);
        }
        Err(Status::unavailable("too many incomplete requests on this node: try another node, or retry shortly"))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_clients_get_larger_but_limited_budget() {
        let budget = MemoryBudget::default();
        let unauthenticated =
            budget.reserve(UNAUTHENTICATED_BUFFER_BYTES_MAX, || panic!("is_known must not be called")).expect("fits");
        assert!(budget.reserve(1, || false).is_err());
        let known = budget.reserve(REQUEST_BUFFER_BYTES_MAX - UNAUTHENTICATED_BUFFER_BYTES_MAX, || true).expect("fits");
        assert!(budget.reserve(1, || true).is_err());
        drop((unauthenticated, known));
        assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    }
}
