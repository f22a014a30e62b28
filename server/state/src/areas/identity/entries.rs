//! Handles registration entries. The `ca` crate confines each entry to the names that its namespace owns (invariant
//! 13).

use std::collections::BTreeSet;

use audit::Detail;
use ca::pki::CertificateName;
use ca::{DnsName, EntrySpec, NamespaceGrant, Parent};
use types::{
    Action, EntryName, Millis, Moment, NamespaceName, Reason, Refusal, ResourceKind, Revision, SpiffeId, Time,
    TrustDomain,
};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{
    AUDIT_TEXT_BYTES_MAX, ENTRY_BATCH_AUDIT_BYTES_MAX, EXPIRED_ENTRY_RETENTION, ID_TEMPLATES_PER_NAMESPACE_MAX,
};
use crate::model::{EntryBatch, EntryBody, EntryCommand, Reply};
use crate::queries::page::{Page, namespace_range, page};
use crate::store::State;
use crate::store::indexes::memory::entry_bytes;

/// Audit detail fields across which the summary of a batch is split. With the three counts and
/// `selector_changes`, they use all the detail fields that an audit record allows.
const CHANGE_FIELDS: [&str; ENTRY_BATCH_AUDIT_BYTES_MAX / AUDIT_TEXT_BYTES_MAX] = [
    "changes",
    "changes_02",
    "changes_03",
    "changes_04",
    "changes_05",
    "changes_06",
    "changes_07",
    "changes_08",
    "changes_09",
    "changes_10",
    "changes_11",
    "changes_12",
    "changes_13",
    "changes_14",
    "changes_15",
    "changes_16",
    "changes_17",
    "changes_18",
    "changes_19",
    "changes_20",
];

/// The trust domain, path prefixes and DNS suffixes that a namespace's entries may use.
struct NamespaceScope<'a> {
    trust_domain: &'a types::TrustDomain,
    path_prefixes: &'a [String],
    suffixes: Vec<DnsName>,
}

impl<'a> NamespaceScope<'a> {
    fn load(state: &'a State, namespace: &NamespaceName) -> Result<Self, Refusal> {
        let row = state.find_namespace(namespace)?;
        state.check_not_closed(namespace)?;
        let trust_domain = &state.require_cluster()?.trust_domain;
        let suffixes = row.settings.dns_suffixes.iter().map(|text| DnsName::parse(text)).collect::<Result<_, _>>()?;
        Ok(Self { trust_domain, path_prefixes: &row.settings.path_prefixes, suffixes })
    }

    fn grant<'b>(&'b self, namespace: &'b NamespaceName) -> NamespaceGrant<'b> {
        NamespaceGrant {
            trust_domain: self.trust_domain,
            namespace,
            path_prefixes: self.path_prefixes,
            dns_suffixes: &self.suffixes,
        }
    }
}

pub(crate) fn describe(command: &EntryCommand) -> Description<'_> {
    match command {
        EntryCommand::Create { namespace, name, .. } => {
            Description::new(Action::CreateEntry, target(namespace, name), Actor::Caller, Impact::GROWS)
        }
        // An update revokes access, because the registration entry's previous identity must no longer be issued.
        EntryCommand::Update { namespace, name, .. } => {
            let target = target(namespace, name);
            Description::new(Action::UpdateEntry, target, Actor::Caller, Impact::REVOKES_AND_GROWS)
        }
        EntryCommand::Delete { namespace, name } => {
            let target = target(namespace, name);
            Description::new(Action::DeleteEntry, target, Actor::Caller, Impact::REVOKES)
        }
        EntryCommand::WriteBatch(batch) => {
            let EntryBatch { namespace, deletes, updates, creates } = batch;
            let target = Target::namespace(namespace)
                .in_namespace(namespace)
                .with_revision(move |state| batch_revision(state, batch));
            let impact = Impact {
                revokes_access: !deletes.is_empty() || !updates.is_empty(),
                grows_state: !updates.is_empty() || !creates.is_empty(),
            };
            Description::new(Action::BatchWriteEntries, target, Actor::Caller, impact)
        }
        // The entry has already expired.
        EntryCommand::Prune { namespace, name } => {
            let target = Target::named(format!("namespaces/{namespace}/entries/{name}")).in_namespace(namespace);
            Description::new(Action::DeleteEntry, target, Actor::AnyNode, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &EntryCommand) -> HandlerResult {
    match command {
        EntryCommand::Create { namespace, name, body } => create(ctx, namespace, name, body),
        EntryCommand::Update { namespace, name, body } => update(ctx, namespace, name, body),
        EntryCommand::Delete { namespace, name } => delete(ctx, namespace, name),
        EntryCommand::WriteBatch(batch) => write_batch(ctx, batch),
        EntryCommand::Prune { namespace, name } => prune(ctx, namespace, name),
    }
}

impl State {
    /// Records the SVID TTL of a registration entry that is being changed or deleted. SVIDs already issued for it stay
    /// valid, so authority rotation must allow for this TTL until they expire. Only the largest TTL and the latest
    /// expiry are stored, which at worst delays a rotation.
    pub(crate) fn record_previous_ttl(&mut self, now: Moment, ttl: Millis) {
        let until = now.at_least(ttl);
        let previous = self.progress().previous_svid_ttl.filter(|(_, until)| !until.has_passed(now));
        let (previous_ttl, previous_until) = previous.unwrap_or((ttl, until));
        self.progress_mut().previous_svid_ttl = Some((previous_ttl.max(ttl), previous_until.max(until)));
    }

    /// Returns the expired entries that are due for removal, oldest first.
    pub fn entries_due(&self, now: Moment) -> impl Iterator<Item = (&NamespaceName, &EntryName)> {
        let expiries = self.indexes().entry_running_expiries.iter();
        let due = expiries.take_while(move |(expires, _, _)| expires.after(EXPIRED_ENTRY_RETENTION) <= now.running);
        due.map(|(_, namespace, name)| (namespace, name))
    }

    /// Returns a registration entry by name.
    #[must_use]
    pub fn entry(&self, namespace: &NamespaceName, name: &EntryName) -> Option<&ca::Entry> {
        self.entry_table().get(&(namespace.clone(), name.clone()))
    }

    /// Whether an entry has the SPIFFE ID `id`, which `namespace` owns, or a template that matches it.
    #[must_use]
    pub fn is_registered(&self, namespace: &NamespaceName, id: &SpiffeId) -> bool {
        self.indexes().entry_paths.contains_key(id.path())
            || self.indexes().entry_templates.get(namespace).is_some_and(|templates| {
                let id = id.to_string();
                templates.keys().any(|template| template.matches_id(&id))
            })
    }

    /// Returns a page of a namespace's registration entries after `after`, ordered by name.
    #[must_use]
    pub fn entries(
        &self,
        namespace: &NamespaceName,
        after: Option<&EntryName>,
        size: usize,
    ) -> Page<(&EntryName, &ca::Entry), EntryName> {
        let rows = self.entry_table().range(namespace_range(namespace, after, EntryName::parse));
        let in_namespace = rows.map(|((ns, name), entry)| (ns, name, entry)).take_while(|(ns, _, _)| *ns == namespace);
        page(in_namespace.map(|(_, name, entry)| (name, entry)), size, |(name, _)| (*name).clone())
    }
}

/// Applies a batch atomically. The changes are applied one by one to a copy of the state, which replaces the state if
/// all succeed.
pub(crate) fn write_batch(ctx: &mut ApplyContext<'_>, batch: &EntryBatch) -> HandlerResult {
    let entry_names = batch.names();
    let mut seen = BTreeSet::new();
    if let Some(duplicate) = entry_names.iter().flatten().find(|name| !seen.insert(**name)) {
        return refuse(Reason::InvalidArgument, format!("{duplicate}: an entry can appear only once in a batch"));
    }
    let summary = batch.summary();
    if summary.len() > ENTRY_BATCH_AUDIT_BYTES_MAX {
        let message = "the batch is too large to list in its audit record: split it into smaller batches";
        return refuse(Reason::LimitExceeded, message);
    }
    let mut copy = ctx.state.clone();
    let ApplyContext { actor, requester, now, revision, .. } = *ctx;
    let effects = Vec::new();
    let detail = Detail::new();
    let mut trial_ctx = ApplyContext { state: &mut copy, actor, requester, now, revision, effects, detail };
    if let Err((name, refusal)) = write_each(&mut trial_ctx, batch) {
        ctx.audit_text("refused", name.as_str());
        return Err(refusal.with_prefix(name));
    }
    ctx.effects.append(&mut trial_ctx.effects);
    let changed_selectors = selector_changes(ctx.state, &copy, batch);
    if !changed_selectors.is_empty() {
        ctx.audit_text("selector_changes", &changed_selectors);
    }
    *ctx.state = copy;
    for (count, names) in ["deleted", "updated", "created"].into_iter().zip(entry_names) {
        ctx.audit_nonzero(count, names.len() as u64);
    }
    ctx.audit_long_text(&CHANGE_FIELDS, &summary);
    Ok(Reply::Done)
}

/// Lists the updated entries whose selectors differ between two states, for example `web: unix:uid:1 -> unix:uid:0`.
fn selector_changes(before: &State, after: &State, batch: &EntryBatch) -> String {
    let list = |spec: &EntrySpec| spec.selectors.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let changes = batch.updates.iter().filter_map(|(name, _)| {
        let old = before.entry(&batch.namespace, name)?.spec();
        let new = after.entry(&batch.namespace, name)?.spec();
        (old.selectors != new.selectors).then(|| format!("{name}: {} -> {}", list(old), list(new)))
    });
    changes.collect::<Vec<_>>().join("; ")
}

/// Applies the changes in order. Stops at the first refusal and returns it with the entry's name.
fn write_each<'a>(ctx: &mut ApplyContext<'_>, batch: &'a EntryBatch) -> Result<(), (&'a EntryName, Refusal)> {
    let EntryBatch { namespace, deletes, updates, creates } = batch;
    for name in deletes {
        delete(ctx, namespace, name).map_err(|refusal| (name, refusal))?;
    }
    for (name, body) in updates {
        update(ctx, namespace, name, body).map_err(|refusal| (name, refusal))?;
    }
    for (name, body) in creates {
        create(ctx, namespace, name, body).map_err(|refusal| (name, refusal))?;
    }
    Ok(())
}

fn create(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &EntryName, body: &EntryBody) -> HandlerResult {
    let scope = NamespaceScope::load(ctx.state, namespace)?;
    if ctx.state.entry(namespace, name).is_some() {
        return refuse(Reason::AlreadyExists, format!("entry `{name}` already exists: choose another name"));
    }
    checks::cluster_limit("entries", ctx.state.entry_table().len(), ctx.state.limits().entries)?;
    checks::quota(ctx.state, namespace, checks::Quota::Entries)?;
    let free = (ctx.state.limits().entries as usize).saturating_sub(ctx.state.entry_table().len());
    let used = usize::try_from(ctx.state.key_and_entry_counts(namespace).1).unwrap_or(usize::MAX);
    checks::fair_share("entries", used, free)?;
    check_parent(ctx, namespace, &body.parent)?;
    ctx.state.check_not_reserved(&body.dns_names)?;
    check_federation(ctx.state, body, None)?;
    check_expiry(ctx.now.wall, body.expires)?;
    let entry = ca::Entry::new(parse(&scope, body)?, scope.grant(namespace), ctx.now, ctx.revision)?;
    check_names_owned(ctx.state, namespace, entry.spec())?;
    check_template_count(ctx.state, namespace, entry.spec())?;
    write(ctx, namespace, name, entry);
    Ok(Reply::Done)
}

fn update(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &EntryName, body: &EntryBody) -> HandlerResult {
    let (old, entry) = {
        let scope = NamespaceScope::load(ctx.state, namespace)?;
        let Some(old) = ctx.state.entry(namespace, name) else {
            return Err(Refusal::not_found(ResourceKind::Entry, name));
        };
        check_parent(ctx, namespace, &body.parent)?;
        ctx.state.check_not_reserved(&body.dns_names)?;
        check_federation(ctx.state, body, Some(old.spec()))?;
        if body.expires != old.spec().expires {
            check_expiry(ctx.now.wall, body.expires)?;
        }
        (old.clone(), old.update(parse(&scope, body)?, scope.grant(namespace), ctx.now, ctx.revision)?)
    };
    if entry_bytes(&entry) > entry_bytes(&old) {
        ctx.state.check_memory(namespace)?;
    }
    check_names_owned(ctx.state, namespace, entry.spec())?;
    check_template_count(ctx.state, namespace, entry.spec())?;
    ctx.state.record_previous_ttl(ctx.now, old.spec().longest_ttl());
    write(ctx, namespace, name, entry);
    Ok(Reply::Done)
}

fn delete(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &EntryName) -> HandlerResult {
    let Some(old) = ctx.state.entry(namespace, name).cloned() else {
        return Err(Refusal::not_found(ResourceKind::Entry, name));
    };
    ctx.state.record_previous_ttl(ctx.now, old.spec().longest_ttl());
    ctx.state.remove_entry(namespace, name);
    ctx.audit_text("spiffe_id", old.spec().spiffe_id.as_str());
    ctx.audit_changes(&values(old.spec()), &Values::new());
    Ok(Reply::Done)
}

/// Removes an expired entry. Expired entries are kept for a while so that they can be inspected and extended.
fn prune(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &EntryName) -> HandlerResult {
    let deadline = ctx.state.entry(namespace, name).and_then(ca::Entry::deadline);
    if deadline.is_some_and(|deadline| deadline.then_at_least(EXPIRED_ENTRY_RETENTION).has_passed(ctx.now)) {
        delete(ctx, namespace, name)
    } else {
        refuse(Reason::NotDue, "the entry is not yet due for removal")
    }
}

/// Checks that the parent agent may deliver for the namespace. Otherwise an entry in one namespace could claim
/// processes on another namespace's machines. Only admins are told whether the agent exists.
fn check_parent(ctx: &ApplyContext<'_>, namespace: &NamespaceName, parent: &Parent) -> Result<(), Refusal> {
    let Parent::Agent(agent) = parent else { return Ok(()) };
    if ctx.state.may_deliver(agent, namespace) {
        return Ok(());
    }
    let problem = format!("agent `{agent}` is not allowed to deliver identities of namespace `{namespace}`");
    let grant = format!("`chancery role grant agents/{agent} deliverer --namespace {namespace}`");
    let message = match (ctx.state.has_admin_role(ctx.actor), ctx.state.agent(agent)) {
        (false, _) => format!("{problem}: check the name, or ask an admin to run {grant}"),
        (true, Some(_)) => format!("{problem}: run {grant}"),
        (true, None) => format!(
            "agent `{agent}` is not enrolled: check the name with `chancery agent list`, or create its join token first \
             with `chancery cluster token create --for agent --agent {agent} --allowed-namespace {namespace}`"
        ),
    };
    refuse(Reason::OutsideNamespace, message)
}

/// Checks that each trust domain newly added to a registration entry has a federation relationship. An entry may keep a
/// trust domain whose relationship was deleted, and gets that bundle again if the relationship is recreated.
fn check_federation(state: &State, body: &EntryBody, old: Option<&EntrySpec>) -> Result<(), Refusal> {
    let is_known = |other: &&TrustDomain| {
        state.federation(other).is_some() || old.is_some_and(|old| old.federates_with.contains(*other))
    };
    match body.federates_with.iter().find(|other| !is_known(other)) {
        None => Ok(()),
        Some(unknown) => {
            let message = format!(
                "the cluster does not federate with `{unknown}`: add it with `chancery ca federation set`, which needs \
                 the admin role"
            );
            refuse(Reason::PreconditionFailed, message)
        }
    }
}

/// Refuses DNS names that are under a longer suffix of another namespace.
fn check_names_owned(state: &State, namespace: &NamespaceName, spec: &EntrySpec) -> Result<(), Refusal> {
    state.check_names_owned(namespace, &spec.sample_dns_names().map(CertificateName::Dns).collect::<Vec<_>>())
}

fn check_template_count(state: &State, namespace: &NamespaceName, spec: &EntrySpec) -> Result<(), Refusal> {
    let templates = state.indexes().entry_templates.get(namespace);
    let others = templates.filter(|templates| spec.path().contains('{') && !templates.contains_key(&spec.spiffe_id));
    if others.is_none_or(|others| others.len() < ID_TEMPLATES_PER_NAMESPACE_MAX) {
        return Ok(());
    }
    let message = format!(
        "a namespace can have at most {ID_TEMPLATES_PER_NAMESPACE_MAX} different SPIFFE IDs with variables: let one \
         entry cover more workloads"
    );
    refuse(Reason::LimitExceeded, message)
}

fn check_expiry(now: Time, expires: Option<Time>) -> Result<(), Refusal> {
    match expires.filter(|expires| *expires <= now) {
        None => Ok(()),
        Some(past) => refuse(Reason::InvalidArgument, format!("the entry's expiry {past} is in the past")),
    }
}

/// Parses an entry body into the form that `ca` validates.
fn parse(scope: &NamespaceScope<'_>, body: &EntryBody) -> Result<EntrySpec, Refusal> {
    let EntryBody {
        path,
        parent,
        selectors,
        svid_ttl,
        dns_names,
        hint,
        expires,
        labels,
        federates_with,
        mesh,
        jwt_svid_ttl,
    } = body;
    let spec = EntrySpec::parse(scope.trust_domain, path, parent.clone(), selectors, dns_names)?;
    let hint = hint.clone();
    let labels = labels.clone();
    let federates_with = federates_with.clone();
    Ok(EntrySpec {
        svid_ttl: *svid_ttl,
        jwt_svid_ttl: *jwt_svid_ttl,
        hint,
        expires: *expires,
        labels,
        federates_with,
        mesh: *mesh,
        ..spec
    })
}

fn write(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &EntryName, entry: ca::Entry) {
    ctx.audit_text("spiffe_id", entry.spec().spiffe_id.as_str());
    let old_values = ctx.state.entry(namespace, name).map(|old| values(old.spec())).unwrap_or_default();
    ctx.audit_changes(&old_values, &values(entry.spec()));
    ctx.state.put_entry(namespace.clone(), name.clone(), entry);
}

fn target<'a>(namespace: &'a NamespaceName, name: &'a EntryName) -> Target<'a> {
    Target::named(format!("namespaces/{namespace}/entries/{name}"))
        .in_namespace(namespace)
        .with_revision(move |state| state.entry(namespace, name).map(ca::Entry::revision))
}

/// Returns the highest revision among the registration entries that a batch names. The result changes when any of them
/// is created or updated. Deleting one may leave the result unchanged, but the handler then fails to find that entry.
fn batch_revision(state: &State, batch: &EntryBatch) -> Option<Revision> {
    let names = batch.names().into_iter().flatten();
    names.filter_map(|name| state.entry(&batch.namespace, name)).map(ca::Entry::revision).max()
}

/// Returns an entry's settings for its audit records.
fn values(spec: &EntrySpec) -> Values {
    let EntrySpec {
        spiffe_id,
        parent,
        selectors,
        svid_ttl,
        dns_names,
        hint,
        expires,
        labels,
        federates_with,
        mesh,
        jwt_svid_ttl,
    } = spec;
    Values::new()
        .text("spiffe_id", spiffe_id.as_str())
        .text("parent", &parent.to_string())
        .list("selectors", selectors)
        .count("svid_ttl_ms", svid_ttl.0)
        .list("jwt_svid_ttl_ms", jwt_svid_ttl.map(|ttl| ttl.0))
        .list("dns_names", dns_names)
        .text("hint", hint)
        .list("expires", expires.map(|expires| expires.to_rfc3339()))
        .labels(labels)
        .list("federates_with", federates_with)
        .list("mesh", mesh)
}
