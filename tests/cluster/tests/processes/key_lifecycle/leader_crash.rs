//! Kills the leader when a request's log entry has reached a chosen stage. Nodes have no test hooks for this, so the
//! test pauses the processes with signals and reads their Raft logs to locate the entry.

use std::time::Duration;

use super::model::Change;
use crate::support::node_disk::NodeDisk;
use crate::support::{Cluster, Node, status};

/// How long the leader or the followers run while the other side is paused. Much shorter than the election timeout.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// When to give up on an entry that does not reach its stage, because leadership has moved.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The stage that a log entry has reached when the leader is killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CrashPoint {
    /// The entry is in no log, because the request has not reached the leader.
    BeforeAppend,
    /// The entry is only in the leader's log, and the followers continue without it.
    AppendedThenDiscarded,
    /// The entry is only in the leader's log, and the same node is reelected.
    AppendedThenReelected,
    /// The entry is in a majority of logs, but the leader has not received the acknowledgment.
    Replicated,
    /// The entry was applied, and the test discards the response.
    Applied,
}

impl CrashPoint {
    pub(super) const ALL: [Self; 5] =
        [Self::BeforeAppend, Self::AppendedThenDiscarded, Self::AppendedThenReelected, Self::Replicated, Self::Applied];

    /// Returns whether the change takes effect without a retry.
    pub(super) const fn commits_change(self) -> bool {
        !matches!(self, Self::BeforeAppend | Self::AppendedThenDiscarded)
    }

    /// Sends `change` to the leader and kills the leader at this stage. Returns the index of the node that is left
    /// down, and whether the entry was at the intended stage.
    pub(super) async fn crash_leader(
        self,
        cluster: &mut Cluster,
        disks: &[NodeDisk],
        change: &Change,
    ) -> (usize, bool) {
        let leader = cluster.leader(&cluster.client().await).await;
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        let client = cluster.node_client(leader).await.with_timeout(CALL_TIMEOUT);
        let leader_status = status(&client).await.filter(|status| status.leader == status.responding_node);
        let has_entry = |node: usize| disks[node].entries().iter().any(|entry| change.matches_entry(&entry.payload));
        let nodes = &mut cluster.nodes;
        // The leader and the followers never run at the same time, so neither side has processed the messages from the
        // other's last time slice.
        let lockstep = async || {
            for side in [&[leader][..], &followers].into_iter().cycle() {
                side.iter().for_each(|node| nodes[*node].resume());
                tokio::time::sleep(TIME_SLICE).await;
                side.iter().for_each(|node| nodes[*node].pause());
                if (side == followers || self != Self::Replicated) && side.iter().copied().any(has_entry) {
                    break;
                }
            }
        };
        let succeeded = match self {
            Self::BeforeAppend => false,
            Self::Applied => change.send(&client).await.is_ok(),
            Self::AppendedThenDiscarded | Self::AppendedThenReelected | Self::Replicated => {
                nodes.iter().for_each(Node::pause);
                // The `lockstep` loop has no timeout of its own; the call's deadline ends it.
                tokio::select! {
                    result = change.send(&client) => result.is_ok(),
                    () = lockstep() => false,
                }
            }
        };
        nodes[leader].kill();
        let expected =
            (self != Self::BeforeAppend, matches!(self, Self::Replicated | Self::Applied), self == Self::Applied);
        let down_node = if self == Self::AppendedThenReelected { followers[1] } else { leader };
        // Kill the followers too, to discard messages that were sent to them but not read yet.
        let is_leader_only = matches!(self, Self::AppendedThenDiscarded | Self::AppendedThenReelected);
        if is_leader_only {
            followers.iter().for_each(|node| nodes[*node].kill());
        }
        let max_term = disks.iter().flat_map(NodeDisk::entries).map(|entry| entry.term).max();
        let actual = (has_entry(leader), followers.into_iter().any(has_entry), succeeded);
        // With only two nodes running, only the one with the longer log can be elected.
        for node in (0..3).filter(|node| *node != down_node) {
            if is_leader_only { nodes[node].start(&[]) } else { nodes[node].resume() }
        }
        (
            down_node,
            actual == expected && leader_status.is_some_and(|leader_status| max_term == Some(leader_status.term)),
        )
    }
}
