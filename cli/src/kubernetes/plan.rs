//! Decides which pods must join the cluster, from the state of the pods and the cluster's list of nodes.

use chancery_client::proto::cluster::v1::{NodeRole, NodeStatus};
use cli_common::{Exit, Failure};
use types::NodeId;

/// A pod of the StatefulSet.
pub(super) struct Pod {
    pub(super) name: String,
    /// The node on the pod's volume, if there is one.
    pub(super) node: Option<NodeId>,
}

/// A pod that needs a join token.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Join {
    pub(super) pod: String,
    /// The node that ran in the pod before its volume was lost.
    pub(super) replaces: Option<NodeId>,
}

/// Returns the pods to join. `replace` names the pods whose previous nodes may be removed.
///
/// # Errors
/// Fails if a pod has lost its volume but is not in `replace`, if its volume holds a node that the cluster does not
/// have, or if `replace` names an unknown pod.
pub(super) fn joins(pods: &[Pod], nodes: &[NodeStatus], replace: &[String]) -> Result<Vec<Join>, Failure> {
    let mut joins = Vec::new();
    for Pod { name, node } in pods {
        let mut registered = nodes_of(name, nodes).map(|status| NodeId(status.node));
        match node {
            Some(node) if registered.any(|other| other == *node) => {}
            Some(node) => {
                let message = format!("the volume of {name} holds {node}, which is not a node of this cluster");
                return Err(Failure::new(Exit::Conflict, message).hint(format!(
                    "if it was removed, delete the pod and its claim `data-{name}`, then run this command again"
                )));
            }
            None => joins.push(Join { pod: name.clone(), replaces: registered.next() }),
        }
    }
    for join in joins.iter().filter(|join| !replace.contains(&join.pod)) {
        if let Join { pod, replaces: Some(old) } = join {
            let message = format!("{pod} ran {old}, but its volume is now empty");
            return Err(Failure::new(Exit::Conflict, message)
                .hint(format!("attach the old volume again, or pass `--replace {pod}` to remove {old} permanently")));
        }
    }
    // A pod that already has its new node is accepted, so that an interrupted command can be repeated.
    match replace.iter().find(|name| pods.iter().all(|pod| pod.name != **name)) {
        Some(name) => Err(Failure::new(Exit::Usage, format!("`--replace {name}` names no pod of this release"))),
        None => Ok(joins),
    }
}

/// Returns why the pod does not yet run exactly one node that is healthy and votes, or `None` if it does.
pub(super) fn pending_reason(pod: &str, nodes: &[NodeStatus]) -> Option<String> {
    match nodes_of(pod, nodes).collect::<Vec<_>>().as_slice() {
        [] => Some(format!("{pod} has not joined")),
        [node] if !node.healthy => Some(format!("{pod} is not healthy: {}", node.unhealthy_reason)),
        [node] => (!node.voting).then(|| format!("{pod} does not vote yet")),
        _ => Some(format!("the previous node of {pod} has not been removed yet")),
    }
}

/// Returns the nodes that advertise the pod's Service, which has the pod's name.
fn nodes_of<'a>(pod: &'a str, nodes: &'a [NodeStatus]) -> impl Iterator<Item = &'a NodeStatus> {
    nodes.iter().filter(move |node| node.role() != NodeRole::Leaving && node.api_address.split('.').next() == Some(pod))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u64, ordinal: u64) -> NodeStatus {
        let api_address = format!("c-{ordinal}.chancery.svc:7443");
        NodeStatus { node, api_address, healthy: true, voting: true, ..NodeStatus::default() }
    }

    /// Plans for a cluster with node-1 in c-0 and node-2 in c-1. `volumes` has each pod's node, or 0.
    fn plan(volumes: &[u64], replace: &[&str]) -> Result<Vec<Join>, String> {
        let pod = |(ordinal, node): (usize, &u64)| Pod {
            name: format!("c-{ordinal}"),
            node: (*node != 0).then_some(NodeId(*node)),
        };
        let pods: Vec<Pod> = volumes.iter().enumerate().map(pod).collect();
        let replace: Vec<String> = replace.iter().map(|name| (*name).to_owned()).collect();
        joins(&pods, &[node(1, 0), node(2, 1)], &replace).map_err(|failure| failure.message().to_owned())
    }

    #[test]
    fn only_new_pods_join() {
        assert_eq!(plan(&[1, 2], &[]), Ok(Vec::new()));
        assert_eq!(plan(&[1, 2, 0], &[]), Ok(vec![Join { pod: "c-2".to_owned(), replaces: None }]));
    }

    #[test]
    fn lost_volume_needs_replace_flag() {
        assert_eq!(plan(&[0, 2], &[]), Err("c-0 ran node-1, but its volume is now empty".to_owned()));
        assert!(plan(&[0, 2], &["c-1"]).is_err());
        assert_eq!(plan(&[0, 2], &["c-0"]), Ok(vec![Join { pod: "c-0".to_owned(), replaces: Some(NodeId(1)) }]));
        assert_eq!(plan(&[1, 2], &["c-0"]), Ok(Vec::new()));
        assert!(plan(&[1, 2], &["c-9"]).is_err());
    }

    #[test]
    fn foreign_volume_is_rejected() {
        assert!(plan(&[1, 7], &["c-1"]).is_err_and(|message| message.contains("not a node of this cluster")));
    }

    #[test]
    fn pod_is_pending_until_its_only_node_votes() {
        assert_eq!(pending_reason("c-1", &[node(1, 1), node(2, 10)]), None);
        let learner = NodeStatus { voting: false, ..node(1, 1) };
        for nodes in [vec![], vec![learner], vec![node(1, 1), node(2, 1)]] {
            assert!(pending_reason("c-1", &nodes).is_some());
        }
    }
}
