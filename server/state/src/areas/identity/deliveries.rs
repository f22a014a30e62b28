//! Queries on the registration entries that an agent delivers, and on how they changed since a snapshot.

use std::collections::BTreeSet;
use std::ops::Bound;

use ca::{Parent, RevocationTarget, Selector};
use imbl::OrdSet;
use imbl::ordmap::DiffItem;
use types::{
    AgentName, Binding, EntryName, GroupName, Member, Millis, Moment, NamespaceName, PathPrefixes, Principal, Role,
    Scope, TrustDomain,
};

use crate::model::{Federation, FindingId, Namespace, Response, SvidRevocation};
use crate::store::State;
use crate::store::indexes::ParentEntries;
use crate::store::table::{HotTable, Table};

/// A snapshot of the state that determines an agent's entries. It is cheap to keep, because unchanged rows are shared
/// with the current state.
#[derive(Clone)]
pub struct DeliverySnapshot {
    agent: AgentName,
    time: Moment,
    scopes: Vec<Scope>,
    groups: BTreeSet<GroupName>,
    /// The entries whose parent is this agent, and those of every agent.
    entries: [(Parent, ParentEntries); 2],
    namespaces: HotTable<NamespaceName, Namespace>,
    pub(super) revocations: Table<(NamespaceName, RevocationTarget), SvidRevocation>,
    pub(super) federations: Table<TrustDomain, Federation>,
    pub(super) responses: Table<FindingId, Response>,
    pub(super) path_prefixes: PathPrefixes,
}

/// How an agent's entries have changed since a snapshot.
pub enum DeliveryDiff<'a> {
    /// These entries changed. `None` means that the agent no longer delivers the entry.
    Entries(Vec<(&'a NamespaceName, &'a EntryName, Option<&'a ca::Entry>)>),
    /// Any entry may have changed, for example because the agent's namespaces or a namespace's selectors changed.
    Full,
}

impl State {
    /// Whether an agent may deliver a namespace's identities, and so be the parent of its entries.
    #[must_use]
    pub fn may_deliver(&self, agent: &AgentName, namespace: &NamespaceName) -> bool {
        let is_deliverer = |principal: Principal| {
            let mut scopes = [Scope::Cluster, Scope::Namespace(namespace.clone())].into_iter();
            scopes.any(|scope| {
                self.binding_table().contains(&Binding { principal: principal.clone(), role: Role::Deliverer, scope })
            })
        };
        let principal = Principal::Agent(agent.clone());
        is_deliverer(principal.clone())
            || self.groups_of(&principal, &BTreeSet::new()).into_iter().map(Principal::Group).any(is_deliverer)
    }

    /// Whether an agent is a parent of the entry, either by name or as one of the namespace's deliverers.
    #[must_use]
    pub fn is_parent(&self, agent: &AgentName, namespace: &NamespaceName, entry: &ca::Entry) -> bool {
        match entry.parent() {
            Parent::Agent(parent) => parent == agent,
            Parent::AnyAgent => self.may_deliver(agent, namespace),
        }
    }

    /// Returns the selectors that every process on an agent's host has: its attested values and its groups.
    #[must_use]
    pub fn node_selectors(&self, agent: &AgentName) -> BTreeSet<Selector> {
        let values = self.agent(agent).and_then(|row| row.admission.as_ref()).into_iter().flat_map(|row| &row.values);
        let values =
            values.map(|(variable, value)| Selector::Node { variable: variable.clone(), value: value.clone() });
        values.chain(self.agent_groups(agent).iter().map(Selector::for_agent_group)).collect()
    }

    fn agent_groups(&self, agent: &AgentName) -> BTreeSet<GroupName> {
        self.groups_of(&Principal::Agent(agent.clone()), &BTreeSet::new())
    }

    /// Whether any enrolled agent currently delivers the entry.
    #[must_use]
    pub fn is_delivered(&self, namespace: &NamespaceName, entry: &ca::Entry) -> bool {
        if is_destroyed(self.namespace(namespace)) {
            return false;
        }
        let now = self.now();
        let is_enrolled = |agent: &AgentName| {
            self.agent(agent).is_some_and(|row| row.revoked.is_none() && !row.expires.has_passed(now))
        };
        match entry.parent() {
            Parent::Agent(agent) => is_enrolled(agent) && self.may_deliver(agent, namespace),
            Parent::AnyAgent => {
                let mut scopes = [Scope::Cluster, Scope::Namespace(namespace.clone())].into_iter();
                scopes.any(|scope| {
                    let mut holders = self.indexes().deliverers.get(&scope).into_iter().flatten();
                    holders.any(|holder| self.includes_agent(holder, &is_enrolled))
                })
            }
        }
    }

    /// Whether `principal` is an agent that `matches`, or a group with such an agent.
    fn includes_agent(&self, principal: &Principal, matches: &dyn Fn(&AgentName) -> bool) -> bool {
        let is_matching_member = |member: &Member| match member {
            Member::Principal(Principal::Agent(agent)) => matches(agent),
            Member::Attestor(name) => self.indexes().admitted_agents.get(name).into_iter().flatten().any(matches),
            Member::Principal(_) | Member::External { .. } => false,
        };
        match principal {
            Principal::Agent(agent) => matches(agent),
            Principal::Group(name) => self.group(name).is_some_and(|row| row.members.iter().any(is_matching_member)),
            _ => false,
        }
    }

    /// Returns the unexpired entries that an agent delivers: those in its allowed namespaces whose parent is this agent
    /// or every agent. A destroyed namespace has none, because its processes are no longer kept apart from those of
    /// other namespaces.
    pub fn entries_delivered_by(
        &self,
        agent: &AgentName,
    ) -> impl Iterator<Item = (&NamespaceName, &EntryName, &ca::Entry)> {
        let now = self.now();
        let namespace_filter = self.delivery_scopes(agent).into_iter().map(|scope| scope.namespace().cloned());
        let parents = [Parent::Agent(agent.clone()), Parent::AnyAgent];
        let lookups = namespace_filter
            .flat_map(move |namespace_filter| parents.clone().map(|parent| (parent, namespace_filter.clone())));
        let all = lookups.flat_map(|(parent, namespace_filter)| self.entries_with_parent(parent, namespace_filter));
        all.filter(move |(namespace, _, entry)| !entry.has_expired(now) && !is_destroyed(self.namespace(namespace)))
    }

    /// Returns the entries with the given parent, in one namespace or in all.
    pub(crate) fn entries_with_parent(
        &self,
        parent: Parent,
        namespace_filter: Option<NamespaceName>,
    ) -> impl Iterator<Item = (&NamespaceName, &EntryName, &ca::Entry)> {
        let lowest =
            namespace_filter.clone().or_else(|| NamespaceName::parse("a").ok()).zip(EntryName::parse("a").ok());
        let first = lowest.map_or(Bound::Unbounded, Bound::Included);
        let rows = self.indexes().entries_by_parent.get(&parent).map(|rows| rows.range((first, Bound::Unbounded)));
        let rows = rows.into_iter().flatten().map(|((ns, name), entry)| (ns, name, entry.as_ref()));
        rows.take_while(move |(ns, _, _)| namespace_filter.as_ref().is_none_or(|only| only == *ns))
    }

    /// Takes a snapshot of an agent's entries, for [`Self::delivery_diff`].
    #[must_use]
    pub fn delivery_snapshot(&self, agent: &AgentName) -> DeliverySnapshot {
        let with_entries = |parent: Parent| {
            let entries = self.indexes().entries_by_parent.get(&parent).cloned().unwrap_or_default();
            (parent, entries)
        };
        DeliverySnapshot {
            agent: agent.clone(),
            time: self.now(),
            scopes: self.delivery_scopes(agent),
            groups: self.agent_groups(agent),
            entries: [Parent::Agent(agent.clone()), Parent::AnyAgent].map(with_entries),
            namespaces: self.namespace_table().clone(),
            revocations: self.revocation_table().clone(),
            federations: self.federation_table().clone(),
            responses: self.response_table().clone(),
            path_prefixes: self.path_prefixes().clone(),
        }
    }

    /// Returns how an agent's entries have changed since `snapshot`. The cost depends on the changes to those entries,
    /// not on the number of entries or on the changes for other agents.
    #[must_use]
    pub fn delivery_diff<'a>(&'a self, snapshot: &'a DeliverySnapshot) -> DeliveryDiff<'a> {
        let now = self.now();
        let selectors = |row: Option<&'a Namespace>| row.map_or(&[][..], |row| &row.settings.selectors);
        let mut namespaces = self.namespace_table().changes_since(&snapshot.namespaces);
        // When wall time goes back, expired entries can return.
        if now.wall < snapshot.time.wall
            || self.delivery_scopes(&snapshot.agent) != snapshot.scopes
            || self.agent_groups(&snapshot.agent) != snapshot.groups
            || namespaces
                .any(|(_, old, new)| selectors(old) != selectors(new) || is_destroyed(old) != is_destroyed(new))
        {
            return DeliveryDiff::Full;
        }
        let delivers = |namespace: &NamespaceName, entry: &ca::Entry, at: Moment| {
            let is_parent =
                self.is_parent(&snapshot.agent, namespace, entry) && self.may_deliver(&snapshot.agent, namespace);
            is_parent && !entry.has_expired(at) && !is_destroyed(self.namespace(namespace))
        };
        let mut names = BTreeSet::<(&NamespaceName, &EntryName)>::new();
        for (parent, old) in &snapshot.entries {
            let Some(new) = self.indexes().entries_by_parent.get(parent) else {
                names.extend(old.keys().map(|(namespace, name)| (namespace, name)));
                continue;
            };
            for change in old.diff(new) {
                let (namespace, name) = match change {
                    DiffItem::Add(key, _) | DiffItem::Update { new: (key, _), .. } => key,
                    DiffItem::Remove(key, _) => key,
                };
                names.insert((namespace, name));
            }
        }
        for (namespace, name, entry) in self.entries_expired_since(snapshot.time) {
            if snapshot.entries.iter().any(|(parent, _)| parent == entry.parent()) {
                names.insert((namespace, name));
            }
        }
        let changes = names.into_iter().filter_map(|(namespace, name)| {
            let key = (namespace.clone(), name.clone());
            let old = snapshot.entries.iter().find_map(|(_, entries)| entries.get(&key));
            let was_delivered = old.is_some_and(|entry| delivers(namespace, entry.as_ref(), snapshot.time));
            let new = self.entry_table().get(&key).filter(|entry| delivers(namespace, entry, now));
            (was_delivered || new.is_some()).then_some((namespace, name, new))
        });
        DeliveryDiff::Entries(changes.collect())
    }

    /// Returns the entries of a namespace that differ from `older`, with their current value, or `None` if they were
    /// deleted.
    pub fn entry_changes_since<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        older: &'a Self,
    ) -> impl Iterator<Item = (&'a EntryName, Option<&'a ca::Entry>)> {
        let changes = self.entry_table().changes_since(older.entry_table());
        changes
            .filter(move |((row_namespace, _), _, _)| row_namespace == namespace)
            .map(|((_, name), _, new)| (name, new))
    }

    /// Returns the entries that expired after `since`. One may be listed twice.
    pub(super) fn entries_expired_since(
        &self,
        since: Moment,
    ) -> impl Iterator<Item = (&NamespaceName, &EntryName, &ca::Entry)> {
        let now = self.now();
        let by_wall = expiring_in(&self.indexes().entry_expiries, since.wall.after(Millis(1)), now.wall);
        let by_running =
            expiring_in(&self.indexes().entry_running_expiries, since.running.after(Millis(1)), now.running);
        by_wall.chain(by_running).filter_map(|(namespace, name)| Some((namespace, name, self.entry(namespace, name)?)))
    }

    /// Returns the scopes in which an agent may deliver identities. A cluster-wide grant yields only `Scope::Cluster`.
    pub(crate) fn delivery_scopes(&self, agent: &AgentName) -> Vec<Scope> {
        let principal = Principal::Agent(agent.clone());
        let bindings = self.active_bindings(&principal, &self.groups_of(&principal, &BTreeSet::new()), self.now());
        let scopes: BTreeSet<Scope> = bindings.into_iter().map(|binding| binding.scope.clone()).collect();
        if scopes.contains(&Scope::Cluster) { vec![Scope::Cluster] } else { scopes.into_iter().collect() }
    }
}

/// Returns the entries of an expiry index from `first` to `last`, inclusive.
fn expiring_in<T: Ord + Copy>(
    index: &OrdSet<(T, NamespaceName, EntryName)>,
    first: T,
    last: T,
) -> impl Iterator<Item = (&NamespaceName, &EntryName)> {
    let lowest = NamespaceName::parse("a").ok().zip(EntryName::parse("a").ok());
    let start = lowest.map_or(Bound::Unbounded, |(namespace, name)| Bound::Included((first, namespace, name)));
    let rows = index.range((start, Bound::Unbounded)).take_while(move |(at, _, _)| *at <= last);
    rows.map(|(_, namespace, name)| (namespace, name))
}

fn is_destroyed(namespace: Option<&Namespace>) -> bool {
    namespace.is_some_and(|row| row.lifecycle.destruction().is_some())
}
