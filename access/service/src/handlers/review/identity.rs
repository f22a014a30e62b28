//! Lists what one identity can do. A key, alias or entry is listed only if its access differs from its collection's.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use kernel::pipeline::target::Target;
use policy::Resource;
use proto::access::v1 as wire;
use types::{Action, Member, NamespaceName, Principal, Refusal, SpiffeId};

use super::page::Page;
use super::reviewer::{Object, Reviewer, Subject};

/// Adds the access of the identity `name` in `parent`, or everywhere, to the page. Returns the notes.
pub(super) fn list(
    reviewer: &Reviewer<'_>,
    name: &str,
    parent: Option<&NamespaceName>,
    page: &mut Page,
) -> Result<Vec<String>, Refusal> {
    let (subject, notes) = parse_subject(reviewer, name)?;
    let state = reviewer.state;
    let accesses = |object: &Object| {
        reviewer.accesses(&subject, object, |action: &Action| reviewer.action.is_none_or(|wanted| wanted == *action))
    };
    // A position is a namespace, a space and a resource. The cluster's has neither, and so comes first.
    let after = page.after.clone();
    if parent.is_none() && after.is_empty() && !page.add(" ", accesses(&Object::existing(state, &Target::Cluster))) {
        return Ok(notes);
    }
    let (last_namespace, _) = after.split_once(' ').unwrap_or_default();
    let is_left =
        |name: &&NamespaceName| parent.is_none_or(|parent| parent == *name) && name.as_str() >= last_namespace;
    for namespace in state.undestroyed_namespaces().map(|(name, _)| name).filter(is_left) {
        let authorizer = reviewer.authorizer(Some(namespace));
        let mut objects = Vec::new();
        let mut defaults = Vec::new();
        for collection in ["aliases", "entries", "keys"] {
            let placeholders = reviewer.collection(&subject, namespace, collection);
            let default =
                |any: &Object| (discriminant(&any.resource), reviewer.request(&subject, any).roles, accesses(any));
            defaults.extend(placeholders.first().map(default));
            objects.extend(placeholders);
        }
        objects.extend(resources_of(reviewer, namespace));
        let ordered: BTreeMap<_, _> =
            objects.iter().map(|object| (format!("{namespace} {}", object.name), object)).collect();
        for (position, &object) in ordered.iter().filter(|(position, _)| **position > after) {
            let request = reviewer.request(&subject, object);
            let default = defaults.iter().find(|(kind, ..)| *kind == discriminant(&object.resource));
            let rows = match default.filter(|_| !object.name.ends_with("/*")) {
                Some((_, roles, _)) if *roles == request.roles && !authorizer.candidates(&request).has_policy => {
                    Vec::new()
                }
                Some((_, _, usual)) => Some(accesses(object)).filter(|rows| !is_same(rows, usual)).unwrap_or_default(),
                None => accesses(object),
            };
            if !page.add(position, rows) {
                return Ok(notes);
            }
        }
    }
    Ok(notes)
}

/// Returns the identity, and a note about the groups that only its identity provider knows.
fn parse_subject(reviewer: &Reviewer<'_>, name: &str) -> Result<(Subject, Vec<String>), Refusal> {
    let invalid = || Refusal::invalid(format!("`principal` must be one of {}", Member::FORMS));
    let state = reviewer.state;
    let member = match Member::parse(name).ok_or_else(invalid)? {
        Member::Principal(principal) => Member::Principal(state.canonical_principal(principal)),
        other => other,
    };
    let mut subject = reviewer.subjects(&member.to_string()).pop().ok_or_else(invalid)?;
    let Member::Principal(principal @ Principal::User(user)) = &member else { return Ok((subject, Vec::new())) };
    let known = if reviewer.confined_to.is_none() {
        subject.groups = state.groups_of(principal, &state.claimed_groups(principal));
        "are known only from its current logins"
    } else {
        "are not shown"
    };
    let provider = user.provider();
    let note = format!(
        "the groups that the user's tokens claim {known}: ask about identityProviders/{provider}/groups/GROUP for each"
    );
    Ok((subject, vec![note]))
}

/// Returns a namespace, its aliases, keys and entries, and its services in the mesh.
fn resources_of(reviewer: &Reviewer<'_>, namespace: &NamespaceName) -> Vec<Object> {
    let state = reviewer.state;
    let own = || namespace.clone();
    let entries = state.entries(namespace, None, usize::MAX).items;
    let keys = state.keys(namespace, None, usize::MAX).items.into_iter().filter(|(_, key)| key.destroyed.is_none());
    let aliases = state.aliases(namespace, None, usize::MAX).items.into_iter();
    let targets = std::iter::once(Target::Namespace(own()))
        .chain(aliases.map(|(name, _)| Target::Alias(own(), name.clone())))
        .chain(keys.map(|(name, _)| Target::Key(own(), name.clone())))
        .chain(entries.iter().map(|&(name, _)| Target::Entry(own(), name.clone())));
    let specs = entries.iter().map(|(_, entry)| entry.spec()).filter(|spec| spec.mesh.is_some());
    let services = specs.map(|spec| spec.spiffe_id.as_str()).collect::<BTreeSet<_>>().into_iter().filter_map(|name| {
        let resource = Resource::Service(SpiffeId::parse(&name.replace(['{', '}'], "")).ok()?, Some(own()));
        Some(Object { name: name.to_owned(), resource, is_placeholder: name.contains('{') })
    });
    targets.map(|target| Object::existing(state, &target)).chain(services).collect()
}

/// Returns whether the results for two resources differ only in the resource.
fn is_same(first: &[wire::Access], second: &[wire::Access]) -> bool {
    let without_resource = |access: &wire::Access| wire::Access { resource: String::new(), ..access.clone() };
    first.iter().map(without_resource).eq(second.iter().map(without_resource))
}
