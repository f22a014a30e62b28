//! Queries on certificate issuers, profiles and certificates. Those on certificates use indexes ordered by expiry.

use ca::Serial;
use ca::pki::Chain;
use types::{CertificateIssuerName, CertificateProfileName, Millis, NamespaceName, SpkiHash, Time};

use crate::areas::checks::CLOCK_SLACK;
use crate::limits::CREDENTIAL_EXPIRY_WARNING;
use crate::model::{
    Certificate, CertificateIssuer, CertificateIssuerState, CertificateIssuerVersion, CertificateProfile, ImportedCrl,
};
use crate::queries::page::{Page, namespace_range, page, range_after};
use crate::store::State;
use crate::store::indexes::certificates::{ExpirySet, names_hash};

/// The search for a renewal reads this many of the certificates that expire next, and as many of those that expire
/// last. That keeps a scan of the inventory linear. Missing a renewal only causes a needless warning.
const RENEWAL_CANDIDATES_MAX: usize = 16;

impl State {
    /// Returns a certificate issuer by name.
    #[must_use]
    pub fn certificate_issuer(&self, name: &CertificateIssuerName) -> Option<&CertificateIssuer> {
        self.certificate_issuer_table().get(name)
    }

    /// Returns all certificate issuers, ordered by name.
    pub fn certificate_issuers(&self) -> impl Iterator<Item = (&CertificateIssuerName, &CertificateIssuer)> {
        self.certificate_issuer_table().iter()
    }

    /// Returns a page of certificate issuers after `after`, ordered by name.
    #[must_use]
    pub fn certificate_issuers_after(
        &self,
        after: Option<&CertificateIssuerName>,
        size: usize,
    ) -> Page<(&CertificateIssuerName, &CertificateIssuer), CertificateIssuerName> {
        page(self.certificate_issuer_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }

    /// Returns the issuer, version number and version that have the key with the given ID.
    #[must_use]
    pub fn certificate_issuer_key(
        &self,
        key: &SpkiHash,
    ) -> Option<(&CertificateIssuerName, u32, &CertificateIssuerVersion)> {
        self.certificate_issuers()
            .find_map(|(name, row)| row.version_with_key(key).map(|(number, version)| (name, number, version)))
    }

    /// Returns the version with which an issuer signs certificates, and its number. That is the active one, unless it
    /// was created while the clocks were ahead and is not valid yet. The newest valid version then takes its place,
    /// unless a compromised node could use its key.
    #[must_use]
    pub fn signing_version(&self, name: &CertificateIssuerName) -> Option<(u32, &CertificateIssuerVersion)> {
        let issuer = self.certificate_issuer(name)?;
        let has_begun = |chain: &Chain| chain.not_before() <= self.time().after(CLOCK_SLACK);
        let mut retired = issuer.versions.iter().filter(|(_, row)| row.state == CertificateIssuerState::Retired);
        let substitute = retired.rfind(|(_, row)| {
            issuer.active_chain().is_some_and(|chain| !has_begun(chain))
                && row.chain.as_ref().is_some_and(|chain| has_begun(chain) && self.time() < chain.not_after())
                && !self.is_exposed(&row.key.key_wrapped)
        });
        substitute.map(|(number, row)| (*number, row)).or_else(|| issuer.active())
    }

    /// Returns the chain of an issuer's [signing version](State::signing_version).
    #[must_use]
    pub fn signing_chain(&self, name: &CertificateIssuerName) -> Option<&Chain> {
        self.signing_version(name)?.1.chain.as_ref()
    }

    /// Returns the time from which an issuer should be renewed: when its active chain has less left than 30 days or
    /// than the longest default lifetime of its profiles. Returns `None` if it has no active version.
    #[must_use]
    pub fn certificate_issuer_renewal_time(&self, name: &CertificateIssuerName) -> Option<Time> {
        let chain = self.certificate_issuer(name)?.active_chain()?;
        let lifetimes = self.profiles_of_issuer(name).map(|(_, _, row)| row.spec.default_ttl);
        let lead = lifetimes.fold(CREDENTIAL_EXPIRY_WARNING, Millis::max);
        Some(chain.not_after().before(lead))
    }

    /// Returns whether a profile's issuer uses the HSM.
    #[must_use]
    pub fn profile_uses_hsm(&self, namespace: &NamespaceName, name: &CertificateProfileName) -> bool {
        let issuer = self.certificate_profile(namespace, name).and_then(|row| self.certificate_issuer(&row.issuer));
        issuer.is_some_and(CertificateIssuer::uses_hsm)
    }

    /// Returns a certificate profile by name.
    #[must_use]
    pub fn certificate_profile(
        &self,
        namespace: &NamespaceName,
        name: &CertificateProfileName,
    ) -> Option<&CertificateProfile> {
        self.certificate_profile_table().get(&(namespace.clone(), name.clone()))
    }

    /// Returns a page of a namespace's certificate profiles after `after`, ordered by name.
    #[must_use]
    pub fn certificate_profiles(
        &self,
        namespace: &NamespaceName,
        after: Option<&CertificateProfileName>,
        size: usize,
    ) -> Page<(&CertificateProfileName, &CertificateProfile), CertificateProfileName> {
        let rows =
            self.certificate_profile_table().range(namespace_range(namespace, after, CertificateProfileName::parse));
        let rows = rows.take_while(|((owner, _), _)| owner == namespace).map(|((_, name), row)| (name, row));
        page(rows, size, |(name, _)| (*name).clone())
    }

    /// Returns the profiles of all namespaces that use an issuer.
    pub fn profiles_of_issuer<'a>(
        &'a self,
        issuer: &'a CertificateIssuerName,
    ) -> impl Iterator<Item = (&'a NamespaceName, &'a CertificateProfileName, &'a CertificateProfile)> {
        let rows = self.certificate_profile_table().iter().filter(move |(_, row)| row.issuer == *issuer);
        rows.map(|((namespace, name), row)| (namespace, name, row))
    }

    /// Returns a certificate of a namespace by serial number.
    #[must_use]
    pub fn certificate(&self, namespace: &NamespaceName, serial: &Serial) -> Option<&Certificate> {
        self.certificate_table().get(serial).filter(|row| row.namespace == *namespace)
    }

    /// Whether any namespace has a certificate with this serial number.
    #[must_use]
    pub fn has_certificate(&self, serial: &Serial) -> bool {
        self.certificate_table().contains(serial)
    }

    /// Returns the chain of the issuer version that signed a certificate, unless that version was removed.
    #[must_use]
    pub fn certificate_chain(&self, certificate: &Certificate) -> Option<&Chain> {
        self.certificate_issuer(&certificate.issuer)?.version_with_key(&certificate.issuer_key)?.1.chain.as_ref()
    }

    /// Returns the certificates of a namespace, or of the cluster, ordered by expiry and then by serial number. They
    /// start after the cursor `after`. Pass `(time, Serial::MIN)` to skip those that expired before `time`.
    pub fn certificates_by_expiry<'a>(
        &'a self,
        namespace: Option<&NamespaceName>,
        after: Option<(Time, Serial)>,
    ) -> impl Iterator<Item = (Serial, &'a Certificate)> + use<'a> {
        let index = &self.indexes().certificates;
        self.certificates_in(namespace.map_or(Some(&index.all), |name| index.by_namespace.get(name)), after)
    }

    /// Returns the number of certificates in a namespace's inventory, including expired and revoked ones.
    #[must_use]
    pub fn certificate_count(&self, namespace: &NamespaceName) -> usize {
        self.indexes().certificates.by_namespace.get(namespace).map_or(0, ExpirySet::len)
    }

    /// Returns a namespace's certificates that are neither revoked nor expired at `now`, ordered by expiry.
    pub fn valid_certificates<'a>(
        &'a self,
        namespace: &NamespaceName,
        now: Time,
    ) -> impl Iterator<Item = (Serial, &'a Certificate)> + use<'a> {
        let set = self.indexes().certificates.unrevoked_by_namespace.get(namespace);
        self.certificates_in(set, Some((now, Serial::MIN)))
    }

    /// Like [`State::valid_certificates`], but also returns those that have only expired by clocks that may be ahead.
    pub(crate) fn possibly_valid_certificates<'a>(
        &'a self,
        namespace: &NamespaceName,
    ) -> impl Iterator<Item = (Serial, &'a Certificate)> + use<'a> {
        self.valid_certificates(namespace, Time::EPOCH).filter(move |(_, row)| row.may_be_valid(self.now()))
    }

    /// Whether the certificate's namespace has an unrevoked certificate for the same names that was issued later and
    /// expires later. Expiry warnings should skip such a certificate.
    #[must_use]
    pub fn is_certificate_renewed(&self, certificate: &Certificate) -> bool {
        let names = names_hash(certificate);
        let later = (names, certificate.not_after.after(Millis(1)), Serial::MIN)..=(names, Time(u64::MAX), Serial::MIN);
        let index = &self.indexes().certificates.unrevoked_by_names;
        let next = index.range(later.clone()).take(RENEWAL_CANDIDATES_MAX);
        let last = index.range(later).rev().take(RENEWAL_CANDIDATES_MAX);
        // Revisions keep their order when the clocks are corrected, but revoking a certificate changes its revision.
        let is_newer = |row: &Certificate| match certificate.revocation {
            None => row.revision >= certificate.revision,
            Some(_) => row.created.running >= certificate.created.running,
        };
        // One that was issued while the clocks were ahead may not be valid in time.
        let needed = certificate.not_after.max(self.time());
        next.chain(last)
            .filter_map(|(_, _, serial)| self.certificate_table().get(serial))
            .any(|row| is_newer(row) && row.not_before <= needed)
    }

    /// Returns the cluster's valid certificates that expire within `period` of `now` and were not renewed, ordered by
    /// expiry. It reads every certificate that expires in that period.
    pub fn unrenewed_certificates(&self, now: Time, period: Millis) -> impl Iterator<Item = (Serial, &Certificate)> {
        let rows = self.certificates_by_expiry(None, Some((now, Serial::MIN)));
        rows.take_while(move |(_, row)| row.not_after <= now.after(period))
            .filter(move |(_, row)| row.revocation.is_none() && !self.is_certificate_renewed(row))
    }

    /// Returns the numbers of valid, expired and revoked certificates in the cluster. An expired certificate that was
    /// revoked counts as revoked. It reads the index entries of the expired ones.
    #[must_use]
    pub fn certificate_counts(&self, now: Time) -> (usize, usize, usize) {
        let index = &self.indexes().certificates;
        let mut unrevoked = 0;
        let mut expired = 0;
        for set in index.unrevoked_by_namespace.values() {
            unrevoked += set.len();
            expired += set.iter().take_while(|(not_after, _)| *not_after < now).count();
        }
        (unrevoked - expired, expired, index.all.len() - unrevoked)
    }

    /// Returns the certificates that an issuer key signed and that expire at or after `since`, ordered by expiry.
    pub fn certificates_of_issuer_key<'a>(
        &'a self,
        key: &SpkiHash,
        since: Time,
    ) -> impl Iterator<Item = (Serial, &'a Certificate)> + use<'a> {
        self.certificates_in(self.indexes().certificates.by_issuer_key.get(key), Some((since, Serial::MIN)))
    }

    /// Returns the revoked certificates that an issuer key signed, ordered by expiry.
    pub fn revoked_certificates<'a>(
        &'a self,
        key: &SpkiHash,
    ) -> impl Iterator<Item = (Serial, &'a Certificate)> + use<'a> {
        self.certificates_in(self.indexes().certificates.revoked_by_issuer_key.get(key), None)
    }

    /// Whether a namespace's inventory has a certificate for this public key that was revoked as compromised.
    #[must_use]
    pub fn is_compromised_key(&self, namespace: &NamespaceName, key: SpkiHash) -> bool {
        let next = self.indexes().certificates.compromised_keys.range((namespace.clone(), key, Serial::MIN)..).next();
        next.is_some_and(|(owner, found, _)| owner == namespace && *found == key)
    }

    /// Returns the parts of the CRL that was imported with an issuer key.
    pub fn imported_revocations<'a>(&'a self, key: &SpkiHash) -> impl Iterator<Item = &'a ImportedCrl> + use<'a> {
        self.imported_crl_table().range((*key, 0)..=(*key, u32::MAX)).map(|(_, part)| part)
    }

    /// Whether an issuer key was imported, and so has signed certificates that the cluster does not know.
    #[must_use]
    pub fn is_imported_key(&self, key: &SpkiHash) -> bool {
        self.imported_crl_table().contains(&(*key, 0))
    }

    /// Returns the certificate in the inventory that an issuer key signed with this serial number.
    #[must_use]
    pub fn certificate_of_issuer_key(&self, key: &SpkiHash, serial: &Serial) -> Option<&Certificate> {
        self.certificate_table().get(serial).filter(|row| row.issuer_key == *key)
    }

    fn certificates_in<'a>(
        &'a self,
        set: Option<&'a ExpirySet>,
        after: Option<(Time, Serial)>,
    ) -> impl Iterator<Item = (Serial, &'a Certificate)> + use<'a> {
        let items = set.into_iter().flat_map(move |set| set.range(range_after(after.as_ref())));
        items.filter_map(move |(_, serial)| Some((*serial, self.certificate_table().get(serial)?)))
    }
}
