//! Decides which names a namespace may have in its certificates.
//!
//! The DNS suffixes of namespaces may overlap. A name belongs to the namespaces with the longest suffix that matches
//! it. `apply` runs these checks, so changing their results needs a new cluster version.

use ca::DnsName;
use ca::pki::{CertificateName, NameScope};
use types::{CertificateProfileName, NamespaceName, Reason, Refusal};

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
        let reserved = self.reserved_names().map(str::to_owned).collect();
        NameScope { reserved, ..self.dns_scope(namespace) }.check(names)
    }

    /// Checks that the names of a certificate that is missing from the inventory are the namespace's. An IP address
    /// must be in one of its profiles.
    pub(super) fn check_names_owned(
        &self,
        namespace: &NamespaceName,
        names: &[CertificateName],
    ) -> Result<(), Refusal> {
        let profiles = self.certificate_profiles(namespace, None, usize::MAX).items;
        let is_granted = |name: &CertificateName| match name {
            CertificateName::Ip(address) => {
                profiles.iter().flat_map(|(_, row)| &row.spec.ip_ranges).any(|range| range.contains(*address))
            }
            CertificateName::Dns(_) | CertificateName::Wildcard(_) => true,
        };
        if !names.is_empty() && names.iter().all(is_granted) && self.dns_scope(namespace).check(names).is_ok() {
            return Ok(());
        }
        let message = format!("the certificate's names do not belong to `{namespace}`: revoke it in their namespace");
        Err(Refusal::new(Reason::OutsideNamespace, message))
    }

    /// Returns the suffixes of a namespace and those of other namespaces that are within them, without reserved names.
    pub(super) fn dns_scope(&self, namespace: &NamespaceName) -> NameScope {
        let own = self.namespace(namespace).map(|row| row.settings.dns_suffixes.as_slice()).unwrap_or_default();
        let others = self.undestroyed_namespaces().filter(|(name, _)| *name != namespace);
        let foreign = others.flat_map(|(_, row)| &row.settings.dns_suffixes);
        let foreign = foreign.filter(|suffix| own.iter().any(|own| suffix.ends_with(own.as_str())));
        NameScope {
            granted: own.iter().filter_map(|suffix| DnsName::parse(suffix).ok()).collect(),
            foreign: foreign.filter_map(|suffix| DnsName::parse(suffix).ok()).collect(),
            reserved: Vec::new(),
        }
    }
}
