//! Decides which names a namespace may have in its certificates. Every route that puts a name in a certificate calls
//! [`State::check_names_owned`].
//!
//! The DNS suffixes and IP ranges of namespaces may overlap, and [`NameScope`] decides between them.

use std::collections::BTreeSet;

use ca::DnsName;
use ca::pki::{CertificateName, IpRange, NameScope};
use types::{CertificateProfileName, NamespaceName, Reason, Refusal};

use crate::model::SignedCertificate;
use crate::store::State;

impl State {
    /// Checks that a namespace may get a certificate with exactly these names under one of its profiles. The name
    /// constraints of the issuer's chain are checked when the certificate is signed.
    ///
    /// # Errors
    /// Returns `NotFound` for a missing profile, `PermissionDenied` for a name that is reserved or outside the profile,
    /// `OutsideNamespace` for one that the namespace does not own, and the errors of [`State::check_usable`].
    pub fn check_certificate_names(
        &self,
        namespace: &NamespaceName,
        profile: &CertificateProfileName,
        names: &[CertificateName],
    ) -> Result<(), Refusal> {
        self.check_usable(namespace)?;
        self.find_certificate_profile(namespace, profile)?.spec.check_names(names)?;
        self.check_names_owned(namespace, names)
    }

    /// Checks that a namespace owns the names. An IP address that no namespace owns passes, so the caller must have
    /// authorized it.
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
        if self.imported_crl_table().contains(issuer_key) && users.iter().eq([&namespace]) {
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
            CertificateName::Dns(_) | CertificateName::Wildcard(_) => true,
        };
        if !names.is_empty() && names.iter().all(is_granted) && self.name_scope(namespace, names).check(names).is_ok() {
            return Ok(());
        }
        let message = format!("the certificate's names do not belong to `{namespace}`: revoke it in their namespace");
        Err(Refusal::new(Reason::OutsideNamespace, message))
    }

    /// Returns the suffixes and ranges that decide who owns `names`, without the reserved names.
    pub(super) fn name_scope(&self, namespace: &NamespaceName, names: &[CertificateName]) -> NameScope {
        let own = self.namespace(namespace).map(|row| row.settings.dns_suffixes.as_slice()).unwrap_or_default();
        let mut scope = NameScope {
            granted: own.iter().filter_map(|suffix| DnsName::parse(suffix).ok()).collect(),
            foreign: names.iter().flat_map(|name| self.indexes().dns_suffixes.foreign(namespace, name)).collect(),
            ..NameScope::default()
        };
        if names.iter().any(|name| name.dns_name().is_none()) {
            for ((owner, _), row) in self.certificate_profile_table().iter() {
                let ranges = if owner == namespace { &mut scope.granted_ranges } else { &mut scope.foreign_ranges };
                ranges.extend(&row.spec.ip_ranges);
            }
        }
        scope
    }
}
