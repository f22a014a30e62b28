//! Compares a manifest with a cluster, and orders the steps that make them equal.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use types::limits::{MIN_WAITING_PERIOD_DEFAULT, WAITING_PERIOD_DEFAULT};
use types::{Action, Millis, Reason, Refusal};

use crate::change::{Change, Edit, Operation};
use crate::codec::{self, Fields};
use crate::documents::{Declared, Manifest};
use crate::error::{Error, escape};
use crate::kind::{Id, Kind, Status};
use crate::kinds::{self, KINDS};
use crate::live::{self, Cluster, Listing};
use crate::step::{self, Step};

/// The steps that make a cluster match a manifest. After some of them, planning again gives exactly the others.
#[derive(Default, Debug)]
pub struct Plan {
    /// The requests to send, in order.
    pub steps: Vec<Step>,
    /// What they change, in the same order.
    pub changes: Vec<Change>,
    /// The number of declared resources that already match.
    pub unchanged: usize,
    /// A sentence for each resource that is not declared, but that pruning does not remove.
    pub kept: Vec<String>,
    /// A sentence for each declared resource that stays disabled or quarantined.
    pub notes: Vec<String>,
}

/// Plans the steps for a manifest. With `prune`, they also delete what its `Scope` documents cover and it does not
/// declare. Only the kinds and namespaces that the manifest mentions are read.
///
/// # Errors
/// Fails if a read fails, or with every resource that cannot be made to match.
pub async fn plan(cluster: &dyn Cluster, manifest: &Manifest, prune: bool) -> Result<Plan, Error> {
    if prune && manifest.scopes.is_empty() {
        let problem = "cannot prune, because the files do not say what they describe completely: add a document with \
                       `kind: Scope` and either `namespace: NAME` or `cluster: true`";
        return Err(Error::invalid([problem.to_owned()]));
    }
    let declared = manifest.resources.values().flat_map(BTreeMap::values);
    let references = declared.flat_map(|declared| declared.fields.values()).flat_map(codec::texts).collect();
    let mut planner = Planner { references, plan: Plan::default(), steps: Vec::new(), problems: Vec::new() };
    planner.problems = user_name_problems(cluster, manifest, &planner.references).await?;
    for (position, kind) in KINDS.iter().enumerate() {
        for (namespace, Group { declared, is_pruned }) in groups(manifest, kind, prune) {
            let is_declared = namespace.is_some_and(|name| manifest.namespace(name).is_some());
            let mut listing = match live::list(cluster, kind, namespace).await {
                Err(refusal) if refusal.reason == Reason::NotFound && is_declared => Listing::default(),
                result => result?,
            };
            let mut defaults = Fields::new();
            if let ("Key", Some(namespace)) = (kind.name, namespace) {
                let period = min_waiting_period(cluster, manifest, namespace).await?.max(WAITING_PERIOD_DEFAULT);
                defaults.insert("waiting_period".into(), codec::duration_value(period));
            }
            let mut edits = planner.compare(kind, declared, &defaults, &mut listing);
            if is_pruned {
                edits.extend(planner.prune(kind, &mut listing));
            }
            planner.add_steps(kind, position, edits, &listing.etag);
        }
    }
    planner.finish()
}

/// When a step runs. Roles are revoked, and policies and groups are changed, before keys are created, so that an
/// interrupted plan does not expose new keys through them. Entries, groups and login roles are deleted only afterward.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Revoke,
    /// Creations and updates, by the kind's position in the table.
    Write(usize),
    /// Deletions, after everything that could refer to the resource. This includes administrative roles, which the
    /// caller may need for the other steps.
    Delete(Reverse<usize>),
    /// New approval rules would apply to the steps after them.
    ApprovalRules,
}

/// The documents of one kind in one namespace.
#[derive(Default)]
struct Group<'a> {
    declared: Vec<(&'a Id, &'a Declared)>,
    is_pruned: bool,
}

struct Planner<'a> {
    /// Every text in the manifest.
    references: BTreeSet<&'a str>,
    plan: Plan,
    steps: Vec<(Phase, Step, Vec<Change>)>,
    problems: Vec<String>,
}

impl Planner<'_> {
    /// Returns the edits for the declared resources, and removes those from `listing`.
    fn compare(
        &mut self,
        kind: &Kind,
        declared: Vec<(&Id, &Declared)>,
        defaults: &Fields,
        listing: &mut Listing,
    ) -> Vec<Edit> {
        let mut edits = Vec::new();
        for (id, Declared { fields, source }) in declared {
            let old = listing.resources.remove(id);
            let name = kind.describe(id);
            match &old {
                Some(old) if old.status == Status::Quarantined => self.note(&name, "quarantined"),
                Some(old) if kind.name == "Key" && !old.message.contains_key("enabled") => self.note(&name, "disabled"),
                _ => {}
            }
            match Edit::set(kind, id.clone(), old, defaults.clone().into_iter().chain(fields.clone()).collect()) {
                Ok(Some(edit)) => edits.push(Edit { source: source.clone(), ..edit }),
                Ok(None) => self.plan.unchanged += 1,
                Err(problem) => self.problems.push(format!("{source}: {name}: {problem}")),
            }
        }
        edits
    }

    fn note(&mut self, name: &str, state: &str) {
        self.plan.notes.push(escape(&format!("{name} remains {state}")));
    }

    /// Returns the edits that delete the resources of `listing`.
    fn prune(&mut self, kind: &Kind, listing: &mut Listing) -> Vec<Edit> {
        let mut edits = Vec::new();
        for (id, old) in std::mem::take(&mut listing.resources) {
            let reason = match old.status {
                Status::BuiltIn | Status::Runtime | Status::Destroyed => continue,
                Status::Kept(reason) => reason,
                _ if kind.delete.is_none() => continue,
                _ if self.is_referenced(kind, &id) => "a document refers to it",
                Status::Managed | Status::Quarantined => {
                    edits.push(Edit::delete(id, old));
                    continue;
                }
            };
            let name = kind.describe(&id);
            self.plan.kept.push(escape(&format!("{name} is not declared, but is kept because {reason}")));
        }
        edits
    }

    /// Returns whether a document names the resource or something in it, which its deletion would remove or break.
    fn is_referenced(&self, kind: &Kind, id: &Id) -> bool {
        let name = kind.full_name(id);
        let has_prefix = |prefix: &str| {
            self.references.range(prefix..).next().is_some_and(|reference| reference.starts_with(prefix))
        };
        (kind.name != "Mount" && self.references.contains(name.as_str()))
            || has_prefix(&format!("{name}/"))
            || (kind.name == "IdentityProvider" && has_prefix(&format!("users/{}/", id.name)))
    }

    fn add_steps(&mut self, kind: &Kind, position: usize, mut edits: Vec<Edit>, etag: &str) {
        if kind.batch.is_some() {
            edits.sort_by_key(|edit| Reverse(edit.operation()));
        }
        let mut rest = edits.as_slice();
        while let Some((batch @ [first, ..], others)) = rest.split_at_checked(step::batch_len(kind, rest)) {
            let role = first.old.as_ref().map_or("", |old| codec::text(&old.fields, "role"));
            let is_administrative = role.ends_with("admin") || role == "deployer";
            let phase = match first.operation() {
                _ if kind.name == "ApprovalRules" => Phase::ApprovalRules,
                Operation::Delete if kind.batch.is_some() => Phase::Write(position),
                Operation::Delete if kind.name == "RoleBinding" && !is_administrative => Phase::Revoke,
                Operation::Delete => Phase::Delete(Reverse(position)),
                _ => Phase::Write(position),
            };
            match Step::new(kind, batch, etag) {
                Ok(step) => self.steps.push((phase, step, batch.iter().map(|edit| edit.to_change(kind, 0)).collect())),
                Err(problem) => self.problems.push(format!("{}: {problem}", kind.describe(&first.id))),
            }
            rest = others;
        }
    }

    fn finish(mut self) -> Result<Plan, Error> {
        if !self.problems.is_empty() {
            return Err(Error::invalid(self.problems));
        }
        self.steps.sort_by(|(left, ..), (right, ..)| left.cmp(right));
        for (index, (_, step, changes)) in self.steps.into_iter().enumerate() {
            self.plan.steps.push(step);
            self.plan.changes.extend(changes.into_iter().map(|change| Change { step: index, ..change }));
        }
        Ok(self.plan)
    }
}

/// Returns what the manifest says about one kind, for each namespace and for the cluster.
fn groups<'a>(manifest: &'a Manifest, kind: &Kind, prune: bool) -> BTreeMap<Option<&'a str>, Group<'a>> {
    let mut groups: BTreeMap<_, Group<'a>> = BTreeMap::new();
    for (id, declared) in manifest.resources.get(kind.name).into_iter().flatten() {
        groups.entry(id.namespace.as_deref()).or_default().declared.push((id, declared));
    }
    for scope in manifest.scopes.iter().filter(|scope| prune && kind.exists_in(scope.namespace.as_deref())) {
        if scope.kinds.is_empty() || scope.kinds.iter().any(|name| name == kind.name) {
            groups.entry(scope.namespace.as_deref()).or_default().is_pruned = true;
        }
    }
    groups
}

/// Returns the shortest waiting period that a namespace will allow, on which the default for its keys depends.
async fn min_waiting_period(cluster: &dyn Cluster, manifest: &Manifest, namespace: &str) -> Result<Millis, Refusal> {
    let request = codec::object(json!({"name": format!("namespaces/{namespace}")}));
    let fields = match manifest.namespace(namespace) {
        Some(declared) => declared.fields.clone(),
        None => match live::read(cluster, Action::GetNamespace, request).await {
            Err(refusal) if live::is_hidden(&refusal) => Fields::new(),
            result => result?,
        },
    };
    Ok(codec::duration(&fields, "min_waiting_period").unwrap_or(MIN_WAITING_PERIOD_DEFAULT))
}

/// Reports the users whose names the cluster would convert to lowercase, so that they would never match.
async fn user_name_problems(
    cluster: &dyn Cluster,
    manifest: &Manifest,
    references: &BTreeSet<&str>,
) -> Result<Vec<String>, Refusal> {
    let has_capital = |text: &str| text.starts_with("users/") && text.contains(|c: char| c.is_ascii_uppercase());
    let users: Vec<&str> = references.iter().copied().filter(|text| has_capital(text)).collect();
    let Some(kind) = kinds::find("IdentityProvider").filter(|_| !users.is_empty()) else { return Ok(Vec::new()) };
    let listing = match live::list(cluster, kind, None).await {
        Err(refusal) if live::is_hidden(&refusal) => Listing::default(),
        result => result?,
    };
    let ignores_case = |user: &&str| {
        let id = Id { namespace: None, name: user.split('/').nth(1).unwrap_or_default().to_owned() };
        let declared = manifest.resources.get(kind.name).and_then(|providers| providers.get(&id));
        let desired = declared.and_then(|declared| kind.desired(declared.fields.clone(), &id, None).ok());
        let fields = desired.as_ref().or(listing.resources.get(&id).map(|provider| &provider.fields));
        fields.and_then(|fields| fields.get("ignore_username_case")?.as_bool()) == Some(true)
    };
    let problem = |user: &str| format!("the identity provider of `{user}` ignores case: write it in lowercase");
    Ok(users.into_iter().filter(ignores_case).map(problem).collect())
}
