//! Matches the selectors of a process against the registration entries. Performs no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use ca::{Bundle, Identity, Pattern, Selector};

use crate::limits::IDENTITIES_PER_PROCESS_MAX;
use crate::upstream::{Registration, Snapshot, Workload};

/// An entry that matches a process, and the resulting identity.
#[derive(Debug)]
pub(crate) struct MatchedEntry<'a> {
    pub(crate) entry: &'a Registration,
    pub(crate) workload: Workload,
    pub(crate) identity: Identity,
}

/// Returns the registration entries that match `selectors`, oldest first. If more match than the per-process limit
/// allows, the newest are dropped, so adding an entry never takes an identity from a running workload. The entries that
/// a namespace has imported from SPIRE are ordered among themselves as in SPIRE.
pub(crate) fn match_entries<'a>(snapshot: &'a Snapshot, selectors: &BTreeSet<Selector>) -> Vec<MatchedEntry<'a>> {
    let mut matched: Vec<_> =
        snapshot.candidates(selectors).filter_map(|entry| match_entry(snapshot, entry, selectors)).collect();
    for dropped in matched.drain(IDENTITIES_PER_PROCESS_MAX.min(matched.len())..) {
        tracing::warn!(entry = %dropped.entry.name, "ignoring an entry because the process matches too many; use narrower selectors");
    }
    matched
}

/// Returns the entries with their hints, which must be unique (Workload API §5.2.1). As in SPIRE, an entry whose hint an
/// earlier one has is left out. If that one is in another namespace, which must not be able to take an identity away,
/// the entry only loses its hint.
pub(crate) fn with_unique_hints<'a, 'b>(matched: &'b [MatchedEntry<'a>]) -> Vec<(&'b MatchedEntry<'a>, String)> {
    let mut hints = BTreeSet::new();
    let mut namespaced = BTreeSet::new();
    let unique = matched.iter().filter_map(|item| {
        let hint = &item.entry.spec.hint;
        let is_kept = hint.is_empty() || namespaced.insert((item.workload.namespace(), hint));
        is_kept.then(|| (item, if hints.insert(hint) { hint.clone() } else { String::new() }))
    });
    unique.collect()
}

fn match_entry<'a>(
    snapshot: &Snapshot,
    entry: &'a Registration,
    selectors: &BTreeSet<Selector>,
) -> Option<MatchedEntry<'a>> {
    let values = Pattern::match_all(&entry.spec.selectors, selectors)?;
    match entry.spec.identity(&values) {
        Ok(identity) if snapshot.trust_policy().revocations.is_quarantined(&identity.spiffe_id) => None,
        Ok(identity) => Some(MatchedEntry {
            entry,
            workload: Workload { entry: Arc::clone(&entry.name), values, profile: None },
            identity,
        }),
        Err(refusal) => {
            tracing::warn!(entry = %entry.name, reason = refusal.message, "the entry matches a process but does not yield a valid identity for it");
            None
        }
    }
}

/// Returns the bundles of the trust domains that the matched entries federate with, sorted by name.
pub(crate) fn federated_bundles<'a>(matched: &[MatchedEntry<'_>], snapshot: &'a Snapshot) -> Vec<&'a Bundle> {
    let trust_domains: BTreeSet<_> =
        matched.iter().flat_map(|entry_match| &entry_match.entry.spec.federates_with).collect();
    trust_domains.into_iter().filter_map(|trust_domain| snapshot.trust_policy().federated.get(trust_domain)).collect()
}
