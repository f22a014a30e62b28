//! Saves the trust bundles, entries and SVIDs with their keys to the [`Cache`], so that an agent can serve workloads if
//! it restarts while the cluster is unreachable. Cached SVIDs are not served after they expire.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::{Bundle, EntrySpec, Revocation, RevocationSet, RevocationTarget, Selector, TemplateValues};
use crypto::SecretBytes;
use postcard::ser_flavors::Size;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use types::{CertificateProfileName, Millis, NamespaceName, PathPrefixes, Time, TrustDomain};

use crate::common::cache_file::{Cache, CacheFile};
use crate::common::clock::{ClusterClock, Moment};
use crate::manager::svid::{ProfileDetails, Svid};
use crate::manager::view::{SvidStatus, View};
use crate::upstream::{IssuedCertificate, Registration, Snapshot, Trust, TrustPolicy, Workload};

/// Delay before each write, so that a burst of changes is written once.
const WRITE_DELAY: Duration = Duration::from_secs(1);
/// After a write, the writer sleeps for this multiple of the time that the write took.
pub(super) const WRITE_BACKOFF_FACTOR: u32 = 20;

/// The state loaded from the cache file.
pub(crate) struct CachedState {
    pub(crate) snapshot: Snapshot,
    pub(crate) svids: Vec<(Workload, Svid)>,
}

#[derive(Serialize, Deserialize)]
struct StoredState<'a> {
    entries: Vec<StoredEntry<'a>>,
    bundle: StoredBundle<'a>,
    tainted: StoredBundle<'a>,
    federated: Vec<StoredBundle<'a>>,
    revocations: Vec<(NamespaceName, RevocationTarget, Option<u64>)>,
    unparsed_revocations: Cow<'a, [Option<NamespaceName>]>,
    node_selectors: Cow<'a, BTreeSet<Selector>>,
    svids: Vec<StoredSvid<'a>>,
    path_prefixes: Cow<'a, PathPrefixes>,
    external: StoredBundle<'a>,
    lasting_root: Option<Vec<u8>>,
    /// When the state was saved, by the cluster's clock and by the host's.
    saved: (Time, Moment),
}

#[derive(Serialize, Deserialize)]
struct StoredEntry<'a> {
    name: Cow<'a, str>,
    created: Time,
    /// An [`EntrySpec`] as JSON. It omits unset fields, which postcard could not decode.
    spec: String,
}

#[derive(Serialize, Deserialize)]
struct StoredBundle<'a> {
    trust_domain: TrustDomain,
    sequence: u64,
    refresh_hint: Millis,
    roots: Cow<'a, [Vec<u8>]>,
    /// A bundle document without roots.
    jwt_keys: String,
}

#[derive(Serialize, Deserialize)]
struct StoredSvid<'a> {
    entry: Cow<'a, str>,
    values: Cow<'a, BTreeMap<String, String>>,
    chain: Cow<'a, [Vec<u8>]>,
    key: Cow<'a, [u8]>,
    renew_at: Time,
    expires: Time,
    profile: Option<(CertificateProfileName, Cow<'a, ProfileDetails>)>,
}

/// Loads the cached state, if there is a usable one.
pub(crate) fn load(cache: &Cache) -> Option<CachedState> {
    cache.load(CacheFile::State, |plaintext| {
        let stored = postcard::from_bytes::<StoredState<'_>>(plaintext).ok()?;
        let Some(clock) = ClusterClock::restore(stored.saved.0, &stored.saved.1) else {
            tracing::warn!("this host's clock has gone backward, so cached SVIDs may have expired; not using them");
            return Some(None);
        };
        stored.into_cached_state(clock).map(Some)
    })?
}

/// Saves the view whenever it changes, until the agent stops.
pub(crate) async fn run_writer(cache: Arc<Cache>, mut view: watch::Receiver<Arc<View>>) {
    while view.changed().await.is_ok() {
        tokio::time::sleep(WRITE_DELAY).await;
        let started = Instant::now();
        let latest = Arc::clone(&view.borrow_and_update());
        save_now(&cache, latest).await;
        tokio::time::sleep(started.elapsed() * WRITE_BACKOFF_FACTOR).await;
    }
}

/// Saves `view` on a blocking thread and logs any failure.
pub(crate) async fn save_now(cache: &Arc<Cache>, view: Arc<View>) {
    let cache = Arc::clone(cache);
    let result = tokio::task::spawn_blocking(move || save(&cache, &view)).await;
    if let Err(error) = result.unwrap_or_else(|join_error| Err(join_error.to_string())) {
        tracing::warn!(error, "cannot write the cache file");
    }
}

/// Writes `view` to the cache, unless it has no snapshot.
fn save(cache: &Cache, view: &View) -> Result<(), String> {
    let Some(snapshot) = &view.snapshot else { return Ok(()) };
    cache.save(CacheFile::State, &encode(&StoredState::from_view(snapshot, view))?)
}

/// Encodes the content of a cache file.
pub(super) fn encode(stored: &impl Serialize) -> Result<SecretBytes, String> {
    // Allocate the exact size first: a reallocation would leave secrets in freed memory.
    let size = postcard::serialize_with_flavor(stored, Size::default()).map_err(|error| error.to_string())?;
    postcard::to_extend(stored, Vec::with_capacity(size)).map(SecretBytes::from_vec).map_err(|error| error.to_string())
}

impl<'a> StoredState<'a> {
    fn from_view(snapshot: &'a Snapshot, view: &'a View) -> Self {
        let entry = |entry: &'a Arc<Registration>| StoredEntry {
            name: Cow::Borrowed(&entry.name),
            created: entry.created,
            spec: serde_json::to_string(&entry.spec).unwrap_or_default(),
        };
        let trust_policy = snapshot.trust_policy();
        let ready = view.svids.iter().filter_map(|(workload, status)| match status {
            SvidStatus::Ready(svid) => Some((workload, svid)),
            _ => None,
        });
        Self {
            entries: snapshot.registrations().iter().map(entry).collect(),
            bundle: StoredBundle::from_bundle(snapshot.trust().own()),
            tainted: StoredBundle::from_bundle(snapshot.trust().tainted()),
            federated: trust_policy.federated.values().map(StoredBundle::from_bundle).collect(),
            revocations: trust_policy
                .revocations
                .iter()
                .cloned()
                .map(|revocation| (revocation.namespace, revocation.target, revocation.max_sequence))
                .collect(),
            unparsed_revocations: Cow::Borrowed(&trust_policy.unparsed_revocations),
            node_selectors: Cow::Borrowed(snapshot.node_selectors()),
            svids: ready
                .chain(&view.withheld)
                .filter_map(|(workload, svid)| StoredSvid::from_svid(workload, svid, snapshot))
                .collect(),
            path_prefixes: Cow::Borrowed(trust_policy.revocations.path_prefixes()),
            external: StoredBundle::from_bundle(snapshot.trust().external()),
            lasting_root: snapshot.trust().lasting_root().map(<[u8]>::to_vec),
            saved: (snapshot.clock().now().cluster, Moment::now()),
        }
    }

    fn into_cached_state(self, clock: ClusterClock) -> Option<CachedState> {
        let entry = |entry: StoredEntry<'_>| {
            let spec: EntrySpec = serde_json::from_str(&entry.spec).ok()?;
            Some(Arc::new(Registration { name: entry.name.into_owned().into(), created: entry.created, spec }))
        };
        let entries = self.entries.into_iter().map(entry).collect::<Option<_>>()?;
        let trust =
            Trust::new(self.bundle.into_bundle()?, self.tainted.into_bundle()?).with_lasting_root(self.lasting_root);
        let trust = Arc::new(self.external.into_bundle().into_iter().fold(trust, Trust::with_external));
        let federated = self.federated.into_iter().filter_map(StoredBundle::into_bundle);
        let to_revocation = |(namespace, target, max_sequence)| Revocation { namespace, target, max_sequence };
        let revocations: RevocationSet = self.revocations.into_iter().map(to_revocation).collect();
        let trust_policy = TrustPolicy {
            revocations: revocations.with_path_prefixes(self.path_prefixes.into_owned()),
            unparsed_revocations: self.unparsed_revocations.into_owned(),
            federated: federated.map(|bundle| (bundle.trust_domain.clone(), bundle)).collect(),
        };
        let snapshot = Snapshot::new(entries, trust).with_clock(Arc::new(clock));
        let snapshot =
            snapshot.with_node_selectors(self.node_selectors.into_owned()).with_trust_policy(Arc::new(trust_policy));
        let svids = self.svids.into_iter().filter_map(|svid| svid.into_svid(&snapshot)).collect();
        Some(CachedState { snapshot, svids })
    }
}

impl<'a> StoredBundle<'a> {
    fn from_bundle(bundle: &'a Bundle) -> Self {
        Self {
            trust_domain: bundle.trust_domain.clone(),
            sequence: bundle.sequence,
            refresh_hint: bundle.refresh_hint,
            roots: Cow::Borrowed(&bundle.roots),
            jwt_keys: Bundle { roots: Vec::new(), ..bundle.clone() }.to_json().unwrap_or_default(),
        }
    }

    fn into_bundle(self) -> Option<Bundle> {
        let keys = Bundle::from_json(self.trust_domain, &self.jwt_keys).ok()?;
        let sequence = self.sequence;
        let refresh_hint = self.refresh_hint;
        Some(Bundle { sequence, refresh_hint, roots: self.roots.into_owned(), ..keys })
    }
}

impl<'a> StoredSvid<'a> {
    /// Returns `None` unless the SVID matches the current content of its registration entry.
    fn from_svid(workload: &'a Workload, svid: &'a Svid, snapshot: &Snapshot) -> Option<Self> {
        snapshot.identity(workload).filter(|identity| identity == svid.identity())?;
        Some(Self {
            entry: Cow::Borrowed(&workload.entry),
            values: Cow::Borrowed(workload.values.as_map()),
            chain: Cow::Borrowed(svid.chain()),
            key: Cow::Borrowed(svid.key().expose()),
            renew_at: svid.renew_at(),
            expires: svid.expires(),
            profile: workload.profile.clone().zip(svid.profile().map(Cow::Borrowed)),
        })
    }

    fn into_svid(self, snapshot: &Snapshot) -> Option<(Workload, Svid)> {
        let key = SecretBytes::from_vec(self.key.into_owned());
        let (profile, details) = self.profile.unzip();
        let workload = Workload {
            entry: self.entry.into_owned().into(),
            values: TemplateValues::new(self.values.into_owned()).ok()?,
            profile,
        };
        let issued = IssuedCertificate { chain: self.chain.into_owned(), expires: self.expires };
        let svid = Svid::from_cached(snapshot.identity(&workload)?, issued, key, self.renew_at);
        Some((workload, svid.with_profile(details.map(Cow::into_owned))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalidated_cache_ignores_writes() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let cache = Cache::new(dir.path().join("cache"), &SecretBytes::from_vec(vec![1; 32]));
        let bundle = Bundle::from_authorities(TrustDomain::parse("td").expect("valid name"), 1, []);
        let policy = TrustPolicy { unparsed_revocations: vec![None], ..TrustPolicy::default() };
        let snapshot =
            Snapshot::new(Vec::new(), Arc::new(Trust::new(bundle.clone(), bundle))).with_trust_policy(Arc::new(policy));
        let view = View { snapshot: Some(Arc::new(snapshot)), ..View::default() };
        let is_saved = || {
            save(&cache, &view).expect("writes");
            load(&cache).is_some()
        };
        assert!(is_saved());
        assert_eq!(load(&cache).expect("loads").snapshot.trust_policy().unparsed_revocations, [None]);
        cache.invalidate();
        assert!(load(&cache).is_none() && !is_saved(), "writes should stay disabled after invalidation");
        cache.enable();
        assert!(is_saved());
    }

    #[test]
    fn clock_that_went_back_does_not_revive_cached_state() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let cache = Cache::new(dir.path().join("cache"), &SecretBytes::from_vec(vec![1; 32]));
        let bundle = Bundle::from_authorities(TrustDomain::parse("td").expect("valid name"), 1, []);
        let snapshot = Snapshot::new(Vec::new(), Arc::new(Trust::new(bundle.clone(), bundle)));
        let view = View::default();
        let later = snapshot.clock().now().cluster.after(Millis::from_days(1));
        let restored_time = |moment: Moment| {
            let stored = StoredState { saved: (later, moment), ..StoredState::from_view(&snapshot, &view) };
            cache.save(CacheFile::State, &encode(&stored).expect("encodes")).expect("writes");
            load(&cache).map(|cached| cached.snapshot.clock().now().cluster)
        };
        assert!(restored_time(Moment { wall: later, ..Moment::now() }) >= Some(later));
        assert_eq!(restored_time(Moment { wall: later, boot_id: Some("earlier".to_owned()), ..Moment::now() }), None);
    }
}
