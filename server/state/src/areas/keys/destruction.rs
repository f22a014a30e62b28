//! Schedules, cancels and executes key destruction (`docs/spec/destroy.md`). A single entry removes the wrapped
//! material from the state and leaves the row as a tombstone. Each node then reports when it has erased its disk up to
//! that entry. The tombstone is removed much later.

use std::collections::BTreeSet;

use kms::{Key, KeyVersion, ScheduledDestruction, VersionState};
use types::{AliasName, KeyId, KeyName, Millis, Moment, NamespaceName, NodeId, Reason, Refusal, Revision};

use super::activity::check_not_in_use;
use super::erasure::{ErasureStatus, begin_receipt};
use super::lifecycle::{at, find_key, find_version, min_periods, set_enabled};
use crate::areas::access::roles;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::{VERSIONS_DESTROYED_MAX, WAITING_PERIOD_DEFAULT};
use crate::model::{Effect, NamespaceLifecycle, Reply};
use crate::store::State;

/// The key or key version to destroy.
struct DestructionTarget<'a> {
    namespace: &'a NamespaceName,
    name: &'a KeyName,
    key: Key,
    /// A single version, or `None` for the key with all its remaining versions.
    version: Option<(u32, KeyVersion)>,
}

impl<'a> DestructionTarget<'a> {
    /// Looks up the target and checks that it may be destroyed.
    fn find(
        ctx: &ApplyContext<'_>,
        namespace: &'a NamespaceName,
        name: &'a KeyName,
        version: Option<u32>,
    ) -> Result<Self, Refusal> {
        let key = find_key(ctx, namespace, name)?;
        let Some(number) = version else {
            if key.is_protected() {
                return Err(kms::destruction::deletion_protected());
            }
            check_versions(ctx, name, &key)?;
            return Ok(Self { namespace, name, key, version: None });
        };
        let row = find_version(ctx, &key, number)?;
        key.check_destruction(number, &row)?;
        Ok(Self { namespace, name, key, version: Some((number, row)) })
    }

    /// Returns the destruction that is already scheduled, if any.
    fn scheduled(&self) -> Option<ScheduledDestruction> {
        self.version.as_ref().map_or(self.key.scheduled_destruction, |(_, row)| row.scheduled_destruction())
    }

    /// Schedules the destruction.
    fn schedule(mut self, ctx: &mut ApplyContext<'_>, scheduled: ScheduledDestruction) {
        let at = at(ctx);
        if let Some((number, mut row)) = self.version {
            row.schedule_destruction(scheduled, at);
            ctx.state.put_version((self.key.id, number), row);
        } else {
            self.key.schedule_destruction(scheduled, at);
        }
        put(ctx, self.namespace, self.name, self.key);
        ctx.audit_text("destroy_due", &scheduled.due.time(ctx.now).to_rfc3339());
    }

    /// Removes the material from the state and starts an erasure receipt.
    fn execute(mut self, ctx: &mut ApplyContext<'_>, urgent: bool) {
        let at = at(ctx);
        let id = self.key.id;
        let whole_key = self.version.is_none();
        let to_destroy: Vec<(u32, KeyVersion)> = match self.version {
            Some(one) => vec![one],
            None => {
                ctx.state.undestroyed_versions(&id, 1..=u32::MAX).map(|(number, row)| (number, row.clone())).collect()
            }
        };
        let versions: Vec<u32> = to_destroy.iter().map(|(number, _)| *number).collect();
        for (number, mut row) in to_destroy {
            row.destroy(at);
            ctx.state.put_version((id, number), row);
        }
        if whole_key {
            self.key.destroy(at);
        }
        put(ctx, self.namespace, self.name, self.key);
        ctx.audit_count("versions", versions.len() as u64);
        if let [only] = versions.as_slice() {
            ctx.audit_count("version", u64::from(*only));
        }
        ctx.effects.push(Effect::KeyDestroyed { key: id, versions: versions.clone() });
        begin_receipt(ctx, id, versions, urgent);
    }
}

/// A scheduled destruction whose waiting period has elapsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DestructionDue<'a> {
    /// A key, or one version of it.
    Key {
        /// Namespace of the key.
        namespace: &'a NamespaceName,
        /// Key name.
        name: &'a KeyName,
        /// The version, or `None` for the whole key.
        version: Option<u32>,
    },
    /// A namespace.
    Namespace(&'a NamespaceName),
}

impl State {
    /// Returns the destructions whose waiting period has elapsed: keys, then versions, then namespaces, each most
    /// overdue first.
    pub fn destructions_due(&self, now: Moment) -> impl Iterator<Item = DestructionDue<'_>> {
        let is_due = move |scheduled: Option<ScheduledDestruction>| scheduled.is_some_and(|it| it.is_due(now));
        let indexes = self.indexes();
        let keys = indexes.key_destructions.iter().take_while(move |(due, _)| *due <= now.running);
        let keys = keys.map(|(_, id)| (id, None));
        let versions = indexes.version_destructions.iter().take_while(move |(due, _, _)| *due <= now.running);
        let versions = versions.map(|(_, id, number)| (id, Some(*number)));
        let keys = keys.chain(versions).filter_map(move |(id, version)| {
            let (namespace, name, key) = self.key_by_id(id)?;
            // Deletion protection or a restore quarantine blocks the destruction, even if it was added after
            // scheduling.
            let is_blocked = key.deletion_protection || self.quarantine(namespace).is_some();
            // Skip a version if the whole key is due too, because destroying the key also destroys its versions.
            let is_key_due = is_due(key.scheduled_destruction);
            let is_target_due = match version {
                Some(number) => !is_key_due && is_due(self.key_version(id, number)?.scheduled_destruction()),
                None => is_key_due,
            };
            (is_target_due && !is_blocked).then_some(DestructionDue::Key { namespace, name, version })
        });
        let namespaces = indexes.namespace_destructions.iter().take_while(move |(due, _)| *due <= now.running);
        let namespaces = namespaces.map(|(_, name)| name).filter(move |name| {
            let lifecycle = self.namespace(name).map(|row| row.lifecycle);
            // A restore quarantine, a legal hold, or deletion protection on any one key blocks the destruction of the
            // whole namespace.
            matches!(lifecycle, Some(NamespaceLifecycle::DestroyScheduled(scheduled)) if scheduled.is_due(now))
                && indexes.key_count(name).protected == 0
                && self.quarantine(name).is_none()
                && !self.has_holds(name)
        });
        keys.chain(namespaces.map(DestructionDue::Namespace))
    }

    /// Returns the keys whose tombstones are due for removal: individually destroyed keys, oldest first, then the keys
    /// of destroyed namespaces.
    pub fn tombstones_due(&self, now: Moment) -> impl Iterator<Item = (&NamespaceName, &KeyName)> {
        let is_removable = move |destroyed: Option<(Moment, Revision)>| {
            destroyed.is_some_and(|destroyed| self.is_tombstone_removable(destroyed, now))
        };
        // Stop at the first tombstone that is not removable. Keys are ordered by destruction time and nodes erase them
        // in that order, so no later tombstone is removable either.
        let keys = self.indexes().destroyed_keys.iter().filter_map(|(_, id)| self.key_by_id(id));
        let keys = keys.take_while(move |(namespace, _, key)| is_removable(self.key_destruction(namespace, key)));
        let namespaces = self.indexes().key_counts.keys();
        let namespaces = namespaces
            .filter(move |name| is_removable(self.namespace(name).and_then(|row| row.lifecycle.destruction())));
        keys.map(|(namespace, name, _)| (namespace, name)).chain(namespaces.flat_map(|name| self.keys_in(name)))
    }
}

/// Checks that all remaining versions of a key can be destroyed in a single entry.
fn check_versions(ctx: &ApplyContext<'_>, name: &KeyName, key: &Key) -> Result<(), Refusal> {
    // Already checked when the destruction was scheduled, and no version can be added since.
    if key.scheduled_destruction.is_some() {
        return Ok(());
    }
    let remaining = || ctx.state.undestroyed_versions(&key.id, 1..=u32::MAX);
    for (number, row) in remaining().take(VERSIONS_DESTROYED_MAX) {
        key.check_destruction(number, row)?;
    }
    if remaining().nth(VERSIONS_DESTROYED_MAX).is_some() {
        let message = format!(
            "`{name}` has more than {VERSIONS_DESTROYED_MAX} versions, too many to destroy at once: destroy some with --version first"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    Ok(())
}

/// Schedules the destruction, or executes it immediately if the key has no waiting period and its namespace sets no
/// minimum.
pub(crate) fn destroy(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    version: Option<u32>,
    urgent: bool,
    force: bool,
) -> HandlerResult {
    let versions = version.map_or(1..=u32::MAX, |only| only..=only);
    let target = match DestructionTarget::find(ctx, namespace, name, version) {
        // If the version is still in use, report that first, so that the caller does not have to disable the version to
        // find out.
        Err(refusal) if refusal.reason == Reason::PreconditionFailed => {
            let key = find_key(ctx, namespace, name)?;
            check_not_in_use(ctx, name, &key, versions, force)
                .map_err(|in_use| Refusal::new(in_use.reason, format!("{}, after disabling it", in_use.message)))?;
            return Err(refusal);
        }
        target => target?,
    };
    if target.version.is_none() && target.key.destroyed.is_some() {
        return target.key.check_usable().map(|()| Reply::Done);
    }
    ctx.audit_count("urgent", u64::from(urgent));
    if let Some(scheduled) = target.scheduled() {
        // A repeated request keeps the due time, but can make the destruction urgent.
        if urgent && !scheduled.urgent {
            target.schedule(ctx, ScheduledDestruction { urgent, ..scheduled });
        } else {
            ctx.audit_text("destroy_due", &scheduled.due.time(ctx.now).to_rfc3339());
        }
        return Ok(Reply::Done);
    }
    check_not_in_use(ctx, name, &target.key, versions, force)?;
    let scheduled = target.key.destruction_schedule(min_periods(ctx, namespace)?.waiting_period, urgent, ctx.now);
    if scheduled.is_due(ctx.now) {
        target.execute(ctx, urgent)
    } else {
        target.schedule(ctx, scheduled)
    }
    Ok(Reply::Done)
}

/// Like [`destroy`] with `force`, for a whole key that may still be enabled.
pub(crate) fn disable_and_destroy(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
) -> HandlerResult {
    let key = find_key(ctx, namespace, name)?;
    if key.is_protected() {
        return Err(kms::destruction::deletion_protected());
    }
    check_versions(ctx, name, &Key { enabled: false, ..key.clone() })?;
    if key.destroyed.is_none() {
        set_enabled(ctx, namespace, name, None, false)?;
    }
    destroy(ctx, namespace, name, None, false, true)
}

/// Executes a scheduled destruction that the leader found due, or removes an old tombstone. Deletion protection or a
/// restore quarantine blocks the destruction.
pub(crate) fn execute_due(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    version: Option<u32>,
) -> HandlerResult {
    let key = ctx.state.key(namespace, name).filter(|_| version.is_none());
    if let Some((id, destroyed)) = key.and_then(|key| Some((key.id, ctx.state.key_destruction(namespace, key)?))) {
        if !ctx.state.is_tombstone_removable(destroyed, ctx.now) {
            return refuse(Reason::NotDue, "the key is destroyed and its tombstone is not yet due for removal");
        }
        return remove_tombstone(ctx, namespace, name, id);
    }
    ctx.state.check_not_quarantined(namespace)?;
    let target = DestructionTarget::find(ctx, namespace, name, version)?;
    match target.scheduled().filter(|scheduled| scheduled.is_due(ctx.now)) {
        Some(scheduled) => target.execute(ctx, scheduled.urgent),
        None => return refuse(Reason::NotDue, "the destruction is not due"),
    }
    ctx.audit_text("cause", "SCHEDULE");
    Ok(Reply::Done)
}

/// Removes a destroyed key's tombstone and frees its name. A key can have a million versions, so each entry removes one
/// batch, and the last batch also removes the key.
fn remove_tombstone(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &KeyName, id: KeyId) -> HandlerResult {
    let versions = ctx.state.all_versions(&id).map(|(number, _)| number);
    let versions: Vec<u32> = versions.take(VERSIONS_DESTROYED_MAX).collect();
    let receipts = ctx.state.receipts_of(&id, VERSIONS_DESTROYED_MAX);
    let nodes = receipts.iter().flat_map(|receipt| &receipt.nodes);
    let unerased_nodes: BTreeSet<NodeId> =
        nodes.filter(|(_, erasure)| *erasure == ErasureStatus::Removed).map(|(node, _)| *node).collect();
    let receipts: Vec<Revision> = receipts.iter().map(|receipt| receipt.revision).collect();
    let is_last = versions.len().max(receipts.len()) < VERSIONS_DESTROYED_MAX;
    ctx.audit_count("versions_removed", versions.len() as u64);
    if !unerased_nodes.is_empty() {
        // The receipts are about to be removed, so record which nodes' disks may still hold the material.
        let unerased_nodes: Vec<String> = unerased_nodes.into_iter().map(|node| format!("nodes/{}", node.0)).collect();
        ctx.audit_text("not_erased_by", &unerased_nodes.join(" "));
    }
    versions.into_iter().for_each(|number| ctx.state.remove_version((id, number)));
    receipts.into_iter().for_each(|revision| ctx.state.remove_destruction(revision));
    if is_last {
        // Otherwise the aliases would point to the next key created with this name.
        let aliases = ctx.state.aliases(namespace, None, usize::MAX).items.into_iter();
        let aliases: Vec<AliasName> =
            aliases.filter(|(_, alias)| alias.key == *name).map(|(alias, _)| alias.clone()).collect();
        ctx.audit_count("aliases_removed", aliases.len() as u64);
        aliases.iter().for_each(|alias| ctx.state.remove_alias(namespace, alias));
        roles::remove_key(ctx, namespace, name);
        ctx.state.remove_key(namespace, name, at(ctx));
    }
    Ok(Reply::Done)
}

/// Cancels a scheduled destruction. The key or version stays disabled.
pub(crate) fn restore(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    version: Option<u32>,
) -> HandlerResult {
    let mut key = find_key(ctx, namespace, name)?;
    let at = at(ctx);
    ctx.state.check_not_closed(namespace)?;
    match version {
        None => {
            key.restore(at)?;
            // Another key may have taken the name in the meantime.
            if let Some(vault) = &mut key.vault
                && let Some(lost) = vault.name.take_if(|name| ctx.state.key_by_vault_name(name).is_some())
            {
                ctx.audit_text_change("vault_name", &lost.path, "");
            }
            if let Some(object) = &mut key.kmip {
                let lost = ctx.state.taken_kmip_names(namespace, object);
                object.remove(&lost);
                let lost: Vec<String> = lost.iter().filter_map(kms::kmip::Attribute::name_value).collect();
                ctx.audit_text_change("names", &lost.join(", "), "");
            }
        }
        Some(number) => {
            let mut row = find_version(ctx, &key, number)?;
            row.restore(number, at)?;
            ctx.state.put_version((key.id, number), row);
            key.revision = at.revision;
        }
    }
    put(ctx, namespace, name, key);
    Ok(Reply::Done)
}

/// Restarts the waiting period of every key, version and namespace that is waiting for destruction, with the length that
/// it would get today. Returns their number.
pub(crate) fn restart_waiting_periods(state: &mut State, now: Moment) -> u64 {
    let indexes = state.indexes();
    let keys = indexes.key_destructions.clone();
    let versions = indexes.version_destructions.clone();
    let namespaces = indexes.namespace_destructions.clone();
    let waiting_period = |state: &State, namespace: &NamespaceName, key: &Key| {
        state.namespace(namespace).map_or(Millis::ZERO, |row| row.settings.min_waiting_period).max(key.waiting_period)
    };
    for (_, id) in &keys {
        let Some((namespace, name, key)) = state.key_by_id(id) else { continue };
        let period = waiting_period(state, namespace, key);
        let mut key = key.clone();
        if let Some(scheduled) = &mut key.scheduled_destruction {
            scheduled.restart(period, now);
        }
        state.put_key(namespace.clone(), name.clone(), key);
    }
    for (_, id, number) in &versions {
        let Some(((namespace, _, key), row)) = state.key_by_id(id).zip(state.key_version(id, *number)) else {
            continue;
        };
        let mut row = row.clone();
        if let VersionState::DestroyScheduled(scheduled) = &mut row.state {
            scheduled.restart(waiting_period(state, namespace, key), now);
        }
        state.put_version((*id, *number), row);
    }
    for (_, name) in &namespaces {
        let Some(mut row) = state.namespace(name).cloned() else { continue };
        if let NamespaceLifecycle::DestroyScheduled(scheduled) = &mut row.lifecycle {
            scheduled.restart(WAITING_PERIOD_DEFAULT.max(row.settings.min_waiting_period), now);
        }
        state.put_namespace(name.clone(), row);
    }
    (keys.len() as u64).saturating_add(versions.len() as u64).saturating_add(namespaces.len() as u64)
}

fn put(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &KeyName, mut key: Key) {
    key.revision = ctx.revision;
    ctx.state.put_key(namespace.clone(), name.clone(), key);
}
