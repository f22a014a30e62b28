//! The `chancery cluster` subcommands that manage nodes: promote, remove, drain, transfer-leader and upgrade.

use std::time::Duration;

use chancery_client::Client;
use chancery_client::proto::cluster::v1::{
    ClusterStatus, DrainNodeRequest, GetStatusRequest, NodeRole, PromoteNodeRequest, RemoveNodeRequest,
    TransferLeaderRequest, UpgradeRequest,
};
use cli_common::output::fields::NodeName;
use cli_common::output::note;
use cli_common::{Context, Exit, Failure};
use serde_json::json;
use tokio::time::Instant;
use types::{NodeId, Reason};

/// Maximum time to wait for the Raft membership to reflect a committed promotion or removal.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between status polls during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `cluster transfer-leader`.
pub(crate) async fn transfer_leader(node: Option<NodeId>, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let from = match node {
        Some(_) => 0,
        // If no new leader is named, send the current leader as `expected_leader`, so that a retry does not transfer
        // leadership a second time.
        None => client.cluster().status(GetStatusRequest {}).await?.leader,
    };
    let request = TransferLeaderRequest {
        node: node.map_or(0, |node| node.0),
        expected_leader: from,
        validate_only: context.dry_run(),
    };
    let response = client.cluster().transfer_leader(request).await?;
    let leader = NodeName(response.leader);
    context.print_as(&json!({ "leader": leader }), &format!("{leader} is the leader"))
}

/// Runs `cluster drain`.
pub(crate) async fn drain(node: NodeId, undo: bool, context: &Context) -> Result<(), Failure> {
    let request = DrainNodeRequest { node: node.0, undo, validate_only: context.dry_run() };
    let response = context.client().await?.cluster().drain_node(request).await?;
    let node = NodeName(node.0);
    let leader = NodeName(response.leader);
    let text = if undo {
        format!("{node} is no longer draining")
    } else {
        let undo_command = format!("`chancery cluster drain {node} --undo`");
        format!("{node} is draining: clients move to other nodes until it restarts or you run {undo_command}")
    };
    context.print_as(&json!({ "node": node, "draining": !undo, "leader": leader }), &text)
}

/// Describes a removal. While its propagation is pending, the node may keep serving until its lease expires.
fn removal_text(node: NodeId, compromised: bool, propagation_pending: bool) -> String {
    let advice = match compromised {
        true => "isolate its machine, and keep its data directory as evidence",
        false => "stop it and delete its data directory, which cannot be reused",
    };
    let removed = format!("{node} was removed: {advice}");
    if propagation_pending {
        return format!("{removed}\nwarning: if it is partitioned, it may serve requests until its lease expires");
    }
    removed
}

/// Runs `cluster promote`.
pub(crate) async fn promote(node: NodeId, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let request = PromoteNodeRequest { node: node.0, validate_only: context.dry_run(), ..Default::default() };
    client.cluster().promote_node(request).await?;
    let is_voter = |status: &ClusterStatus| {
        let entry = status.nodes.iter().find(|other| other.node == node.0);
        entry.is_some_and(|entry| matches!(entry.role(), NodeRole::Leader | NodeRole::Follower))
    };
    if !context.dry_run() {
        wait_for_membership(&client, is_voter, &format!("{node} is being promoted but has not caught up yet")).await?;
    }
    context.print_as(&json!({ "node": NodeName(node.0), "state": "voter" }), &format!("{node} is now a voter"))
}

/// Runs `cluster remove`.
pub(crate) async fn remove(node: NodeId, force: bool, compromised: bool, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let request =
        RemoveNodeRequest { node: node.0, force, compromised, validate_only: context.dry_run(), ..Default::default() };
    let propagation_pending = match client.cluster().remove_node(request).await {
        Ok(_) => false,
        // The removal is committed, but the node may keep serving until its lease expires.
        Err(error) if error.reason() == Some(Reason::PropagationPending) => true,
        Err(error) => return Err(error.into()),
    };
    let is_removed = |status: &ClusterStatus| status.nodes.iter().all(|other| other.node != node.0);
    if !context.dry_run() {
        wait_for_membership(&client, is_removed, &format!("{node} was removed but is still in the Raft membership"))
            .await?;
    }
    if compromised && !context.dry_run() {
        note(super::recovery::STARTED_NOTE);
    }
    let view = json!({ "node": NodeName(node.0), "state": "removed", "propagation_pending": propagation_pending });
    context.print_as(&view, &removal_text(node, compromised, propagation_pending))
}

/// Runs `cluster upgrade`.
pub(crate) async fn upgrade(context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let response =
        client.cluster().upgrade(UpgradeRequest { validate_only: context.dry_run(), ..Default::default() }).await?;
    let version = response.version;
    context.print_as(&json!({ "state_version": version }), &format!("the cluster is at version {version}"))
}

/// Polls the cluster status until `is_done` returns true, or fails with `timeout_message` after `MEMBERSHIP_TIMEOUT`.
async fn wait_for_membership(
    client: &Client,
    is_done: impl Fn(&ClusterStatus) -> bool,
    timeout_message: &str,
) -> Result<(), Failure> {
    let deadline = Instant::now() + MEMBERSHIP_TIMEOUT;
    loop {
        let status = client.cluster().status(GetStatusRequest {}).await?;
        if is_done(&status) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(Exit::Unavailable, timeout_message.to_owned()).hint("chancery cluster status"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconfirmed_removal_warns_about_lease() {
        let text = |propagation_pending| removal_text(NodeId(2), false, propagation_pending);
        assert!(text(true).contains("until its lease expires"));
        assert!(!text(false).contains("lease"));
    }
}
