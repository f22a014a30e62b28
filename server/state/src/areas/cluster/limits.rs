//! The cluster's limits on agents, registration entries, role bindings and memory (`docs/operate/limits.md`).

use types::Reason;

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::values::Values;
use crate::limits::CLUSTER_LIMIT_MAX;
use crate::model::{ClusterLimits, Reply, Settings};

/// Replaces the limits. None can be lowered below what is in use, which would use up the reserve for admin recovery.
pub(crate) fn set_limits(ctx: &mut ApplyContext<'_>, limits: ClusterLimits) -> HandlerResult {
    let settings = ctx.state.settings();
    let old = by_name(settings.limits);
    let new = by_name(limits);
    let used = by_name(ctx.state.limit_usage());
    for (((name, new), (_, old)), (_, used)) in new.into_iter().zip(old).zip(used) {
        if !(1..=CLUSTER_LIMIT_MAX).contains(&new) {
            return refuse(Reason::InvalidArgument, format!("`{name}` must be from 1 to {CLUSTER_LIMIT_MAX}"));
        }
        if new < old && new < used {
            let message = format!("cannot lower `{name}` to {new}, because {used} are in use: remove some first");
            return refuse(Reason::PreconditionFailed, message);
        }
    }
    ctx.audit_changes(&values(settings.limits), &values(limits));
    ctx.state.put_settings(Settings { limits, revision: ctx.revision, ..settings });
    Ok(Reply::Done)
}

/// Returns each limit with its name in the API and in audit records.
const fn by_name(limits: ClusterLimits) -> [(&'static str, u32); 5] {
    let ClusterLimits { agents, entries, bindings, namespace_bindings, memory_mib } = limits;
    [
        ("max_agents", agents),
        ("max_entries", entries),
        ("max_bindings", bindings),
        ("max_namespace_bindings", namespace_bindings),
        ("max_memory_mib", memory_mib),
    ]
}

fn values(limits: ClusterLimits) -> Values {
    by_name(limits).into_iter().fold(Values::new(), |values, (name, value)| values.count(name, u64::from(value)))
}
