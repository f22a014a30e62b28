//! Stores which certificate issuer certifies the authorities, and the certificates that it has signed for them
//! (`docs/spec/identities.md` §16).

use ca::pki::{Chain, RevocationReason, RevokedCertificate};
use ca::{Authority, AuthorityState, Serial};
use types::{CertificateIssuerName, LaterDeadline, NodeId, Reason, Refusal, ResourceKind, SpkiHash, Time};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::limits::{AUTHORITY_CERTIFICATES_MAX, CRL_EXPIRED_RETENTION, ISSUER_CHAIN_BYTES_MAX};
use crate::model::{AuthorityCertificate, CertificateIssuerVersion, Reply, SvidRoot};
use crate::store::State;

impl State {
    /// Returns the certificate issuer that certifies the authorities.
    #[must_use]
    pub fn svid_issuer(&self) -> Option<&CertificateIssuerName> {
        self.svid_root()?.issuer.as_ref()
    }

    /// Returns the chain of that issuer's active version.
    #[must_use]
    pub fn svid_issuer_chain(&self) -> Option<&Chain> {
        self.svid_issuer_version()?.chain.as_ref()
    }

    /// Returns the lasting root for the bundle. It is left out while a stolen key may be valid under it.
    #[must_use]
    pub fn published_lasting_root(&self) -> Option<&[u8]> {
        self.svid_root().filter(|row| row.withheld_until.is_none() && !row.is_unconfirmed)?;
        self.svid_issuer_chain().map(Chain::root)
    }

    /// Returns the certificates that follow an SVID of an authority. They lead to the lasting root, and omit it.
    #[must_use]
    pub fn authority_chain(&self, authority: &SpkiHash) -> Vec<Vec<u8>> {
        let Some((_, certificate, chain)) = self.certification(authority) else { return Vec::new() };
        let intermediates = chain.certificates().split_last().map(|(_root, rest)| rest).unwrap_or_default();
        std::iter::once(&certificate.der).chain(intermediates).cloned().collect()
    }

    /// Returns the issuer whose chain an authority's SVIDs carry.
    #[must_use]
    pub fn authority_issuer(&self, authority: &SpkiHash) -> Option<&CertificateIssuerName> {
        self.certification(authority).map(|(name, ..)| name)
    }

    /// Returns the authorities that can still sign, and that the issuer's active key has yet to certify.
    pub fn uncertified_authorities(&self) -> impl Iterator<Item = &Authority> {
        let issuer_key = self.svid_issuer_version().map(|version| version.key.id);
        self.authorities().filter(move |authority| {
            matches!(authority.state_at(self.time()), AuthorityState::Published | AuthorityState::Active)
                && issuer_key.is_some_and(|key| self.certificates_by(key).all(|row| row.authority != authority.key))
        })
    }

    /// Returns the time after which new SVIDs no longer chain to the lasting root, if its issuer never signs again.
    #[must_use]
    pub fn svid_chain_end(&self) -> Option<Time> {
        ca::rotation::chain_end(self.time(), self.authorities(), &self.certified_authorities()?)
    }

    /// Returns the entries for an issuer key's CRL: the authorities that it certified and that were revoked.
    pub fn revoked_authorities(&self, issuer_key: &SpkiHash) -> impl Iterator<Item = RevokedCertificate> {
        self.certificates_by(*issuer_key).filter_map(|row| {
            let reason =
                if row.is_compromised { RevocationReason::KeyCompromise } else { RevocationReason::Superseded };
            Some(RevokedCertificate { serial: row.serial, revoked_at: row.revoked?, reason })
        })
    }

    /// Whether an issuer key signed an authority's certificate with this serial number.
    #[must_use]
    pub fn has_certified_authority(&self, issuer_key: &SpkiHash, serial: &Serial) -> bool {
        self.certificates_by(*issuer_key).any(|row| row.serial == *serial)
    }

    /// Returns the DER CRLs of the authorities in the bundle that an issuer has certified.
    pub fn authority_crls(&self, issuer: &CertificateIssuerName) -> impl Iterator<Item = &[u8]> {
        let issuer = self.certificate_issuer(issuer);
        self.authorities().filter_map(move |authority| {
            let mut rows = self.authority_certificates().iter().filter(|row| row.revoked.is_none());
            let row = rows.find(|row| {
                row.authority == authority.key
                    && issuer.is_some_and(|it| it.version_with_key(&row.issuer_key).is_some())
            })?;
            Some(row.crl.as_slice())
        })
    }

    /// Describes why SVIDs may fail at a peer that trusts only the lasting root, and why the bundle lacks that root.
    #[must_use]
    pub fn svid_root_warnings(&self) -> Vec<String> {
        let (Some(row), Some(name)) = (self.svid_root(), self.svid_issuer()) else { return Vec::new() };
        let Some(chain) = self.svid_issuer_chain() else {
            return vec![format!("SVIDs have no lasting root until you run `chancery ca issuer import {name}`")];
        };
        let uncertified = self.uncertified_authorities().next().map(|Authority { node, .. }| {
            let effect = match self.svid_chain_end().filter(|end| self.time() < *end) {
                Some(end) => format!("SVIDs chain to the lasting root only until {end}"),
                None => "new SVIDs do not chain to the lasting root".to_owned(),
            };
            let fix = match self.check_svid_issuer_chain(chain) {
                Ok(()) => format!("check that {node} is running, and its log and HSM"),
                Err(refusal) => refusal.message,
            };
            format!("issuer `{name}` has not certified an authority of {node}, and {effect}: {fix}")
        });
        let constrained = self.undestroyed_namespaces().find_map(|(namespace, row)| {
            let suffix = row.settings.dns_suffixes.iter().find(|suffix| !chain.allows_dns_suffix(suffix))?;
            Some(format!(
                "the name constraints of issuer `{name}` forbid the DNS suffix `{suffix}` of `{namespace}`, so a peer \
                 that trusts only the lasting root rejects SVIDs with such names: use other names, or a wider chain"
            ))
        });
        let unconfirmed = row.is_unconfirmed.then(|| {
            format!(
                "the bundle omits the lasting root since a compromise or an incomplete restore: move to a new root, or \
                 confirm this one with `chancery ca bundle root set {name}`"
            )
        });
        let withheld = row.withheld_until.map(|until| until.time(self.now())).map(|until| {
            format!(
                "the bundle omits the lasting root, because a tainted authority is valid under it until {until}: give \
                 the CRL of issuer `{name}` to the peers that trust only that root"
            )
        });
        let is_external = self.published_lasting_root().is_none()
            && self.external_bundle().is_some_and(|bundle| bundle.roots.iter().any(|root| root == chain.root()));
        let external = is_external.then(|| {
            "the lasting root is also an external authority, so it stays in the bundle, and SPIFFE libraries accept a \
             stolen key under it: finish the migration, or run `chancery ca bundle external delete`"
                .to_owned()
        });
        [uncertified, constrained, unconfirmed, withheld, external].into_iter().flatten().collect()
    }

    /// Returns the authorities whose SVIDs carry a chain, or `None` if there is no lasting root.
    pub(super) fn certified_authorities(&self) -> Option<Vec<SpkiHash>> {
        self.svid_issuer_version()?;
        Some(
            self.authorities().map(|authority| authority.key).filter(|key| self.certification(key).is_some()).collect(),
        )
    }

    /// Returns true if an issuer has certified the authority, and the root is not withheld until that expires.
    pub(super) fn is_valid_under_lasting_root(&self, authority: &SpkiHash) -> bool {
        let withheld = self.svid_root().and_then(|row| row.withheld_until);
        let expiry = self.authority(authority).map(Authority::expiry).filter(|expiry| !expiry.has_passed(self.now()));
        expiry.is_some_and(|expiry| withheld.is_none_or(|until| until.max(expiry) != until))
            && self.authority_certificates().iter().any(|row| row.authority == *authority)
    }

    fn svid_root(&self) -> Option<&SvidRoot> {
        self.svid_root_row().get(&())
    }

    fn svid_issuer_version(&self) -> Option<&CertificateIssuerVersion> {
        self.signing_version(self.svid_issuer()?).map(|(_, version)| version)
    }

    fn authority_certificates(&self) -> &[AuthorityCertificate] {
        self.svid_root().map(|row| row.certificates.as_slice()).unwrap_or_default()
    }

    fn certificates_by(&self, issuer_key: SpkiHash) -> impl Iterator<Item = &AuthorityCertificate> {
        self.authority_certificates().iter().filter(move |row| row.issuer_key == issuer_key)
    }

    /// Returns the certificate that an authority uses, with its issuer's name and chain. That is the one from the
    /// issuer's active key, or else the newest, so that SVIDs keep a chain until a new key or issuer has signed.
    fn certification(&self, authority: &SpkiHash) -> Option<(&CertificateIssuerName, &AuthorityCertificate, &Chain)> {
        let active_key = self.svid_issuer_version()?.key.id;
        let rows =
            self.authority_certificates().iter().filter(|row| row.authority == *authority && row.revoked.is_none());
        let usable = rows.filter_map(|row| {
            let (name, _, version) = self.certificate_issuer_key(&row.issuer_key)?;
            Some((name, row, version.chain.as_ref()?))
        });
        usable.max_by_key(|(_, row, _)| row.issuer_key == active_key)
    }

    fn check_svid_issuer_chain(&self, chain: &Chain) -> Result<(), Refusal> {
        chain.check_certifies_authorities(&self.require_cluster()?.trust_domain, self.time())
    }
}

/// Chooses the issuer, or none. The certificates are kept, because they must still be revoked. The first issuer may
/// still wait for its chain, so that one manifest can create and choose it.
pub(super) fn set(ctx: &mut ApplyContext<'_>, issuer: Option<&CertificateIssuerName>) -> HandlerResult {
    if let Some(name) = issuer {
        let row = ctx.state.certificate_issuer(name);
        let row = row.ok_or_else(|| Refusal::not_found(ResourceKind::CertificateIssuer, name))?;
        if let Some(chain) = row.active_chain() {
            ctx.state.check_svid_issuer_chain(chain)?;
            let root_hash = hex(&crypto::hash::sha256(chain.root()));
            ctx.audit_text("root_sha256", &root_hash);
        } else if ctx.state.svid_issuer_chain().is_some() {
            let message = format!("SVIDs would lose their root: first run `chancery ca issuer import {name}`");
            return refuse(Reason::PreconditionFailed, message);
        }
    }
    let row = ctx.state.svid_root().cloned().unwrap_or_default();
    let [old, new] = [row.issuer.as_ref(), issuer].map(|name| name.map(ToString::to_string).unwrap_or_default());
    ctx.audit_text_change("issuer", &old, &new);
    ctx.state.put_svid_root(SvidRoot { issuer: issuer.cloned(), is_unconfirmed: false, ..row });
    ctx.bump_bundle_revision();
    Ok(Reply::Done)
}

/// Stores the certificate that a voter has had signed for one of its authorities.
pub(super) fn certify(ctx: &mut ApplyContext<'_>, node: NodeId, new: &AuthorityCertificate) -> HandlerResult {
    let is_due = ctx.state.svid_issuer_version().is_some_and(|version| version.key.id == new.issuer_key)
        && ctx.state.uncertified_authorities().any(|due| (due.key, due.node) == (new.authority, node));
    if !is_due {
        return refuse(Reason::NotDue, format!("authority `{}` needs no certificate from this key", new.authority));
    }
    if new.der.len() + new.crl.len() > ISSUER_CHAIN_BYTES_MAX
        || ca::spki_hash_of_cert(&new.der).ok() != Some(new.authority)
    {
        return refuse(Reason::InvalidArgument, "the certificate is too large, or is not for the authority's key");
    }
    let mut row = ctx.state.svid_root().cloned().unwrap_or_default();
    checks::capacity("certificates of authorities", row.certificates.len(), AUTHORITY_CERTIFICATES_MAX)?;
    row.certificates.push(new.clone());
    ctx.state.put_svid_root(row);
    ctx.audit_text("certified", &new.authority.to_hex());
    ctx.audit_text("issuer_key", &new.issuer_key.to_hex());
    ctx.audit_text("serial", &new.serial.to_hex());
    Ok(Reply::Done)
}

/// Revokes the certificates of the authorities that are `compromised` or have left the bundle. Also withholds the
/// lasting root until those of the compromised ones have expired, because few TLS libraries check CRLs.
pub(crate) fn follow_authorities(ctx: &mut ApplyContext<'_>, compromised: &[SpkiHash]) {
    let Some(mut row) = ctx.state.svid_root().cloned() else { return };
    let now = ctx.now;
    let expiry = |state: &State, key: &SpkiHash| state.authority(key).map(Authority::expiry);
    let was_withheld = row.withheld_until.is_some();
    // A full list is shortened by wall time alone, or a cluster that rarely runs would get no more certificates.
    let is_full = row.certificates.len() >= AUTHORITY_CERTIFICATES_MAX;
    row.certificates.retain(|certificate| {
        let may_be_valid = expiry(ctx.state, &certificate.authority).is_some_and(|expiry| !expiry.has_passed(now));
        now.wall < certificate.not_after.after(CRL_EXPIRED_RETENTION)
            || (may_be_valid && (!is_full || certificate.revoked.is_none()))
    });
    for certificate in &mut row.certificates {
        if compromised.contains(&certificate.authority) {
            certificate.is_compromised |= certificate.revoked.is_none();
            let ends = row.withheld_until.into_iter().chain(expiry(ctx.state, &certificate.authority));
            row.withheld_until = ends.reduce(LaterDeadline::max);
        }
        let is_in_bundle = ctx.state.authority(&certificate.authority).is_some_and(Authority::is_in_bundle);
        if certificate.revoked.is_none() && (certificate.is_compromised || !is_in_bundle) {
            certificate.revoked = Some(now.wall);
            certificate.der = Vec::new();
            certificate.crl = Vec::new();
            ctx.state.count_revocations(&certificate.issuer_key, 1, now.wall);
        }
    }
    row.withheld_until = row.withheld_until.filter(|until| !until.has_passed(now));
    if row.withheld_until.is_some() != was_withheld {
        ctx.bump_bundle_revision();
    }
    ctx.state.put_svid_root(row);
}

/// Takes the lasting root out of the bundle until an admin chooses it again.
pub(crate) fn require_confirmation(ctx: &mut ApplyContext<'_>) {
    if let Some(row) = ctx.state.svid_root().filter(|row| row.issuer.is_some()).cloned() {
        ctx.state.put_svid_root(SvidRoot { is_unconfirmed: true, ..row });
        ctx.bump_bundle_revision();
    }
}

/// Checks the new chain of an issuer, or its deletion for `None`. Peers have the lasting root in a file, so only an
/// explicit choice may replace it. A root that awaits confirmation may have to be replaced.
pub(crate) fn check_issuer_change(
    state: &State,
    name: &CertificateIssuerName,
    new: Option<&Chain>,
) -> Result<(), Refusal> {
    let Some(row) = state.svid_root().filter(|row| row.issuer.as_ref() == Some(name)) else { return Ok(()) };
    let keeps_root = |new: &Chain| state.svid_issuer_chain().is_none_or(|current| new.has_same_root(current));
    match new {
        Some(new) if row.is_unconfirmed || keeps_root(new) => state.check_svid_issuer_chain(new),
        _ => refuse(
            Reason::PreconditionFailed,
            format!(
                "SVIDs chain to the root of `{name}`, and peers that have it in a file would reject them: create \
                 another issuer, add its root to those files, and then run `chancery ca bundle root set ISSUER`; or \
                 run `chancery ca bundle root delete`"
            ),
        ),
    }
}
