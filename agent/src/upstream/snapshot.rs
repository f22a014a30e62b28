//! The state that the cluster sends to an agent: the agent's registration entries, indexed by selector, and its bundles
//! and revocations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ca::{Bundle, EntrySpec, Identity, Pattern, Selector, TemplateValues};
use types::{CertificateProfileName, Time};

use crate::attest::{AttestOptions, accounts};
use crate::common::clock::ClusterClock;
use crate::upstream::trust::{Trust, TrustPolicy};

/// A registration entry that this agent serves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registration {
    /// The resource name, `namespaces/{ns}/entries/{entry}`.
    pub name: Arc<str>,
    /// The creation time. The oldest matching entry provides a workload's default identity.
    pub created: Time,
    /// The entry's SPIFFE ID, selectors and other settings.
    pub spec: EntrySpec,
}

/// A registration entry together with values for its template variables. All processes that match the entry with the
/// same values are one workload and share its SVIDs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Workload {
    /// The entry's resource name, `namespaces/{ns}/entries/{entry}`.
    pub entry: Arc<str>,
    /// The values of the entry's template variables.
    pub values: TemplateValues,
    /// If set, this value stands for the workload's certificate from that profile of its namespace, and not its SVID.
    pub profile: Option<CertificateProfileName>,
}

/// The complete state that the cluster has sent to this agent, never a delta.
#[derive(Clone, Debug)]
pub struct Snapshot {
    registrations: Vec<Arc<Registration>>,
    /// Indexes into `registrations`, by entry name.
    by_name: BTreeMap<Arc<str>, usize>,
    /// Indexes into `registrations`, by exact (variable-free) selector. Each entry is listed only under its least
    /// common exact selector.
    by_selector: BTreeMap<Selector, Vec<usize>>,
    /// Indexes of the entries that have no exact selector.
    unindexed: Vec<usize>,
    trust: Arc<Trust>,
    trust_policy: Arc<TrustPolicy>,
    /// Selectors from node attestation, which apply to every process on this host.
    node_selectors: BTreeSet<Selector>,
    attest_options: AttestOptions,
    is_shared: bool,
    /// Shared by the snapshots of one stream.
    clock: Arc<ClusterClock>,
}

impl Workload {
    /// Returns the same workload with another profile.
    pub(crate) fn with_profile(&self, profile: Option<CertificateProfileName>) -> Self {
        Self { entry: Arc::clone(&self.entry), values: self.values.clone(), profile }
    }

    /// Returns the name of the entry's namespace.
    pub(crate) fn namespace(&self) -> &str {
        self.entry.split('/').nth(1).unwrap_or_default()
    }
}

impl Snapshot {
    /// Creates a snapshot, sorting the entries in the order that workloads see: oldest first, then by name.
    #[must_use]
    pub fn new(mut registrations: Vec<Arc<Registration>>, trust: Arc<Trust>) -> Self {
        registrations.sort_by(|a, b| (a.created, &a.name).cmp(&(b.created, &b.name)));
        order_imported(&mut registrations);
        let by_name = registrations.iter().enumerate().map(|(index, entry)| (Arc::clone(&entry.name), index)).collect();
        let attest_options = required_attest_options(registrations.iter().flat_map(|entry| &entry.spec.selectors));
        let mut entry_counts: BTreeMap<&Selector, usize> = BTreeMap::new();
        for selector in registrations.iter().flat_map(|entry| exact_selectors(entry)) {
            *entry_counts.entry(selector).or_default() += 1;
        }
        let mut by_selector = BTreeMap::<_, Vec<_>>::new();
        let mut unindexed = Vec::new();
        for (index, entry) in registrations.iter().enumerate() {
            match exact_selectors(entry).min_by_key(|selector| entry_counts.get(selector)) {
                Some(rarest) => by_selector.entry(rarest.clone()).or_default().push(index),
                None => unindexed.push(index),
            }
        }
        let trust_policy = Arc::default();
        let node_selectors = BTreeSet::new();
        Self {
            registrations,
            by_name,
            by_selector,
            unindexed,
            trust,
            trust_policy,
            node_selectors,
            attest_options,
            is_shared: false,
            clock: Arc::default(),
        }
    }

    /// Sets the selectors that apply to every process on this host.
    #[must_use]
    pub fn with_node_selectors(self, node_selectors: BTreeSet<Selector>) -> Self {
        Self { node_selectors, ..self }
    }

    /// Sets whether the agent may serve several namespaces.
    #[must_use]
    pub(crate) fn with_shared(self, is_shared: bool) -> Self {
        Self { is_shared, ..self }
    }

    /// Sets the cluster's time.
    #[must_use]
    pub(crate) fn with_clock(self, clock: Arc<ClusterClock>) -> Self {
        Self { clock, ..self }
    }

    /// Sets the revocations and federated bundles.
    #[must_use]
    pub fn with_trust_policy(self, trust_policy: Arc<TrustPolicy>) -> Self {
        Self { trust_policy, ..self }
    }

    /// Returns the entries, oldest first.
    #[must_use]
    pub fn registrations(&self) -> &[Arc<Registration>] {
        &self.registrations
    }

    /// Returns the entries that may match `selectors`, oldest first. The index avoids scanning the thousands of entries
    /// that a host can have.
    pub(crate) fn candidates(&self, selectors: &BTreeSet<Selector>) -> impl Iterator<Item = &Registration> {
        let indexed = selectors.iter().filter_map(|selector| self.by_selector.get(selector)).flatten();
        let mut indexes: Vec<usize> = indexed.chain(&self.unindexed).copied().collect();
        indexes.sort_unstable();
        indexes.into_iter().filter_map(|index| self.registrations.get(index).map(Arc::as_ref))
    }

    /// Returns the current identity of `workload`. Returns `None` if its registration entry was deleted, its variable
    /// values no longer fit that entry, or its SPIFFE ID is quarantined.
    pub(crate) fn identity(&self, workload: &Workload) -> Option<Identity> {
        let entry = self.by_name.get(&workload.entry).and_then(|index| self.registrations.get(*index))?;
        let identity = entry.spec.identity(&workload.values).ok();
        identity.filter(|identity| !self.trust_policy.revocations.is_quarantined(&identity.spiffe_id))
    }

    /// Returns the bundle of the local trust domain, with its external authorities.
    #[must_use]
    pub fn bundle(&self) -> &Bundle {
        self.trust.bundle()
    }

    /// Returns the trust state. Snapshots share the `Arc` until the cluster sends a bundle again.
    pub(crate) fn trust(&self) -> &Arc<Trust> {
        &self.trust
    }

    /// Returns the trust policy. Snapshots share the `Arc` until the cluster replaces the policy.
    pub(crate) fn trust_policy(&self) -> &Arc<TrustPolicy> {
        &self.trust_policy
    }

    /// Returns the cluster's time.
    pub(crate) fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    pub(crate) fn node_selectors(&self) -> &BTreeSet<Selector> {
        &self.node_selectors
    }

    /// Returns the expensive attestation steps that the entries need.
    pub(crate) fn attest_options(&self) -> AttestOptions {
        self.attest_options
    }

    /// Returns whether the agent may serve several namespaces.
    pub(crate) const fn is_shared(&self) -> bool {
        self.is_shared
    }
}

/// Returns the selectors of `entry` that contain no variables.
fn exact_selectors(entry: &Registration) -> impl Iterator<Item = &Selector> {
    entry.spec.selectors.iter().filter_map(|pattern| match pattern {
        Pattern::Literal(selector) => Some(selector),
        Pattern::Templated(_) => None,
    })
}

/// Orders the entries of each namespace that came from SPIRE among themselves as SPIRE does, by their ID there, so that
/// a workload keeps its default identity whenever its entries were imported.
fn order_imported(registrations: &mut [Arc<Registration>]) {
    let mut imported = BTreeMap::<String, (Vec<usize>, Vec<Arc<Registration>>)>::new();
    for (position, entry) in registrations.iter().enumerate() {
        if let Some((namespace, _)) = entry.name.split_once("/entries/spire-") {
            let (positions, entries) = imported.entry(namespace.to_owned()).or_default();
            positions.push(position);
            entries.push(Arc::clone(entry));
        }
    }
    for (positions, mut entries) in imported.into_values() {
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        for (position, entry) in positions.into_iter().zip(entries) {
            if let Some(slot) = registrations.get_mut(position) {
                *slot = entry;
            }
        }
    }
}

fn required_attest_options<'a>(patterns: impl Iterator<Item = &'a Pattern>) -> AttestOptions {
    let mut options = AttestOptions::default();
    for text in patterns.map(ToString::to_string) {
        options.hash_executable |= text.starts_with("unix:sha256:");
        options.lookup_pod |= text.starts_with("k8s:");
        options.lookup_container |= text.starts_with("docker:");
        options.lookup_accounts |= accounts::PREFIXES.iter().any(|prefix| text.starts_with(prefix));
    }
    options
}
