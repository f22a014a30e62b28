//! Tracks each principal's share of the idempotency table, so that a full table evicts from the principal with the most
//! records.

use imbl::{OrdMap, OrdSet};
use types::{Principal, RequestId};

/// An index of idempotency records by principal.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct RequestShares {
    /// Each principal's request IDs, lowest first.
    ids: OrdSet<(Principal, RequestId)>,
    /// Number of records per principal.
    counts: OrdMap<Principal, u64>,
    /// Principals ordered by number of records, largest last.
    ranking: OrdSet<(u64, Principal)>,
}

impl RequestShares {
    /// Adds a request, unless it is already present.
    pub(crate) fn add(&mut self, principal: &Principal, id: RequestId) {
        if self.ids.insert((principal.clone(), id)).is_none() {
            self.set_count(principal, self.counts(principal).saturating_add(1));
        }
    }

    /// Removes a request.
    pub(crate) fn remove(&mut self, principal: &Principal, id: RequestId) {
        if self.ids.remove(&(principal.clone(), id)).is_some() {
            self.set_count(principal, self.counts(principal).saturating_sub(1));
        }
    }

    /// Returns the lowest request ID of the principal with the most records. Ties go to the principal that sorts last.
    pub(crate) fn eviction_candidate(&self) -> Option<(RequestId, Principal)> {
        let (_, principal) = self.ranking.get_max()?;
        let from = (principal.clone(), RequestId([0; 16]));
        self.ids.range(from..).next().map(|(principal, id)| (*id, principal.clone()))
    }

    fn counts(&self, principal: &Principal) -> u64 {
        self.counts.get(principal).copied().unwrap_or_default()
    }

    fn set_count(&mut self, principal: &Principal, count: u64) {
        if let Some(old) = self.counts.remove(principal) {
            self.ranking.remove(&(old, principal.clone()));
        }
        if count > 0 {
            self.counts.insert(principal.clone(), count);
            self.ranking.insert((count, principal.clone()));
        }
    }
}
