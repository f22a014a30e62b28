//! Tracks key version activity (`docs/spec/activity.md`). Uses are counted from the nodes' audit logs and checked
//! before a version is retired or destroyed.

use std::ops::RangeInclusive;

use kms::Key;
use types::limits::USAGE_REPORT_VERSIONS_MAX;
use types::{KeyName, Reason, Refusal};

use crate::command::{Command, Reply};
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::rows::{ActivityCursor, LastUse};

/// Adds the uses in the next range of a node's audit log. The start of the range distinguishes new records from a
/// duplicate.
pub(crate) fn count_uses(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
    let Command::CountUses { node, start, end, through, uses } = command else {
        return refuse(Reason::Internal, "expected a CountUses command");
    };
    let Some(admitted) = ctx.state.node(*node).map(|row| row.admitted) else {
        return Err(Refusal::not_found("node", node));
    };
    let counted = ctx.state.next_uncounted_record(*node);
    if *start != counted || end <= start {
        return refuse(Reason::NotDue, format!("key uses of {node} are already counted up to record {counted}"));
    }
    if ctx.state.report(*node).is_none_or(|report| report.audit_size < *end) {
        return refuse(Reason::NotDue, format!("audit record {end} of {node} is not committed yet"));
    }
    if uses.len() > USAGE_REPORT_VERSIONS_MAX {
        return refuse(
            Reason::LimitExceeded,
            format!("one entry can count uses of at most {USAGE_REPORT_VERSIONS_MAX} versions"),
        );
    }
    let earliest = ctx.state.activity_cursor_table().get(node).map_or(admitted, |counted| counted.through);
    for (key, version, activity) in uses {
        // Skip versions that no longer exist because their tombstones were removed.
        let key_namespace = ctx.state.key_by_id(key).map(|(namespace, ..)| namespace.clone());
        let Some(namespace) = key_namespace.filter(|_| ctx.state.key_version(key, *version).is_some()) else {
            continue;
        };
        let before = ctx.state.activity(key, *version).copied().unwrap_or_default();
        let sum = before.merge(activity.clamp_times(earliest, ctx.now));
        ctx.state.put_activity((*key, *version), sum);
        if let Some(at) = sum.last_use_time() {
            ctx.state.put_last_use(namespace, LastUse { at, key: *key, version: *version });
        }
    }
    let through = (*through).min(ctx.now).max(earliest);
    ctx.state.put_activity_cursor(*node, ActivityCursor { next_record: *end, through });
    Ok(Reply::Done)
}

/// Checks that none of the given key versions is still in use, unless `force` is set.
///
/// # Errors
/// Returns `VersionInUse`, with a description of what would break.
pub(crate) fn check_not_in_use(
    ctx: &mut ApplyContext<'_>,
    (name, key): (&KeyName, &Key),
    versions: RangeInclusive<u32>,
    force: bool,
) -> Result<(), Refusal> {
    match ctx.state.in_use_reason(name, key, versions) {
        None => Ok(()),
        Some(_) if force => {
            ctx.audit_text("forced", "a version was, or may have been, still in use");
            Ok(())
        }
        Some(message) => refuse(Reason::VersionInUse, format!("{message}; use `force` to proceed anyway")),
    }
}
