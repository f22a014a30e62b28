//! The duration of node leases (`docs/spec/lease.md` §4).

use types::{Millis, Reason, Revision};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::{NODE_LEASE_MAX, NODE_LEASE_MIN};
use crate::model::{Reply, Settings};

/// Sets the duration of future leases. Existing leases are unaffected, so a longer previous duration is kept until the
/// leader knows that all such leases have expired (docs/spec/lease.md §4).
pub(crate) fn set_lease(ctx: &mut ApplyContext<'_>, duration: Millis) -> HandlerResult {
    if duration < NODE_LEASE_MIN || duration > NODE_LEASE_MAX {
        return refuse(
            Reason::InvalidArgument,
            format!(
                "the lease duration must be between {} and {} seconds",
                NODE_LEASE_MIN.0 / 1_000,
                NODE_LEASE_MAX.0 / 1_000
            ),
        );
    }
    let old = ctx.state.settings();
    let previous_lease = Some(ctx.state.longest_lease()).filter(|longest| *longest > duration);
    ctx.state.put_settings(Settings { lease: duration, previous_lease, revision: ctx.revision, ..old });
    ctx.audit_count_change("lease_ms", old.lease.0, duration.0);
    Ok(Reply::Done)
}

/// Clears the previous, longer lease duration. The leader proposes this once every lease granted with that duration has
/// expired. `revision` identifies the settings that the leader checked.
pub(crate) fn settle_lease(ctx: &mut ApplyContext<'_>, revision: Revision) -> HandlerResult {
    let old = ctx.state.settings();
    if old.revision != revision || old.previous_lease.is_none() {
        return refuse(Reason::NotDue, "the lease duration was already settled or has changed");
    }
    ctx.state.put_settings(Settings { previous_lease: None, revision: ctx.revision, ..old });
    ctx.audit_text("settled", "all longer leases have expired");
    Ok(Reply::Done)
}
