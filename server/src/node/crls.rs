//! The CRLs of the certificate issuers. Every node with a lease signs them from its own state, and caches them until
//! their contents change (`docs/spec/pki.md`).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ca::pki::{self, CrlContents, RevokedCertificate};
use state::State;
use state::rows::{CertificateIssuer, CertificateIssuerVersion};
use tokio::sync::Mutex;
use types::limits::{CRL_EXPIRED_RETENTION, CRL_PERIOD, SVID_BACKDATE};
use types::{CertificateIssuerName, Reason, Refusal, Revision, SpkiHash, Time};

use crate::common::errors::log_internal;
use crate::keystore::certificate_issuers;
use crate::keystore::keyring::Keyring;
use crate::node::lease::ClockReading;
use crate::node::unsealed::UnsealedNode;

/// The latest CRL of each issuer key.
#[derive(Debug, Default)]
pub(crate) struct CrlCache(Arc<Mutex<BTreeMap<SpkiHash, Crl>>>);

/// The signed CRL of one issuer version.
#[derive(Clone, Debug)]
pub(crate) struct Crl {
    pub(crate) version: u32,
    pub(crate) der: Bytes,
    pub(crate) pem: Bytes,
    number: u128,
}

/// Returns the CRL of one version of an issuer, or of every version that has a chain, ordered by version.
///
/// # Errors
/// Fails without a lease, because the node may then have missed a revocation. Returns `NotFound` if the issuer does not
/// exist, or no such version has a chain.
pub(crate) async fn current(
    unsealed: &UnsealedNode,
    name: &CertificateIssuerName,
    version: Option<u32>,
) -> Result<Vec<Crl>, Refusal> {
    let mut cache = Arc::clone(&unsealed.crls.0).lock_owned().await;
    unsealed.lease.check(ClockReading::now())?;
    let (state, now) = (unsealed.state(), unsealed.clock_monitor.corrected_now());
    let cached: Option<Vec<Crl>> = {
        let (issuer, versions) = select(&state, name, version)?;
        let lookup = |row: &CertificateIssuerVersion| {
            cache.get(&row.key.id).filter(|crl| crl.number == CrlId::of(issuer, row, now).number).cloned()
        };
        versions.into_iter().map(|(_, row)| lookup(row)).collect()
    };
    if let Some(crls) = cached {
        return Ok(crls);
    }
    // The task keeps the lock even if the caller disconnects, so unauthenticated clients cannot multiply the work.
    let (keyring, name) = (Arc::clone(&unsealed.keyring), name.clone());
    let refresh = move || -> Result<Vec<Crl>, Refusal> {
        cache.retain(|key, _| state.certificate_issuer_key(key).is_some());
        let (issuer, versions) = select(&state, &name, version)?;
        let mut crls = Vec::new();
        for (version, row) in versions {
            let crl = match cache.get(&row.key.id) {
                Some(crl) if crl.number == CrlId::of(issuer, row, now).number => crl.clone(),
                _ => sign(&keyring, &state, issuer, (version, row), now)?,
            };
            cache.insert(row.key.id, crl.clone());
            crls.push(crl);
        }
        Ok(crls)
    };
    tokio::task::spawn_blocking(refresh).await.map_err(log_internal)?
}

/// The fields that identify a CRL. Nodes with the same state compute the same ones throughout a period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CrlId {
    this_update: Time,
    number: u128,
}

impl CrlId {
    fn of(issuer: &CertificateIssuer, row: &CertificateIssuerVersion, now: Time) -> Self {
        Self::new(issuer.revision, row.revocation_count, row.last_revoked, now)
    }

    fn new(revision: Revision, revocation_count: u64, last_revoked: Option<Time>, now: Time) -> Self {
        // A period is used only once it has also begun for clients whose clocks are slow.
        let period_start = Time(now.before(SVID_BACKDATE).0 / CRL_PERIOD.0 * CRL_PERIOD.0);
        let this_update = period_start.max(last_revoked.unwrap_or(Time::EPOCH));
        // 40 bits of seconds, 56 of revision and 32 of count. None of the three ever decreases.
        let seconds = u128::from(this_update.as_unix_seconds());
        Self { this_update, number: (seconds << 88) | (u128::from(revision.0) << 32) | u128::from(revocation_count) }
    }
}

type Version<'a> = (u32, &'a CertificateIssuerVersion);

fn select<'a>(
    state: &'a State,
    name: &CertificateIssuerName,
    version: Option<u32>,
) -> Result<(&'a CertificateIssuer, Vec<Version<'a>>), Refusal> {
    let issuer = state.certificate_issuer(name).ok_or_else(|| Refusal::not_found("certificate issuer", name))?;
    let all = issuer.versions.iter().map(|(number, row)| (*number, row));
    let versions: Vec<Version<'a>> =
        all.filter(|(number, row)| row.chain.is_some() && version.is_none_or(|wanted| wanted == *number)).collect();
    if versions.is_empty() {
        let message = format!("certificate issuer `{name}` has no such CRL: a version has one once it has a chain");
        return Err(Refusal::new(Reason::NotFound, message));
    }
    Ok((issuer, versions))
}

fn sign(
    keyring: &Keyring,
    state: &State,
    issuer: &CertificateIssuer,
    (version, row): Version<'_>,
    now: Time,
) -> Result<Crl, Refusal> {
    let CrlId { this_update, number } = CrlId::of(issuer, row, now);
    let listed = state.revoked_certificates(&row.key.id, this_update.before(CRL_EXPIRED_RETENTION));
    let revoked = listed.filter_map(|(serial, certificate)| {
        let revocation = certificate.revocation?;
        Some(RevokedCertificate { serial, revoked_at: revocation.at, reason: revocation.reason })
    });
    let next_update = this_update.after(issuer.settings.crl_lifetime);
    let contents = CrlContents { number, this_update, next_update, revoked: revoked.collect() };
    let chain = row.chain.as_ref().ok_or_else(|| log_internal("a pending issuer version has no CRL"))?;
    let key = certificate_issuers::load(keyring, state, &row.key)?;
    let der = pki::sign_crl(&key, chain, &contents).map_err(log_internal)?;
    let pem = Bytes::from(pki::crl_pem(&der));
    Ok(Crl { version, der: Bytes::from(der), pem, number })
}

#[cfg(test)]
mod tests {
    use types::Millis;

    use super::*;

    const PERIOD_START: Time = Time(2_000_000 * CRL_PERIOD.0);

    #[test]
    fn nodes_agree_throughout_a_period() {
        let at = |now: Time| CrlId::new(Revision(7), 0, None, now);
        let first = PERIOD_START.after(SVID_BACKDATE);
        assert_eq!(at(first).this_update, PERIOD_START);
        assert_eq!(at(first), at(first.after(CRL_PERIOD).before(Millis(1))));
        assert_eq!(at(first.before(Millis(1))).this_update, PERIOD_START.before(CRL_PERIOD));
    }

    #[test]
    fn number_grows_with_every_change() {
        let now = PERIOD_START.after(Millis::from_secs(300));
        let ids = [
            CrlId::new(Revision(7), 0, None, now),
            CrlId::new(Revision(7), 1, Some(now), now),
            CrlId::new(Revision(7), 2, Some(now), now),
            CrlId::new(Revision(1 << 52), 2, Some(now), now),
            CrlId::new(Revision(1 << 52), 2, Some(now), now.after(CRL_PERIOD)),
        ];
        assert!(ids.is_sorted_by(|a, b| a.number < b.number && a.this_update <= b.this_update));
        assert_eq!(ids[1].this_update, now);
    }
}
