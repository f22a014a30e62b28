//! Decides which names a namespace may have in its certificates. Every route that puts a name in a certificate calls
//! [`State::check_certificate_names`] or [`State::check_names_owned`].
//!
//! The DNS suffixes, IP ranges and patterns of namespaces may overlap, and [`NameScope`] decides between them.

use std::collections::BTreeSet;

use ca::pki::{CertificateName, IpRange, NameClaim, NameScope, Profile, matches_name};
use ca::{DnsName, NamespaceGrant};
use types::{CertificateIssuerName, CertificateProfileName, NamespaceName, Principal, Reason, Refusal, SpiffeId};

use crate::limits::SVID_TTL_MAX;
use crate::model::SignedCertificate;
use crate::store::State;

impl State {
    /// Checks that a caller may get a certificate with exactly these names under a profile, and returns the profile as
    /// it applies to that certificate. The name constraints of the issuer's chain are checked when it is signed.
    ///
    /// # Errors
    /// Returns `NotFound` for a missing profile, `PermissionDenied` for a name that is reserved or outside the profile,
    /// `OutsideNamespace` for one that the namespace does not own, and the errors of [`State::check_usable`].
    pub fn check_certificate_names(
        &self,
        namespace: &NamespaceName,
        profile: &CertificateProfileName,
        caller: &Principal,
        names: &[CertificateName],
    ) -> Result<Profile, Refusal> {
        self.check_usable(namespace)?;
        let row = self.find_certificate_profile(namespace, profile)?;
        let mut rules = row.spec.for_caller(caller)?;
        if rules.subordinate.is_some() {
            return self.check_subordinate((namespace, profile), row, names).map(|()| rules);
        }
        rules.check_names(names)?;
        // A federated bundle may have the issuer's root. Nodes and agents then accept the certificate as its SVID.
        let ids = names.iter().filter_map(CertificateName::spiffe_id);
        for id in ids.filter(|id| self.federation(id.trust_domain()).is_some()) {
            let prefix = format!("{}/", id.trust_domain().id());
            let text = id.to_string();
            let mut patterns = row.spec.uris.iter().zip(&rules.uris);
            if !patterns.any(|(stored, filled)| stored.starts_with(&prefix) && matches_name(filled, &text)) {
                let message = format!("cannot issue `{id}`: it needs a URI pattern that starts with `{prefix}`");
                return Err(Refusal::new(Reason::PermissionDenied, message));
            }
        }
        let mut others = names.to_vec();
        for name in others.extract_if(.., |name| self.own_spiffe_id(name).is_some()) {
            name.spiffe_id().iter().try_for_each(|id| self.check_id_issuable(namespace, id))?;
            self.check_not_external(&row.issuer)?;
            // A quarantine or a new owner of a path prefix waits only this long for an ID's certificates to expire.
            rules.default_ttl = rules.default_ttl.min(SVID_TTL_MAX);
            rules.max_ttl = rules.max_ttl.min(SVID_TTL_MAX);
        }
        // A node's loopback address is not reserved. Clients verify the node by its key, the API root or its SPIFFE ID,
        // so a profile's certificate for that address cannot impersonate it.
        let is_remote =
            |host: &&str| !CertificateName::parse(host.trim_matches(['[', ']'])).is_ok_and(|name| name.is_loopback());
        let listed = self.api_tls().into_iter().flat_map(|tls| &tls.names).cloned();
        let reserved = self.reserved_names().filter(is_remote).map(str::to_owned).chain(listed).collect();
        NameScope { reserved, ..self.name_scope_under(namespace, &row.issuer, &others) }.check(&others)?;
        Ok(rules)
    }

    /// Checks that a namespace owns the DNS names and IP addresses. An IP address that no namespace owns passes, so
    /// the caller must have authorized it.
    ///
    /// # Errors
    /// Returns `OutsideNamespace` for a name that the namespace does not own, and `PermissionDenied` for a node's.
    pub fn check_names_owned(&self, namespace: &NamespaceName, names: &[CertificateName]) -> Result<(), Refusal> {
        if names.is_empty() {
            return Ok(());
        }
        let reserved = self.reserved_names().map(str::to_owned).collect();
        NameScope { reserved, ..self.name_scope(namespace, names) }.check(names)
    }

    /// Removes from an SVID's DNS names those that another namespace owns, and returns them. Its entry may be older
    /// than that namespace's suffix, or be a template. The workload keeps its identity and its other names.
    pub fn take_foreign_names(&self, namespace: &NamespaceName, names: &mut Vec<DnsName>) -> Vec<DnsName> {
        if names.is_empty() {
            return Vec::new();
        }
        let all: Vec<CertificateName> = names.iter().cloned().map(CertificateName::Dns).collect();
        let scope = self.name_scope(namespace, &all);
        names.extract_if(.., |name| scope.is_foreign(&CertificateName::Dns(name.clone()))).collect()
    }

    /// Checks that the names of a certificate that is missing from the inventory are the namespace's. An IP address
    /// must be in one of its profiles. An imported CA may have signed any names, so if only one namespace uses it, that
    /// namespace owns all its certificates.
    pub(super) fn check_presented_owner(
        &self,
        namespace: &NamespaceName,
        SignedCertificate { issuer_key, names, .. }: &SignedCertificate,
    ) -> Result<(), Refusal> {
        let issuer = self.certificate_issuer_key(issuer_key).map(|(name, ..)| name);
        let users: BTreeSet<&NamespaceName> =
            issuer.into_iter().flat_map(|name| self.profiles_of_issuer(name)).map(|(owner, ..)| owner).collect();
        if self.is_imported_key(issuer_key) && users.iter().eq([&namespace]) {
            return Ok(());
        }
        if !users.is_empty() && !users.contains(namespace) {
            let message =
                format!("`{namespace}` has no profile of the certificate's issuer: revoke it where one exists");
            return Err(Refusal::new(Reason::OutsideNamespace, message));
        }
        // Many namespaces can have a `/0` range, so it is no evidence about a certificate from another's issuer.
        let counts = |range: &&IpRange| !range.is_any() || users.contains(namespace);
        let profiles = self.certificate_profiles(namespace, None, usize::MAX).items;
        let is_granted = |name: &CertificateName| match name {
            CertificateName::Ip(address) => profiles
                .iter()
                .flat_map(|(_, row)| &row.spec.ip_ranges)
                .filter(counts)
                .any(|range| range.contains(*address)),
            _ => self.own_spiffe_id(name).is_none_or(|id| self.path_prefixes().owns(namespace, &id)),
        };
        let scope = issuer.map_or_else(
            || self.name_scope(namespace, names),
            |issuer| self.name_scope_under(namespace, issuer, names),
        );
        // A name that no pattern matches has no known owner. Another CA product may have signed the certificate.
        let is_known = |name: &&CertificateName| {
            name.dns_name().is_some() || !name.is_granted_by_pattern() || scope.owns_by_pattern(name).is_some()
        };
        let known: Vec<CertificateName> = names.iter().filter(is_known).cloned().collect();
        if !known.is_empty() && names.iter().all(is_granted) && scope.check(&known).is_ok() {
            return Ok(());
        }
        let message = format!("the certificate's names do not belong to `{namespace}`: revoke it in their namespace");
        Err(Refusal::new(Reason::OutsideNamespace, message))
    }

    /// Returns the issuers of profiles or SVIDs that are `issuer`, or have a root in common with it in any version.
    /// `apply` calls this for a tenant's certificate, so it parses each root once, and only if its issuer is in use.
    pub(super) fn issuers_sharing_root(&self, issuer: &CertificateIssuerName) -> BTreeSet<&CertificateIssuerName> {
        let roots = |name: &CertificateIssuerName| {
            let versions = self.certificate_issuer(name).into_iter().flat_map(|issuer| issuer.versions.values());
            versions.filter_map(|version| version.chain.as_ref()?.root_identity()).collect::<BTreeSet<_>>()
        };
        let mut issuers: BTreeSet<_> = self.certificate_profile_table().iter().map(|(_, row)| &row.issuer).collect();
        issuers.extend(self.svid_issuer());
        let own = roots(issuer);
        issuers.retain(|name| *name == issuer || !own.is_disjoint(&roots(name)));
        issuers
    }

    /// Returns the patterns of the profiles under an issuer's root, with their namespaces. Names under different roots
    /// do not conflict, because clients trust each root separately.
    pub(super) fn name_claims(&self, issuer: &CertificateIssuerName) -> Vec<(&NamespaceName, NameClaim)> {
        let related = self.issuers_sharing_root(issuer);
        let mut claims = Vec::new();
        for ((owner, _), row) in
            self.certificate_profile_table().iter().filter(|(_, row)| related.contains(&row.issuer))
        {
            claims.extend(row.spec.owning_patterns().map(|pattern| (owner, NameClaim::new(pattern))));
        }
        claims
    }

    /// Checks that new patterns of a namespace take no name from a valid certificate of another, whose renewal would
    /// then fail, and for which this namespace could pass.
    pub(super) fn check_takes_no_name(
        &self,
        namespace: &NamespaceName,
        issuer: &CertificateIssuerName,
        added: &[NameClaim],
    ) -> Result<(), Refusal> {
        let related = self.issuers_sharing_root(issuer);
        let claims = self.name_claims(issuer);
        let owners: BTreeSet<_> = claims.iter().map(|(owner, _)| *owner).filter(|owner| *owner != namespace).collect();
        let only_added = NameScope { granted_patterns: added.to_vec(), ..NameScope::default() };
        for owner in owners {
            let rows = self.possibly_valid_certificates(owner).filter(|(_, row)| related.contains(&row.issuer));
            let names = rows.flat_map(|(_, row)| row.names.iter().filter(|name| !name.repeats_alternative(&row.names)));
            let matched =
                names.filter(|name| only_added.owns_by_pattern(name).is_some() && self.own_spiffe_id(name).is_none());
            let matched: Vec<CertificateName> = matched.cloned().collect();
            let before = self.name_scope_under(owner, issuer, &matched);
            let mut after = before.clone();
            after.foreign_patterns.extend_from_slice(added);
            let is_lost = |name: &&CertificateName| {
                let name = std::slice::from_ref(*name);
                after.check(name).is_err() && before.check(name).is_ok()
            };
            if let Some(name) = matched.iter().find(is_lost) {
                let message = format!(
                    "the profile would take `{name}` from namespace `{owner}`, which has a valid certificate for it: use \
                     other names or another root, or first revoke that certificate"
                );
                return Err(Refusal::new(Reason::OutsideNamespace, message));
            }
        }
        Ok(())
    }

    /// Returns the suffixes and ranges that decide who owns `names`, without the reserved names.
    pub(super) fn name_scope(&self, namespace: &NamespaceName, names: &[CertificateName]) -> NameScope {
        let own = self.namespace(namespace).map(|row| row.settings.dns_suffixes.as_slice()).unwrap_or_default();
        let hosts: Vec<CertificateName> = names.iter().filter_map(CertificateName::host).collect();
        let mut scope = NameScope {
            granted: own.iter().filter_map(|suffix| DnsName::parse(suffix).ok()).collect(),
            foreign: hosts.iter().flat_map(|name| self.indexes().dns_suffixes.foreign(namespace, name)).collect(),
            ..NameScope::default()
        };
        if hosts.iter().any(|name| name.dns_name().is_none()) {
            for ((owner, _), row) in self.certificate_profile_table().iter() {
                let ranges = if owner == namespace { &mut scope.granted_ranges } else { &mut scope.foreign_ranges };
                ranges.extend(&row.spec.ip_ranges);
            }
        }
        scope
    }

    /// Like [`Self::name_scope`], with the patterns that compete for `names` under an issuer's root.
    fn name_scope_under(
        &self,
        namespace: &NamespaceName,
        issuer: &CertificateIssuerName,
        names: &[CertificateName],
    ) -> NameScope {
        let mut scope = self.name_scope(namespace, names);
        if names.iter().any(CertificateName::is_granted_by_pattern) {
            for (owner, claim) in self.name_claims(issuer) {
                let claims = if owner == namespace { &mut scope.granted_patterns } else { &mut scope.foreign_patterns };
                claims.push(claim);
            }
        }
        scope
    }

    /// Returns the name as an ID in the cluster's trust domain, if it is one.
    fn own_spiffe_id(&self, name: &CertificateName) -> Option<SpiffeId> {
        name.spiffe_id().filter(|id| self.trust_domain() == Some(id.trust_domain()))
    }

    /// Checks that nodes do not accept an issuer's certificates as external SVIDs. A caller could otherwise authenticate
    /// with one to get the next, even after its revocation.
    fn check_not_external(&self, issuer: &CertificateIssuerName) -> Result<(), Refusal> {
        let chain = self.certificate_issuer(issuer).and_then(|issuer| issuer.active_chain());
        let is_external = |der| self.external_bundle().is_some_and(|bundle| bundle.roots.contains(der));
        if chain.is_some_and(|chain| chain.certificates().iter().any(is_external)) {
            let message =
                "a profile cannot issue the cluster's SPIFFE IDs while its root is an external authority: use an SVID";
            return Err(Refusal::new(Reason::PermissionDenied, message));
        }
        Ok(())
    }

    /// Checks that an entry of the namespace could get an SVID for the ID. Peers that trust a root that also signs
    /// SVIDs cannot tell the certificate from one.
    fn check_id_issuable(&self, namespace: &NamespaceName, id: &SpiffeId) -> Result<(), Refusal> {
        let path_prefixes =
            self.namespace(namespace).map(|row| row.settings.path_prefixes.as_slice()).unwrap_or_default();
        NamespaceGrant { trust_domain: id.trust_domain(), namespace, path_prefixes, dns_suffixes: &[] }.check_id(id)?;
        self.check_profile(namespace, types::Profile::X509Svid)?;
        if id.login_role().is_some() || self.is_quarantined(id) {
            let message = format!("`{id}` is quarantined or reserved for a login role: use another ID");
            return Err(Refusal::new(Reason::PermissionDenied, message));
        }
        Ok(())
    }
}
