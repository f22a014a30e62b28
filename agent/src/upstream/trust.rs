//! What the agent trusts: the local bundle, the federated bundles and the revocations.

use std::collections::BTreeMap;

use ca::{Bundle, Bundles, RevocationSet};
use types::{NamespaceName, SpiffeId, TrustDomain};

/// The bundle of the local trust domain, and the subset of its authorities that are tainted (possibly compromised).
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

    pub(crate) fn tainted_anchors(&self) -> &Bundles {
        &self.tainted_anchors
    }

    pub(crate) fn tainted(&self) -> &Bundle {
        &self.tainted
    }
}

/// The revocations and federated bundles that apply in addition to the local bundle.
#[derive(Default, Debug)]
pub struct TrustPolicy {
    /// Quarantined identities and revoked SVIDs.
    pub revocations: RevocationSet,
    /// One item for each revocation that this agent cannot parse: the revocation's namespace, or `None` if the
    /// namespace cannot be parsed either.
    pub unparsed_revocations: Vec<Option<NamespaceName>>,
    /// The bundles of other trust domains, by name. A workload receives those that its entries federate with.
    pub federated: BTreeMap<TrustDomain, Bundle>,
}

impl TrustPolicy {
    /// Returns whether a revocation that this agent cannot parse may apply to `id`. Only the cluster can then tell
    /// whether an SVID of that identity is valid.
    pub(crate) fn has_unparsed_revocation(&self, id: &SpiffeId) -> bool {
        let prefixes = self.revocations.path_prefixes();
        self.unparsed_revocations.iter().any(|namespace| namespace.as_ref().is_none_or(|name| prefixes.owns(name, id)))
    }
}
