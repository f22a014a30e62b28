//! Concurrency limits for long-running operations. There is a limit per node, and limits per caller and tenant so that
//! one of them cannot lock out the others.

use audit::Tenant;
use types::{Principal, Reason, Refusal};

use super::shares::{Share, Shares};

/// Limits concurrent operations in total, per caller and per tenant.
#[derive(Debug)]
pub struct ConcurrencyLimiter {
    /// The plural name of the operations, for error messages.
    label: &'static str,
    /// The total limit and the per-caller limit.
    limits: (usize, usize),
    callers: Shares<Principal>,
    tenants: Shares<Option<Tenant>>,
}

/// Permission to run one operation. Released on drop.
#[derive(Debug)]
pub struct Permit {
    _caller: Share<Principal>,
    _tenant: Share<Option<Tenant>>,
}

impl ConcurrencyLimiter {
    /// Creates a limiter. `label` names the limited things in errors, in the plural.
    pub fn new(label: &'static str, total_max: usize, per_caller_max: usize) -> Self {
        let callers = Shares::new(usize::MAX);
        let tenants = Shares::new(total_max);
        Self { label, limits: (total_max, per_caller_max), callers, tenants }
    }

    /// Acquires a permit without waiting, for an operation that has no limit per tenant.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the caller or the node is at its limit.
    pub fn try_acquire(&self, caller: &Principal) -> Result<Permit, Refusal> {
        let caller = self.take_for_caller(caller)?;
        let total = self.limits.0;
        let share = self.tenants.take_up_to(None, 1, total);
        let share = share.ok_or_else(|| self.exceeded(&format!("this node has reached the limit of {total}")))?;
        Ok(Permit { _caller: caller, _tenant: share })
    }

    /// Acquires a permit without waiting. `tenant` gets one only while it holds fewer permits than are free.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the caller or the tenant is at its limit.
    pub fn try_acquire_as(&self, caller: &Principal, tenant: &Tenant) -> Result<Permit, Refusal> {
        let caller = self.take_for_caller(caller)?;
        let total = self.limits.0;
        let share = self.tenants.take_fair(Some(tenant.clone()), 1);
        let share = share.ok_or_else(|| self.exceeded(&format!("`{tenant}` has its share of this node's {total}")))?;
        Ok(Permit { _caller: caller, _tenant: share })
    }

    fn take_for_caller(&self, caller: &Principal) -> Result<Share<Principal>, Refusal> {
        let max = self.limits.1;
        let share = self.callers.take_up_to(caller.clone(), 1, max);
        share.ok_or_else(|| self.exceeded(&format!("you have reached the limit of {max}")))
    }

    fn exceeded(&self, limit: &str) -> Refusal {
        let text = format!("{limit} concurrent {}: finish one, or try another node", self.label);
        Refusal::new(Reason::LimitExceeded, text)
    }
}

#[cfg(test)]
mod tests {
    use types::NodeId;

    use super::*;

    #[test]
    fn one_caller_cannot_exhaust_all_permits() {
        let limiter = ConcurrencyLimiter::new("streams", 256, 64);
        let caller = |number| Principal::Node(NodeId(number));
        let take =
            |number, count| (0..count).map(|_| limiter.try_acquire(&caller(number))).collect::<Result<Vec<_>, _>>();
        let first = take(1, 64).expect("within the per-caller limit");
        assert!(limiter.try_acquire(&caller(1)).is_err());
        let others: Vec<_> = (2..=4).map(|number| take(number, 64).expect("should be present")).collect();
        assert!(limiter.try_acquire(&caller(5)).is_err(), "the node is at its limit");
        drop((first, others));
        take(1, 64).expect("all permits were released");
    }
}
