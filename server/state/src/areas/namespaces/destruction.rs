//! Schedules, cancels and executes namespace destruction (`docs/spec/destroy.md` §4). The namespace is closed
//! immediately. Destroying its key-encryption key destroys every key in it, so only keys and versions with their own
//! scheduled destruction have to be visited.

use kms::ScheduledDestruction;
use kms::key::ChangeStamp;
use types::{Cause, KeyId, Millis, Moment, NamespaceName, Reason, Refusal, Scope};

use super::put;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::data_subjects::holds;
use crate::areas::keys::erasure;
use crate::areas::keys::lifecycle::at;
use crate::areas::pki;
use crate::limits::{IDLE_PERIOD, USAGE_REPORT_LAG_MAX};
use crate::model::{Effect, LastUse, Namespace, NamespaceLifecycle, Reply};
use crate::store::State;

pub(crate) fn destroy(
    ctx: &mut ApplyContext<'_>,
    name: &NamespaceName,
    waiting_period: Option<Millis>,
    urgent: bool,
    force: bool,
) -> HandlerResult {
    let row = ctx.state.find_namespace(name)?.clone();
    let period = kms::destruction::waiting_period(waiting_period, row.settings.min_waiting_period)?;
    check_not_protected(ctx, name)?;
    ctx.audit_count("urgent", u64::from(urgent));
    match row.lifecycle {
        NamespaceLifecycle::Destroyed { .. } => return Err(already_destroyed(name)),
        NamespaceLifecycle::DestroyScheduled(scheduled) => {
            ctx.audit_text("destroy_due", &scheduled.due.time(ctx.now).to_rfc3339());
            // A repeated request keeps the due time, but can mark the destruction urgent, so that nodes do not delay
            // its erasure.
            if urgent && !scheduled.urgent {
                let lifecycle = NamespaceLifecycle::DestroyScheduled(ScheduledDestruction { urgent, ..scheduled });
                put(ctx, name, Namespace { lifecycle, ..row });
            }
            return Ok(Reply::Done);
        }
        NamespaceLifecycle::Active => {}
    }
    let keys = ctx.state.indexes().key_count(name);
    if period == Millis::ZERO && keys.enabled > 0 {
        let message = format!(
            "the namespace has {} enabled keys: disable them first to check that they are unused, or set a waiting period",
            keys.enabled
        );
        return refuse(Reason::PreconditionFailed, message);
    }
    check_not_in_use(ctx, name, row.created, force)?;
    if period > Millis::ZERO {
        let scheduled = ScheduledDestruction::new(period, urgent, ctx.now);
        ctx.audit_text("destroy_due", &scheduled.due.time(ctx.now).to_rfc3339());
        put(ctx, name, Namespace { lifecycle: NamespaceLifecycle::DestroyScheduled(scheduled), ..row });
        return Ok(Reply::Done);
    }
    execute(ctx, name, row, urgent);
    Ok(Reply::Done)
}

/// Executes a scheduled destruction that the leader found due.
pub(crate) fn execute_due(ctx: &mut ApplyContext<'_>, name: &NamespaceName) -> HandlerResult {
    ctx.state.check_not_quarantined(name)?;
    let row = ctx.state.find_namespace(name)?.clone();
    check_not_protected(ctx, name)?;
    match row.lifecycle {
        NamespaceLifecycle::DestroyScheduled(scheduled) if scheduled.is_due(ctx.now) => {
            execute(ctx, name, row, scheduled.urgent);
            ctx.audit_text("cause", "SCHEDULE");
            Ok(Reply::Done)
        }
        _ => refuse(Reason::NotDue, "the destruction is not due"),
    }
}

/// Cancels a scheduled destruction, which makes the namespace usable again.
pub(crate) fn restore(ctx: &mut ApplyContext<'_>, name: &NamespaceName) -> HandlerResult {
    let row = ctx.state.find_namespace(name)?.clone();
    match row.lifecycle {
        NamespaceLifecycle::DestroyScheduled(_) => {
            put(ctx, name, Namespace { lifecycle: NamespaceLifecycle::Active, ..row });
            Ok(Reply::Done)
        }
        NamespaceLifecycle::Destroyed { .. } => Err(already_destroyed(name)),
        NamespaceLifecycle::Active => {
            let message = format!("namespace `{name}` is not scheduled for destruction: there is nothing to restore");
            refuse(Reason::PreconditionFailed, message)
        }
    }
}

/// Removes the key-encryption key from the state, which makes everything wrapped under it unrecoverable.
fn execute(ctx: &mut ApplyContext<'_>, name: &NamespaceName, row: Namespace, urgent: bool) {
    let id = row.id;
    let lifecycle = NamespaceLifecycle::Destroyed { at: ctx.now, revision: ctx.revision };
    let keys = ctx.state.indexes().key_count(name);
    ctx.state.cancel_scheduled_destructions(name, at(ctx));
    put(ctx, name, Namespace { lifecycle, kek_wrapped: Vec::new(), previous_keks: Vec::new(), ..row });
    ctx.state.remove_policy_set(&Scope::Namespace(name.clone()));
    ctx.state.remove_quarantine(name);
    ctx.audit_count("keys", keys.all);
    ctx.effects.push(Effect::NamespaceDestroyed(name.clone()));
    erasure::begin_receipt(ctx, id, Vec::new(), urgent);
    pki::cleanup::close_namespace(ctx, name);
}

impl State {
    /// Cancels the scheduled key and version destructions in a destroyed namespace, so that the leader does not check
    /// them on every tick.
    pub(crate) fn cancel_scheduled_destructions(&mut self, namespace: &NamespaceName, at: ChangeStamp) {
        let indexes = self.indexes();
        let is_in_namespace =
            |id: &KeyId| self.key_by_id(id).is_some_and(|(key_namespace, _, _)| key_namespace == namespace);
        let keys: Vec<KeyId> = indexes.key_destructions.iter().map(|(_, id)| *id).filter(is_in_namespace).collect();
        let versions = indexes.version_destructions.iter().filter(|(_, id, _)| is_in_namespace(id));
        let versions: Vec<_> = versions.map(|(_, id, number)| (*id, *number)).collect();
        for id in keys {
            let stored = self.key_by_id(&id).map(|(_, name, key)| (name.clone(), key.clone()));
            let Some((name, mut key)) = stored else { continue };
            if key.restore(at).is_ok() {
                self.put_key(namespace.clone(), name, key);
            }
        }
        for (id, number) in versions {
            let Some(mut row) = self.key_version(&id, number).cloned() else { continue };
            if row.restore(number, at).is_ok() {
                self.put_version((id, number), row);
            }
        }
    }
}

/// Checks that the namespace has no legal hold and no key with deletion protection.
fn check_not_protected(ctx: &ApplyContext<'_>, name: &NamespaceName) -> Result<(), Refusal> {
    holds::check_not_held(ctx.state, name, |_| true)?;
    let keys = ctx.state.indexes().key_count(name);
    if keys.protected == 0 {
        return Ok(());
    }
    let message = format!(
        "{} keys in `{name}` have deletion protection: check with their owners and disable the protection first",
        keys.protected
    );
    Err(Refusal::new(Reason::PreconditionFailed, message).with_cause(Cause::DeletionProtection))
}

/// Checks that no key in the namespace is still in use, unless `force` is set.
fn check_not_in_use(
    ctx: &mut ApplyContext<'_>,
    name: &NamespaceName,
    created: Moment,
    force: bool,
) -> Result<(), Refusal> {
    match in_use_reason(ctx.state, name, created) {
        None => Ok(()),
        Some(_) if force => {
            ctx.audit_text("forced", "a key in the namespace was, or may have been, still in use");
            Ok(())
        }
        Some(message) => refuse(Reason::VersionInUse, format!("{message}; use `force` to proceed anyway")),
    }
}

/// Describes why the namespace is, or may be, still in use. If usage data is incomplete, the whole namespace is treated
/// as possibly in use.
///
/// Only the namespace's most recent use is looked up, because scanning millions of key versions would block `apply`.
fn in_use_reason(state: &State, name: &NamespaceName, created: Moment) -> Option<String> {
    if let (subjects @ 1.., _) = state.subject_counts(name) {
        return Some(format!(
            "`{name}` may be in use: it has keys of data subjects ({subjects}), whose use is not tracked"
        ));
    }
    let keys = state.indexes().key_count(name).all;
    let (through, lagging_node) = state.uses_counted_through().filter(|_| keys > 0)?;
    let now = state.now();
    let is_recent = |at: Moment| now.running.since(at.running) < IDLE_PERIOD;
    let last = state.last_use_table().get(name).filter(|last| is_recent(last.at));
    if let Some(LastUse { at, key, version }) = last {
        let key = state.key_by_id(key).map_or("a key", |(_, key, _)| key.as_str());
        return Some(format!(
            "`{name}` is in use: version {version} of `{key}` was last used at {}, and requests for any of its keys ({keys}) would be refused from now on",
            at.time(now).to_rfc3339()
        ));
    }
    let complete_since = state.uses_complete_since();
    let reason = if now.running.since(through.running) > USAGE_REPORT_LAG_MAX {
        format!("{lagging_node} was last seen at {}: start or remove it", through.time(now).to_rfc3339())
    } else if created.running < complete_since.running && is_recent(complete_since) {
        format!("usage data before {} is incomplete", complete_since.time(now).to_rfc3339())
    } else {
        return None;
    };
    Some(format!("cannot determine whether any key in `{name}` ({keys}) is still in use: {reason}"))
}

fn already_destroyed(name: &NamespaceName) -> Refusal {
    Refusal::new(Reason::NamespaceClosed, format!("namespace `{name}` was destroyed and its name cannot be reused"))
}
