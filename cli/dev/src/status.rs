//! Interprets the cluster status for the tour's readiness checks.

use chancery_client::proto::cluster::v1::{ClusterStatus, GetStatusRequest, NodeRole, NodeStatus};

use crate::dev_cluster::{DevCluster, Node};
use crate::step_error::StepError;
use crate::wait::{PollResult, WAIT_TIMEOUT, poll_until};

/// Polls the cluster status until `pending_reason` returns `None`, and returns that status. A failed request counts as
/// pending, because a cluster may not respond while it forms or elects a leader.
pub(crate) async fn wait_until(
    cluster: &mut DevCluster,
    pending_reason: impl Fn(&ClusterStatus, &[Node]) -> Option<String>,
) -> Result<ClusterStatus, StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        let response = cluster.client()?.cluster().status(GetStatusRequest {}).await;
        Ok(match response {
            Ok(status) => {
                pending_reason(&status, &cluster.nodes).map_or(PollResult::Ready(status), PollResult::Pending)
            }
            Err(error) => PollResult::Pending(error.to_string()),
        })
    })
    .await
}

/// Returns the status of the node that has this node's API address.
pub(crate) fn find_node<'a>(status: &'a ClusterStatus, node: &Node) -> Option<&'a NodeStatus> {
    let api = node.ports.api.to_string();
    status.nodes.iter().find(|candidate| candidate.api_address == api)
}

/// Returns the reason the cluster is not ready, or `None` if it has a leader and `count` reachable, unsealed, healthy
/// voters.
pub(crate) fn not_ready_reason(status: &ClusterStatus, count: usize) -> Option<String> {
    if status.nodes.len() != count {
        return Some(format!("{} of {count} nodes have joined", status.nodes.len()));
    }
    if status.leader == 0 {
        return Some("there is no leader".to_owned());
    }
    status.nodes.iter().find_map(|node| {
        let name = format!("node-{}", node.node);
        match node.role() {
            _ if node.sealed => Some(format!("{name} is sealed")),
            _ if !node.reachable => Some(format!("{name} is not reachable")),
            NodeRole::Leader | NodeRole::Follower => {
                (!node.healthy).then(|| format!("{name} is not healthy: {}", node.unhealthy_reason))
            }
            NodeRole::Learner => Some(format!("{name} is a learner")),
            NodeRole::Leaving => Some(format!("{name} is leaving")),
            NodeRole::Candidate | NodeRole::Unspecified => Some(format!("{name} is not a leader or follower yet")),
        }
    })
}

/// Returns the reason a node cannot sign certificates yet, or `None` if every node's CA is active.
pub(crate) fn inactive_authority(status: &ClusterStatus) -> Option<String> {
    let inactive = status.nodes.iter().find(|node| !node.authority_state.eq_ignore_ascii_case("active"))?;
    Some(format!("the authority of node-{} is `{}`", inactive.node, inactive.authority_state))
}

/// Returns the index of the leader in `cluster.nodes`.
pub(crate) fn leader_index(cluster: &DevCluster, status: &ClusterStatus) -> Result<usize, StepError> {
    let is_leader = |node: &Node| find_node(status, node).is_some_and(|node_status| node_status.node == status.leader);
    let index = cluster.nodes.iter().position(is_leader);
    index
        .ok_or_else(|| StepError::new(format!("the leader, node-{}, was not started by `chancery dev`", status.leader)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u64, role: NodeRole) -> NodeStatus {
        NodeStatus {
            node,
            role: role.into(),
            reachable: true,
            healthy: true,
            authority_state: "active".to_owned(),
            ..NodeStatus::default()
        }
    }

    fn status(nodes: Vec<NodeStatus>) -> ClusterStatus {
        ClusterStatus { nodes, leader: 1, ..ClusterStatus::default() }
    }

    #[test]
    fn not_ready_reason_describes_problem() {
        let all_nodes = vec![node(1, NodeRole::Leader), node(2, NodeRole::Follower)];
        assert_eq!(not_ready_reason(&status(all_nodes.clone()), 2), None);
        let status_with = |change: fn(&mut NodeStatus)| {
            let mut nodes = all_nodes.clone();
            change(nodes.last_mut().expect("should be present"));
            status(nodes)
        };
        let table = [
            (not_ready_reason(&status(all_nodes.clone()), 3), "2 of 3 nodes have joined"),
            (not_ready_reason(&ClusterStatus { leader: 0, ..status(all_nodes.clone()) }, 2), "there is no leader"),
            (not_ready_reason(&status_with(|node| node.sealed = true), 2), "node-2 is sealed"),
            (not_ready_reason(&status_with(|node| node.reachable = false), 2), "node-2 is not reachable"),
            (not_ready_reason(&status_with(|node| node.healthy = false), 2), "node-2 is not healthy: "),
            (not_ready_reason(&status_with(|node| node.set_role(NodeRole::Learner)), 2), "node-2 is a learner"),
            (inactive_authority(&status_with(|node| node.authority_state.clear())), "the authority of node-2 is ``"),
        ];
        for (actual, expected) in table {
            assert_eq!(actual.as_deref(), Some(expected));
        }
        assert_eq!(inactive_authority(&status(all_nodes)), None);
    }
}
