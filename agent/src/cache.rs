//! What the agent knows, kept for its next start: whom to trust, its entries, and the SVIDs in use with their keys. An agent that starts while its
//! cluster is away goes on with that.
//!
//! The file is sealed under a key that is derived from the agent's own, so it is worth nothing without the agent's key and nothing to an agent that
//! enrolled anew. Beside that key, in one folder, it is as safe as the key is. Nothing in it outlives its certificates.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ca::{Bundle, Distrust, EntrySpec, Selector, Values, Whose};
use chancery_client::private_file;
use crypto::{Secret, SecretBytes, kdf, wrap};
use postcard::ser_flavors::Size;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use types::limits::AGENT_CACHE_BYTES_MAX;
use types::{Millis, NamespaceName, Time, TrustDomain};

use crate::svid::Svid;
use crate::upstream::{Beliefs, Issued, Registration, Snapshot, Trust, Workload};
use crate::view::{Certificate, View};

const PURPOSE: &[u8] = b"chancery agent cache v1";
/// Changes that come together are written together.
const PAUSE: Duration = Duration::from_secs(1);
/// Writing takes at most one part in so many of the time.
const PAUSE_FACTOR: u32 = 20;

/// Where an agent keeps what it knows.
#[derive(Debug)]
pub struct Cache {
    path: PathBuf,
    key: Mutex<Secret<32>>,
    /// The cluster does not want this agent: nothing is kept. Held while the file changes.
    refused: Mutex<bool>,
}

/// What was known when it was written.
pub(crate) struct Recalled {
    pub(crate) snapshot: Snapshot,
    pub(crate) svids: Vec<(Workload, Svid)>,
}

#[derive(Serialize, Deserialize)]
struct Stored<'a> {
    entries: Vec<StoredEntry<'a>>,
    bundle: StoredBundle<'a>,
    tainted: StoredBundle<'a>,
    foreign: Vec<StoredBundle<'a>>,
    distrusted: Vec<(NamespaceName, Whose, Option<u64>)>,
    node: Cow<'a, BTreeSet<Selector>>,
    svids: Vec<StoredSvid<'a>>,
}

#[derive(Serialize, Deserialize)]
struct StoredEntry<'a> {
    name: Cow<'a, str>,
    created: Time,
    spec: Cow<'a, EntrySpec>,
}

#[derive(Serialize, Deserialize)]
struct StoredBundle<'a> {
    trust_domain: TrustDomain,
    sequence: u64,
    refresh_hint: Millis,
    roots: Cow<'a, [Vec<u8>]>,
    /// A JWK set.
    jwt_keys: String,
}

#[derive(Serialize, Deserialize)]
struct StoredSvid<'a> {
    entry: Cow<'a, str>,
    values: Cow<'a, BTreeMap<String, String>>,
    chain: Cow<'a, [Vec<u8>]>,
    key: Cow<'a, [u8]>,
    renew: Time,
    expires: Time,
}

impl Cache {
    /// The file at that path, for the agent with that private key.
    #[must_use]
    pub fn at(path: PathBuf, agent_key: &SecretBytes) -> Self {
        Self { path, key: Mutex::new(Self::derive_key(agent_key)), refused: Mutex::default() }
    }

    /// Encrypts later writes for the agent's new private key.
    pub(crate) fn set_agent_key(&self, agent_key: &SecretBytes) {
        *self.key() = Self::derive_key(agent_key);
    }

    fn derive_key(agent_key: &SecretBytes) -> Secret<32> {
        // The agent's key is as random as a salt would be; the purpose keeps what is derived from it apart.
        kdf::extract_sha512(PURPOSE, agent_key.expose()).expand(&[PURPOSE])
    }

    fn key(&self) -> MutexGuard<'_, Secret<32>> {
        self.key.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refused(&self) -> MutexGuard<'_, bool> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What was known; none when there is no file, or not one of this agent.
    pub(crate) fn recall(&self) -> Option<Recalled> {
        let sealed = match private_file::read_up_to(&self.path, AGENT_CACHE_BYTES_MAX) {
            Ok(sealed) => sealed,
            Err(error) if error.is_missing() => return None,
            Err(error) => {
                tracing::warn!(%error, "nothing is known from before the start");
                return None;
            }
        };
        let opened = wrap::unwrap(self.key().expose(), PURPOSE, &sealed).ok();
        let recalled = opened.and_then(|plain| postcard::from_bytes::<Stored<'_>>(plain.expose()).ok()?.recall());
        if recalled.is_none() {
            tracing::warn!(path = %self.path.display(), "what was known before the start cannot be read: another agent or version wrote it");
        }
        recalled
    }

    /// The cluster does not want this agent: what was known is gone, and nothing is kept until it wants it again. What is served by then ends with its
    /// certificates, or with the agent.
    pub(crate) fn forget(&self) {
        let mut refused = self.refused();
        *refused = true;
        if let Err(error) = private_file::remove(&self.path) {
            tracing::warn!(%error, "what was known before cannot be forgotten");
        }
    }

    /// The cluster has spoken to this agent.
    pub(crate) fn is_wanted(&self) {
        *self.refused() = false;
    }

    /// Writes what is known now; nothing while nothing is.
    fn keep(&self, view: &View) -> Result<(), String> {
        let refused = self.refused();
        if *refused {
            return Ok(());
        }
        let Some(snapshot) = &view.snapshot else { return Ok(()) };
        let stored = Stored::of(snapshot, view);
        // Measured first, so that no key stays behind in memory that was outgrown.
        let bytes = postcard::serialize_with_flavor(&stored, Size::default()).map_err(|error| error.to_string())?;
        let plain = postcard::to_extend(&stored, Vec::with_capacity(bytes)).map_err(|error| error.to_string())?;
        let plain = SecretBytes::from_vec(plain);
        let sealed = wrap::wrap(self.key().expose(), crypto::entropy::array(), PURPOSE, plain.expose());
        let sealed = sealed.map_err(|error| error.to_string())?;
        if sealed.len() as u64 > AGENT_CACHE_BYTES_MAX {
            return Err(format!("it has {} bytes, and {AGENT_CACHE_BYTES_MAX} at most are read again", sealed.len()));
        }
        private_file::write(&self.path, &sealed).map_err(|error| error.to_string())
    }
}

/// Writes what is known whenever it has changed, until the agent stops.
pub(crate) async fn keep(cache: Arc<Cache>, mut view: watch::Receiver<Arc<View>>) {
    while view.changed().await.is_ok() {
        tokio::time::sleep(PAUSE).await;
        let begun = Instant::now();
        let newest = Arc::clone(&view.borrow_and_update());
        keep_now(&cache, newest).await;
        tokio::time::sleep(begun.elapsed() * PAUSE_FACTOR).await;
    }
}

/// Writes what is known now.
pub(crate) async fn keep_now(cache: &Arc<Cache>, view: Arc<View>) {
    let cache = Arc::clone(cache);
    let written = tokio::task::spawn_blocking(move || cache.keep(&view)).await;
    if let Err(error) = written.unwrap_or_else(|broken| Err(broken.to_string())) {
        tracing::warn!(error, "what is known now is not kept for the next start");
    }
}

impl<'a> Stored<'a> {
    fn of(snapshot: &'a Snapshot, view: &'a View) -> Self {
        let entry = |entry: &'a Arc<Registration>| StoredEntry {
            name: Cow::Borrowed(&entry.name),
            created: entry.created,
            spec: Cow::Borrowed(&entry.spec),
        };
        let beliefs = snapshot.beliefs();
        Self {
            entries: snapshot.registrations().iter().map(entry).collect(),
            bundle: StoredBundle::of(snapshot.bundle()),
            tainted: StoredBundle::of(snapshot.trust().tainted()),
            foreign: beliefs.foreign.values().map(StoredBundle::of).collect(),
            distrusted: beliefs.distrusted.iter().cloned().map(|one| (one.namespace, one.whose, one.upto)).collect(),
            node: Cow::Borrowed(snapshot.node()),
            svids: view.certificates.iter().filter_map(|(of, svid)| StoredSvid::of(of, svid, snapshot)).collect(),
        }
    }

    fn recall(self) -> Option<Recalled> {
        let entry = |entry: StoredEntry<'_>| {
            let (name, spec) = (entry.name.into_owned().into(), entry.spec.into_owned());
            Arc::new(Registration { name, created: entry.created, spec })
        };
        let trust = Arc::new(Trust::new(self.bundle.recall()?, self.tainted.recall()?));
        let foreign = self.foreign.into_iter().filter_map(StoredBundle::recall);
        let distrust = |(namespace, whose, upto)| Distrust { namespace, whose, upto };
        let beliefs = Beliefs {
            distrusted: self.distrusted.into_iter().map(distrust).collect(),
            foreign: foreign.map(|bundle| (bundle.trust_domain.clone(), bundle)).collect(),
        };
        let snapshot = Snapshot::new(self.entries.into_iter().map(entry).collect(), trust);
        let snapshot = snapshot.on(self.node.into_owned()).believing(Arc::new(beliefs));
        let svids = self.svids.into_iter().filter_map(|svid| svid.recall(&snapshot)).collect();
        Some(Recalled { snapshot, svids })
    }
}

impl<'a> StoredBundle<'a> {
    fn of(bundle: &'a Bundle) -> Self {
        Self {
            trust_domain: bundle.trust_domain.clone(),
            sequence: bundle.sequence,
            refresh_hint: bundle.refresh_hint,
            roots: Cow::Borrowed(&bundle.roots),
            jwt_keys: bundle.jwt_json(),
        }
    }

    fn recall(self) -> Option<Bundle> {
        let keys = Bundle::from_json(self.trust_domain, &self.jwt_keys).ok()?;
        let (sequence, refresh_hint) = (self.sequence, self.refresh_hint);
        Some(Bundle { sequence, refresh_hint, roots: self.roots.into_owned(), ..keys })
    }
}

impl<'a> StoredSvid<'a> {
    /// None unless it is one that its entry, as it is now, would be given.
    fn of(workload: &'a Workload, certificate: &'a Certificate, snapshot: &Snapshot) -> Option<Self> {
        let Certificate::Ready(svid) = certificate else { return None };
        snapshot.identity(workload).filter(|identity| identity == svid.identity())?;
        Some(Self {
            entry: Cow::Borrowed(&workload.entry),
            values: Cow::Borrowed(workload.values.as_map()),
            chain: Cow::Borrowed(svid.chain()),
            key: Cow::Borrowed(svid.key().expose()),
            renew: svid.renew(),
            expires: svid.expires(),
        })
    }

    fn recall(self, snapshot: &Snapshot) -> Option<(Workload, Svid)> {
        let key = SecretBytes::from_vec(self.key.into_owned());
        let workload =
            Workload { entry: self.entry.into_owned().into(), values: Values::new(self.values.into_owned()).ok()? };
        let issued = Issued { chain: self.chain.into_owned(), expires: self.expires };
        let svid = Svid::recalled(snapshot.identity(&workload)?, issued, key, self.renew);
        Some((workload, svid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_that_is_not_wanted_keeps_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let cache = Cache::at(folder.path().join("cache"), &SecretBytes::from_vec(vec![1; 32]));
        let bundle = Bundle::of_authorities(TrustDomain::parse("td").expect("a name"), 1, []);
        let snapshot = Snapshot::new(Vec::new(), Arc::new(Trust::new(bundle.clone(), bundle)));
        let view = View { snapshot: Some(Arc::new(snapshot)), ..View::default() };
        let is_kept = || {
            cache.keep(&view).expect("writes");
            cache.recall().is_some()
        };
        assert!(is_kept());
        cache.forget();
        assert!(cache.recall().is_none() && !is_kept(), "also what it goes on serving");
        cache.is_wanted();
        assert!(is_kept());
    }
}
