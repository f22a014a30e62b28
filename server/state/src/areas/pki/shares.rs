//! Divides the limits on certificates and ACME rows between namespaces, and between the requesters of a namespace.
//! `docs/spec/state.md` has the rules.

use std::collections::BTreeSet;

use types::{NamespaceName, Principal, Reason, Refusal};

use crate::areas::context::refuse;
use crate::limits::{CERTIFICATES_PER_NAMESPACE_MAX, INVENTORY_BYTES_PER_NAMESPACE_MAX};
use crate::store::State;

/// How much of a cluster-wide limit is used.
#[derive(Clone, Copy)]
pub(crate) struct ClusterUse {
    /// What all namespaces hold together.
    pub(crate) total: usize,
    pub(crate) max: usize,
}

/// An amount of the certificate inventory.
#[derive(Clone, Copy)]
pub(super) struct InventorySize {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

/// Returns how much of a namespace's limit `max` one requester may hold: half of what the others leave.
pub(crate) const fn requester_share(max: usize, held_by_others: usize) -> usize {
    max.saturating_sub(held_by_others) / 2
}

impl State {
    /// Checks that a requester may add a certificate of `size` bytes to a namespace's inventory.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the requester would hold more than remains for the others.
    pub fn check_requester_share(
        &self,
        namespace: &NamespaceName,
        requester: &Principal,
        size: usize,
    ) -> Result<(), Refusal> {
        if self.fits_requester_share(namespace, requester, InventorySize { count: 1, bytes: size }) {
            return Ok(());
        }
        let message = format!(
            "`{requester}` has used its share of the certificate inventory of `{namespace}`, which is half of what \
             other requesters leave: renew less often, use SVIDs for short lifetimes, or wait for certificates to expire"
        );
        refuse(Reason::LimitExceeded, message)
    }

    /// Returns whether a requester's share has room for this many more certificates and bytes.
    pub(super) fn fits_requester_share(
        &self,
        namespace: &NamespaceName,
        requester: &Principal,
        added: InventorySize,
    ) -> bool {
        let index = &self.indexes().certificates;
        let (own_count, own_bytes) =
            index.by_requester.get(&(namespace.clone(), requester.clone())).copied().unwrap_or_default();
        let fits = |own: usize, added: usize, all: usize, max: usize| {
            own.saturating_add(added) <= requester_share(max, all.saturating_sub(own))
        };
        fits(own_count, added.count, self.certificate_count(namespace), CERTIFICATES_PER_NAMESPACE_MAX)
            && fits(own_bytes, added.bytes, index.bytes_of(namespace), INVENTORY_BYTES_PER_NAMESPACE_MAX)
    }

    /// Returns the total that the cluster may reach when `namespace` adds `added` to the current one. `used` returns
    /// what a namespace holds.
    ///
    /// Half of the limit `max` is reserved in equal parts for the namespaces that have a certificate profile. A
    /// namespace that exceeds its part cannot take what the others have not yet used of theirs.
    pub(crate) fn cluster_share(
        &self,
        namespace: &NamespaceName,
        ClusterUse { total, max }: ClusterUse,
        added: usize,
        used: impl Fn(&NamespaceName) -> usize,
    ) -> usize {
        if total.saturating_add(added) <= max / 2 {
            return max;
        }
        let tenants: BTreeSet<&NamespaceName> =
            self.certificate_profile_table().iter().map(|(key, _)| &key.0).collect();
        let part = max / 2 / tenants.len().max(1);
        if used(namespace).saturating_add(added) <= part {
            return max;
        }
        let others = tenants.into_iter().filter(|other| *other != namespace);
        max.saturating_sub(others.map(|other| part.saturating_sub(used(other))).sum())
    }

    /// Checks that a namespace can add one row to a table.
    pub(crate) fn check_cluster_share(
        &self,
        what: &str,
        namespace: &NamespaceName,
        rows: ClusterUse,
        used: impl Fn(&NamespaceName) -> usize,
    ) -> Result<(), Refusal> {
        let ClusterUse { total, max } = rows;
        if total < self.cluster_share(namespace, rows, 1, used) {
            return Ok(());
        }
        let message =
            format!("namespace `{namespace}` has used its share of the cluster's {max} {what}: remove some first");
        refuse(Reason::LimitExceeded, message)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ca::Serial;
    use ca::pki::Profile;
    use types::{Revision, SpkiHash, Time};

    use super::*;
    use crate::model::{Certificate, CertificateProfile};

    fn namespace(number: usize) -> NamespaceName {
        format!("n{number}").parse().expect("valid name")
    }

    /// Returns a state in which 20 namespaces have a profile.
    fn state() -> State {
        let mut state = State::new();
        for number in 0..20 {
            let issuer = "corp".parse().expect("valid name");
            let spec = Profile::default();
            let row = CertificateProfile { issuer, spec, created: Time(0), revision: Revision(1) };
            state.put_certificate_profile((namespace(number), "web".parse().expect("valid name")), row);
        }
        state
    }

    /// Adds certificates until one is refused, and returns their number.
    fn fill(state: &mut State, namespace: &NamespaceName, requester: &Principal) -> usize {
        let mut count = 0;
        while state.check_requester_share(namespace, requester, 0).is_ok() {
            let serial = Serial::from_hex(&format!("4{:039x}", state.certificate_table().len())).expect("valid");
            let row = Certificate {
                namespace: namespace.clone(),
                issuer: "corp".parse().expect("valid name"),
                issuer_version: 1,
                issuer_key: SpkiHash([1; 32]),
                profile: None,
                requester: Some(requester.clone()),
                identifies_requester: false,
                agent: None,
                names: Vec::new(),
                not_before: Time(0),
                not_after: Time(1),
                der: Vec::new(),
                created: types::Moment::default(),
                revocation: None,
                revision: Revision(1),
            };
            state.put_certificate(serial, row);
            count += 1;
        }
        count
    }

    #[test]
    fn each_requester_gets_half_of_what_is_left() {
        let mut state = state();
        let requesters = ["operators/a", "operators/b"].map(|name| Principal::parse(name).expect("valid principal"));
        assert_eq!(requesters.map(|requester| fill(&mut state, &namespace(0), &requester)), [10_000, 5_000]);
    }

    #[test]
    fn namespaces_cannot_take_the_part_of_another() {
        let state = state();
        let mut counts = BTreeMap::<NamespaceName, usize>::new();
        for name in (0..20).map(namespace) {
            let has_room = |counts: &BTreeMap<NamespaceName, usize>| {
                let used = |name: &NamespaceName| counts.get(name).copied().unwrap_or(0);
                state
                    .check_cluster_share("rows", &name, ClusterUse { total: counts.values().sum(), max: 400 }, used)
                    .is_ok()
            };
            while has_room(&counts) {
                *counts.entry(name.clone()).or_default() += 1;
            }
        }
        assert_eq!(counts.into_values().collect::<Vec<_>>(), [[210].as_slice(), &[10; 19]].concat());
    }
}
