//! Corrects the times in all tables after cluster time was set back (`docs/spec/state.md` §5).
//!
//! Every row type must implement [`Dated`], so a new table does not compile until it says what its times mean.

use std::collections::BTreeMap;

use types::{Millis, SpkiHash, Time};

use super::table::{Row, StoredKey, Table};
use crate::limits::CLOCK_JUMP_DOUBT_PERIOD;
use crate::model::ClockJump;

/// A row, or a part of one, whose times can be corrected.
pub(crate) trait Dated {
    /// Corrects every time in the value.
    fn correct(&mut self, correction: &Correction);
}

/// Corrects timestamps that were written while cluster time was ahead.
pub(crate) struct Correction {
    /// Cluster time after the reset.
    pub(crate) now: Time,
    /// Cluster time after the last jump. Events from then on have a wrong time.
    pub(crate) since: Time,
    /// How far cluster time was ahead.
    pub(crate) by: Millis,
    /// The jumps that may have caused the error. Any of them may also have been real downtime.
    pub(crate) suspects: Vec<ClockJump>,
    /// The keys of the break-glass admins.
    pub(crate) admins: Vec<SpkiHash>,
}

impl Correction {
    /// Returns whether the time of a past event is wrong.
    pub(crate) fn is_wrong(&self, event: Time) -> bool {
        event >= self.since || event > self.now
    }

    /// Returns when a past event happened. If its wrong time is long before `since`, it precedes another jump that
    /// `by` includes, so it is dated at the last jump.
    pub(crate) fn event(&self, at: Time) -> Time {
        if !self.is_wrong(at) {
            return at;
        }
        let wrong = if self.since.since(at) > CLOCK_JUMP_DOUBT_PERIOD { self.since } else { at };
        wrong.before(self.by).min(self.now)
    }

    /// Returns how far cluster time was ahead when it showed `at`, if the earliest suspects caused the error.
    pub(crate) fn largest_error(&self, at: Time) -> Millis {
        let earlier = self.suspects.iter().filter(|jump| jump.to <= at);
        Millis(earlier.map(|jump| jump.length().0).fold(0, u64::saturating_add)).min(self.by)
    }

    /// Moves a deadline as far as the event that set it may have been wrong.
    pub(crate) fn deadline(&self, deadline: Time, set_at: Time) -> Time {
        let error = set_at.since(self.event(set_at)).max(self.largest_error(set_at));
        if deadline == Time::NEVER { deadline } else { deadline.before(error) }
    }

    /// Like [`Self::deadline`], but a mere suspicion leaves the credential's holder `grace` in which to renew it.
    pub(crate) fn deadline_with_grace(&self, deadline: Time, set_at: Time, grace: Millis) -> Time {
        let latest = deadline.before(set_at.since(self.event(set_at)));
        self.deadline(deadline, set_at).max(latest.min(self.now.after(grace)))
    }

    /// Returns the rows of a table that the correction changes, with their new values.
    pub(super) fn changed_rows<K: Clone + 'static, V: Row + Dated + Clone + PartialEq, S: StoredKey<K>>(
        &self,
        table: &Table<K, V, S>,
    ) -> Vec<(K, V)> {
        let changed = table.iter().filter_map(|(key, old)| {
            let mut row = old.clone();
            row.correct(self);
            (row != *old).then(|| (key.clone(), row))
        });
        changed.collect()
    }
}

/// Unless its row says otherwise, a time is that of a past event.
impl Dated for Time {
    fn correct(&mut self, correction: &Correction) {
        *self = correction.event(*self);
    }
}

impl<T: Dated> Dated for Option<T> {
    fn correct(&mut self, correction: &Correction) {
        if let Some(value) = self {
            value.correct(correction);
        }
    }
}

impl<T: Dated> Dated for Vec<T> {
    fn correct(&mut self, correction: &Correction) {
        self.iter_mut().for_each(|value| value.correct(correction));
    }
}

impl<K, T: Dated> Dated for BTreeMap<K, T> {
    fn correct(&mut self, correction: &Correction) {
        self.values_mut().for_each(|value| value.correct(correction));
    }
}
