//! Revokes the certificates of destroyed namespaces, and removes certificates and issuer versions that expired long
//! ago. One log entry handles at most [`CERTIFICATE_BATCH_MAX`] certificates, so that it does not block `apply`.

use ca::Serial;
use ca::pki::RevocationReason;
use types::{CertificateIssuerName, Millis, NamespaceName, Reason};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::{
    CERTIFICATE_BATCH_MAX, CERTIFICATE_RETENTION, CERTIFICATE_RETENTION_MIN, CERTIFICATES_MAX,
    CERTIFICATES_PER_NAMESPACE_MAX, INVENTORY_BYTES_MAX, INVENTORY_BYTES_PER_NAMESPACE_MAX,
};
use crate::model::{
    CertificateCommand, CertificateIssuerState, CertificateIssuerVersion, CertificateRevocation, Reply,
};
use crate::store::State;

impl State {
    /// Returns the next batch of certificate cleanup for the leader to propose. Revocations come first.
    #[must_use]
    pub fn certificate_cleanup_due(&self) -> Option<CertificateCommand> {
        let mut namespaces = self.indexes().certificates.unrevoked_by_namespace.keys();
        if let Some(namespace) = namespaces.find(|namespace| self.is_revocation_due(namespace)) {
            return Some(CertificateCommand::RevokeDestroyed { namespace: namespace.clone() });
        }
        let is_due = self.removable_certificates().next().is_some() || self.removable_versions().next().is_some();
        is_due.then_some(CertificateCommand::Prune)
    }

    fn is_revocation_due(&self, namespace: &NamespaceName) -> bool {
        self.check_not_destroyed(namespace).is_err() && self.possibly_valid_certificates(namespace).next().is_some()
    }

    fn removable_certificates(&self) -> impl Iterator<Item = Serial> {
        self.indexes().certificates.by_running_expiry.iter().flat_map(move |(namespace, rows)| {
            let retention = self.certificate_retention(namespace);
            let now = self.now();
            let old = rows.iter().take_while(move |(expiry, _)| expiry.after(retention) <= now.running);
            old.map(|(_, serial)| *serial).filter(move |serial| {
                self.certificate_table().get(serial).is_some_and(|row| row.has_expired_for(retention, now))
            })
        })
    }

    /// Returns how long a namespace's expired certificates are kept. The time is short in a large inventory, or
    /// short-lived certificates would fill it with expired rows and block their own renewal.
    fn certificate_retention(&self, namespace: &NamespaceName) -> Millis {
        let index = &self.indexes().certificates;
        let usage = [
            (self.certificate_count(namespace), CERTIFICATES_PER_NAMESPACE_MAX),
            (index.bytes_of(namespace), INVENTORY_BYTES_PER_NAMESPACE_MAX),
            (index.all.len(), CERTIFICATES_MAX),
            (index.total_bytes, INVENTORY_BYTES_MAX),
        ];
        let is_large = usage.into_iter().any(|(used, limit)| used > limit / 4);
        if is_large { CERTIFICATE_RETENTION_MIN } else { CERTIFICATE_RETENTION }
    }

    fn removable_versions(&self) -> impl Iterator<Item = (&CertificateIssuerName, u32)> {
        self.certificate_issuers().flat_map(move |(name, row)| {
            let versions = row.versions.iter().filter(move |(_, version)| self.is_version_removable(version));
            versions.map(move |(number, _)| (name, *number))
        })
    }

    /// A version is kept while the inventory has its certificates, which outlive its chain if a shorter one was
    /// imported later.
    fn is_version_removable(&self, version: &CertificateIssuerVersion) -> bool {
        let Some(chain) = &version.chain else { return false };
        let end = chain.not_after().after(CERTIFICATE_RETENTION);
        version.state == CertificateIssuerState::Retired
            && end <= self.time()
            && version.created.until(end).has_passed_for_good(self.now())
            && !self.indexes().certificates.by_issuer_key.contains_key(&version.key.id)
    }
}

/// Deletes the profiles of a namespace that was just destroyed, and revokes the first batch of its certificates.
pub(crate) fn close_namespace(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName) {
    ctx.state.remove_certificate_profiles(namespace);
    if ctx.state.is_revocation_due(namespace) {
        revoke_batch(ctx, namespace);
    }
}

pub(super) fn revoke_destroyed(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName) -> HandlerResult {
    if !ctx.state.is_revocation_due(namespace) {
        return refuse(Reason::NotDue, format!("the certificates of `{namespace}` are not due for revocation"));
    }
    Ok(Reply::Count(revoke_batch(ctx, namespace)))
}

pub(super) fn prune(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let serials: Vec<Serial> = ctx.state.removable_certificates().take(CERTIFICATE_BATCH_MAX).collect();
    serials.iter().for_each(|serial| ctx.state.remove_certificate(serial));
    let versions: Vec<_> = ctx.state.removable_versions().map(|(name, number)| (name.clone(), number)).collect();
    if serials.is_empty() && versions.is_empty() {
        return refuse(Reason::NotDue, "no certificate or issuer version is due for removal");
    }
    for (name, number) in &versions {
        let Some(mut row) = ctx.state.certificate_issuer(name).cloned() else { continue };
        if let Some(version) = row.versions.remove(number) {
            ctx.state.remove_imported_revocations(&version.key.id);
        }
        row.revision = ctx.revision;
        ctx.state.put_certificate_issuer(name.clone(), row);
    }
    let versions: Vec<String> = versions.iter().map(|(name, number)| format!("{name}/{number}")).collect();
    ctx.audit_long_text(&["issuer_versions_removed"], &versions.join(" "));
    ctx.audit_count("certificates_removed", serials.len() as u64);
    Ok(Reply::Count(serials.len() as u64))
}

/// Revokes one batch of a namespace's valid certificates, and returns their number.
fn revoke_batch(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName) -> u64 {
    let batch = ctx.state.possibly_valid_certificates(namespace).take(CERTIFICATE_BATCH_MAX);
    let batch: Vec<_> = batch.map(|(serial, row)| (serial, row.clone())).collect();
    let count = batch.len() as u64;
    let revocation = CertificateRevocation { at: ctx.now.wall, reason: RevocationReason::CessationOfOperation };
    ctx.state.revoke_certificates(batch, revocation, ctx.revision);
    ctx.audit_count("certificates_revoked", count);
    count
}
