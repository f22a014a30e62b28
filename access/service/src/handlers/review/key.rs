//! Lists who can use or change one key, and who can obtain that access.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Instant;

use ca::Parent;
use kernel::pipeline::target::Target;
use proto::access::v1 as wire;
use state::{ScimAttribute, State};
use types::action::ActionKind;
use types::{Action, KeyName, Member, NamespaceName, Principal, Refusal, ResourceKind, SpiffeId, UserId};

use super::page::{Page, is_overdue};
use super::reviewer::{BLOCKED, NAMED_MAX, Object, Reviewer, Subject};

/// The actions on a namespace or the cluster with which a principal can give itself access to any key in it, or obtain
/// the credential of another principal.
const GRANTING: [Action; 9] = [
    Action::GrantRole,
    Action::ApplyPolicies,
    Action::UpdateGroup,
    Action::EnrollOperator,
    Action::SetIdentityProvider,
    Action::CreateScimToken,
    Action::SetLoginRole,
    Action::CreateLoginSecret,
    Action::SetExternalAuthorities,
];

/// The workloads of one namespace that have access to the key.
#[derive(Default)]
struct Workloads {
    /// Their SPIFFE IDs. One that ends in `*` stands for all.
    ids: BTreeSet<String>,
    /// For each parent of their entries, one ID that it delivers.
    deliveries: BTreeMap<Parent, String>,
}

/// Adds the access to the key or alias `name` to the page. Returns the notes.
pub(super) fn list(reviewer: &Reviewer<'_>, name: &str, page: &mut Page) -> Result<Vec<String>, Refusal> {
    let state = reviewer.state;
    let (namespace, name) = Target::resolve_key(state, name)?.key()?;
    let row = state.key(&namespace, &name).ok_or_else(|| Refusal::not_found(ResourceKind::Key, &name))?;
    let key = Object::existing(state, &Target::Key(namespace.clone(), name.clone()));
    let is_wanted = |action: &Action| reviewer.action.map_or(action.kind() != ActionKind::Read, |only| only == *action);
    // KMIP's actions reach only a KMIP object, and only for its owner or a caller with whom a policy shares it.
    let direct = |subject: &Subject| {
        let shared = || reviewer.accesses(subject, &key, |action| *action == Action::UseSharedKmipObject);
        let is_shared = || shared().iter().any(|access| access.effect != BLOCKED);
        let has_kmip = row.kmip.as_ref().is_some_and(|object| object.owner == subject.principal || is_shared());
        let applies = |action: &Action| has_kmip || !action.as_str().starts_with("KmipService.");
        reviewer.accesses(subject, &key, |action| is_wanted(action) && applies(action))
    };

    let mut names = candidates(reviewer, &BTreeSet::from([&namespace]));
    names.extend(row.kmip.as_ref().map(|object| object.owner.to_string()));
    // Once the time is up, the remaining workloads are taken to have access, so that no result is missing.
    let started = Instant::now();
    let has_access = |name: &&String| {
        let may_act = |subject: &Subject| direct(subject).iter().any(|row| row.effect != BLOCKED);
        is_overdue(started) || reviewer.subjects(name).iter().any(may_act)
    };
    let workloads = by_owner(reviewer, names.iter().filter(|name| name.starts_with("spiffe://")).filter(has_access));
    names.extend(candidates(reviewer, &workloads.keys().collect()));
    let parents = workloads.values().flat_map(|workloads| workloads.deliveries.keys());
    names.extend(parents.filter(|parent| **parent != Parent::AnyAgent).map(|agent| format!("agents/{agent}")));

    for name in names.range((Bound::Excluded(page.after.clone()), Bound::Unbounded)) {
        let mut rows = Vec::new();
        for subject in reviewer.subjects(name) {
            for row in direct(&subject).into_iter().chain(indirect(reviewer, &subject, &namespace, &workloads)) {
                if !rows.contains(&row) {
                    rows.push(row);
                }
            }
        }
        if !page.add(name, rows) {
            break;
        }
    }
    Ok(notes(reviewer, &namespace, &name, row))
}

/// Returns the names of all that may have access in one of `namespaces`, as far as the caller may learn them.
fn candidates(reviewer: &Reviewer<'_>, namespaces: &BTreeSet<&NamespaceName>) -> BTreeSet<String> {
    let state = reviewer.state;
    let is_cluster_wide = reviewer.confined_to.is_none();
    let bindings = state.unexpired_bindings(reviewer.confined_to.as_ref(), None, usize::MAX, reviewer.now).items;
    let bindings =
        bindings.iter().filter(|binding| binding.scope.namespace().is_none_or(|name| namespaces.contains(name)));
    let mut named: BTreeSet<String> = bindings.map(|binding| binding.principal.to_string()).collect();
    for &namespace in namespaces {
        named.extend(reviewer.authorizer(Some(namespace)).named_principals(is_cluster_wide));
    }
    // A statement can permit principals that it does not name.
    let root = state.trust_domain().map(|domain| domain.id().to_string()).unwrap_or_default();
    let mut names = BTreeSet::from(["operators/*".to_owned(), format!("{root}/*")]);
    if is_cluster_wide {
        names.extend(state.identity_providers().map(|(provider, _)| format!("users/{provider}/*")));
    } else {
        names.insert("users/*".to_owned());
    }
    for name in named {
        if let Some(namespace) = name.strip_prefix("namespaces/") {
            names.insert(format!("{root}/ns/{namespace}/*"));
        } else if let Some(Principal::Group(group)) = Principal::parse(&name).filter(|_| is_cluster_wide) {
            for member in state.group(&group).into_iter().flat_map(|row| &row.members) {
                if names.insert(member.to_string()) {
                    names.extend(provisioned_users(state, member));
                }
            }
        } else {
            names.insert(name);
        }
    }
    names
}

/// Returns the users that SCIM has put in an identity provider's group.
fn provisioned_users(state: &State, member: &Member) -> Vec<String> {
    let Member::External { provider, group } = member else { return Vec::new() };
    let groups = state.scim_ids(provider, ScimAttribute::GroupDisplayName, group);
    let ids = groups.flat_map(|id| state.scim_ids(provider, ScimAttribute::UserGroup, id));
    let users = ids.filter_map(|id| UserId::new(provider.clone(), &state.scim_user(provider, id)?.user_name));
    users.map(|user| state.canonical_principal(Principal::User(user)).to_string()).collect()
}

/// Groups workloads by the namespace whose entries can have their IDs, and finds the agents that deliver them.
fn by_owner<'a>(reviewer: &Reviewer<'_>, ids: impl Iterator<Item = &'a String>) -> BTreeMap<NamespaceName, Workloads> {
    let state = reviewer.state;
    let mut owners = BTreeMap::<NamespaceName, Workloads>::new();
    for text in ids {
        let id = SpiffeId::parse(&text.replace('*', "any")).ok().filter(|id| id.login_role().is_none());
        let Some(id) = id.filter(|id| Some(id.trust_domain()) == state.trust_domain()) else { continue };
        let namespaces = match state.path_prefixes().owner(&id) {
            None if text.ends_with('*') => state.undestroyed_namespaces().map(|(name, _)| name.clone()).collect(),
            owner => Vec::from_iter(owner),
        };
        for owner in namespaces.into_iter().filter(|name| reviewer.confined_to.as_ref().is_none_or(|own| own == name)) {
            owners.entry(owner).or_default().ids.insert(text.clone());
        }
    }
    let started = Instant::now();
    for (owner, Workloads { ids, deliveries }) in &mut owners {
        let ids = &*ids;
        let has_all = ids.iter().any(|id| id.ends_with('*'));
        let mut matches = BTreeMap::new();
        for (_, entry) in state.entries(owner, None, usize::MAX).items {
            let template = &entry.spec().spiffe_id;
            let id = *matches.entry(template).or_insert_with(|| match template.as_str() {
                text if has_all || ids.contains(text) => Some(text),
                text if text.contains('{') && is_overdue(started) => Some(text),
                text if text.contains('{') => ids.iter().map(String::as_str).find(|id| template.matches_id(id)),
                _ => None,
            });
            if let Some(id) = id.filter(|_| !entry.has_expired(reviewer.now)) {
                deliveries.entry(entry.parent().clone()).or_insert_with(|| id.to_owned());
            }
        }
    }
    owners
}

/// Returns how a subject can obtain access: by granting it, or by getting the SVID of a workload that has it.
fn indirect(
    reviewer: &Reviewer<'_>,
    subject: &Subject,
    namespace: &NamespaceName,
    workloads: &BTreeMap<NamespaceName, Workloads>,
) -> Vec<wire::Access> {
    let ask = |objects: &[Object], actions: &[Action], how: &str| {
        let rows =
            objects.iter().flat_map(|object| reviewer.accesses(subject, object, |action| actions.contains(action)));
        let mut rows: Vec<wire::Access> = rows.take(NAMED_MAX).collect();
        for row in &mut rows {
            row.conditions.insert(0, how.to_owned());
            if row.effect != BLOCKED {
                "indirect".clone_into(&mut row.effect);
            }
        }
        rows
    };
    let cluster = reviewer.confined_to.is_none().then_some(Target::Cluster);
    for target in cluster.into_iter().chain([Target::Namespace(namespace.clone())]) {
        let rows = ask(&[Object::existing(reviewer.state, &target)], &GRANTING, "can give itself access");
        if rows.iter().any(|row| row.effect != BLOCKED) {
            return rows;
        }
    }
    let through_svids = workloads.iter().flat_map(|(owner, Workloads { ids, deliveries })| {
        let (id, actions, verb) = match &subject.principal {
            Principal::Agent(name) => {
                let id = deliveries.get(&Parent::Agent(name.clone())).or_else(|| deliveries.get(&Parent::AnyAgent));
                (id, [Action::IssueSvid, Action::IssueJwtSvid], "delivers")
            }
            _ => (ids.first(), [Action::CreateEntry, Action::UpdateEntry], "can register"),
        };
        let entries = || reviewer.collection(subject, owner, "entries");
        id.map(|id| ask(&entries(), &actions, &format!("{verb} {id}"))).unwrap_or_default()
    });
    through_svids.take(NAMED_MAX).collect()
}

fn notes(reviewer: &Reviewer<'_>, namespace: &NamespaceName, name: &KeyName, key: &kms::Key) -> Vec<String> {
    let state = reviewer.state;
    let aliases = state.aliases(namespace, None, usize::MAX).items.into_iter().filter(|(_, alias)| alias.key == *name);
    let mut names: Vec<String> = aliases.take(NAMED_MAX).map(|(alias, _)| format!("the alias {alias}")).collect();
    names.extend(state.vault_path(key).map(|path| format!("{path} in Vault's API")));
    names.extend(state.namespace(namespace).and_then(|row| kms::aws::key_arn(row.id, key)));
    let mut notes = Vec::new();
    if !names.is_empty() {
        notes.push(format!("the same access applies through {}", names.join(", ")));
    }
    if !key.enabled || state.check_usable(namespace).is_err() {
        notes.push("the key cannot be used now: it is disabled, or its namespace is closed or quarantined".to_owned());
    }
    if reviewer.confined_to.is_some() {
        let hidden =
            "admins and other cluster-wide roles, the members of groups, and who controls other namespaces' workloads";
        notes.push(format!("your role covers only this namespace, so these are not listed: {hidden}"));
    } else if state.external_api_bundle().is_some() {
        notes.push("the external authorities can issue the SVID of any workload that is not a login role".to_owned());
    }
    notes
}
