//! Tracks each principal's share of the idempotency table, so that a full table evicts from the tenant and the
//! principal with the most records. Renewable tokens are evicted in the same way.

use std::cmp::Reverse;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use types::Principal;

/// An index of records by principal. A principal's lowest `Id` is evicted first.
#[derive(Clone, PartialEq)]
pub(crate) struct RequestShares<Id: Copy + Ord> {
    /// Each principal's IDs, lowest first. `None` is used only as the bound of a search.
    ids: OrdSet<(Principal, Option<Id>)>,
    /// Number of records per principal.
    counts: OrdMap<Principal, u64>,
    /// Each tenant's principals ordered by number of records, largest first.
    ranking_in_tenant: OrdSet<(Tenant, Reverse<u64>, Principal)>,
    /// Number of records per tenant.
    tenant_counts: OrdMap<Tenant, u64>,
    /// Tenants ordered by number of records, largest last.
    tenant_ranking: OrdSet<(u64, Tenant)>,
}

/// The name of a set of principals that one party can create any number of. It depends only on the principal, because
/// an index cannot read other tables.
type Tenant = Arc<str>;

impl<Id: Copy + Ord> Default for RequestShares<Id> {
    fn default() -> Self {
        Self {
            ids: OrdSet::new(),
            counts: OrdMap::new(),
            ranking_in_tenant: OrdSet::new(),
            tenant_counts: OrdMap::new(),
            tenant_ranking: OrdSet::new(),
        }
    }
}

impl<Id: Copy + Ord> RequestShares<Id> {
    /// Returns the number of records.
    pub(crate) fn total(&self) -> usize {
        self.ids.len()
    }

    /// Adds or removes a request. Repeating either has no effect.
    pub(crate) fn set(&mut self, principal: &Principal, id: Id, is_present: bool) {
        let key = (principal.clone(), Some(id));
        if is_present {
            if self.ids.insert(key).is_none() {
                self.set_count(principal, self.counts(principal).saturating_add(1));
            }
        } else if self.ids.remove(&key).is_some() {
            self.set_count(principal, self.counts(principal).saturating_sub(1));
        }
    }

    /// Returns the lowest ID of the principal with the most records, within the tenant that has the most records. Ties
    /// go to the tenant that sorts last, and to its principal that sorts first.
    pub(crate) fn eviction_candidate(&self) -> Option<(Id, Principal)> {
        self.eviction_candidate_in(&self.tenant_ranking.get_max()?.1)
    }

    /// Returns the eviction candidate in the tenant of `principal`, if that tenant has at least `limit` records.
    pub(crate) fn eviction_candidate_at_limit(&self, principal: &Principal, limit: u64) -> Option<(Id, Principal)> {
        let tenant = tenant_of(principal);
        self.tenant_counts.get(&tenant).filter(|count| **count >= limit)?;
        self.eviction_candidate_in(&tenant)
    }

    fn eviction_candidate_in(&self, tenant: &Tenant) -> Option<(Id, Principal)> {
        // No principal has this many records, so any principal will do as the rest of the bound.
        let from = (Arc::clone(tenant), Reverse(u64::MAX), Principal::Unauthenticated);
        self.lowest_id(&self.ranking_in_tenant.range(from..).next()?.2)
    }

    /// Returns the lowest ID of a principal that has records.
    pub(crate) fn lowest_id(&self, principal: &Principal) -> Option<(Id, Principal)> {
        let from: (Principal, Option<Id>) = (principal.clone(), None);
        self.ids.range(from..).next().and_then(|(principal, id)| Some(((*id)?, principal.clone())))
    }

    /// Returns the number of a principal's records.
    pub(crate) fn counts(&self, principal: &Principal) -> u64 {
        self.counts.get(principal).copied().unwrap_or_default()
    }

    fn set_count(&mut self, principal: &Principal, count: u64) {
        let tenant = tenant_of(principal);
        let old = self.counts.remove(principal).unwrap_or_default();
        self.ranking_in_tenant.remove(&(Arc::clone(&tenant), Reverse(old), principal.clone()));
        if count > 0 {
            self.counts.insert(principal.clone(), count);
            self.ranking_in_tenant.insert((Arc::clone(&tenant), Reverse(count), principal.clone()));
        }
        let old_total = self.tenant_counts.remove(&tenant).unwrap_or_default();
        self.tenant_ranking.remove(&(old_total, Arc::clone(&tenant)));
        let total = old_total.saturating_add(count).saturating_sub(old);
        if total > 0 {
            self.tenant_counts.insert(Arc::clone(&tenant), total);
            self.tenant_ranking.insert((total, tenant));
        }
    }
}

fn tenant_of(principal: &Principal) -> Tenant {
    match principal {
        Principal::Workload(id) => match id.namespace_in_path() {
            Some(namespace) => format!("namespaces/{namespace}"),
            // All IDs under a path prefix have the same first segment.
            None => format!("/{}", id.path().split('/').nth(1).unwrap_or_default()),
        },
        Principal::AcmeAccount(namespace, _) | Principal::CertificateHolder(namespace) => {
            format!("namespaces/{namespace}")
        }
        Principal::User(user) => format!("users/{}", user.provider()),
        other => other.to_string(),
    }
    .into()
}
