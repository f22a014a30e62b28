//! Queries on quarantined and revoked SVIDs, and on federated trust domains.

use std::ops::Bound;

use ca::{RevocationTarget, Serial, Template};
use types::{AgentName, NamespaceName, Principal, Revision, Scope, SpiffeId, SpkiHash, TrustDomain};

use super::page::{Page, page};
use super::principals::{CredentialError, range_after};
use crate::State;
use crate::command::TrustChange;
use crate::queries::deliveries::DeliverySnapshot;
use crate::rows::{Federation, SvidRevocation};

impl State {
    /// Returns the active quarantines and revocations of a namespace.
    pub fn revocations(&self, namespace: &NamespaceName) -> impl Iterator<Item = (&RevocationTarget, &SvidRevocation)> {
        let now = self.time();
        self.all_revocations(namespace).filter(move |(_, row)| !row.is_expired(now))
    }

    /// Returns a page of the active quarantines and revocations after `after`.
    #[must_use]
    pub fn revocations_after(
        &self,
        namespace: &NamespaceName,
        after: Option<&RevocationTarget>,
        size: usize,
    ) -> Page<(&RevocationTarget, &SvidRevocation), RevocationTarget> {
        let before = |target: &RevocationTarget| after.is_some_and(|after| target <= after);
        let rest = self.revocations(namespace).skip_while(|(target, _)| before(target));
        page(rest, size, |(target, _)| (*target).clone())
    }

    /// Returns all quarantines and revocations of a namespace, including expired ones.
    pub(crate) fn all_revocations(
        &self,
        namespace: &NamespaceName,
    ) -> impl Iterator<Item = (&RevocationTarget, &SvidRevocation)> {
        let lowest = Template::parse("").map(|lowest| (namespace.clone(), RevocationTarget::Workloads(lowest)));
        let rows = self.revocation_table().range((lowest.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded));
        let requested = namespace.clone();
        rows.take_while(move |((row_namespace, _), _)| *row_namespace == requested)
            .map(|((_, target), row)| (target, row))
    }

    /// Returns the active quarantines and revocations in the namespaces that an agent delivers for.
    pub fn revocations_for_agent(
        &self,
        agent: &AgentName,
    ) -> impl Iterator<Item = (&NamespaceName, &RevocationTarget, &SvidRevocation)> {
        let (scopes, now) = (self.delivery_scopes(agent), self.time());
        let is_in_scope = move |namespace: &NamespaceName| {
            scopes.iter().any(|scope| match scope {
                Scope::Cluster => true,
                Scope::Namespace(allowed) => allowed == namespace,
            })
        };
        let rows = self
            .revocation_table()
            .iter()
            .filter(move |((namespace, _), row)| is_in_scope(namespace) && !row.is_expired(now));
        rows.map(|((namespace, target), row)| (namespace, target, row))
    }

    /// Checks that an SVID of this trust domain is not revoked. The caller must already have verified its signature.
    ///
    /// # Errors
    /// Returns `Revoked` if the SVID is revoked, its identity is quarantined, or the agent it was issued to is banned.
    pub fn check_svid(&self, id: &SpiffeId, serial: Option<&Serial>) -> Result<(), CredentialError> {
        let namespace = id.namespace();
        let mut revocations = namespace.iter().flat_map(|namespace| self.revocations(namespace));
        let from_banned_agent = serial.is_some_and(|serial| self.is_from_banned_agent(serial));
        let is_covered =
            from_banned_agent || revocations.any(|(target, row)| target.covers(row.max_sequence, id, serial));
        if is_covered { Err(CredentialError::Revoked) } else { Ok(()) }
    }

    /// Whether an identity is quarantined, so that no SVIDs may be issued for it.
    #[must_use]
    pub fn is_quarantined(&self, id: &SpiffeId) -> bool {
        let namespace = id.namespace();
        let mut revocations = namespace.iter().flat_map(|namespace| self.revocations(namespace));
        revocations.any(|(target, row)| row.max_sequence.is_none() && target.covers(None, id, None))
    }

    /// Whether the SVID was issued to an agent before that agent was banned. A serial number contains only four bytes
    /// of the agent's key hash, and an attacker could search for a key with another agent's prefix. SVIDs issued after
    /// the ban are therefore not affected.
    fn is_from_banned_agent(&self, serial: &Serial) -> bool {
        let [a, b, c, d] = serial.agent();
        let mut first = [0; 32];
        first.iter_mut().zip([a, b, c, d]).for_each(|(byte, prefix_byte)| *byte = prefix_byte);
        let revoked = self.revoked_spki_table().range(SpkiHash(first)..);
        let mut same_prefix = revoked.take_while(|(spki, _)| spki.0.starts_with(&[a, b, c, d]));
        same_prefix.any(|(_, holder)| match holder {
            Principal::Agent(name) => self
                .agent(name)
                .is_some_and(|row| row.revoked.is_some() && serial.sequence() <= self.sequence_at(row.revision)),
            _ => false,
        })
    }

    /// Whether revocations or federated bundles have changed since `snapshot`, so that the agent needs an update.
    #[must_use]
    pub fn trust_changed_since(&self, snapshot: &DeliverySnapshot) -> bool {
        let DeliverySnapshot { revocations, federations, .. } = snapshot;
        self.revocation_table().sum() != revocations.sum() || self.federation_table().sum() != federations.sum()
    }

    /// Returns the revision of the row that `change` affects.
    pub(crate) fn trust_change_revision(&self, change: &TrustChange) -> Option<Revision> {
        match change {
            TrustChange::Revocation(change) => {
                let row_key = (change.namespace.clone(), change.target.clone());
                self.revocation_table().get(&row_key).map(|row| row.revision)
            }
            TrustChange::Federation(change) => self.federation(change.trust_domain()).map(|row| row.revision),
        }
    }

    /// Returns a federated trust domain by name.
    #[must_use]
    pub fn federation(&self, trust_domain: &TrustDomain) -> Option<&Federation> {
        self.federation_table().get(trust_domain)
    }

    /// Returns all federated trust domains, ordered by name.
    pub fn federations(&self) -> impl Iterator<Item = (&TrustDomain, &Federation)> {
        self.federation_table().iter()
    }

    /// Returns a page of federated trust domains after `after`.
    #[must_use]
    pub fn federations_after(
        &self,
        after: Option<&TrustDomain>,
        size: usize,
    ) -> Page<(&TrustDomain, &Federation), TrustDomain> {
        page(self.federation_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }
}
