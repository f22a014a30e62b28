//! Corrects the times in all tables after cluster time was set back (`docs/spec/state.md` §5).
//!
//! Every row type must implement [`Dated`], so a new table does not compile until it says what its times mean.

use std::collections::BTreeMap;

use types::limits::CLOCK_JUMP_DOUBT_PERIOD;
use types::{Millis, Time};

use super::table::{Row, StoredKey, Table};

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

    /// Moves a deadline as far as the event that set it.
    pub(crate) fn deadline(&self, deadline: Time, set_at: Time) -> Time {
        if deadline == Time::NEVER { deadline } else { deadline.before(set_at.since(self.event(set_at))) }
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
