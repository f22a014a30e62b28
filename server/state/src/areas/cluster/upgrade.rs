//! The state machine version, which is raised once every node supports it (`docs/spec/compatibility.md`).

use types::{NodeId, Reason};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::model::{Reply, Version};

/// Raises the state machine version on all nodes at the same entry.
pub(crate) fn raise_version(ctx: &mut ApplyContext<'_>, version: u32) -> HandlerResult {
    let current = ctx.state.version();
    if version <= current {
        return refuse(Reason::PreconditionFailed, format!("the state machine is already at version {current}"));
    }
    let is_outdated = |id: &NodeId| ctx.state.report(*id).is_none_or(|report| report.max_version < version);
    let outdated: Vec<String> =
        ctx.state.nodes().map(|(id, _)| id).filter(is_outdated).map(|node| node.to_string()).collect();
    if !outdated.is_empty() {
        let message =
            format!("version {version} is not supported by {}: install a newer build there first", outdated.join(", "));
        return refuse(Reason::PreconditionFailed, message);
    }
    let row = Version { number: version, since: ctx.now.wall, revision: ctx.revision };
    ctx.state.put_version_number(row);
    ctx.bump_global_revision();
    ctx.audit_count_change("version", current.into(), version.into());
    Ok(Reply::Done)
}
