//! Assigns SPIFFE ID path prefixes to namespaces (ADR 0035).
//!
//! Removing a prefix stops issuance under it, but the namespace still owns its IDs. The prefix is released only when
//! nothing is left that another namespace could inherit.

use std::collections::BTreeMap;

use ca::RevocationTarget;
use types::path_prefixes::{check_prefix, is_under, overlap};
use types::{Member, Millis, Moment, NamespaceName, PathPrefixes, Principal, Reason, Refusal};

use crate::areas::context::{ApplyContext, refuse};
use crate::limits::{AWS_CREDENTIALS_TTL, PATH_PREFIXES_MAX, SVID_TTL_MAX};
use crate::store::State;

/// The paths that stored rows name, each with the advice for removing one such row.
type References = BTreeMap<String, &'static str>;

impl State {
    fn release_path_prefix(&mut self, name: &NamespaceName, prefix: &str) {
        let Some(mut row) = self.namespace(name).cloned() else { return };
        row.settings.path_prefixes.retain(|existing| existing != prefix);
        row.removed_path_prefixes.remove(prefix);
        self.put_namespace(name.clone(), row);
    }
}

/// Checks a namespace's new `prefixes`, and returns its new `removed_path_prefixes`. The caller
/// must store both. Also releases the unused prefixes of all namespaces.
pub(super) fn change(
    ctx: &mut ApplyContext<'_>,
    name: &NamespaceName,
    prefixes: &[String],
) -> Result<BTreeMap<String, Moment>, Refusal> {
    let row = ctx.state.namespace(name);
    let old = row.map(|row| row.settings.path_prefixes.clone()).unwrap_or_default();
    let mut removed_at = row.map(|row| row.removed_path_prefixes.clone()).unwrap_or_default();
    if old == prefixes {
        return Ok(removed_at);
    }
    check_list(prefixes)?;
    let added: Vec<&String> = prefixes.iter().filter(|prefix| !old.contains(prefix)).collect();
    let removed: Vec<&String> = old.iter().filter(|prefix| !prefixes.contains(prefix)).collect();
    check_no_entries(ctx.state, name, &removed, prefixes)?;

    let owners = ctx.state.path_prefixes().clone();
    let references = references(ctx.state);
    let mut released = Vec::new();
    let mut count = added.len();
    for (prefix, owner) in owners.iter() {
        let Some(obstacle) = release_obstacle(ctx.state, owner, prefix, &references, ctx.now) else {
            released.push((owner, prefix));
            continue;
        };
        if owner != name
            && let Some(new) = added.iter().find(|new| overlap(new, prefix))
        {
            let message = format!("path prefix `{new}` overlaps `{prefix}` of namespace `{owner}`: {obstacle}");
            return refuse(Reason::PreconditionFailed, message);
        }
        count += usize::from(!added.contains(&prefix));
    }
    if !added.is_empty() && count > PATH_PREFIXES_MAX {
        return Err(too_many());
    }

    for (owner, prefix) in released {
        ctx.state.release_path_prefix(owner, prefix);
        removed_at.remove(prefix);
    }
    removed_at.retain(|prefix, _| !prefixes.contains(prefix));
    removed_at.extend(removed.iter().map(|prefix| ((*prefix).clone(), ctx.now)));
    Ok(removed_at)
}

fn check_list(prefixes: &[String]) -> Result<(), Refusal> {
    if prefixes.len() > PATH_PREFIXES_MAX {
        return Err(too_many());
    }
    for (index, prefix) in prefixes.iter().enumerate() {
        check_prefix(prefix)?;
        if let Some(other) = prefixes.iter().take(index).find(|other| overlap(other, prefix)) {
            let message = format!("path prefixes `{other}` and `{prefix}` overlap: keep only one");
            return refuse(Reason::InvalidArgument, message);
        }
    }
    Ok(())
}

/// Checks that no entry depends on a removed prefix.
fn check_no_entries(state: &State, name: &NamespaceName, removed: &[&String], kept: &[String]) -> Result<(), Refusal> {
    if removed.is_empty() {
        return Ok(());
    }
    let removed: PathPrefixes = removed.iter().map(|prefix| ((*prefix).clone(), name.clone())).collect();
    let kept: PathPrefixes = kept.iter().map(|prefix| (prefix.clone(), name.clone())).collect();
    for ((_, entry_name), entry) in state.entry_table().iter().filter(|((namespace, _), _)| namespace == name) {
        let path = entry.spec().path();
        if removed.assignee(path).is_some() && kept.assignee(path).is_none() {
            let message = format!("entry `{entry_name}` has the path `{path}`: delete it before removing its prefix");
            return refuse(Reason::PreconditionFailed, message);
        }
    }
    Ok(())
}

/// Returns what must happen before a prefix can be released, or `None` if it can be released now.
fn release_obstacle(
    state: &State,
    owner: &NamespaceName,
    prefix: &str,
    references: &References,
    now: Moment,
) -> Option<String> {
    let row = state.namespace(owner)?;
    let destroyed = row.lifecycle.destruction().map(|(at, _)| at);
    let remove = format!("`chancery namespace update {owner} --remove-path-prefix {prefix}`");
    let Some(ended) = row.removed_path_prefixes.get(prefix).copied().or(destroyed) else {
        return Some(format!("choose another prefix, or run {remove}"));
    };
    // AWS credentials can outlast their SVID.
    let expired = ended.at_least(Millis(SVID_TTL_MAX.0 + AWS_CREDENTIALS_TTL.0));
    if !expired.has_passed(now) {
        return Some(format!("its SVIDs may be valid until {}, so try again then", expired.time(now).to_rfc3339()));
    }
    // The namespace keeps the IDs that one of its current prefixes covers.
    let is_kept = |path: &str| destroyed.is_none() && row.settings.path_prefixes.iter().any(|own| is_under(path, own));
    let mut candidates = references.range(prefix.to_owned()..).take_while(|(path, _)| path.starts_with(prefix));
    let (path, advice) = candidates.find(|(path, _)| is_under(path, prefix) && !is_kept(path))?;
    Some(format!("`{path}` {advice}"))
}

/// Returns the paths under prefixes that have a role, a group, an access token, a quarantine or a response.
fn references(state: &State) -> References {
    let mut references = References::new();
    let mut add = |id: &str, advice: &'static str| {
        let own = state.trust_domain().and_then(|domain| id.strip_prefix("spiffe://")?.strip_prefix(domain.as_str()));
        if let Some(path) = own.filter(|path| state.path_prefixes().assignee(path).is_some()) {
            references.insert(path.to_owned(), advice);
        }
    };
    for ((_, target), row) in state.revocation_table().iter() {
        if let (RevocationTarget::Workloads(ids), None) = (target, row.max_sequence) {
            add(ids.as_str(), "is quarantined, so release it first");
        }
    }
    let mut add_principal = |principal: &Principal, advice: &'static str| {
        if let Principal::Workload(id) = principal {
            add(&id.to_string(), advice);
        }
    };
    for (binding, _) in state.binding_table().iter() {
        add_principal(&binding.principal, "has a role, so revoke it first");
    }
    for member in state.indexes().memberships.keys() {
        if let Member::Principal(principal) = member {
            add_principal(principal, "is in a group, so remove it first");
        }
    }
    for (_, row) in state.access_token_table().iter() {
        if row.revoked.is_none() && !row.grant.expires.has_passed_for_good(state.now()) {
            add_principal(&row.grant.principal, "has an access token, so revoke it first");
        }
    }
    for (_, row) in state.active_responses() {
        add_principal(&row.subject, "is contained by a response, so undo it first");
    }
    references
}

fn too_many() -> Refusal {
    let message = format!("a cluster can have at most {PATH_PREFIXES_MAX} path prefixes: use fewer, shorter ones");
    Refusal::new(Reason::LimitExceeded, message)
}
