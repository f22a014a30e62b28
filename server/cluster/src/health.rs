//! Asks every node for its status, and decides which nodes are healthy.

use std::collections::BTreeMap;
use std::time::Instant;

use futures::future::join_all;
use kernel::node::Node;
use kernel::node::unsealed::{StateView, UnsealedNode};
use proto::member::v1::HelloResponse;
use raft::Members;
use state::{Comparison, State, rows};
use types::NodeId;

use crate::clones::{self, CloneDetector};
use crate::peers::hello;
use crate::survival::{ClusterFacts, NodeFacts};

/// A node and its response.
pub(crate) struct NodeProbe<'a> {
    pub(crate) id: NodeId,
    pub(crate) row: &'a rows::Node,
    /// `None` if the node did not respond in time.
    pub(crate) hello: Option<HelloResponse>,
    /// Why the node cannot serve requests now. `None` if it is healthy.
    pub(crate) unhealthy_reason: Option<String>,
}

/// Queries all nodes at once.
pub(crate) async fn probe_nodes<'a>(node: &Node, unsealed: &UnsealedNode, state: &'a StateView) -> Vec<NodeProbe<'a>> {
    let ids: Vec<NodeId> = state.nodes().map(|(id, _)| id).collect();
    let hellos = join_all(ids.into_iter().map(|id| hello(node, unsealed, id))).await;
    let mut cloned = BTreeMap::new();
    for hello in hellos.iter().flatten() {
        let detector = unsealed.local::<CloneDetector>();
        detector.observe(NodeId(hello.node), hello.instance, &hello.peer_address, Instant::now());
        for other in &hello.clones {
            cloned.insert(NodeId(other.node), clones::describe(NodeId(other.node), &other.peer_addresses));
        }
    }
    let signing = hellos.iter().flatten().filter(|hello| hello.signers.contains(&hello.node));
    let signing: Vec<u64> = signing.map(|hello| hello.node).collect();
    let probes = state.nodes().zip(hellos).map(|((id, row), hello)| {
        let health = match state.hash_comparisons().get(&id) {
            Some(Comparison::Different { .. }) => {
                Err("this node's state differs from that of the responding node: see the logs of both")
            }
            _ => check_health(hello.as_ref(), &signing),
        };
        let unhealthy_reason = cloned.remove(&id).or_else(|| health.err().map(str::to_owned));
        NodeProbe { id, row, hello, unhealthy_reason }
    });
    probes.collect()
}

/// Returns what the cluster's survival depends on.
pub(crate) fn facts<'a>(state: &State, members: &Members, probes: &'a [NodeProbe<'_>]) -> ClusterFacts<'a> {
    let nodes = probes.iter().map(|probe| {
        let failure = probe.hello.as_ref().and_then(|hello| hello.destination_failure.as_ref());
        let recipients = probe.hello.as_ref().map(|hello| hello.backup_recipients_sha256.as_slice());
        NodeFacts {
            id: probe.id,
            placement: probe.row.placement.as_ref(),
            destination_warning: probe.hello.as_ref().map_or("", |hello| hello.destination_warning.as_str()),
            is_voter: members.is_stable_voter(probe.id),
            is_healthy: probe.unhealthy_reason.is_none(),
            destination_failure: failure.map(|failure| failure.reason.as_str()),
            recipients: recipients.filter(|hash| !hash.is_empty()),
        }
    });
    // A leader that was replaced may not know it yet.
    let newest = probes.iter().filter_map(|probe| probe.hello.as_ref());
    let newest = newest.max_by_key(|hello| (hello.term, hello.backup_check.is_some()));
    ClusterFacts {
        nodes: nodes.collect(),
        // During joint consensus, this many stable voters are a quorum in both configurations.
        majority: members.voters.len() / 2 + 1,
        has_backup_log: state.protection().head.is_some(),
        backup_check: newest.and_then(|hello| hello.backup_check.as_ref()),
        is_stalled: probes.iter().filter_map(|probe| probe.hello.as_ref()).any(|hello| hello.protection_stalled),
    }
}

/// Checks that a node can serve requests now, or returns the reason why not. `signing` lists the reachable nodes that
/// can sign with their own CA.
fn check_health<'a>(hello: Option<&'a HelloResponse>, signing: &[u64]) -> Result<(), &'a str> {
    let hello = hello.ok_or("this node does not respond on its peer port")?;
    if !hello.ready {
        return Err(&hello.not_ready_reason);
    }
    // This check is not in `Node::check_ready`, because it depends on other nodes. Also, a new CA may be waiting for
    // agents, and they can reach only nodes that report ready.
    if !hello.signers.iter().any(|signer| signing.contains(signer)) {
        return Err(
            "this node cannot issue certificates, because no reachable voter can sign: see `chancery ca status`",
        );
    }
    Ok(())
}
