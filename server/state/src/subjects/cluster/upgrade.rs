//! The state machine version, which is raised once every node supports it (`docs/spec/membership.md`).

use types::{NodeId, Reason, Refusal};

use crate::model::{Reply, VERSION_FIRST, Version};
use crate::store::State;
use crate::subjects::context::{ApplyContext, HandlerResult, refuse};

impl State {
    /// Returns the state machine version that all nodes run.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version_row().get(&()).map_or(VERSION_FIRST, |row| row.number)
    }

    /// Checks that the cluster has reached the version that a command or RPC needs.
    ///
    /// # Errors
    /// Returns [`Reason::PreconditionFailed`] until the cluster is upgraded.
    pub fn check_version(&self, required: u32) -> Result<(), Refusal> {
        let current = self.version();
        if required <= current {
            return Ok(());
        }
        let message = format!(
            "this request needs cluster version {required}, but the cluster is at version {current}: upgrade every \
             node, then run `chancery cluster upgrade`"
        );
        refuse(Reason::PreconditionFailed, message)
    }

    /// Returns the newest state machine version that every node supports, or `None` if some node has not reported yet.
    #[must_use]
    pub fn max_supported_version(&self) -> Option<u32> {
        let reported: Option<Vec<u32>> =
            self.nodes().map(|(id, _)| self.report(id).map(|reported| reported.max_version)).collect();
        reported?.into_iter().min()
    }
}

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
    let row = Version { number: version, since: ctx.now, revision: ctx.revision };
    ctx.state.put_version_number(row);
    ctx.bump_global_revision();
    ctx.audit_count_change("version", current.into(), version.into());
    Ok(Reply::Done)
}
