//! What the agent trusts: the local bundle, the federated bundles and the revocations.

use std::collections::BTreeMap;

use ca::{Bundle, Bundles, RevocationSet};
use types::{NamespaceName, SpiffeId, TrustDomain};

/// The bundle of the local trust domain, and which of its authorities are external or tainted (possibly compromised).
#[derive(Clone, Debug)]
pub struct Trust {
    /// `own`, then `lasting_root`, then `external`.
    bundle: Bundle,
    own: Bundle,
    /// The root above the cluster's authorities. Workloads get it, but the agent itself does not trust it.
    lasting_root: Option<Vec<u8>>,
    /// The authorities of another issuer in this trust domain.
    external: Bundle,
    /// The authorities whose keys may be compromised. SVIDs that they signed are replaced.
    tainted: Bundle,
    /// `own` and `tainted`, prepared for verification.
    anchors: Bundles,
    tainted_anchors: Bundles,
}

impl Trust {
    /// Creates the trust state from the cluster's own authorities and their tainted subset.
    #[must_use]
    pub fn new(bundle: Bundle, tainted: Bundle) -> Self {
        let [anchors, tainted_anchors] = [&bundle, &tainted].map(|bundle| Bundles::new([bundle.clone()]));
        let own = bundle.clone();
        let external = Bundle::empty(bundle.trust_domain.clone());
        Self { bundle, own, lasting_root: None, external, tainted, anchors, tainted_anchors }
    }

    /// Sets the external authorities.
    #[must_use]
    pub fn with_external(self, external: Bundle) -> Self {
        let bundle = self.own.clone().with_lasting_root(self.lasting_root()).with_external(&external);
        Self { bundle, external, ..self }
    }

    /// Sets the lasting root.
    #[must_use]
    pub(crate) fn with_lasting_root(self, lasting_root: Option<Vec<u8>>) -> Self {
        let external = self.external.clone();
        Self { lasting_root, ..self }.with_external(external)
    }

    pub(crate) fn lasting_root(&self) -> Option<&[u8]> {
        self.lasting_root.as_deref()
    }

    /// Returns the bundle. It includes tainted authorities until all SVIDs that they signed have been replaced.
    #[must_use]
    pub fn bundle(&self) -> &Bundle {
        &self.bundle
    }

    pub(crate) fn own(&self) -> &Bundle {
        &self.own
    }

    pub(crate) fn external(&self) -> &Bundle {
        &self.external
    }

    /// Returns the cluster's own roots.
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
