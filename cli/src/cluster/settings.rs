//! `chancery cluster lease`, `cluster reset-time` and `cluster confirm-time`, and the related warnings in `cluster
//! status`.

use chancery_client::Error;
use chancery_client::proto::cluster::v1::{
    ClockJump, ClusterStatus, ConfirmTimeRequest, GetStatusRequest, Operator, PendingClockJump, RecoverTimeRequest,
    ResetTimeRequest, SetLeaseRequest,
};
use clap::Subcommand;
use cli_common::admin_socket::SealHolderArgs;
use cli_common::input::values::{from_wire_duration, parse_duration, to_wire_duration};
use cli_common::output::fields::{json_duration, recovery_summary, rfc3339, table_duration, table_time};
use cli_common::output::printable;
use cli_common::{Context, Failure, ResultExt as _};
use prost_types::Duration;
use proto::rpc::RpcChannel as _;
use serde_json::json;
use types::limits::NODE_LEASE_DEFAULT;
use types::{Millis, Reason};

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
    lines.extend(status.pending_clock_jump.iter().map(pending_jump_warning));
    lines.extend(status.unconfirmed_clock_jump.iter().map(unconfirmed_jump_warning));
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

fn pending_jump_warning(jump: &PendingClockJump) -> String {
    format!(
        "clock jump pending: time jumped from {} to {}; scheduled rotation, destruction and cleanup are paused until \
         a majority of clocks has agreed for {} ({} so far)",
        table_time(jump.from_time.as_ref()),
        table_time(jump.to_time.as_ref()),
        table_duration(jump.required_duration.as_ref()),
        table_duration(jump.agreed_duration.as_ref()),
    )
}

fn unconfirmed_jump_warning(jump: &ClockJump) -> String {
    format!(
        "cluster time jumped from {} to {}: scheduled destructions are paused until `chancery cluster confirm-time`; if \
         the clocks are wrong, correct them and run `chancery cluster reset-time`",
        table_time(jump.from_time.as_ref()),
        table_time(jump.to_time.as_ref()),
    )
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

/// Runs `cluster reset-time`.
pub(crate) async fn reset_time(seal: &SealHolderArgs, force: bool, context: &Context) -> Result<(), Failure> {
    let response = if seal.is_given() {
        let node = seal.connect().await?;
        let (passphrase, shares) = seal.read_secrets(&node).await?;
        let request = RecoverTimeRequest {
            passphrase: passphrase.expose().to_vec(),
            shares: shares.iter().map(|share| String::from_utf8_lossy(share.expose()).into_owned()).collect(),
            request_id: chancery_client::api::request_id(),
            force,
        };
        node.unary(request).await.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
    } else {
        let request = ResetTimeRequest { force, validate_only: context.dry_run(), ..Default::default() };
        context.client().await?.cluster().reset_time(request).await
    };
    let response = response.hint_for(Reason::PreconditionFailed, "chancery cluster status")?;
    let time = rfc3339(response.cluster_time.as_ref());
    let text = format!("cluster time was reset: {}", time.as_deref().unwrap_or("set"));
    context.print_as(&json!({ "cluster_time": time }), &text)
}

/// Runs `cluster confirm-time`.
pub(crate) async fn confirm_time(context: &Context) -> Result<(), Failure> {
    let cluster = context.client().await?.cluster();
    let status = cluster.status(GetStatusRequest {}).await?;
    let Some(to) = status.clock_time.or(status.unconfirmed_clock_jump.and_then(|jump| jump.to_time)) else {
        return print_confirmed(None, context);
    };
    let request = ConfirmTimeRequest { to_time: Some(to), validate_only: context.dry_run(), ..Default::default() };
    let response =
        cluster.confirm_time(request).await.hint_for(Reason::PreconditionFailed, "chancery cluster status")?;
    print_confirmed(rfc3339(response.cluster_time.as_ref()), context)
}

fn print_confirmed(time: Option<String>, context: &Context) -> Result<(), Failure> {
    let text = time.as_ref().map(|time| format!("confirmed cluster time {time}"));
    context.print_as(&json!({ "cluster_time": time }), text.as_deref().unwrap_or("there is nothing to confirm"))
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
        let clock_jump = PendingClockJump {
            from_time: time(0),
            to_time: time(172_800),
            agreed_duration: seconds(60),
            required_duration: seconds(600),
        };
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
            pending_clock_jump: Some(clock_jump),
            unconfirmed_clock_jump: Some(ClockJump { from_time: time(0), to_time: time(172_800) }),
            recovered_operators: vec![recovered("operators/eve", ""), recovered("operators/mal", "operators/eve")],
            ..normal
        };
        expect_test::expect![[r#"
            node lease: 30s (an unreachable node may still hold a lease of 1d)
            clock jump pending: time jumped from 1970-01-01T00:00Z to 1970-01-03T00:00Z; scheduled rotation, destruction and cleanup are paused until a majority of clocks has agreed for 10m (1m so far)
            cluster time jumped from 1970-01-01T00:00Z to 1970-01-03T00:00Z: scheduled destructions are paused until `chancery cluster confirm-time`; if the clocks are wrong, correct them and run `chancery cluster reset-time`
            operators/eve became admin through seal 2 of node-1 (shamir, shares 1, 3) at 1970-01-01T00:00:00Z: if this is unexpected, run `chancery auth operator revoke`; otherwise an admin that was not itself recovered must re-enroll it with `chancery auth operator enroll`
            operators/mal became admin through operators/eve, an admin recovered through seal 2 of node-1 (shamir, shares 1, 3) at 1970-01-01T00:00:00Z: if this is unexpected, run `chancery auth operator revoke`; otherwise an admin that was not itself recovered must re-enroll it with `chancery auth operator enroll`"#]]
        .assert_eq(&warnings(&degraded).join("\n"));
    }
}
