//! Tells an admin about names that a namespace uses although another one owns them, about requesters that are
//! about to be refused, and about issuers that are not valid yet.

use ca::pki::CertificateName;
use types::NamespaceName;

use super::shares::InventorySize;
use crate::areas::checks::CLOCK_SLACK;
use crate::store::State;

/// Maximum number of warnings of one kind.
const WARNINGS_MAX: usize = 8;

impl State {
    /// Returns the warnings about certificates for the cluster's status. It may read every entry and certificate, so
    /// call it on a blocking thread.
    #[must_use]
    pub fn certificate_warnings(&self) -> Vec<String> {
        let enclosing = self.indexes().dns_suffixes.enclosing_namespaces();
        let entries = enclosing.iter().filter_map(|namespace| self.entry_warning(namespace));
        let certificates = enclosing.iter().filter_map(|namespace| self.certificate_warning(namespace));
        let mut warnings: Vec<String> = entries.take(WARNINGS_MAX).collect();
        warnings.extend(certificates.take(WARNINGS_MAX));
        warnings.extend(self.subordinate_conflicts().into_iter().take(WARNINGS_MAX));
        warnings.extend(self.requester_warnings().take(WARNINGS_MAX));
        warnings.extend(self.future_issuer_warnings().take(WARNINGS_MAX));
        warnings
    }

    /// Describes the issuers whose certificate was generated while the clocks were ahead.
    fn future_issuer_warnings(&self) -> impl Iterator<Item = String> {
        self.certificate_issuers().filter_map(|(name, row)| {
            let start = row.active_chain()?.not_before();
            (start > self.time().after(CLOCK_SLACK)).then(|| {
                format!(
                    "the certificate of issuer `{name}` is not valid until {start}: run `chancery ca issuer renew \
                     {name}`"
                )
            })
        })
    }

    /// Describes the first entry of a namespace that has another namespace's DNS name.
    fn entry_warning(&self, namespace: &NamespaceName) -> Option<String> {
        let (entry, name) = self.entries(namespace, None, usize::MAX).items.into_iter().find_map(|(entry, row)| {
            let mut names = row.spec().sample_dns_names().map(CertificateName::Dns);
            Some((entry, names.find(|name| self.is_foreign_dns_name(namespace, name))?))
        })?;
        Some(format!(
            "entry namespaces/{namespace}/entries/{entry} has another namespace's DNS name `{name}`, which its SVIDs \
             omit: remove the name from the entry, or grant it to `{namespace}` as a DNS suffix"
        ))
    }

    /// Describes the first valid certificate of a namespace that has another namespace's DNS name.
    fn certificate_warning(&self, namespace: &NamespaceName) -> Option<String> {
        let (serial, name) = self.valid_certificates(namespace, self.time()).find_map(|(serial, row)| {
            Some((serial.to_hex(), row.names.iter().find(|name| self.is_foreign_dns_name(namespace, name))?))
        })?;
        Some(format!(
            "a certificate of `{namespace}` is valid for another namespace's DNS name `{name}`: run `chancery ca \
             certificate revoke {serial} --namespace {namespace}`"
        ))
    }

    /// Describes the requesters whose share has no room for a quarter more than they hold.
    fn requester_warnings(&self) -> impl Iterator<Item = String> {
        let full =
            self.indexes().certificates.by_requester.iter().filter(|((namespace, requester), (count, bytes))| {
                !self.fits_requester_share(namespace, requester, InventorySize { count: count / 4, bytes: bytes / 4 })
            });
        full.map(|((namespace, requester), (count, _))| {
            format!(
                "`{requester}` has {count} certificates in `{namespace}`, and is near or over its share of that \
                     inventory: have it renew less often, or divide its names between several namespaces"
            )
        })
    }

    fn is_foreign_dns_name(&self, namespace: &NamespaceName, name: &CertificateName) -> bool {
        name.dns_name().is_some() && self.name_scope(namespace, std::slice::from_ref(name)).is_foreign(name)
    }
}
