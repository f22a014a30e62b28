//! Queries for the data with which agents authorize traffic between services (docs/spec/mesh.md).

use std::collections::BTreeSet;

use ca::Parent;
use ca::mesh::{MeshChange, MeshDocument, MeshGroup, MeshPolicies};
use types::{AgentName, GroupName, IssuerName, Member, NamespaceName, Principal, Signals, UserId};

use crate::model::{Issuer, PolicySet, Response, ScimAttribute};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

/// What one agent has received. The default has nothing. It is cheap to keep, because it shares its rows with the
/// current state.
#[derive(Default, Debug)]
pub struct MeshFeed {
    /// Empty while the agent has no mesh entries.
    state: State,
    /// The namespaces whose policies the agent has. `None` stands for the cluster.
    parents: BTreeSet<Option<NamespaceName>>,
    has_postures: bool,
    /// Without a name, the agent gets only the responses that apply everywhere.
    agent: Option<AgentName>,
    has_new_response: bool,
    /// Whether the agent understands [`MeshChange::Isolated`]. An earlier build would reject the whole update.
    supports_isolated: bool,
}

impl MeshFeed {
    /// Returns the feed of an agent that has received nothing.
    #[must_use]
    pub fn for_agent(agent: AgentName) -> Self {
        Self { agent: Some(agent), ..Self::default() }
    }

    /// Sets whether the agent receives [`MeshChange::Isolated`].
    #[must_use]
    pub fn with_isolated(self, supports_isolated: bool) -> Self {
        Self { supports_isolated, ..self }
    }

    /// Whether the last [`Self::advance`] covered an automated response that is waiting for this agent to enforce it.
    #[must_use]
    pub const fn has_new_response(&self) -> bool {
        self.has_new_response
    }

    /// Returns the changes that bring an agent up to `state`, and assumes that it receives them. `namespaces` are those
    /// of its mesh entries. Without any, it keeps no data. The cost depends on the number of changes.
    pub fn advance(&mut self, state: &State, namespaces: &BTreeSet<NamespaceName>) -> Vec<MeshChange> {
        if namespaces.is_empty() && self.parents.is_empty() {
            return Vec::new();
        }
        let mut next = Self { agent: self.agent.clone(), supports_isolated: self.supports_isolated, ..Self::default() };
        if !namespaces.is_empty() {
            next.state = state.clone();
            // An agent denies the traffic of a namespace whose policies it lacks.
            let released = namespaces.iter().filter(|name| state.quarantine(name).is_none());
            next.parents = released.cloned().map(Some).chain([None]).collect();
        }
        let mut changes = next.policy_changes(self);
        next.has_postures = if changes.is_empty() { self.has_postures } else { next.may_read_posture() };
        let (old, new) = (&self.state, &next.state);
        changes.extend(group_changes(old, new));
        add_credential_changes(old, new, self.agent.as_ref(), &mut changes);
        if let Some(agent) = self.agent.as_ref().filter(|_| self.supports_isolated)
            && new.response_table().sum() != old.response_table().sum()
        {
            let isolated = new.isolated_peers(agent);
            changes.extend((isolated != old.isolated_peers(agent)).then_some(MeshChange::Isolated(isolated)));
        }
        next.has_new_response = new.response_table().changes_since(old.response_table()).any(|(_, _, row)| {
            row.filter(|row| self.supports_isolated || !row.is_limited_to_proxies())
                .is_some_and(|row| row.effective.is_none() && row.concerns_agent(self.agent.as_ref()))
        });
        if self.has_postures || next.has_postures {
            let empty = State::new();
            let old = if self.has_postures { old } else { &empty };
            let new = if next.has_postures { new } else { &empty };
            let postures = new.posture_table().changes_since(old.posture_table());
            changes.extend(postures.map(|(agent, _, row)| MeshChange::Posture(agent.clone(), row.cloned())));
        }
        *self = next;
        changes
    }

    fn policy_changes(&self, old: &Self) -> Vec<MeshChange> {
        let rows = self.state.policy_set_table().changes_since(old.state.policy_set_table());
        let changed: BTreeSet<_> = rows.map(|(scope, _, _)| scope.namespace().cloned()).collect();
        let removed = old.parents.difference(&self.parents).map(|parent| MeshChange::Policies(parent.clone(), None));
        let replaced = self.parents.iter().filter(|parent| changed.contains(*parent) || !old.parents.contains(*parent));
        let policies = |parent: &Option<NamespaceName>| {
            let documents = self.state.policy_set(parent.as_ref()).into_iter().flat_map(|row| &row.documents);
            let documents = documents.map(|(name, row)| {
                (name.clone(), MeshDocument { text: row.text.clone(), forbid_only: row.is_outdated })
            });
            MeshPolicies { revision: self.state.policy_revision(parent.as_ref()), documents: documents.collect() }
        };
        removed.chain(replaced.map(|parent| MeshChange::Policies(parent.clone(), Some(policies(parent))))).collect()
    }

    fn may_read_posture(&self) -> bool {
        self.parents.iter().filter_map(|parent| self.state.policy_set(parent.as_ref())).any(may_read_posture)
    }
}

impl State {
    /// Returns the revision of a namespace's or the cluster's policies as a sequence, or zero if it never had any.
    #[must_use]
    pub fn policy_revision(&self, namespace: Option<&NamespaceName>) -> u64 {
        self.policy_set(namespace).map_or(0, |row| self.sequence_at(row.revision))
    }

    /// Returns a page of the enrolled agents that deliver mesh entries, each with the namespaces of those entries.
    #[must_use]
    pub fn mesh_agents(
        &self,
        after: Option<&AgentName>,
        size: usize,
    ) -> Page<(AgentName, BTreeSet<NamespaceName>), AgentName> {
        let now = self.time();
        let mesh_namespaces = |parent: Parent| {
            let entries = self.entries_with_parent(parent, None);
            let entries = entries.filter(|(_, _, row)| row.spec().mesh.is_some() && !row.has_expired(now));
            entries.map(|(namespace, _, _)| namespace).collect::<BTreeSet<_>>()
        };
        let shared = mesh_namespaces(Parent::AnyAgent);
        let enrolled = self.agent_table().range(range_after(after)).filter(|(_, row)| row.revoked.is_none());
        let agents = enrolled.map(|(agent, _)| {
            let own = mesh_namespaces(Parent::Agent(agent.clone()));
            let namespaces = own.union(&shared).copied();
            let namespaces: BTreeSet<_> = namespaces.filter(|name| self.may_deliver(agent, name)).cloned().collect();
            (agent.clone(), namespaces)
        });
        page(agents.filter(|(_, namespaces)| !namespaces.is_empty()), size, |(agent, _)| agent.clone())
    }

    /// Returns a principal's row of signals, with the effects of its responses.
    fn mesh_signals(&self, principal: &Principal) -> Option<Signals> {
        Some(self.with_responses(principal, self.stored_signals(principal))).filter(|row| *row != Signals::default())
    }

    fn mesh_group(&self, name: &GroupName) -> MeshGroup {
        let mut group = MeshGroup::default();
        for member in self.group_table().get(name).into_iter().flat_map(|row| &row.members) {
            match member {
                Member::Principal(Principal::User(_) | Principal::Workload(_)) => {}
                Member::External { issuer, group: name } => {
                    let users = self.scim_members(issuer, name).into_iter();
                    if self.has_exact_names(issuer) {
                        group.members.extend(users.map(|user| Member::Principal(Principal::User(user))));
                    } else {
                        let lowercase = |user: UserId| UserId::new(issuer.clone(), &user.name().to_ascii_lowercase());
                        group.provisioned.extend(users.filter_map(lowercase));
                    }
                }
                Member::Principal(_) | Member::Attestor(_) => continue,
            }
            group.members.insert(member.clone());
        }
        group
    }

    /// Returns the users for whom [`State::scim_groups_of`] includes `display_name`.
    fn scim_members(&self, issuer: &IssuerName, display_name: &str) -> Vec<UserId> {
        let ids = self.scim_ids(issuer, ScimAttribute::GroupDisplayName, display_name);
        ids.filter(|id| self.scim_group(issuer, id).is_some_and(|row| row.display_name == display_name))
            .flat_map(|id| self.scim_ids(issuer, ScimAttribute::UserGroup, id))
            .filter_map(|id| self.scim_user(issuer, id).filter(|user| user.is_active))
            .filter_map(|user| UserId::new(issuer.clone(), &user.user_name))
            .collect()
    }

    /// Returns the agent keys whose SVIDs [`State::check_svid`] rejects, in the form of [`MeshChange::BannedAgents`].
    fn banned_agent_keys(&self) -> Vec<([u8; 4], u64)> {
        let revoked = &self.indexes().revoked_agents;
        if revoked.is_empty() {
            return Vec::new();
        }
        let keys = self.revoked_spki_table().iter().filter_map(|(spki, holder)| {
            let Principal::Agent(name) = holder else { return None };
            let revision = *revoked.get(name)?;
            let [a, b, c, d, ..] = spki.0;
            Some(([a, b, c, d], self.sequence_at(revision)))
        });
        keys.collect()
    }
}

/// Whether any of the policies may read a posture. Errs toward true, because a policy can also spell the attribute's
/// name with escape sequences.
pub(crate) fn may_read_posture(policies: &PolicySet) -> bool {
    let mut documents = policies.documents.values();
    documents.any(|document| ["posture", r"\u", r"\x"].into_iter().any(|text| document.text.contains(text)))
}

/// Returns the groups whose members differ, directly or through SCIM.
fn group_changes(old: &State, new: &State) -> Vec<MeshChange> {
    let mut scim_groups = BTreeSet::new();
    for ((issuer, id), _, _) in new.scim_group_table().changes_since(old.scim_group_table()) {
        scim_groups.insert((issuer, id));
    }
    for ((issuer, _), before, after) in new.scim_user_table().changes_since(old.scim_user_table()) {
        scim_groups.extend(before.into_iter().chain(after).flat_map(|user| &user.groups).map(|id| (issuer, id)));
    }
    let mut mappings = BTreeSet::new();
    for (issuer, id) in scim_groups {
        for row in old.scim_group(issuer, id).into_iter().chain(new.scim_group(issuer, id)) {
            mappings.insert(Member::External { issuer: issuer.clone(), group: row.display_name.clone() });
        }
    }
    let mut names: BTreeSet<_> = new.group_table().changes_since(old.group_table()).map(|(name, _, _)| name).collect();
    if !mappings.is_empty() {
        let mapped = new.group_table().iter().filter(|(_, row)| !row.members.is_disjoint(&mappings));
        names.extend(mapped.map(|(name, _)| name));
    }
    let mut issuers = new.issuer_table().changes_since(old.issuer_table());
    if issuers.any(|(name, _, _)| old.has_exact_names(name) != new.has_exact_names(name)) {
        names.extend(new.group_table().iter().map(|(name, _)| name));
    }
    let change = |name: &GroupName| {
        let group = new.mesh_group(name);
        (group != old.mesh_group(name)).then(|| MeshChange::Group(name.clone(), group))
    };
    names.into_iter().filter_map(change).collect()
}

/// Adds the changes to what decides whether a peer's SVID or an end user's JWT is accepted.
fn add_credential_changes(old: &State, new: &State, agent: Option<&AgentName>, changes: &mut Vec<MeshChange>) {
    // An agent that does not know this change rejects the update. It could not enforce revocations under a prefix.
    if new.path_prefixes() != old.path_prefixes() {
        changes.push(MeshChange::PathPrefixes(new.path_prefixes().clone()));
    }
    let for_mesh = |row: Option<&Issuer>| {
        row.filter(|row| !row.issuer.mesh_audiences.is_empty()).map(|row| Box::new(row.issuer.clone()))
    };
    for (name, before, after) in new.issuer_table().changes_since(old.issuer_table()) {
        let issuer = for_mesh(after);
        if issuer != for_mesh(before) {
            changes.push(MeshChange::Issuer(name.clone(), issuer));
        }
    }
    let signals = new.signals_table().changes_since(old.signals_table());
    let mut principals: BTreeSet<Principal> = signals.map(|(principal, _, _)| principal.clone()).collect();
    let revocations = new.revocation_table().changes_since(old.revocation_table());
    let mut namespaces: BTreeSet<NamespaceName> = revocations.map(|((namespace, _), _, _)| namespace.clone()).collect();
    // Automated responses are sent as signals and quarantines, which agents of every version understand.
    for (_, before, after) in new.response_table().changes_since(old.response_table()) {
        let Some(Response { subject, .. }) = before.into_iter().chain(after).find(|row| row.concerns_agent(agent))
        else {
            continue;
        };
        if old.mesh_signals(subject) != new.mesh_signals(subject) {
            principals.insert(subject.lowercase());
        }
        let [was_denied, is_denied] = [before, after].map(|row| row.is_some_and(|row| row.denies_traffic_at(agent)));
        if let Principal::Workload(id) = subject
            && was_denied != is_denied
        {
            namespaces.extend(new.path_prefixes().owner(id));
        }
    }
    for principal in principals {
        if matches!(principal, Principal::User(_) | Principal::Workload(_) | Principal::Issuer(_)) {
            let signals = new.mesh_signals(&principal);
            changes.push(MeshChange::Signals(principal, signals));
        }
    }
    for namespace in namespaces {
        let active = new.revocations(&namespace).map(|(target, row)| (target.clone(), row.max_sequence));
        let denied = new.denied_peers(&namespace, agent).into_iter().map(|target| (target, None));
        let items = active.chain(denied).collect();
        changes.push(MeshChange::Revocations(namespace, items));
    }
    for (name, _, _) in new.namespace_table().changes_since(old.namespace_table()) {
        let is_closed = new.check_not_closed(name).is_err();
        if is_closed != old.check_not_closed(name).is_err() {
            changes.push(MeshChange::Closed(name.clone(), is_closed));
        }
    }
    let revoked = &new.indexes().revoked_agents;
    let is_revoked = |holder: &Principal| matches!(holder, Principal::Agent(name) if revoked.contains_key(name));
    let mut keys = new.revoked_spki_table().changes_since(old.revoked_spki_table());
    if *revoked != old.indexes().revoked_agents
        || (!revoked.is_empty() && keys.any(|(_, before, after)| before.into_iter().chain(after).any(is_revoked)))
    {
        let banned = new.banned_agent_keys();
        if banned != old.banned_agent_keys() {
            changes.push(MeshChange::BannedAgents(banned));
        }
    }
}
