//! The CRLs of the certificate issuers. Every node with a lease signs them from its own state, and caches them until
//! their contents change (`docs/spec/pki.md`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use ca::pki::{self, CrlContents, RevokedCertificate};
use kernel::common::clock::ClockReading;
use kernel::common::errors::log_internal;
use kernel::keystore::certificate_issuers;
use kernel::keystore::keyring::Keyring;
use kernel::node::unsealed::UnsealedNode;
use state::State;
use state::rows::{CertificateIssuer, CertificateIssuerVersion};
use tokio::sync::Mutex;
use types::limits::{CRL_EXPIRED_RETENTION, CRL_OUTDATED_BYTES_MAX, CRL_PERIOD, SVID_BACKDATE};
use types::{CertificateIssuerName, Reason, Refusal, ResourceKind, SpkiHash, Time};

/// A stalled connection keeps only the chunks in its send buffer in memory.
const CHUNK_BYTES: usize = 4_096;

/// The CRLs that this node has signed.
#[derive(Debug, Default)]
pub(crate) struct CrlCache(Arc<Mutex<Crls>>);

/// The signed CRL of one issuer version.
#[derive(Clone, Debug)]
pub(crate) struct Crl {
    pub(crate) version: u32,
    pub(crate) der: SharedFile,
    pub(crate) pem: SharedFile,
    number: u128,
}

/// A file whose memory all its downloads share.
#[derive(Clone, Debug)]
pub(crate) struct SharedFile(Arc<Vec<Bytes>>);

impl SharedFile {
    fn new(bytes: &[u8]) -> Self {
        Self(Arc::new(bytes.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice).collect()))
    }

    pub(crate) fn size(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        self.0.concat()
    }

    /// Returns the file's chunks. The download does not keep the file in memory, and fails once the cache drops it.
    pub(crate) fn download(&self) -> impl Iterator<Item = io::Result<Bytes>> + Send + use<> {
        let file = Arc::downgrade(&self.0);
        (0..self.0.len()).map(move |index| {
            let chunk = file.upgrade().and_then(|chunks| chunks.get(index).cloned());
            chunk.ok_or_else(|| io::Error::other("the CRL was replaced during its download"))
        })
    }

    /// Returns whether a request has the file, or is downloading it.
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1 || Arc::weak_count(&self.0) > 0
    }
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
    let mut cache = Arc::clone(&unsealed.local::<CrlCache>().0).lock_owned().await;
    unsealed.lease.check(ClockReading::now())?;
    let (state, now) = (unsealed.state(), unsealed.now());
    let cached: Option<Vec<Crl>> = {
        let (issuer, versions) = select(&state, name, version)?;
        let number = CrlId::of(&state, issuer, now).number;
        let lookup =
            |row: &CertificateIssuerVersion| cache.latest.get(&row.key.id).filter(|crl| crl.number == number).cloned();
        versions.into_iter().map(|(_, row)| lookup(row)).collect()
    };
    if let Some(crls) = cached {
        return Ok(crls);
    }
    // The signing task holds the lock even if the caller disconnects, so repeated requests sign each CRL only once.
    let (keyring, name) = (Arc::clone(&unsealed.keyring), name.clone());
    let refresh = move || -> Result<Vec<Crl>, Refusal> {
        cache.latest.retain(|key, _| state.certificate_issuer_key(key).is_some());
        let (issuer, versions) = select(&state, &name, version)?;
        let mut crls = Vec::new();
        for (version, row) in versions {
            let crl = match cache.latest.get(&row.key.id) {
                Some(crl) if crl.number == CrlId::of(&state, issuer, now).number => crl.clone(),
                _ => {
                    let crl = sign(&keyring, &state, issuer, (version, row), now)?;
                    cache.replace(row.key.id, crl.clone(), CRL_OUTDATED_BYTES_MAX);
                    crl
                }
            };
            crls.push(crl);
        }
        Ok(crls)
    };
    tokio::task::spawn_blocking(refresh).await.map_err(log_internal)?
}

#[derive(Debug, Default)]
struct Crls {
    /// The latest CRL of each issuer key.
    latest: BTreeMap<SpkiHash, Crl>,
    /// The replaced files that clients are still downloading, oldest first.
    outdated: VecDeque<SharedFile>,
}

impl Crls {
    /// Stores a key's new CRL. Each revocation causes one, and a client may never finish a download, so this drops the
    /// oldest outdated files until the others have at most `outdated_max` bytes.
    fn replace(&mut self, key: SpkiHash, crl: Crl, outdated_max: usize) {
        self.outdated.extend(self.latest.insert(key, crl).into_iter().flat_map(|old| [old.der, old.pem]));
        self.outdated.retain(SharedFile::is_in_use);
        let mut bytes: usize = self.outdated.iter().map(SharedFile::size).sum();
        while bytes > outdated_max
            && let Some(oldest) = self.outdated.pop_front()
        {
            bytes -= oldest.size();
        }
    }
}

/// The fields that identify an issuer's CRLs. Nodes with the same state compute the same ones throughout a period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CrlId {
    this_update: Time,
    number: u128,
}

impl CrlId {
    fn of(state: &State, issuer: &CertificateIssuer, now: Time) -> Self {
        let revocation_count = issuer.versions.values().map(|row| row.revocation_count).sum::<u64>();
        let last_revoked = issuer.versions.values().filter_map(|row| row.last_revoked).max();
        // Time can move back only in a reset, which starts a new epoch.
        let sequence = state.sequence_at(issuer.revision.max(state.time_epoch()));
        Self::new(sequence, revocation_count, last_revoked, now)
    }

    fn new(sequence: u64, revocation_count: u64, last_revoked: Option<Time>, now: Time) -> Self {
        // A period is used only once it has also begun for clients whose clocks are slow.
        let period_start = Time(now.before(SVID_BACKDATE).0 / CRL_PERIOD.0 * CRL_PERIOD.0);
        // A revocation is backdated for the same clients. It may be ahead of this node's clock.
        let last_revoked = last_revoked.map(|at| at.before(SVID_BACKDATE)).filter(|at| *at <= now);
        let this_update = period_start.max(last_revoked.unwrap_or(Time::EPOCH));
        // 56 bits of sequence, 40 of seconds and 32 of count. The latter two decrease only with a new sequence.
        let seconds = u128::from(this_update.as_unix_seconds());
        Self { this_update, number: (u128::from(sequence) << 72) | (seconds << 32) | u128::from(revocation_count) }
    }
}

type Version<'a> = (u32, &'a CertificateIssuerVersion);

fn select<'a>(
    state: &'a State,
    name: &CertificateIssuerName,
    version: Option<u32>,
) -> Result<(&'a CertificateIssuer, Vec<Version<'a>>), Refusal> {
    let issuer =
        state.certificate_issuer(name).ok_or_else(|| Refusal::not_found(ResourceKind::CertificateIssuer, name))?;
    let all = issuer.versions.iter().map(|(number, row)| (*number, row));
    let all = all.filter(|(_, row)| state.check_protected(state::MaterialId::IssuerKey(row.key.id)).is_ok());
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
    let CrlId { this_update, number } = CrlId::of(state, issuer, now);
    // A CRL covers all certificates with its issuer name, whichever key signed them (RFC 5280 §5). A client may
    // therefore check a certificate with the CRL of another version.
    let since = this_update.before(CRL_EXPIRED_RETENTION);
    let listed = issuer.versions.values().flat_map(|version| state.revoked_certificates(&version.key.id, since));
    let listed = listed.filter_map(|(serial, certificate)| {
        let revocation = certificate.revocation?;
        // Java ignores an entry until its date.
        Some((serial, revocation.at.before(SVID_BACKDATE), revocation.reason))
    });
    let imported = issuer.versions.values().flat_map(|version| state.imported_revocations(&version.key.id));
    let imported = imported.map(|(serial, revocation)| (*serial, revocation.at, revocation.reason));
    // A certificate that was revoked before the import can have been revoked here too.
    let mut seen = BTreeSet::new();
    let revoked = imported.chain(listed).filter(|(serial, ..)| seen.insert(*serial));
    let revoked =
        revoked.map(|(serial, at, reason)| RevokedCertificate { serial, revoked_at: at.min(this_update), reason });
    let next_update = this_update.after(issuer.settings.crl_lifetime);
    let contents = CrlContents { number, this_update, next_update, revoked: revoked.collect() };
    let chain = row.chain.as_ref().ok_or_else(|| log_internal("a pending issuer version has no CRL"))?;
    let key = certificate_issuers::load(keyring, state, &row.key)?;
    let der = pki::sign_crl(&key, chain, &contents).map_err(log_internal)?;
    Ok(Crl { version, der: SharedFile::new(&der), pem: SharedFile::new(pki::crl_pem(&der).as_bytes()), number })
}

#[cfg(test)]
mod tests {
    use types::Millis;

    use super::*;

    const PERIOD_START: Time = Time(2_000_000 * CRL_PERIOD.0);

    #[test]
    fn nodes_agree_throughout_a_period() {
        let at = |now: Time| CrlId::new(7, 0, None, now);
        let first = PERIOD_START.after(SVID_BACKDATE);
        assert_eq!(at(first).this_update, PERIOD_START);
        assert_eq!(at(first), at(first.after(CRL_PERIOD).before(Millis(1))));
        assert_eq!(at(first.before(Millis(1))).this_update, PERIOD_START.before(CRL_PERIOD));
    }

    #[test]
    fn number_grows_with_every_change() {
        let now = PERIOD_START.after(Millis::from_secs(300));
        let ids = [
            CrlId::new(7, 0, None, now),
            CrlId::new(7, 1, Some(now), now),
            CrlId::new(7, 2, Some(now), now),
            CrlId::new(1 << 52, 2, Some(now), now),
            CrlId::new(1 << 52, 2, Some(now), now.after(CRL_PERIOD)),
        ];
        assert!(ids.is_sorted_by(|a, b| a.number < b.number && a.this_update <= b.this_update));
        assert!(
            CrlId::new(8, 0, None, now).number > CrlId::new(7, 9, None, now.after(Millis::from_days(4_000))).number
        );
        assert_eq!(ids[1].this_update, now.before(SVID_BACKDATE));
    }

    #[test]
    fn revocation_in_the_future_does_not_postdate_the_crl() {
        let now = PERIOD_START.after(Millis::from_secs(300));
        let id = CrlId::new(7, 1, Some(now.after(Millis::from_days(60))), now);
        assert_eq!(id.this_update, PERIOD_START);
    }

    #[test]
    fn stalled_downloads_end_before_they_exceed_the_memory_limit() {
        let (mut crls, size) = (Crls::default(), 2 * CHUNK_BYTES);
        let mut downloads = Vec::new();
        for number in 0..5 {
            let file = || SharedFile::new(&vec![number; size]);
            let crl = Crl { version: 1, der: file(), pem: file(), number: number.into() };
            let mut download = crl.der.download();
            assert!(download.next().is_some_and(|chunk| chunk.is_ok()));
            downloads.push(download);
            crls.replace(SpkiHash([1; 32]), crl, 2 * size);
        }
        let rest = downloads.into_iter().map(|mut download| download.next()?.ok()?.first().copied());
        assert_eq!(rest.collect::<Vec<_>>(), [None, None, Some(2), Some(3), Some(4)]);
    }
}
