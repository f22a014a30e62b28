//! The CRLs of the certificate issuers. Every node with a lease signs them from its own state, and caches them until
//! their contents change (`docs/spec/pki.md`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ca::Serial;
use ca::pki::{self, CrlContents, RevocationList, RevokedCertificate};
use kernel::common::errors::log_internal;
use kernel::keystore::certificate_issuers;
use kernel::node::Node;
use kernel::node::authority::issue_error_to_refusal;
use kernel::node::unsealed::UnsealedNode;
use parking_lot::Mutex;
use state::State;
use state::rows::{Certificate, CertificateIssuer, CertificateIssuerVersion};
use types::{CertificateIssuerName, Reason, Refusal, ResourceKind, Revision, SpkiHash, Time};

use crate::limits::{CRL_EXPIRED_RETENTION, CRL_OUTDATED_BYTES_MAX, CRL_PERIOD, SVID_BACKDATE};
use crate::signing_queue::SigningQueue;

/// A stalled connection keeps only the chunks in its send buffer in memory.
const CHUNK_BYTES: usize = 4_096;
/// How often a node checks that it has the current CRLs of the keys in the HSM.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The size of a file, and its chunks.
pub type Download = (usize, Box<dyn Iterator<Item = io::Result<Bytes>> + Send>);

/// The CRLs that this node has signed. A slow HSM must not delay the other keys, so it has its own queue.
#[derive(Debug, Default)]
struct CrlCache {
    crls: Mutex<Crls>,
    queue: SigningQueue<CertificateIssuerName>,
    hsm_queue: SigningQueue<CertificateIssuerName>,
}

/// The signed CRL of one issuer version.
#[derive(Clone, Debug)]
struct Crl {
    der: SharedFile,
    pem: SharedFile,
    id: CrlId,
    next_update: Time,
}

/// A file whose memory all its downloads share.
#[derive(Clone, Debug)]
struct SharedFile(Arc<Vec<Bytes>>);

impl SharedFile {
    fn new(bytes: &[u8]) -> Self {
        Self(Arc::new(bytes.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice).collect()))
    }

    fn size(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Returns the file's chunks. The download does not keep the file in memory, and fails once the cache drops it.
    fn download(&self) -> impl Iterator<Item = io::Result<Bytes>> + Send + use<> {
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

/// Returns the CRL of one version of an issuer, or of every version that has a chain, newest first.
///
/// # Errors
/// Fails without a lease, because the node may then have missed a revocation. Returns `NotFound` if the issuer does not
/// exist, or no such version has a chain.
pub async fn download(
    node: &Node,
    name: &CertificateIssuerName,
    version: Option<u32>,
    is_pem: bool,
) -> Result<Download, Refusal> {
    let mut size = 0;
    let mut files = Vec::new();
    let unsealed = serving_node(node).await?;
    let state = unsealed.state();
    for (number, _) in select(&state, name, version)?.1.into_iter().rev() {
        let crl = current(&unsealed, name, number).await?;
        let file = if is_pem { crl.pem } else { crl.der };
        size += file.size();
        files.push(file.download());
    }
    // OpenSSL's check of a whole chain also needs the CRLs of the authorities below the issuer.
    let authorities: String = state.authority_crls(name).filter(|_| version.is_none()).map(pki::crl_pem).collect();
    size += authorities.len();
    let authorities = (!authorities.is_empty()).then(|| Ok(authorities.into()));
    Ok((size, Box::new(files.into_iter().flatten().chain(authorities))))
}

/// Returns the node if its state is current enough for an answer about revocation.
pub(crate) async fn serving_node(node: &Node) -> Result<Arc<UnsealedNode>, Refusal> {
    node.await_lease().await;
    let unsealed = node.unsealed()?;
    unsealed.check_alive()?;
    node.check_not_removed(&unsealed)?;
    unsealed.check_serving()?;
    Ok(unsealed)
}

/// Signs the CRLs of the keys in the HSM in advance, so that the node can serve them during an HSM outage.
pub(crate) async fn keep_current(unsealed: Arc<UnsealedNode>) {
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(REFRESH_INTERVAL)).await.is_some() {
        let state = unsealed.state();
        for (name, issuer) in state.certificate_issuers().collect::<Vec<_>>() {
            for (number, row) in &issuer.versions {
                if row.key.hsm_key.is_some() {
                    // An HSM outage has its own alert.
                    drop(unsealed.stop.run_until_cancelled(current(&unsealed, name, *number)).await);
                }
            }
        }
    }
}

/// Returns the entry of a certificate in the inventory, if it is revoked. Java ignores an entry until its date.
pub(crate) fn entry(serial: Serial, row: &Certificate) -> Option<RevokedCertificate> {
    let revocation = row.revocation?;
    Some(RevokedCertificate { serial, revoked_at: revocation.at.before(SVID_BACKDATE), reason: revocation.reason })
}

/// Returns the current CRL of a version. If signing fails, returns a valid one with the same revocations.
async fn current(unsealed: &Arc<UnsealedNode>, name: &CertificateIssuerName, version: u32) -> Result<Crl, Refusal> {
    let cache = unsealed.local::<CrlCache>();
    let now = unsealed.now();
    let (key, queue, wanted) = {
        let state = unsealed.state();
        let (issuer, row) = select_one(&state, name, version)?;
        let queue = if row.key.hsm_key.is_some() { &cache.hsm_queue } else { &cache.queue };
        (row.key.id, queue, CrlId::of(&state, issuer, now))
    };
    let cached = cache.crls.lock().latest.get(&key).cloned();
    if let Some(crl) = cached.as_ref().filter(|crl| crl.id.covers(&wanted, now)) {
        return Ok(crl.clone());
    }
    let fallback = cached.filter(|crl| crl.can_replace(&wanted, now));
    let unsealed = Arc::clone(unsealed);
    let issuer = name.clone();
    let refresh = move || {
        // An earlier job in the queue may have signed it.
        let cached = unsealed.local::<CrlCache>().crls.lock().latest.get(&key).cloned();
        cached.filter(|crl| crl.id.covers(&wanted, now)).map_or_else(|| sign(&unsealed, &issuer, version), Ok)
    };
    queue.run(name.clone(), fallback, refresh).await
}

impl Crl {
    fn can_replace(&self, wanted: &CrlId, now: Time) -> bool {
        (self.id.revocation_count, self.id.last_revoked) == (wanted.revocation_count, wanted.last_revoked)
            && (self.id.this_update..self.next_update).contains(&now)
    }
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
    sequence: u64,
    this_update: Time,
    revocation_count: u64,
    last_revoked: Option<Time>,
}

impl CrlId {
    fn of(state: &State, issuer: &CertificateIssuer, now: Time) -> Self {
        let revocation_count = issuer.versions.values().map(|row| row.revocation_count).sum::<u64>();
        let last_revoked = issuer.versions.values().filter_map(|row| row.last_revoked).max();
        Self::new(state.sequence_at(issuer.revision), revocation_count, last_revoked, now)
    }

    fn new(sequence: u64, revocation_count: u64, last_revoked: Option<Time>, now: Time) -> Self {
        // A period is used only once it has also begun for clients whose clocks are slow.
        let period_start = Time(now.before(SVID_BACKDATE).0 / CRL_PERIOD.0 * CRL_PERIOD.0);
        // A revocation is backdated for the same clients. It may be ahead of this node's clock.
        let backdated = last_revoked.map(|at| at.before(SVID_BACKDATE)).filter(|at| *at <= now);
        let this_update = period_start.max(backdated.unwrap_or(Time::EPOCH));
        Self { sequence, this_update, revocation_count, last_revoked }
    }

    /// Returns 56 bits of `position`, 40 of seconds and 32 of count. `position` is the sequence of the last log entry,
    /// so the number also increases when the clocks are set back.
    fn number(&self, position: u64) -> u128 {
        let seconds = u128::from(self.this_update.as_unix_seconds());
        (u128::from(position) << 72) | (seconds << 32) | u128::from(self.revocation_count)
    }

    /// Returns whether this CRL is at least as new as `other`, and not from the future.
    fn covers(&self, other: &Self, now: Time) -> bool {
        self.sequence >= other.sequence
            && self.revocation_count >= other.revocation_count
            && (other.this_update..=now).contains(&self.this_update)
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

fn select_one<'a>(
    state: &'a State,
    name: &CertificateIssuerName,
    version: u32,
) -> Result<(&'a CertificateIssuer, &'a CertificateIssuerVersion), Refusal> {
    let (issuer, mut versions) = select(state, name, Some(version))?;
    Ok((issuer, versions.pop().ok_or_else(|| log_internal("no version is selected"))?.1))
}

/// Signs a version's CRL from the current state, and caches it.
fn sign(unsealed: &UnsealedNode, name: &CertificateIssuerName, version: u32) -> Result<Crl, Refusal> {
    unsealed.check_serving()?;
    let state = unsealed.state();
    let (issuer, row) = select_one(&state, name, version)?;
    let id = CrlId::of(&state, issuer, unsealed.now());
    // A CRL covers all certificates with its issuer name, whichever key signed them (RFC 5280 §5). A client may
    // therefore check a certificate with the CRL of another version.
    let this_update = id.this_update;
    let at = state.now().back_to(this_update);
    let mut entries = Vec::new();
    for key in issuer.versions.values().map(|version| &version.key.id) {
        entries.extend(state.imported_revocations(key).flat_map(RevocationList::entries));
        let listed = state.revoked_certificates(key).filter(|(_, row)| !row.has_expired_for(CRL_EXPIRED_RETENTION, at));
        entries.extend(listed.filter_map(|(serial, row)| entry(serial, row)).chain(state.revoked_authorities(key)));
    }
    // A certificate that was revoked before the import can have been revoked here too.
    let mut seen = BTreeSet::new();
    entries.retain(|entry| seen.insert(entry.serial));
    entries.iter_mut().for_each(|entry| entry.revoked_at = entry.revoked_at.min(this_update));
    let next_update = this_update.after(issuer.settings.crl_lifetime);
    let contents = CrlContents {
        number: id.number(state.sequence_at(Revision(state.index()))),
        this_update,
        next_update,
        revoked: entries,
    };
    let chain = row.chain.as_ref().ok_or_else(|| log_internal("a pending issuer version has no CRL"))?;
    let key = certificate_issuers::load(&unsealed.keyring, &state, &row.key)?;
    let der = pki::sign_crl(&key, chain, &contents).map_err(|error| issue_error_to_refusal(error.into()))?;
    let crl = Crl { der: SharedFile::new(&der), pem: SharedFile::new(pki::crl_pem(&der).as_bytes()), id, next_update };
    let mut crls = unsealed.local::<CrlCache>().crls.lock();
    crls.latest.retain(|key, _| state.certificate_issuer_key(key).is_some());
    crls.replace(row.key.id, crl.clone(), CRL_OUTDATED_BYTES_MAX);
    Ok(crl)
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
    fn every_change_outdates_the_crl() {
        let now = PERIOD_START.after(Millis::from_secs(300));
        let ids = [
            CrlId::new(7, 0, None, now),
            CrlId::new(7, 1, Some(now), now),
            CrlId::new(7, 2, Some(now), now),
            CrlId::new(1 << 52, 2, Some(now), now),
            CrlId::new(1 << 52, 2, Some(now), now.after(CRL_PERIOD)),
        ];
        let later = now.after(CRL_PERIOD);
        assert!(ids.is_sorted_by(|a, b| b.covers(a, later) && !a.covers(b, later) && a.number(9) <= b.number(9)));
        assert_eq!(ids[1].this_update, now.before(SVID_BACKDATE));
    }

    #[test]
    fn crl_from_the_future_is_replaced_with_a_higher_number() {
        let ahead = CrlId::new(7, 9, None, PERIOD_START.after(Millis::from_days(4_000)));
        let corrected = CrlId::new(7, 9, None, PERIOD_START);
        assert!(!ahead.covers(&corrected, PERIOD_START));
        assert!(corrected.number(101) > ahead.number(100));
    }

    #[test]
    fn revocation_in_the_future_does_not_postdate_the_crl() {
        let now = PERIOD_START.after(Millis::from_secs(300));
        let id = CrlId::new(7, 1, Some(now.after(Millis::from_days(60))), now);
        assert_eq!(id.this_update, PERIOD_START);
    }

    #[test]
    fn older_crl_is_served_only_while_it_is_true_and_valid() {
        let signed = PERIOD_START.after(CRL_PERIOD);
        let day = Millis::from_days(1);
        let file = SharedFile::new(&[]);
        let id = CrlId::new(7, 1, Some(PERIOD_START), signed);
        let crl = Crl { der: file.clone(), pem: file, id, next_update: PERIOD_START.after(day) };
        let later = signed.after(Millis::from_hours(2));
        assert!(crl.can_replace(&CrlId::new(8, 1, Some(PERIOD_START), later), later));
        assert!(!crl.can_replace(&CrlId::new(7, 2, Some(later), later), later));
        assert!(!crl.can_replace(&id, PERIOD_START.after(day)));
    }

    #[test]
    fn stalled_downloads_end_before_they_exceed_the_memory_limit() {
        let mut crls = Crls::default();
        let size = 2 * CHUNK_BYTES;
        let mut downloads = Vec::new();
        for number in 0..5 {
            let file = || SharedFile::new(&vec![number; size]);
            let crl =
                Crl { der: file(), pem: file(), id: CrlId::new(7, 0, None, PERIOD_START), next_update: PERIOD_START };
            let mut download = crl.der.download();
            assert!(download.next().is_some_and(|chunk| chunk.is_ok()));
            downloads.push(download);
            crls.replace(SpkiHash([1; 32]), crl, 2 * size);
        }
        let rest = downloads.into_iter().map(|mut download| download.next()?.ok()?.first().copied());
        assert_eq!(rest.collect::<Vec<_>>(), [None, None, Some(2), Some(3), Some(4)]);
    }
}
