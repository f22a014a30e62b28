//! The node lease: permission to serve and sign, renewed by the leader (docs/spec/lease.md).
//!
//! A node that cannot reach the leader for longer than its lease refuses cryptographic operations and issuance, because
//! the cluster may have disabled a key or revoked a caller in the meantime. A follower measures the lease from before
//! it sent the request, so it never outlasts the leader's estimate.
//!
//! Leases use CLOCK_BOOTTIME, which keeps running during suspend. A lease becomes invalid if the wall clock and the
//! boot clock diverge by more than a second, because one of them must have been changed.

use std::time::Duration;

use parking_lot::Mutex;
use types::{Reason, Refusal};

use crate::common::clock::ClockReading;
use crate::node::fence::{GrantId, LeaseGrant};
use crate::node::unsealed::CaughtUp;

/// Maximum divergence between the wall clock and the boot clock during a lease.
const CLOCK_DIVERGENCE_MAX: Duration = Duration::from_secs(1);

/// This node's lease.
#[derive(Debug, Default)]
pub struct Lease {
    state: Mutex<LeaseState>,
}

#[derive(Clone, Copy, Debug, Default)]
enum LeaseState {
    /// The node has no lease but accepts one.
    #[default]
    None,
    /// The node holds `grant`, measured from `start`.
    Granted { start: ClockReading, grant: LeaseGrant },
    /// The node is being decommissioned and accepts no lease until it resumes. It may already have told the leader that
    /// it holds no lease.
    Suspended,
    /// The node never accepts a lease again. It may already have told the leader that it holds no lease.
    Relinquished,
}

impl ClockReading {
    /// Returns whether both clocks have advanced equally between two readings, within the tolerance.
    ///
    /// Either reading can be the earlier one, because a thread can be preempted between reading the clocks and
    /// checking the lease, while another renews it.
    fn agree_with(self, other: Self) -> bool {
        let (earlier, later) = if other.boot <= self.boot { (other, self) } else { (self, other) };
        // The two clocks are not read at one instant, so the wall clock's readings can be in the opposite order.
        let expected_wall = earlier.wall.saturating_add(later.boot.saturating_sub(earlier.boot));
        later.wall.abs_diff(expected_wall) <= CLOCK_DIVERGENCE_MAX
    }
}

impl Lease {
    /// Installs a lease from the leader. The lease starts at `requested_at`, which must be read before the request is
    /// sent. The node must have caught up with the leader's log since then.
    pub(crate) fn renew(&self, requested_at: ClockReading, grant: LeaseGrant, _: CaughtUp) {
        let mut state = self.state.lock();
        if !matches!(*state, LeaseState::Suspended | LeaseState::Relinquished) {
            *state = LeaseState::Granted { start: requested_at, grant };
        }
    }

    /// Drops the lease permanently. Grants that arrive later are ignored.
    pub fn relinquish(&self) {
        *self.state.lock() = LeaseState::Relinquished;
    }

    /// Drops the lease and ignores grants until [`Lease::resume`].
    pub(crate) fn suspend(&self) {
        let mut state = self.state.lock();
        if !matches!(*state, LeaseState::Relinquished) {
            *state = LeaseState::Suspended;
        }
    }

    /// Accepts grants again after a decommissioning that did not complete. Renewals requested before the suspension
    /// must have finished.
    pub fn resume(&self) {
        let mut state = self.state.lock();
        if matches!(*state, LeaseState::Suspended) {
            *state = LeaseState::None;
        }
    }

    /// Drops the current lease. A later grant is accepted.
    pub fn clear(&self) {
        let mut state = self.state.lock();
        if !matches!(*state, LeaseState::Suspended | LeaseState::Relinquished) {
            *state = LeaseState::None;
        }
    }

    /// Returns the ID of the current grant, or the default ID if there is none.
    pub(crate) fn grant_id(&self) -> GrantId {
        match *self.state.lock() {
            LeaseState::Granted { grant, .. } => grant.id,
            LeaseState::None | LeaseState::Suspended | LeaseState::Relinquished => GrantId::default(),
        }
    }

    /// Returns the time since this node was last known to be caught up, or `None` without a lease.
    pub(crate) fn age(&self, now: ClockReading) -> Option<Duration> {
        match *self.state.lock() {
            LeaseState::Granted { start, .. } => Some(now.boot.saturating_sub(start.boot)),
            LeaseState::None | LeaseState::Suspended | LeaseState::Relinquished => None,
        }
    }

    /// Returns the time remaining at `now`.
    ///
    /// A lease invalidated by a clock change stays invalid even if the clocks agree again, because the leader may have
    /// been told that no time remains.
    pub fn remaining(&self, now: ClockReading) -> Duration {
        let mut state = self.state.lock();
        match *state {
            LeaseState::Granted { start, grant } if now.agree_with(start) => {
                grant.length.saturating_sub(now.boot.saturating_sub(start.boot))
            }
            LeaseState::Granted { .. } => {
                *state = LeaseState::None;
                Duration::ZERO
            }
            LeaseState::None | LeaseState::Suspended | LeaseState::Relinquished => Duration::ZERO,
        }
    }

    /// Returns whether the node holds a lease at `now`, which implies that it has caught up.
    pub fn is_held(&self, now: ClockReading) -> bool {
        self.remaining(now) > Duration::ZERO
    }

    /// Checks that the node holds a lease at `now`.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] if it does not. The client can try another node.
    pub(super) fn check(&self, now: ClockReading) -> Result<(), Refusal> {
        if self.is_held(now) {
            return Ok(());
        }
        Err(Refusal::new(
            Reason::NodeNotReady,
            "this node has lost contact with the leader and cannot serve requests until it reconnects",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRANT_30S: LeaseGrant = LeaseGrant { length: Duration::from_secs(30), id: GrantId { term: 1, number: 1 } };
    const START: ClockReading = ClockReading { boot: Duration::from_secs(100), wall: Duration::from_secs(1_000_000) };

    fn later(boot_ms: u64, wall_ms: i64) -> ClockReading {
        let wall = i64::try_from(START.wall.as_millis()).expect("fits") + wall_ms;
        ClockReading {
            boot: START.boot + Duration::from_millis(boot_ms),
            wall: Duration::from_millis(u64::try_from(wall).expect("positive")),
        }
    }

    #[test]
    fn reading_from_before_a_renewal_does_not_end_the_lease() {
        for reading in [START, later(4, 6), later(6, 4)] {
            let lease = Lease::default();
            lease.renew(later(5, 5), GRANT_30S, CaughtUp::FOR_TEST);
            assert!(lease.is_held(reading), "{reading:?}");
            assert!(!lease.is_held(later(30_005, 30_005)), "the lease must still end on time");
        }
    }

    #[test]
    fn lease_starts_at_request_and_expires_on_time() {
        let lease = Lease::default();
        assert_eq!(lease.check(START).map_err(|r| r.reason), Err(Reason::NodeNotReady));
        lease.renew(START, GRANT_30S, CaughtUp::FOR_TEST);
        assert!(lease.check(START).is_ok());
        assert!(lease.check(later(29_999, 29_999)).is_ok());
        assert!(lease.check(later(30_000, 30_000)).is_err());
    }

    #[test]
    fn clock_change_invalidates_lease() {
        for (boot, wall) in [(5_000, 6_500), (5_000, 3_500), (5_000, -3_600_000), (1_000, 3_600_000)] {
            let lease = Lease::default();
            lease.renew(START, GRANT_30S, CaughtUp::FOR_TEST);
            assert!(lease.check(later(boot, wall)).is_err(), "{boot} {wall}");
            // Correcting the clock does not restore the lease.
            assert!(lease.check(later(boot, i64::try_from(boot).expect("fits"))).is_err(), "{boot} {wall}");
        }
    }

    #[test]
    fn suspended_lease_ignores_grants_until_resumed() {
        let lease = Lease::default();
        lease.renew(START, GRANT_30S, CaughtUp::FOR_TEST);
        lease.suspend();
        lease.clear();
        lease.renew(START, GRANT_30S, CaughtUp::FOR_TEST);
        assert!(lease.check(START).is_err());
        lease.resume();
        lease.renew(START, GRANT_30S, CaughtUp::FOR_TEST);
        assert!(lease.check(START).is_ok());
        lease.relinquish();
        lease.suspend();
        lease.resume();
        lease.renew(START, GRANT_30S, CaughtUp::FOR_TEST);
        assert!(lease.check(START).is_err(), "relinquishing is permanent");
    }

    #[test]
    fn relinquished_lease_ignores_late_grants() {
        let lease = Lease::default();
        lease.renew(START, GRANT_30S, CaughtUp::FOR_TEST);
        lease.relinquish();
        assert!(lease.check(START).is_err());
        // A grant for a request that was already in flight is ignored.
        lease.renew(START, GRANT_30S, CaughtUp::FOR_TEST);
        assert!(lease.check(START).is_err());
    }
}
