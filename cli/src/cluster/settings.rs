//! `chancery cluster lease`, `cluster reset-time` and `cluster confirm-time`, and the related warnings in `cluster
//! status`.

use chancery_client::proto::cluster::v1::{
    ClockJump, ClusterStatus, ConfirmTimeRequest, GetStatusRequest, Operator, PendingClockJump, ResetTimeRequest,
    SetLeaseRequest,
};
use clap::Subcommand;
use cli_common::input::values::{from_wire_duration, parse_duration, to_wire_duration};
use cli_common::output::fields::{json_duration, recovery_summary, rfc3339, table_duration, table_time};
use cli_common::output::{Show, api_json, printable};
use cli_common::{Context, Failure};
use serde::Serialize;
use serde_json::json;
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

/// Cluster settings as printed by `cluster status` and `cluster lease`.
#[derive(Serialize, Debug)]
pub(crate) struct SettingsView {
    lease_duration: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_lease_duration: Option<String>,
    #[serde(skip)]
    summary: String,
    #[serde(skip)]
    is_default_lease: bool,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "api_json::serialize")]
    pending_clock_jump: Option<PendingClockJump>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "api_json::serialize")]
    unconfirmed_clock_jump: Option<ClockJump>,
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "api_json::serialize")]
    recovered_operators: Vec<Operator>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    certificate_issuer_warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recovery_start_time: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    peer_unseal_enabled: bool,
}

impl SettingsView {
    pub(crate) fn from_status(wire: &ClusterStatus) -> Self {
        let (lease, previous_lease) = (wire.lease_duration.as_ref(), wire.previous_lease_duration.as_ref());
        let summary = match previous_lease {
            None => format!("node lease: {}", table_duration(lease)),
            Some(_) => {
                format!(
                    "node lease: {} (an unreachable node may still hold a lease of {})",
                    table_duration(lease),
                    table_duration(previous_lease)
                )
            }
        };
        Self {
            lease_duration: json_duration(lease),
            previous_lease_duration: json_duration(previous_lease),
            summary,
            is_default_lease: previous_lease.is_none()
                && lease.map(from_wire_duration) == Some(types::limits::NODE_LEASE_DEFAULT),
            pending_clock_jump: wire.pending_clock_jump,
            unconfirmed_clock_jump: wire.unconfirmed_clock_jump,
            peer_unseal_enabled: wire.peer_unseal_enabled,
            recovered_operators: wire.recovered_operators.clone(),
            certificate_issuer_warnings: wire.certificate_issuer_warnings.clone(),
            warnings: wire.warnings.clone(),
            recovery_start_time: rfc3339(wire.recovery_start_time.as_ref()),
        }
    }

    /// Returns one line for each non-default setting or condition that needs attention.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let lease = Some(self.summary.clone()).filter(|_| !self.is_default_lease && self.lease_duration.is_some());
        let clock_jump = self.pending_clock_jump.iter().map(pending_jump_warning);
        let step = self.unconfirmed_clock_jump.iter().map(unconfirmed_jump_warning);
        let peers = self
            .peer_unseal_enabled
            .then(|| "peer unseal: on (a restarted voter is unsealed automatically)".to_owned());
        lease
            .into_iter()
            .chain(clock_jump)
            .chain(step)
            .chain(peers)
            .chain(self.recovery_start_time.iter().map(|time| {
                format!(
                    "warning: the recovery that started {time} is not finished: see `chancery cluster recovery status`"
                )
            }))
            .chain(self.recovered_operators.iter().filter_map(recovered_admin_warning))
            .chain(
                self.certificate_issuer_warnings
                    .iter()
                    .chain(&self.warnings)
                    .map(|text| format!("warning: {}", printable(text))),
            )
            .collect()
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

impl Show for SettingsView {
    fn text(&self) -> String {
        self.summary.clone()
    }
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
        "cluster time advanced from {} to {} in steps of more than an hour: scheduled destructions are paused until \
         `chancery cluster confirm-time`, or `reset-time` if the clocks were wrong",
        table_time(jump.from_time.as_ref()),
        table_time(jump.to_time.as_ref()),
    )
}

/// Runs a `cluster lease` subcommand.
pub(crate) async fn lease(command: LeaseCommand, context: &Context) -> Result<(), Failure> {
    let cluster = context.client().await?.cluster();
    let view = match command {
        LeaseCommand::Show => SettingsView::from_status(&cluster.status(GetStatusRequest {}).await?),
        LeaseCommand::Set { length } => {
            let request = SetLeaseRequest {
                lease_duration: Some(to_wire_duration(length)),
                validate_only: context.dry_run(),
                ..Default::default()
            };
            let response = cluster.set_lease(request).await?;
            SettingsView::from_status(&ClusterStatus {
                lease_duration: response.lease_duration,
                previous_lease_duration: response.previous_lease_duration,
                ..ClusterStatus::default()
            })
        }
    };
    context.print(&view)
}

/// Runs `cluster reset-time`.
pub(crate) async fn reset_time(context: &Context) -> Result<(), Failure> {
    let response = context
        .client()
        .await?
        .cluster()
        .reset_time(ResetTimeRequest { validate_only: context.dry_run(), ..Default::default() })
        .await;
    let response = response
        .map_err(|error| Failure::from(error).hint_for(Reason::PreconditionFailed, "chancery cluster status"))?;
    let time = rfc3339(response.cluster_time.as_ref());
    let text = format!("cluster time was reset: {}", time.as_deref().unwrap_or("set"));
    context.print_as(&json!({ "cluster_time": time }), &text)
}

/// Runs `cluster confirm-time`.
pub(crate) async fn confirm_time(context: &Context) -> Result<(), Failure> {
    let cluster = context.client().await?.cluster();
    let Some(step) = cluster.status(GetStatusRequest {}).await?.unconfirmed_clock_jump else {
        return print_confirmed(None, context);
    };
    let request = ConfirmTimeRequest { to_time: step.to_time, validate_only: context.dry_run(), ..Default::default() };
    let response = cluster.confirm_time(request).await;
    let response = response
        .map_err(|error| Failure::from(error).hint_for(Reason::PreconditionFailed, "chancery cluster status"))?;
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
        assert_eq!(SettingsView::from_status(&normal).warnings(), Vec::<String>::new());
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
            cluster time advanced from 1970-01-01T00:00Z to 1970-01-03T00:00Z in steps of more than an hour: scheduled destructions are paused until `chancery cluster confirm-time`, or `reset-time` if the clocks were wrong
            operators/eve became admin through seal 2 of node-1 (shamir, shares 1, 3) at 1970-01-01T00:00:00Z: if this is unexpected, run `chancery auth operator revoke`; otherwise an admin that was not itself recovered must re-enroll it with `chancery auth operator enroll`
            operators/mal became admin through operators/eve, an admin recovered through seal 2 of node-1 (shamir, shares 1, 3) at 1970-01-01T00:00:00Z: if this is unexpected, run `chancery auth operator revoke`; otherwise an admin that was not itself recovered must re-enroll it with `chancery auth operator enroll`"#]]
        .assert_eq(&SettingsView::from_status(&degraded).warnings().join("\n"));
    }
}
