//! The compiled form of the policies in the state. Each set is compiled once per revision, when it is first needed.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use audit::Tenant;
use daemon::keyed_limiter::KeyedLimiter;
use parking_lot::RwLock;
use policy::{Authorizer, Document, PolicySet};
use state::{State, rows};
use types::{NamespaceName, PathPrefixes, Revision, TrustDomain};

use crate::common::fair_semaphore::FairSemaphore;

/// Maximum number of compiled namespaces. Each has its own decision cache, so this bounds their total memory.
const COMPILED_NAMESPACES_MAX: usize = 1_024;
/// After an idle period, a tenant may use its CPU time for this long at once.
const TIME_BURST: Duration = Duration::from_secs(2);

/// The authorizers of the cluster and of the namespaces that have policies.
#[derive(Debug)]
pub struct PolicyCache {
    /// `None` is the key for resources to which only the cluster's policies apply.
    authorizers: RwLock<BTreeMap<Option<NamespaceName>, Arc<LazyAuthorizer>>>,
    /// Gives each namespace one blocking thread, however many of its calls wait for its policies.
    compilations: FairSemaphore<Option<NamespaceName>>,
    /// The CPU time that each tenant has spent on each namespace's policies. `pipeline::policy_time` enforces it.
    pub(crate) time: KeyedLimiter<(NamespaceName, Tenant)>,
}

impl Default for PolicyCache {
    fn default() -> Self {
        let compilations = FairSemaphore::new("calls", None, 1);
        Self { authorizers: RwLock::default(), compilations, time: KeyedLimiter::new(TIME_BURST) }
    }
}

impl PolicyCache {
    /// Returns the authorizer for resources in `namespace`, or outside any namespace. Its policies are at least as new
    /// as those in `state`.
    pub fn authorizer(&self, state: &State, namespace: Option<&NamespaceName>) -> Arc<Authorizer> {
        Arc::clone(self.lookup(state, namespace).get())
    }

    /// Compiles the policies for `namespace` on a blocking thread if they have changed, so that a following call of
    /// [`Self::authorizer`] does not stall other tenants' requests.
    pub async fn compile(&self, state: &State, namespace: Option<&NamespaceName>) {
        if self.lookup(state, namespace).authorizer.get().is_some() {
            return;
        }
        // If the queue is full or the task fails, `authorizer` compiles the policies itself.
        let Ok(turn) = self.compilations.acquire(namespace.cloned()).await else { return };
        let lazy = self.lookup(state, namespace);
        if lazy.authorizer.get().is_none() {
            let _ = tokio::task::spawn_blocking(move || drop((Arc::clone(lazy.get()), turn))).await;
        }
    }

    fn lookup(&self, state: &State, namespace: Option<&NamespaceName>) -> Arc<LazyAuthorizer> {
        let cluster_row = state.policy_set(None);
        let namespace_row = namespace.and_then(|name| state.policy_set(Some(name)));
        let namespace_row = namespace_row.filter(|row| !row.documents.is_empty());
        let key = namespace_row.and(namespace).cloned();
        let is_current = |lazy: &&Arc<LazyAuthorizer>| {
            lazy.path_prefixes.is_clone_of(state.path_prefixes())
                && lazy.cluster.is_current(cluster_row)
                && lazy.namespace.iter().all(|set| set.is_current(namespace_row))
        };
        if let Some(lazy) = self.authorizers.read().get(&key).filter(is_current) {
            return Arc::clone(lazy);
        }
        // The cluster's set is shared by all namespaces.
        let shared_cluster = key.as_ref().map(|_| Arc::clone(&self.lookup(state, None).cluster));
        let mut authorizers = self.authorizers.write();
        if let Some(lazy) = authorizers.get(&key).filter(is_current) {
            return Arc::clone(lazy);
        }
        let unchanged = authorizers.get(&key).and_then(|lazy| lazy.namespace.clone());
        let unchanged = unchanged.filter(|set| set.is_current(namespace_row));
        // A change of the path prefixes needs a new authorizer, but no compilation.
        let compiled_cluster = authorizers.get(&None).map(|lazy| Arc::clone(&lazy.cluster));
        let compiled_cluster = compiled_cluster.filter(|set| set.is_current(cluster_row));
        let lazy = Arc::new(LazyAuthorizer {
            cluster: shared_cluster.or(compiled_cluster).unwrap_or_else(|| LazySet::new(None, cluster_row)),
            namespace: unchanged.or_else(|| key.as_ref().map(|name| LazySet::new(Some(name), namespace_row))),
            trust_domain: state.trust_domain().cloned(),
            path_prefixes: state.path_prefixes().clone(),
            authorizer: OnceLock::new(),
        });
        if authorizers.len() > COMPILED_NAMESPACES_MAX {
            authorizers.pop_last();
        }
        authorizers.insert(key, Arc::clone(&lazy));
        lazy
    }
}

/// Converts stored policies into the input of the `policy` crate.
pub fn documents(set: &rows::PolicySet) -> Vec<Document> {
    let document = |(name, row): (&types::PolicyName, &rows::PolicyDocument)| Document {
        name: name.clone(),
        text: row.text.clone(),
    };
    set.documents.iter().map(document).collect()
}

/// An authorizer that is built on first use, outside the lock of the cache.
#[derive(Debug)]
struct LazyAuthorizer {
    cluster: Arc<LazySet>,
    namespace: Option<Arc<LazySet>>,
    trust_domain: Option<TrustDomain>,
    path_prefixes: PathPrefixes,
    authorizer: OnceLock<Arc<Authorizer>>,
}

impl LazyAuthorizer {
    fn get(&self) -> &Arc<Authorizer> {
        self.authorizer.get_or_init(|| {
            let authorizer = Authorizer::new(self.cluster.get(), self.namespace.as_deref().map(LazySet::get));
            let authorizer = authorizer.with_path_prefixes(self.path_prefixes.clone());
            Arc::new(match &self.trust_domain {
                Some(trust_domain) => authorizer.with_trust_domain(trust_domain.clone()),
                None => authorizer,
            })
        })
    }
}

/// One revision of the policies of the cluster or of a namespace, compiled on first use.
#[derive(Debug)]
struct LazySet {
    namespace: Option<NamespaceName>,
    revision: Revision,
    documents: Vec<Document>,
    compiled: OnceLock<Arc<PolicySet>>,
}

impl LazySet {
    fn new(namespace: Option<&NamespaceName>, row: Option<&rows::PolicySet>) -> Arc<Self> {
        Arc::new(Self {
            namespace: namespace.cloned(),
            revision: row.map_or(Revision::NONE, |row| row.revision),
            documents: row.map(documents).unwrap_or_default(),
            compiled: OnceLock::new(),
        })
    }

    /// A request that holds an older state may use newer policies. If it is a change, its preconditions then fail and
    /// it is authorized again.
    fn is_current(&self, row: Option<&rows::PolicySet>) -> bool {
        row.is_none_or(|row| row.revision <= self.revision)
    }

    fn get(&self) -> Arc<PolicySet> {
        Arc::clone(self.compiled.get_or_init(|| Arc::new(PolicySet::compile(self.namespace.as_ref(), &self.documents))))
    }
}
