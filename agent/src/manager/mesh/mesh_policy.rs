//! An immutable copy of everything that a decision about traffic depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use access::mesh::{MeshChange, MeshGroup, MeshPolicies};
use access::provider::{ProviderConfig, select_provider, unverified_issuer};
use ca::{Revocation, RevocationSet, Serial};
use imbl::{OrdMap, OrdSet};
use policy::{Authorizer, Document, PolicySet};
use types::{
    AgentName, Authentication, GroupName, IdentityProviderName, Member, NamespaceName, PathPrefixes, PostureReport,
    Principal, Scope, Signals, SpiffeId, TrustDomain, UserId,
};

/// The policies, and the facts that they read. Copies share their contents, so an update costs only what it changes.
#[derive(Clone, Debug)]
pub(crate) struct MeshPolicy {
    trust_domain: TrustDomain,
    path_prefixes: PathPrefixes,
    /// Keyed by namespace, or by `None` for the cluster.
    policies: OrdMap<Option<NamespaceName>, Arc<CompiledPolicies>>,
    authorizers: OrdMap<NamespaceName, Arc<Authorizer>>,
    /// Has no policies, and therefore permits no traffic.
    deny_all: Arc<Authorizer>,
    groups: OrdMap<GroupName, Arc<MeshGroup>>,
    /// The reverse of `groups`.
    memberships: OrdMap<MemberKey, BTreeSet<GroupName>>,
    providers: OrdMap<IdentityProviderName, Arc<ProviderConfig>>,
    signals: OrdMap<Principal, Signals>,
    revocations: OrdMap<NamespaceName, Arc<RevocationSet>>,
    closed_namespaces: OrdSet<NamespaceName>,
    isolated: Arc<BTreeSet<(NamespaceName, SpiffeId)>>,
    banned_agents: Arc<BTreeSet<([u8; 4], u64)>>,
    postures: OrdMap<AgentName, Arc<PostureReport>>,
}

struct CompiledPolicies {
    source: MeshPolicies,
    compiled: Arc<PolicySet>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum MemberKey {
    Listed(Member),
    Provisioned(UserId),
}

impl MeshPolicy {
    /// Creates a policy without data, which denies everything.
    pub(crate) fn new(trust_domain: TrustDomain) -> Self {
        Self {
            trust_domain,
            path_prefixes: PathPrefixes::default(),
            policies: OrdMap::new(),
            authorizers: OrdMap::new(),
            deny_all: Arc::new(Authorizer::new(Arc::new(PolicySet::compile(None, &[])), None)),
            groups: OrdMap::new(),
            memberships: OrdMap::new(),
            providers: OrdMap::new(),
            signals: OrdMap::new(),
            revocations: OrdMap::new(),
            closed_namespaces: OrdSet::new(),
            isolated: Arc::default(),
            banned_agents: Arc::default(),
            postures: OrdMap::new(),
        }
    }

    /// Returns the policy with `changes` applied. Policies that `previous` has compiled are not compiled again.
    /// Compiling can be slow, so do not call this on the async runtime.
    pub(crate) fn updated(mut self, changes: Vec<MeshChange>, previous: Option<&Self>) -> Self {
        for change in changes {
            self.apply(change, previous);
        }
        self
    }

    /// Returns the authorizer for traffic to a namespace's services. It denies everything until the policies of both
    /// the cluster and the namespace have arrived, because either may forbid what the other permits.
    pub(crate) fn authorizer(&self, namespace: &NamespaceName) -> &Authorizer {
        self.authorizers.get(namespace).unwrap_or(&self.deny_all)
    }

    /// Returns the namespace that owns an ID, or `None` for an ID of another trust domain.
    pub(crate) fn owner(&self, id: &SpiffeId) -> Option<NamespaceName> {
        self.path_prefixes.owner(id).filter(|_| *id.trust_domain() == self.trust_domain)
    }

    /// Returns the groups of a workload or user. `external_groups` are the values of a user's groups claim.
    pub(crate) fn groups_of(&self, principal: &Principal, external_groups: &BTreeSet<String>) -> BTreeSet<GroupName> {
        let mut keys = vec![MemberKey::Listed(Member::Principal(principal.clone()))];
        if let Principal::User(user) = principal {
            let external =
                |group: &String| Member::External { provider: user.provider().clone(), group: group.clone() };
            keys.extend(external_groups.iter().map(external).map(MemberKey::Listed));
            let lowercase = UserId::new(user.provider().clone(), &user.name().to_ascii_lowercase());
            keys.extend(lowercase.map(MemberKey::Provisioned));
        }
        keys.iter().filter_map(|key| self.memberships.get(key)).flatten().cloned().collect()
    }

    /// Returns what identity providers and operators have reported about a principal.
    pub(crate) fn signals_of(&self, principal: &Principal, authentication: &Authentication) -> Signals {
        Signals::lookup(principal, authentication, |principal| self.signals.get(principal))
    }

    /// Returns the last posture that an agent reported, however old it is.
    pub(crate) fn posture(&self, agent: &AgentName) -> Option<&PostureReport> {
        self.postures.get(agent).map(Arc::as_ref)
    }

    /// Returns the identity provider with mesh audiences that must verify a token, by its `iss` claim and its signing
    /// key.
    pub(crate) fn provider_of_token(&self, token: &str) -> Option<(&IdentityProviderName, &ProviderConfig)> {
        let url = unverified_issuer(token)?;
        let providers = self.providers.iter().map(|(name, provider)| (name, provider.as_ref()));
        select_provider(providers.filter(|(_, provider)| provider.url == url), token)
    }

    /// Returns why a peer with a valid SVID must be denied: `quarantined`, `revoked` or `namespace_closed`.
    pub(crate) fn peer_rejection(&self, id: &SpiffeId, serial: Option<&Serial>) -> Option<&'static str> {
        if *id.trust_domain() != self.trust_domain {
            return None;
        }
        // A ban also covers an ID that has no owner, as when a restore has lost the namespace of its path prefix.
        let namespace = self.owner(id);
        let revocations = namespace.as_ref().and_then(|namespace| self.revocations.get(namespace));
        let is_from_banned_agent = |serial: &Serial| {
            let agent = serial.agent();
            self.banned_agents.range((agent, serial.sequence())..=(agent, u64::MAX)).next().is_some()
        };
        if revocations.is_some_and(|set| set.is_quarantined(id)) {
            Some("quarantined")
        } else if revocations.is_some_and(|set| set.covers(id, serial)) || serial.is_some_and(is_from_banned_agent) {
            Some("revoked")
        } else {
            namespace.is_some_and(|namespace| self.closed_namespaces.contains(&namespace)).then_some("namespace_closed")
        }
    }

    /// Returns whether a response keeps a peer from the services of `namespace` in particular.
    pub(crate) fn is_isolated(&self, id: &SpiffeId, namespace: &NamespaceName) -> bool {
        !self.isolated.is_empty() && self.isolated.contains(&(namespace.clone(), id.clone()))
    }

    /// Returns the trust domain, and the changes that turn an empty policy into this one.
    pub(super) fn to_changes(&self) -> (TrustDomain, Vec<MeshChange>) {
        let Self {
            trust_domain,
            path_prefixes,
            policies,
            authorizers: _,
            deny_all: _,
            groups,
            memberships: _,
            providers,
            signals,
            revocations,
            closed_namespaces,
            isolated,
            banned_agents,
            postures,
        } = self.clone();
        let mut changes = vec![
            MeshChange::PathPrefixes(path_prefixes),
            MeshChange::Isolated(Arc::unwrap_or_clone(isolated)),
            MeshChange::BannedAgents(banned_agents.iter().copied().collect()),
        ];
        changes.extend(policies.into_iter().map(|(key, set)| MeshChange::Policies(key, Some(set.source.clone()))));
        changes.extend(groups.into_iter().map(|(name, group)| MeshChange::Group(name, Arc::unwrap_or_clone(group))));
        for (name, provider) in providers {
            changes.push(MeshChange::IdentityProvider(name, Some(Box::new(Arc::unwrap_or_clone(provider)))));
        }
        changes.extend(signals.into_iter().map(|(principal, signals)| MeshChange::Signals(principal, Some(signals))));
        for (namespace, set) in revocations {
            let items = set.iter().map(|revocation| (revocation.target.clone(), revocation.max_sequence)).collect();
            changes.push(MeshChange::Revocations(namespace, items));
        }
        changes.extend(closed_namespaces.into_iter().map(|namespace| MeshChange::Closed(namespace, true)));
        for (agent, report) in postures {
            changes.push(MeshChange::Posture(agent, Some(Arc::unwrap_or_clone(report))));
        }
        (trust_domain, changes)
    }

    /// Returns the revision of each set of policies.
    pub(super) fn revisions(&self) -> BTreeMap<Scope, u64> {
        let scope = |namespace: &Option<NamespaceName>| namespace.clone().map_or(Scope::Cluster, Scope::Namespace);
        self.policies.iter().map(|(namespace, set)| (scope(namespace), set.source.revision)).collect()
    }

    fn apply(&mut self, change: MeshChange, previous: Option<&Self>) {
        match change {
            MeshChange::Policies(namespace, source) => self.set_policies(namespace, source, previous),
            MeshChange::Group(name, group) => self.set_group(name, group),
            MeshChange::IdentityProvider(name, provider) => {
                set(&mut self.providers, name, provider.map(|provider| Arc::new(*provider)))
            }
            MeshChange::Signals(principal, signals) => set(&mut self.signals, principal, signals),
            MeshChange::Revocations(namespace, items) => {
                let is_empty = items.is_empty();
                let revocation =
                    |(target, max_sequence)| Revocation { namespace: namespace.clone(), target, max_sequence };
                let revocations: RevocationSet = items.into_iter().map(revocation).collect();
                let revocations = revocations.with_path_prefixes(self.path_prefixes.clone());
                set(&mut self.revocations, namespace, (!is_empty).then(|| Arc::new(revocations)));
            }
            MeshChange::Closed(namespace, true) => drop(self.closed_namespaces.insert(namespace)),
            MeshChange::Closed(namespace, false) => drop(self.closed_namespaces.remove(&namespace)),
            MeshChange::BannedAgents(agents) => self.banned_agents = Arc::new(agents.into_iter().collect()),
            MeshChange::Posture(agent, report) => set(&mut self.postures, agent, report.map(Arc::new)),
            MeshChange::PathPrefixes(prefixes) => self.set_path_prefixes(prefixes),
            MeshChange::Isolated(peers) => self.isolated = Arc::new(peers),
        }
    }

    fn set_path_prefixes(&mut self, prefixes: PathPrefixes) {
        for (namespace, revocations) in self.revocations.clone() {
            let revocations = Arc::unwrap_or_clone(revocations).with_path_prefixes(prefixes.clone());
            self.revocations.insert(namespace, Arc::new(revocations));
        }
        self.path_prefixes = prefixes;
        self.rebuild_authorizers(None);
    }

    fn set_policies(&mut self, key: Option<NamespaceName>, source: Option<MeshPolicies>, previous: Option<&Self>) {
        let compiled = source.map(|source| {
            let known = previous.and_then(|previous| previous.policies.get(&key)).filter(|set| set.source == source);
            known.cloned().unwrap_or_else(|| Arc::new(CompiledPolicies::new(key.as_ref(), source)))
        });
        set(&mut self.policies, key.clone(), compiled);
        self.rebuild_authorizers(key);
    }

    /// Rebuilds the authorizer of one namespace, or of all if `key` is `None`.
    fn rebuild_authorizers(&mut self, key: Option<NamespaceName>) {
        let affected: Vec<NamespaceName> = match key {
            Some(namespace) => vec![namespace],
            None => self.policies.keys().flatten().cloned().collect(),
        };
        for namespace in affected {
            let get = |key: Option<NamespaceName>| self.policies.get(&key).map(|set| Arc::clone(&set.compiled));
            let authorizer = get(None).zip(get(Some(namespace.clone()))).map(|(cluster, own)| {
                let authorizer = Authorizer::new(cluster, Some(own)).with_trust_domain(self.trust_domain.clone());
                Arc::new(authorizer.with_path_prefixes(self.path_prefixes.clone()))
            });
            set(&mut self.authorizers, namespace, authorizer);
        }
    }

    fn set_group(&mut self, name: GroupName, group: MeshGroup) {
        for key in self.groups.remove(&name).iter().flat_map(|old| member_keys(old)) {
            let mut groups = self.memberships.get(&key).cloned().unwrap_or_default();
            groups.remove(&name);
            set(&mut self.memberships, key, (!groups.is_empty()).then_some(groups));
        }
        for key in member_keys(&group) {
            self.memberships.entry(key).or_default().insert(name.clone());
        }
        if group != MeshGroup::default() {
            self.groups.insert(name, Arc::new(group));
        }
    }
}

impl CompiledPolicies {
    fn new(namespace: Option<&NamespaceName>, source: MeshPolicies) -> Self {
        let documents: Vec<Document> =
            (source.documents.iter()).map(|(name, text)| Document { name: name.clone(), text: text.clone() }).collect();
        Self { compiled: Arc::new(PolicySet::compile(namespace, &documents)), source }
    }
}

impl std::fmt::Debug for CompiledPolicies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CompiledPolicies(revision {})", self.source.revision)
    }
}

fn member_keys(group: &MeshGroup) -> impl Iterator<Item = MemberKey> {
    let listed = group.members.iter().cloned().map(MemberKey::Listed);
    listed.chain(group.provisioned.iter().cloned().map(MemberKey::Provisioned))
}

/// Inserts or replaces a value, or removes it if `value` is `None`.
fn set<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}

#[cfg(test)]
impl MeshPolicy {
    /// Creates a policy from Cedar text for the cluster and for one namespace, each in a file named `mesh`, and from
    /// further changes.
    pub(crate) fn for_test(
        trust_domain: &str,
        cluster: &str,
        (namespace, text): (&str, &str),
        mut changes: Vec<MeshChange>,
    ) -> Self {
        let policies = |text: &str| {
            let document = text.to_owned();
            let name = types::PolicyName::parse("mesh").expect("valid name");
            Some(MeshPolicies { revision: 1, documents: [(name, document)].into() })
        };
        let namespace = NamespaceName::parse(namespace).expect("valid name");
        changes.push(MeshChange::Policies(None, policies(cluster)));
        changes.push(MeshChange::Policies(Some(namespace), policies(text)));
        Self::new(TrustDomain::parse(trust_domain).expect("valid name")).updated(changes, None)
    }
}
