//! The times to compare with before something is deleted or ended because time has passed. The nodes may have started
//! with clocks that are ahead, and a reset cannot bring back a row (`docs/spec/state.md` §5).

use types::{Millis, Time};

use crate::store::State;

impl State {
    /// Returns `now` less what [`Self::earliest_time`] subtracts from cluster time.
    pub(crate) fn without_jump(&self, now: Time) -> Time {
        now.before(self.time().since(self.earliest_time()))
    }

    /// Like [`Self::earliest_time`], for a deadline that was set at `set_at`. A jump does not shorten the life of a row
    /// that was written after it, so such rows expire as usual and do not pile up after real downtime.
    pub(crate) fn earliest_time_for(&self, set_at: Time) -> Time {
        let is_before_jump = self.unconfirmed_clock_jump().is_some_and(|jump| set_at < jump.to);
        if is_before_jump { self.earliest_time() } else { self.time() }
    }

    /// Returns how much time has certainly passed since `event`.
    pub(crate) fn time_since(&self, event: Time) -> Millis {
        self.earliest_time_for(event).since(event)
    }
}
