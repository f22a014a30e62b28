//! Keeps apart the namespaces that share an agent (`docs/spec/identities.md` §6).
//!
//! A namespace cannot prove that a process is its own, so an admin decides that with the namespaces' selectors. No
//! command may create a [`Conflict`]. If the state has one anyway, workloads keep their identities. Until an admin
//! resolves the conflict, it blocks the entry changes that could exploit it.

use std::collections::{BTreeMap, BTreeSet};

use ca::{EntrySpec, Parent, Selector};
use types::{AgentName, GroupName, Member, NamespaceName, Principal, Reason, Refusal, Role, Scope};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::SHARED_AGENT_ENTRY_BYTES_MAX;
use crate::model::{AttestorCommand, Command, GroupCommand, JoinKind, JoinTokenCommand, NamespaceCommand, RoleCommand};
use crate::store::State;

/// Maximum number of warnings in the cluster's status.
const WARNINGS_MAX: usize = 16;

/// A way in which a namespace that is not [trusted](is_trusted) can harm the others on an agent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Conflict {
    /// The entries of the first namespace can match the processes of the second.
    Overlap(NamespaceName, NamespaceName),
    /// The namespace's entries for one parent exceed [`SHARED_AGENT_ENTRY_BYTES_MAX`].
    Size(NamespaceName),
}

/// Agents, and attestors, each of which stands for the agents that it will admit.
type Hosts = BTreeSet<Member>;

/// The scopes in which a host has the role `deliverer` itself, and its groups. Most hosts of a fleet have the same.
type Grants = (BTreeSet<Scope>, BTreeSet<GroupName>);

impl State {
    /// Whether an agent may deliver the identities of more than one namespace.
    #[must_use]
    pub fn is_shared_agent(&self, agent: &AgentName) -> bool {
        !matches!(self.delivery_scopes(agent).as_slice(), [] | [Scope::Namespace(_)])
    }

    /// Returns a warning for each namespace that can harm another on a shared agent, with what an admin can do.
    #[must_use]
    pub fn shared_agent_warnings(&self) -> Vec<String> {
        let mut last = None;
        let conflicts = conflicts(self, &all_hosts(self), None);
        let distinct = conflicts.iter().filter(|(conflict, _)| {
            let key = (matches!(conflict, Conflict::Size(_)), conflict.namespace().clone());
            last.replace(key.clone()) != Some(key)
        });
        distinct.take(WARNINGS_MAX).map(|(conflict, host)| conflict.describe(self, host, "can")).collect()
    }
}

/// Runs the handler of `command`, and undoes its changes if they would let one namespace harm another on an agent.
pub(crate) fn guard(
    ctx: &mut ApplyContext<'_>,
    command: &Command,
    handler: impl FnOnce(&mut ApplyContext<'_>) -> HandlerResult,
) -> HandlerResult {
    let is_relevant = matches!(
        command,
        Command::Entry(_)
            | Command::Attestor(_)
            | Command::Group(_)
            | Command::JoinToken(_)
            | Command::Namespace(_)
            | Command::Role(_)
    );
    if !is_relevant {
        return handler(ctx);
    }
    let before = ctx.state.clone();
    let reply = handler(ctx)?;
    let checked = match command {
        Command::Entry(_) => check_entries(&before, ctx.state),
        _ => check_no_new_conflict(&before, ctx.state, &affected_hosts(&before, ctx.state, command)),
    };
    if checked.is_err() {
        *ctx.state = before;
    }
    checked.map(|()| reply)
}

impl Conflict {
    const fn namespace(&self) -> &NamespaceName {
        match self {
            Self::Overlap(namespace, _) | Self::Size(namespace) => namespace,
        }
    }

    /// Describes the conflict for an admin. `verb` is `can`, or `could` for a change that is refused.
    fn describe(&self, state: &State, host: &Member, verb: &str) -> String {
        let namespace = self.namespace();
        let (problem, remedy) = match self {
            Self::Overlap(_, other) => (
                format!("give its identities to the processes of namespace `{other}`"),
                format!(
                    "give each a selector of the same kind that all of its processes have, because any others lose \
                     their identities (`chancery namespace update {namespace} --selector unix:gid:GID` or \
                     `k8s:ns:NAME`)"
                ),
            ),
            Self::Size(_) => (
                format!("use up the memory of other namespaces with more than {} of entries", size_limit()),
                "delete entries".to_owned(),
            ),
        };
        let exemption = if has_own_admin(state, namespace) {
            "grant `entry-admin` and `policy-admin` only cluster-wide, without which it cannot be trusted on shared \
             agents"
                .to_owned()
        } else {
            format!("accept that with `chancery namespace update {namespace} --trusted-on-shared-agents true`")
        };
        format!("namespace `{namespace}` {verb} {problem} on `{host}`: {remedy}, use separate agents, or {exemption}")
    }
}

/// Whether a namespace is exempt from conflicts. The setting means that one team runs all the namespaces, so it does
/// not apply to a namespace with an admin of its own.
fn is_trusted(state: &State, name: &NamespaceName) -> bool {
    state.namespace(name).is_some_and(|row| row.settings.trusted_on_shared_agents) && !has_own_admin(state, name)
}

/// Whether a role in the namespace lets a principal write its entries, or grant itself that.
fn has_own_admin(state: &State, name: &NamespaceName) -> bool {
    let mut bindings = state.indexes().namespace_bindings.get(name).into_iter().flatten();
    bindings.any(|binding| matches!(binding.role, Role::EntryAdmin | Role::PolicyAdmin))
}

fn size_limit() -> String {
    format!("{} MiB", SHARED_AGENT_ENTRY_BYTES_MAX >> 20)
}

/// Returns the hosts whose namespaces, or the settings of whose namespaces, `command` has changed.
fn affected_hosts(before: &State, after: &State, command: &Command) -> Hosts {
    let separation = |state: &State, name: &NamespaceName| {
        state.namespace(name).map(|row| (row.settings.selectors.clone(), is_trusted(state, name)))
    };
    let if_changed = |name: &NamespaceName| {
        if separation(before, name) == separation(after, name) {
            return Hosts::new();
        }
        deliverers_of(after, name).into_iter().chain(attestor_hosts(after)).collect()
    };
    match command {
        Command::JoinToken(JoinTokenCommand::Create { kind: JoinKind::Agent(agent), .. }) => [agent_host(agent)].into(),
        // This covers the agents that it admits, because a name that has other roles or groups is not admitted.
        Command::Attestor(AttestorCommand::Set { name, .. }) => [Member::Attestor(name.clone())].into(),
        Command::Role(RoleCommand::Grant(binding)) if binding.role == Role::Deliverer => {
            hosts_of(after, [&binding.principal])
        }
        Command::Group(GroupCommand::Create { name, .. } | GroupCommand::Update { name, .. }) => {
            hosts_of(after, [&Principal::Group(name.clone())])
        }
        Command::Role(
            RoleCommand::Grant(binding)
            | RoleCommand::GrantUntil(binding, _)
            | RoleCommand::GrantWithBudget { binding, .. },
        ) => binding.scope.namespace().map(if_changed).unwrap_or_default(),
        Command::Namespace(NamespaceCommand::Create { name, .. } | NamespaceCommand::Update { name, .. }) => {
            if_changed(name)
        }
        _ => Hosts::new(),
    }
}

/// A conflict that the cluster already has may spread to more hosts, so that a fleet can replace its agents.
fn check_no_new_conflict(before: &State, after: &State, hosts: &Hosts) -> Result<(), Refusal> {
    let mut added = conflicts(after, hosts, None);
    if !added.is_empty() {
        let known = conflicts(before, &all_hosts(before), None);
        added.retain(|conflict, _| !known.contains_key(conflict));
    }
    match added.first_key_value() {
        Some((conflict, host)) => refuse(Reason::PreconditionFailed, conflict.describe(after, host, "could")),
        None => Ok(()),
    }
}

/// Checks the entries that one command has written. The errors are for a tenant, so they name no other namespace.
fn check_entries(before: &State, after: &State) -> Result<(), Refusal> {
    let mut parents = BTreeMap::<(&NamespaceName, &Parent), bool>::new();
    for ((namespace, _), old, new) in after.entry_table().changes_since(before.entry_table()) {
        let Some(new) = new else { continue };
        let is_redirected = old.is_none_or(|old| !delivers_the_same(old.spec(), new.spec()));
        *parents.entry((namespace, new.parent())).or_default() |= is_redirected;
    }
    for ((namespace, parent), is_redirected) in parents {
        let bytes = entry_bytes(after, parent, namespace);
        let is_too_large = bytes > SHARED_AGENT_ENTRY_BYTES_MAX && bytes > entry_bytes(before, parent, namespace);
        if !is_redirected && !is_too_large {
            continue;
        }
        let hosts = match parent {
            Parent::Agent(agent) => [agent_host(agent)].into(),
            Parent::AnyAgent => deliverers_of(after, namespace),
        };
        for conflict in conflicts(after, &hosts, Some(namespace)).into_keys() {
            match conflict {
                Conflict::Overlap(..) if is_redirected => {
                    let message = format!(
                        "entries of namespace `{namespace}` for `agents/{parent}` can match the processes of another \
                         namespace: ask an admin to follow the warning in `chancery cluster status`"
                    );
                    return refuse(Reason::PreconditionFailed, message);
                }
                Conflict::Size(_) if is_too_large => {
                    let message = format!(
                        "the entries of namespace `{namespace}` for `agents/{parent}` can total at most {}, because \
                         other namespaces share the agent: delete some, or replace them with a template",
                        size_limit()
                    );
                    return refuse(Reason::LimitExceeded, message);
                }
                Conflict::Overlap(..) | Conflict::Size(_) => {}
            }
        }
    }
    Ok(())
}

/// Whether two versions of an entry differ at most in their lifetimes and labels.
fn delivers_the_same(old: &EntrySpec, new: &EntrySpec) -> bool {
    *old == EntrySpec {
        svid_ttl: old.svid_ttl,
        jwt_svid_ttl: old.jwt_svid_ttl,
        expires: old.expires,
        labels: old.labels.clone(),
        ..new.clone()
    }
}

/// Returns the conflicts on `hosts`, each with one host that has it. With `only`, returns those of that namespace.
fn conflicts(state: &State, hosts: &Hosts, only: Option<&NamespaceName>) -> BTreeMap<Conflict, Member> {
    let is_checked = |name: &NamespaceName| {
        only.is_none_or(|only| only == name) && state.namespace(name).is_some() && !is_trusted(state, name)
    };
    let mut found = BTreeMap::new();
    let mut known = BTreeMap::<Grants, BTreeSet<NamespaceName>>::new();
    for host in hosts {
        let mut on_host = Vec::new();
        let mut parents = Vec::new();
        let served = known.entry(grants_of(state, host)).or_insert_with_key(|grants| {
            let served = served_namespaces(state, grants);
            let selectors: Vec<_> = served.iter().map(|name| (name, required_selectors(state, name))).collect();
            for (name, own) in selectors.iter().filter(|(name, _)| is_checked(name)) {
                let reached = selectors.iter().filter(|(other, theirs)| other != name && !is_confined(own, theirs));
                on_host.extend(reached.map(|(other, _)| Conflict::Overlap((*name).clone(), (*other).clone())));
            }
            parents.push(Parent::AnyAgent);
            served
        });
        if let Member::Principal(Principal::Agent(agent)) = host {
            parents.push(Parent::Agent(agent.clone()));
        }
        for (name, bytes) in parents.iter().filter_map(|parent| state.indexes().entry_bytes.get(parent)).flatten() {
            if *bytes > SHARED_AGENT_ENTRY_BYTES_MAX && served.len() > 1 && served.contains(name) && is_checked(name) {
                on_host.push(Conflict::Size(name.clone()));
            }
        }
        for conflict in on_host {
            found.entry(conflict).or_insert_with(|| host.clone());
        }
    }
    found
}

/// Whether the selectors `own` keep a namespace's entries from the processes of a namespace that requires `other`.
/// Each selector comes with its kind. A namespace without selectors has the processes that no other one has.
fn is_confined(own: &[(String, Selector)], other: &[(String, Selector)]) -> bool {
    if other.is_empty() {
        return own.iter().any(|(_, selector)| !matches!(selector, Selector::Node { .. }));
    }
    let mut only_own = own.iter().filter(|item| !other.contains(item));
    only_own.any(|(kind, _)| other.iter().any(|item| item.0 == *kind && !own.contains(item)))
}

fn required_selectors(state: &State, namespace: &NamespaceName) -> Vec<(String, Selector)> {
    let texts = state.namespace(namespace).into_iter().flat_map(|row| &row.settings.selectors);
    // A process can have several images or agent groups, so two that differ keep nothing apart.
    let selectors = texts.filter_map(|text| Selector::parse(text).ok()).filter(|selector| !selector.is_multivalued());
    selectors.map(|selector| (selector.kind(), selector)).collect()
}

fn entry_bytes(state: &State, parent: &Parent, namespace: &NamespaceName) -> u64 {
    state.indexes().entry_bytes.get(parent).and_then(|sizes| sizes.get(namespace)).copied().unwrap_or_default()
}

fn grants_of(state: &State, host: &Member) -> Grants {
    match host {
        Member::Principal(agent) => {
            (deliverer_scopes(state, agent).into_iter().collect(), state.groups_of(agent, &BTreeSet::new()))
        }
        Member::Attestor(name) => {
            let allowed = state.attestor_table().get(name).into_iter().flat_map(|row| &row.attestor.allowed_namespaces);
            let groups = state.indexes().memberships.get(host).into_iter().flatten();
            (allowed.cloned().map(Scope::Namespace).collect(), groups.cloned().collect())
        }
        Member::External { .. } => Grants::default(),
    }
}

fn deliverer_scopes(state: &State, holder: &Principal) -> Vec<Scope> {
    let bindings = state.bindings_of(holder).filter(|binding| binding.role == Role::Deliverer);
    bindings.map(|binding| binding.scope.clone()).collect()
}

fn served_namespaces(state: &State, (own, groups): &Grants) -> BTreeSet<NamespaceName> {
    let mut scopes = own.clone();
    scopes.extend(groups.iter().flat_map(|name| deliverer_scopes(state, &Principal::Group(name.clone()))));
    let mut names: BTreeSet<NamespaceName> = if scopes.contains(&Scope::Cluster) {
        state.namespaces().map(|(name, _)| name.clone()).collect()
    } else {
        scopes.iter().filter_map(|scope| scope.namespace().cloned()).collect()
    };
    names.retain(|name| state.namespace(name).is_some_and(|row| row.lifecycle.destruction().is_none()));
    names
}

fn all_hosts(state: &State) -> Hosts {
    let mut hosts = hosts_of(state, state.indexes().deliverers.values().flatten());
    hosts.extend(attestor_hosts(state));
    hosts
}

fn deliverers_of(state: &State, namespace: &NamespaceName) -> Hosts {
    let scopes = [Scope::Cluster, Scope::Namespace(namespace.clone())];
    hosts_of(state, scopes.iter().filter_map(|scope| state.indexes().deliverers.get(scope)).flatten())
}

/// Returns the agents among `holders`, and the agents and attestors in the groups among them.
fn hosts_of<'a>(state: &State, holders: impl IntoIterator<Item = &'a Principal>) -> Hosts {
    let mut hosts = Hosts::new();
    for holder in holders.into_iter().collect::<BTreeSet<_>>() {
        let members = match holder {
            Principal::Group(name) => state.group(name).map(|row| row.members.clone()).unwrap_or_default(),
            _ => [Member::Principal(holder.clone())].into(),
        };
        for member in members {
            if let Member::Attestor(name) = &member {
                hosts.extend(state.indexes().admitted_agents.get(name).into_iter().flatten().map(agent_host));
            }
            if matches!(member, Member::Principal(Principal::Agent(_)) | Member::Attestor(_)) {
                hosts.insert(member);
            }
        }
    }
    hosts
}

fn attestor_hosts(state: &State) -> impl Iterator<Item = Member> {
    state.attestors().map(|(name, _)| Member::Attestor(name.clone()))
}

fn agent_host(agent: &AgentName) -> Member {
    Member::Principal(Principal::Agent(agent.clone()))
}
