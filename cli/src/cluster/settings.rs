//! `chancery cluster lease`, and the warnings in `cluster status`.

use chancery_client::proto::cluster::v1::{ClusterStatus, GetStatusRequest, Operator, SetLeaseRequest};
use clap::Subcommand;
use cli_common::input::values::{from_wire_duration, parse_duration, to_wire_duration};
use cli_common::output::fields::{json_duration, recovery_summary, rfc3339, table_duration};
use cli_common::output::printable;
use cli_common::{Context, Failure};
use prost_types::Duration;
use serde_json::json;
use types::Millis;
use types::limits::NODE_LEASE_DEFAULT;

/// Subcommands of `cluster lease`.
#[derive(Subcommand, Debug)]
pub(crate) enum LeaseCommand {
    /// Show how long a node may serve without contact with the leader
    Show,
    /// Set how long a node may serve without contact with the leader; raise it before an expected outage if stale state
    /// is preferable to downtime
    ///
    /// A command that disables or revokes something waits up to this long for an unreachable node. A node that is
    /// already partitioned keeps its current lease.
    Set {
        /// Lease duration, from 5s to 24h; a new cluster uses 30s
        #[arg(value_name = "DURATION", value_parser = parse_duration)]
        length: Millis,
    },
}

/// Returns one line for each non-default setting or condition that needs attention.
pub(super) fn warnings(status: &ClusterStatus) -> Vec<String> {
    let lease = status.lease_duration.as_ref();
    let previous = status.previous_lease_duration.as_ref();
    let mut lines = Vec::new();
    if lease.is_some_and(|lease| previous.is_some() || from_wire_duration(lease) != NODE_LEASE_DEFAULT) {
        lines.push(lease_text(lease, previous));
    }
    if status.peer_unseal_enabled {
        lines.push("peer unseal: on (a restarted voter is unsealed automatically)".to_owned());
    }
    lines.extend(rfc3339(status.recovery_start_time.as_ref()).map(|time| {
        format!("warning: the recovery that started {time} is not finished: see `chancery cluster recovery status`")
    }));
    lines.extend(status.recovered_operators.iter().filter_map(recovered_admin_warning));
    let others = status.warnings.iter().chain(&status.expiry_warnings);
    lines.extend(others.map(|text| format!("warning: {}", printable(text))));
    lines
}

fn lease_text(lease: Option<&Duration>, previous: Option<&Duration>) -> String {
    let text = format!("node lease: {}", table_duration(lease));
    match previous {
        None => text,
        Some(_) => format!("{text} (an unreachable node may still hold a lease of {})", table_duration(previous)),
    }
}

/// Returns the warning for an admin that was created by `auth operator recover` and has not been reviewed.
fn recovered_admin_warning(operator: &Operator) -> Option<String> {
    let recovery = operator.recovery.as_ref()?;
    let name = &operator.name;
    Some(format!(
        "{name} became admin through {}: if this is unexpected, run `chancery auth operator revoke`; otherwise an \
         admin that was not itself recovered must re-enroll it with `chancery auth operator enroll`",
        recovery_summary(recovery)
    ))
}

/// Runs a `cluster lease` subcommand.
pub(crate) async fn lease(command: LeaseCommand, context: &Context) -> Result<(), Failure> {
    let cluster = context.client().await?.cluster();
    let (lease, previous) = match command {
        LeaseCommand::Show => {
            let status = cluster.status(GetStatusRequest {}).await?;
            (status.lease_duration, status.previous_lease_duration)
        }
        LeaseCommand::Set { length } => {
            let request = SetLeaseRequest {
                lease_duration: Some(to_wire_duration(length)),
                validate_only: context.dry_run(),
                ..Default::default()
            };
            let response = cluster.set_lease(request).await?;
            (response.lease_duration, response.previous_lease_duration)
        }
    };
    let lease = lease.as_ref();
    let previous = previous.as_ref();
    let view = json!({ "lease_duration": json_duration(lease), "previous_lease_duration": json_duration(previous) });
    context.print_as(&view, &lease_text(lease, previous))
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::cluster::v1::Recovery;

    use super::*;

    #[test]
    fn warns_only_about_unusual_conditions() {
        let seconds = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
        let normal = ClusterStatus { lease_duration: seconds(30), ..ClusterStatus::default() };
        assert_eq!(warnings(&normal), Vec::<String>::new());
        let time = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
        let recovered = |name: &str, through: &str| Operator {
            name: name.to_owned(),
            recovery: Some(Recovery {
                recover_time: time(0),
                node: 1,
                slot: 2,
                unseal_method: "shamir, shares 1, 3".to_owned(),
                granted_by: through.to_owned(),
            }),
            ..Operator::default()
        };
        let degraded = ClusterStatus {
            lease_duration: seconds(30),
            previous_lease_duration: seconds(86_400),
            recovered_operators: vec![recovered("operators/eve", ""), recovered("operators/mal", "operators/eve")],
            ..normal
        };
        expect_test::expect![[r#"
            node lease: 30s (an unreachable node may still hold a lease of 1d)
            operators/eve became admin through seal 2 of node-1 (shamir, shares 1, 3) at 1970-01-01T00:00:00Z: if this is unexpected, run `chancery auth operator revoke`; otherwise an admin that was not itself recovered must re-enroll it with `chancery auth operator enroll`
            operators/mal became admin through operators/eve, an admin recovered through seal 2 of node-1 (shamir, shares 1, 3) at 1970-01-01T00:00:00Z: if this is unexpected, run `chancery auth operator revoke`; otherwise an admin that was not itself recovered must re-enroll it with `chancery auth operator enroll`"#]]
        .assert_eq(&warnings(&degraded).join("\n"));
    }
}
