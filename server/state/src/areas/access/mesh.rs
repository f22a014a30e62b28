//! Queries for the data with which agents authorize traffic between services (docs/spec/mesh.md).

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock, OnceLock, Weak};

use access::mesh::{MeshChange, MeshGroup, MeshPolicies};
use ca::Parent;
use imbl::OrdMap;
use types::{
    AgentName, GroupName, IdentityProviderName, Member, NamespaceName, Principal, Reason, Refusal, Signals, UserId,
};

use crate::model::{IdentityProvider, PolicySet, Response, ScimAttribute};
use crate::queries::page::{Page, page, range_after};
use crate::store::State;

/// The snapshot of an agent that has no data.
static EMPTY: LazyLock<MeshSnapshot> = LazyLock::new(MeshSnapshot::default);

/// Changes as the items of a JSON array, each followed by a comma.
type Encoded = Result<Arc<[u8]>, Refusal>;

/// A state, with the changes that many agents receive. All feeds of a node share it, so each change is encoded once.
#[derive(Default, Debug)]
pub struct MeshSnapshot {
    state: State,
    common: Arc<CommonData>,
    /// The policies of the cluster (`None`) and of each namespace that has any, and whether they may read a posture.
    policies: OrdMap<Option<NamespaceName>, Arc<OnceLock<(Encoded, bool)>>>,
    /// The agents that an active response names. Their data can differ from `common`.
    listed: Arc<BTreeSet<AgentName>>,
}

/// One version of the data that does not depend on an agent's namespaces. Snapshots share it until that data changes.
#[derive(Default, Debug)]
struct CommonData {
    /// The version before this one, and the changes since.
    previous: Option<(Weak<CommonData>, Encoded)>,
    /// The changes for an agent that has nothing.
    all: OnceLock<Encoded>,
}

/// What one agent has received. The default has nothing.
#[derive(Default, Debug)]
pub struct MeshFeed {
    /// `None` while the agent has no mesh entries.
    snapshot: Option<Arc<MeshSnapshot>>,
    /// The namespaces whose policies the agent has. `None` stands for the cluster.
    parents: BTreeSet<Option<NamespaceName>>,
    has_postures: bool,
    /// Without a name, the agent gets only the responses that apply everywhere.
    agent: Option<AgentName>,
    has_new_response: bool,
}

impl MeshSnapshot {
    /// Returns the snapshot of a later state. The cost depends on the number of changes.
    #[must_use]
    pub fn next(&self, state: &State) -> Self {
        let changes = common_changes(&self.state, state, None);
        // Revocations that had expired are in force again if the time was set back.
        let common = if changes.is_empty() && state.time() >= self.state.time() {
            Arc::clone(&self.common)
        } else {
            let previous = Some((Arc::downgrade(&self.common), encode(&changes)));
            Arc::new(CommonData { previous, all: OnceLock::new() })
        };
        let mut policies = self.policies.clone();
        for (scope, _, row) in state.policy_set_table().changes_since(self.state.policy_set_table()) {
            let parent = scope.namespace().cloned();
            match row {
                Some(_) => policies.insert(parent, Arc::default()),
                None => policies.remove(&parent),
            };
        }
        let mut listed = Arc::clone(&self.listed);
        if state.response_table().changes_since(self.state.response_table()).next().is_some() {
            let active = state.response_table().iter().filter(|(_, row)| row.is_active());
            let agents = active
                .flat_map(|(_, row)| row.agents.iter().flatten().chain(row.proxies.iter().map(|(agent, _)| agent)));
            listed = Arc::new(agents.cloned().collect());
        }
        Self { state: state.clone(), common, policies, listed }
    }

    /// Returns the policies of a namespace or the cluster, and whether they may read a posture.
    fn policies(&self, parent: Option<&NamespaceName>) -> (Encoded, bool) {
        let build = || {
            let set = self.state.policy_set(parent);
            let documents =
                set.into_iter().flat_map(|row| &row.documents).map(|(name, row)| (name.clone(), row.text.clone()));
            let policies =
                MeshPolicies { revision: self.state.policy_revision(parent), documents: documents.collect() };
            (encode(&[MeshChange::Policies(parent.cloned(), Some(policies))]), set.is_some_and(may_read_posture))
        };
        self.policies.get(&parent.cloned()).map_or_else(build, |shared| shared.get_or_init(build).clone())
    }

    /// Returns the changes to the common data since `old`, if there can be any. They are computed for this agent alone
    /// only if a response names it, or if it has missed a version.
    fn common_since(&self, old: &Self, agent: Option<&AgentName>) -> Option<Encoded> {
        let compute = || encode(&common_changes(&old.state, &self.state, agent));
        if agent.is_some_and(|agent| self.listed.contains(agent) || old.listed.contains(agent)) {
            return Some(compute());
        }
        match &self.common.previous {
            _ if Arc::ptr_eq(&self.common, &old.common) => None,
            Some((previous, changes)) if previous.as_ptr() == Arc::as_ptr(&old.common) => Some(changes.clone()),
            _ if Arc::ptr_eq(&old.common, &EMPTY.common) => Some(self.common.all.get_or_init(compute).clone()),
            _ => Some(compute()),
        }
    }
}

impl MeshFeed {
    /// Returns the feed of an agent that has received nothing.
    #[must_use]
    pub fn for_agent(agent: AgentName) -> Self {
        Self { agent: Some(agent), ..Self::default() }
    }

    /// Whether the last [`Self::advance`] covered an automated response that is waiting for this agent to enforce it.
    #[must_use]
    pub const fn has_new_response(&self) -> bool {
        self.has_new_response
    }

    /// Returns the JSON array of the [`MeshChange`]s that bring an agent up to `snapshot`, or no bytes if there are
    /// none, and assumes that it receives them. `namespaces` are those of its mesh entries. Without any, it keeps no
    /// data. The cost depends on the number of changes.
    ///
    /// # Errors
    /// Fails if a change cannot be encoded. The feed is then unchanged.
    pub fn advance(
        &mut self,
        snapshot: &Arc<MeshSnapshot>,
        namespaces: &BTreeSet<NamespaceName>,
    ) -> Result<Vec<u8>, Refusal> {
        let snapshot = Some(snapshot).filter(|_| !namespaces.is_empty());
        let old = self.snapshot.as_deref().unwrap_or(&EMPTY);
        let new = snapshot.map_or(&*EMPTY, Arc::as_ref);
        // An agent denies the traffic of a namespace whose policies it lacks.
        let released = namespaces.iter().filter(|name| new.state.quarantine(name).is_none());
        let parents: BTreeSet<_> = released.cloned().map(Some).chain(snapshot.map(|_| None)).collect();

        let removed = self.parents.difference(&parents);
        let mut parts: Vec<_> = removed.map(|parent| encode(&[MeshChange::Policies(parent.clone(), None)])).collect();
        let rows = new.state.policy_set_table().changes_since(old.state.policy_set_table());
        let changed: BTreeSet<_> = rows.map(|(scope, _, _)| scope.namespace()).collect();
        let replaced = parents.iter().filter(|key| changed.contains(&key.as_ref()) || !self.parents.contains(*key));
        parts.extend(replaced.map(|parent| new.policies(parent.as_ref()).0));
        let has_postures =
            if parts.is_empty() { self.has_postures } else { parents.iter().any(|key| new.policies(key.as_ref()).1) };
        parts.extend(new.common_since(old, self.agent.as_ref()));

        let old = &old.state;
        let new = &new.state;
        let mut own = Vec::new();
        if let Some(agent) = &self.agent
            && new.response_table().sum() != old.response_table().sum()
        {
            let isolated = new.isolated_peers(agent);
            own.extend((isolated != old.isolated_peers(agent)).then_some(MeshChange::Isolated(isolated)));
        }
        let has_new_response = new.response_table().changes_since(old.response_table()).any(|(_, _, row)| {
            row.is_some_and(|row| row.effective.is_none() && row.concerns_agent(self.agent.as_ref()))
        });
        if self.has_postures || has_postures {
            let old = if self.has_postures { old } else { &EMPTY.state };
            let new = if has_postures { new } else { &EMPTY.state };
            let postures = new.posture_table().changes_since(old.posture_table());
            let mut agents: BTreeSet<_> = postures.map(|(agent, _, _)| agent).collect();
            if was_time_set(old, new) {
                let all = new.posture_table().iter().map(|(agent, _)| agent);
                agents.extend(all.filter(|agent| old.posture(agent) != new.posture(agent)));
            }
            own.extend(agents.into_iter().map(|agent| MeshChange::Posture(agent.clone(), new.posture(agent))));
        }
        parts.extend((!own.is_empty()).then(|| encode(&own)));
        let json = join(parts)?;
        self.snapshot = snapshot.cloned();
        self.parents = parents;
        self.has_postures = has_postures;
        self.has_new_response = has_new_response;
        Ok(json)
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
        let now = self.now();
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
                Member::External { provider, group: name } => {
                    let users = self.scim_members(provider, name).into_iter();
                    if self.has_exact_names(provider) {
                        group.members.extend(users.map(|user| Member::Principal(Principal::User(user))));
                    } else {
                        let lowercase = |user: UserId| UserId::new(provider.clone(), &user.name().to_ascii_lowercase());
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
    fn scim_members(&self, provider: &IdentityProviderName, display_name: &str) -> Vec<UserId> {
        let ids = self.scim_ids(provider, ScimAttribute::GroupDisplayName, display_name);
        ids.filter(|id| self.scim_group(provider, id).is_some_and(|row| row.display_name == display_name))
            .flat_map(|id| self.scim_ids(provider, ScimAttribute::UserGroup, id))
            .filter_map(|id| self.scim_user(provider, id).filter(|user| user.is_active))
            .filter_map(|user| UserId::new(provider.clone(), &user.user_name))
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

/// Returns whether wall time was set between two states. That can move the times in signals and postures.
fn was_time_set(old: &State, new: &State) -> bool {
    old.now().after(new.now().running.since(old.now().running)) != new.now()
}

fn encode(changes: &[MeshChange]) -> Encoded {
    let mut json = Vec::new();
    for change in changes {
        serde_json::to_writer(&mut json, change)
            .map_err(|error| Refusal::new(Reason::Internal, format!("cannot encode the mesh update: {error}")))?;
        json.push(b',');
    }
    Ok(json.into())
}

/// Returns one JSON array with the items of all parts, or no bytes if there are none.
fn join(parts: Vec<Encoded>) -> Result<Vec<u8>, Refusal> {
    let mut json = vec![b'['];
    for part in parts {
        json.extend_from_slice(&part?);
    }
    if json.pop() == Some(b',') {
        json.push(b']');
    }
    Ok(json)
}

/// Returns the changes that do not depend on an agent's namespaces.
fn common_changes(old: &State, new: &State, agent: Option<&AgentName>) -> Vec<MeshChange> {
    let mut changes = group_changes(old, new);
    add_credential_changes(old, new, agent, &mut changes);
    changes
}

/// Returns the groups whose members differ, directly or through SCIM.
fn group_changes(old: &State, new: &State) -> Vec<MeshChange> {
    let mut scim_groups = BTreeSet::new();
    for ((provider, id), _, _) in new.scim_group_table().changes_since(old.scim_group_table()) {
        scim_groups.insert((provider, id));
    }
    for ((provider, _), before, after) in new.scim_user_table().changes_since(old.scim_user_table()) {
        scim_groups.extend(before.into_iter().chain(after).flat_map(|user| &user.groups).map(|id| (provider, id)));
    }
    let mut mappings = BTreeSet::new();
    for (provider, id) in scim_groups {
        for row in old.scim_group(provider, id).into_iter().chain(new.scim_group(provider, id)) {
            mappings.insert(Member::External { provider: provider.clone(), group: row.display_name.clone() });
        }
    }
    let mut names: BTreeSet<_> = new.group_table().changes_since(old.group_table()).map(|(name, _, _)| name).collect();
    if !mappings.is_empty() {
        let mapped = new.group_table().iter().filter(|(_, row)| !row.members.is_disjoint(&mappings));
        names.extend(mapped.map(|(name, _)| name));
    }
    let mut providers = new.identity_provider_table().changes_since(old.identity_provider_table());
    if providers.any(|(name, _, _)| old.has_exact_names(name) != new.has_exact_names(name)) {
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
    if new.path_prefixes() != old.path_prefixes() {
        changes.push(MeshChange::PathPrefixes(new.path_prefixes().clone()));
    }
    let for_mesh = |row: Option<&IdentityProvider>| {
        row.filter(|row| !row.config.mesh_audiences.is_empty()).map(|row| Box::new(row.config.clone()))
    };
    for (name, before, after) in new.identity_provider_table().changes_since(old.identity_provider_table()) {
        let provider = for_mesh(after);
        if provider != for_mesh(before) {
            changes.push(MeshChange::IdentityProvider(name.clone(), provider));
        }
    }
    let signals = new.signals_table().changes_since(old.signals_table());
    let mut principals: BTreeSet<Principal> = signals.map(|(principal, _, _)| principal.clone()).collect();
    if was_time_set(old, new) {
        let all = new.signals().map(|(principal, _)| principal);
        principals.extend(all.filter(|principal| old.mesh_signals(principal) != new.mesh_signals(principal)).cloned());
    }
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
        if matches!(principal, Principal::User(_) | Principal::Workload(_) | Principal::IdentityProvider(_)) {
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
