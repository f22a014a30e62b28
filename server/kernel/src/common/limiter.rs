//! Concurrency limits for long-running operations. There is a limit per node, and a limit per caller so that one slow
//! caller cannot lock out the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use types::{Principal, Reason, Refusal};

/// Limits concurrent operations in total and per caller.
#[derive(Debug)]
pub struct ConcurrencyLimiter {
    /// The plural name of the operations, for error messages.
    label: &'static str,
    /// The total limit and the per-caller limit.
    limits: (usize, usize),
    total: Arc<Semaphore>,
    /// The semaphores of callers that hold a permit.
    per_caller: Mutex<BTreeMap<Principal, Arc<Semaphore>>>,
}

/// Permission to run one operation. Released on drop.
#[derive(Debug)]
pub struct Permit {
    _total: OwnedSemaphorePermit,
    _per_caller: OwnedSemaphorePermit,
}

impl ConcurrencyLimiter {
    /// Creates a limiter. `label` names the limited things in errors, in the plural.
    pub fn new(label: &'static str, total_max: usize, per_caller_max: usize) -> Self {
        Self {
            label,
            limits: (total_max, per_caller_max),
            total: Arc::new(Semaphore::new(total_max)),
            per_caller: Mutex::default(),
        }
    }

    /// Acquires a permit without waiting.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the caller or the node is at its limit.
    pub fn try_acquire(&self, caller: &Principal) -> Result<Permit, Refusal> {
        let per_caller = {
            let mut per_caller = self.per_caller.lock();
            // Drop idle semaphores. Each permit holds a reference to its semaphore.
            per_caller.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            let semaphore = per_caller.entry(caller.clone());
            Arc::clone(semaphore.or_insert_with(|| Arc::new(Semaphore::new(self.limits.1))))
        };
        let limit_exceeded = |subject: &str, limit: usize| {
            let text = format!(
                "{subject} reached the limit of {limit} concurrent {}: finish one, or try another node",
                self.label
            );
            Refusal::new(Reason::LimitExceeded, text)
        };
        let per_caller = per_caller.try_acquire_owned().map_err(|_| limit_exceeded("you have", self.limits.1))?;
        let total = Arc::clone(&self.total).try_acquire_owned();
        Ok(Permit {
            _total: total.map_err(|_| limit_exceeded("this node has", self.limits.0))?,
            _per_caller: per_caller,
        })
    }
}

#[cfg(test)]
mod tests {
    use types::NodeId;

    use super::*;

    #[test]
    fn one_caller_cannot_exhaust_all_permits() {
        let (limiter, caller) = (ConcurrencyLimiter::new("streams", 256, 64), |number| Principal::Node(NodeId(number)));
        let take =
            |number, count| (0..count).map(|_| limiter.try_acquire(&caller(number))).collect::<Result<Vec<_>, _>>();
        let first = take(1, 64).expect("within the per-caller limit");
        assert!(limiter.try_acquire(&caller(1)).is_err());
        let others: Vec<_> = (2..=4).map(|number| take(number, 64).expect("should be present")).collect();
        assert!(limiter.try_acquire(&caller(5)).is_err(), "the node is at its limit");
        drop((first, others));
        take(1, 64).expect("all permits were released");
        assert_eq!(limiter.per_caller.lock().len(), 1, "callers without a permit are dropped");
    }
}
