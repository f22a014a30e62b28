//! The agent's interface to the cluster, and the types that it exchanges.
//!
//! The gRPC client implements [`Upstream`] in production. Tests implement it with a real authority in the same process.
//! No protobuf types appear in this interface.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;

use ca::{Bundle, Bundles, EntrySpec, Identity, Pattern, RevocationSet, Selector, TemplateValues};
use futures::stream::BoxStream;
use types::{Time, TrustDomain};

use crate::attest::AttestOptions;
use crate::svid::Svid;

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

/// An entry together with values for its template variables. All processes of a workload share its SVIDs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Workload {
    /// The entry's resource name, `namespaces/{ns}/entries/{entry}`.
    pub entry: Arc<str>,
    /// The values of the entry's template variables.
    pub values: TemplateValues,
}

/// The bundle of the local trust domain, and its tainted subset.
#[derive(Clone, Debug)]
pub struct Trust {
    bundle: Bundle,
    /// The authorities whose keys may be compromised. SVIDs that they signed are replaced.
    tainted: Bundle,
    /// `bundle` and `tainted`, prepared for verification.
    anchors: Bundles,
    tainted_anchors: Bundles,
}

impl Trust {
    /// Creates the trust state from a bundle and its tainted subset.
    #[must_use]
    pub fn new(bundle: Bundle, tainted: Bundle) -> Self {
        let [anchors, tainted_anchors] = [&bundle, &tainted].map(|bundle| Bundles::new([bundle.clone()]));
        Self { bundle, tainted, anchors, tainted_anchors }
    }

    /// Returns the bundle. It includes tainted authorities until all SVIDs that they signed have been replaced.
    #[must_use]
    pub fn bundle(&self) -> &Bundle {
        &self.bundle
    }

    pub(crate) fn anchors(&self) -> &Bundles {
        &self.anchors
    }

    pub(crate) fn tainted(&self) -> &Bundle {
        &self.tainted
    }

    /// Returns whether a tainted authority signed `svid`.
    pub(crate) fn is_tainted(&self, svid: &Svid, now: Time) -> bool {
        !self.tainted.roots.is_empty() && svid.verify(&self.tainted_anchors, now).is_ok()
    }
}

/// The revocations and federated bundles that apply in addition to the local bundle.
#[derive(Default, Debug)]
pub struct TrustPolicy {
    /// Quarantined identities and revoked SVIDs.
    pub revocations: RevocationSet,
    /// The bundles of other trust domains, by name. A workload receives those that its entries federate with.
    pub federated: BTreeMap<TrustDomain, Bundle>,
}

/// Checks X.509-SVIDs against the bundle and the revocations.
#[derive(Clone, Copy)]
pub(crate) struct SvidValidator<'a> {
    trust: &'a Trust,
    revocations: &'a RevocationSet,
}

impl<'a> SvidValidator<'a> {
    pub(crate) fn new(trust: &'a Trust, revocations: &'a RevocationSet) -> Self {
        Self { trust, revocations }
    }

    /// Checks that `svid` verifies against the bundle and is not revoked.
    pub(crate) fn check(&self, svid: &Svid, now: Time) -> Result<(), UpstreamError> {
        svid.verify(self.trust.anchors(), now)?;
        if self.revocations.covers(&svid.identity().spiffe_id, svid.serial()) {
            return Err(UpstreamError::Unavailable("the issued SVID is revoked".to_owned()));
        }
        Ok(())
    }

    /// Returns whether a tainted authority signed `svid`.
    pub(crate) fn is_tainted(&self, svid: &Svid, now: Time) -> bool {
        self.trust.is_tainted(svid, now)
    }
}

/// The complete state that the cluster has sent to this agent, never a delta.
#[derive(Clone, Debug)]
pub struct Snapshot {
    registrations: Vec<Arc<Registration>>,
    /// Indexes into `registrations`, by entry name.
    by_name: BTreeMap<Arc<str>, usize>,
    /// Indexes into `registrations`, by exact selector. Each entry is listed under its least common one.
    by_selector: BTreeMap<Selector, Vec<usize>>,
    /// Indexes of the entries that have no exact selector.
    unindexed: Vec<usize>,
    trust: Arc<Trust>,
    trust_policy: Arc<TrustPolicy>,
    /// Selectors from node attestation, which apply to every process on this host.
    node_selectors: BTreeSet<Selector>,
    attest_options: AttestOptions,
}

impl Snapshot {
    /// Creates a snapshot, sorting the entries in the order that workloads see: oldest first, then by name.
    #[must_use]
    pub fn new(mut registrations: Vec<Arc<Registration>>, trust: Arc<Trust>) -> Self {
        registrations.sort_by(|a, b| (a.created, &a.name).cmp(&(b.created, &b.name)));
        let by_name = registrations.iter().enumerate().map(|(index, entry)| (Arc::clone(&entry.name), index)).collect();
        let attest_options = required_attest_options(registrations.iter().flat_map(|entry| &entry.spec.selectors));
        let mut entry_counts: BTreeMap<&Selector, usize> = BTreeMap::new();
        for selector in registrations.iter().flat_map(|entry| exact_selectors(entry)) {
            *entry_counts.entry(selector).or_default() += 1;
        }
        let (mut by_selector, mut unindexed) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (index, entry) in registrations.iter().enumerate() {
            match exact_selectors(entry).min_by_key(|selector| entry_counts.get(selector)) {
                Some(rarest) => by_selector.entry(rarest.clone()).or_default().push(index),
                None => unindexed.push(index),
            }
        }
        let (trust_policy, node_selectors) = (Arc::default(), BTreeSet::new());
        Self { registrations, by_name, by_selector, unindexed, trust, trust_policy, node_selectors, attest_options }
    }

    /// Sets the selectors that apply to every process on this host.
    #[must_use]
    pub fn with_node_selectors(self, node_selectors: BTreeSet<Selector>) -> Self {
        Self { node_selectors, ..self }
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

    /// Returns the current identity of `workload`, or `None` if its entry was deleted, its values no longer fit the
    /// entry, or the identity is quarantined.
    pub(crate) fn identity(&self, workload: &Workload) -> Option<Identity> {
        let entry = self.by_name.get(&workload.entry).and_then(|index| self.registrations.get(*index))?;
        let identity = entry.spec.identity(&workload.values).ok();
        identity.filter(|identity| !self.trust_policy.revocations.is_quarantined(&identity.spiffe_id))
    }

    /// Returns the bundle of the local trust domain.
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

    pub(crate) fn validator(&self) -> SvidValidator<'_> {
        SvidValidator::new(&self.trust, &self.trust_policy.revocations)
    }

    pub(crate) fn node_selectors(&self) -> &BTreeSet<Selector> {
        &self.node_selectors
    }

    /// Returns the expensive attestation steps that the entries need.
    pub(crate) fn attest_options(&self) -> AttestOptions {
        self.attest_options
    }
}

/// Returns the selectors of `entry` that contain no variables.
fn exact_selectors(entry: &Registration) -> impl Iterator<Item = &Selector> {
    entry.spec.selectors.iter().filter_map(|pattern| match pattern {
        Pattern::Literal(selector) => Some(selector),
        Pattern::Templated(_) => None,
    })
}

fn required_attest_options<'a>(mut patterns: impl Iterator<Item = &'a Pattern> + Clone) -> AttestOptions {
    let is_hash = |pattern: &Pattern| matches!(pattern, Pattern::Literal(Selector::UnixSha256(_)));
    let pod = patterns.clone().any(|pattern| pattern.to_string().starts_with("k8s:"));
    AttestOptions { hash_executable: patterns.any(is_hash), lookup_pod: pod }
}

/// A certificate chain from the cluster that the agent has not verified yet.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// DER certificates, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The expiry time.
    pub expires: Time,
}

/// A JWT-SVID from the cluster that the agent has not verified yet.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedJwt {
    /// The token in JWS compact serialization.
    pub token: String,
    /// The expiry time.
    pub expires: Time,
}

impl std::fmt::Debug for IssuedJwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuedJwt(expires {}, redacted)", self.expires)
    }
}

/// The progress of a bundle's delivery to the workloads on this host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct BundleProgress {
    /// The sequence number of the bundle that has been delivered.
    pub sequence: u64,
    /// Whether all SVIDs signed by the bundle's tainted authorities have been replaced.
    pub replaced: bool,
}

/// A failed call to the cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UpstreamError {
    /// The cluster refused the request. An immediate retry will not help.
    #[error("the cluster refused the request: {0}")]
    Refused(String),
    /// The cluster is unreachable or temporarily unable to serve the request.
    #[error("the cluster is unavailable: {0}")]
    Unavailable(String),
    /// The response is invalid, which indicates a bug in the cluster or the agent.
    #[error("invalid response from the cluster: {0}")]
    InvalidResponse(String),
}

/// A stream of snapshots. An error ends the stream, and the agent then starts a new watch.
pub type SnapshotStream = BoxStream<'static, Result<Snapshot, UpstreamError>>;

/// The cluster operations that the agent needs.
pub trait Upstream: Send + Sync + 'static {
    /// Streams the full state, once immediately and again after every change.
    fn watch(&self) -> impl Future<Output = Result<SnapshotStream, UpstreamError>> + Send;

    /// Issues an X.509-SVID for `workload` and the key in `csr` (PKCS#10, DER).
    fn issue_x509(
        &self,
        workload: &Workload,
        csr: Vec<u8>,
    ) -> impl Future<Output = Result<IssuedCertificate, UpstreamError>> + Send;

    /// Issues a JWT-SVID for `workload`.
    fn issue_jwt(
        &self,
        workload: &Workload,
        audience: &[String],
    ) -> impl Future<Output = Result<IssuedJwt, UpstreamError>> + Send;

    /// Reports the delivery progress of a bundle.
    fn acknowledge(&self, progress: BundleProgress) -> impl Future<Output = Result<(), UpstreamError>> + Send;
}
