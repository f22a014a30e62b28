//! A leader is killed when the entry of a request has come just so far. No node has a hook for that: processes are held
//! still by signals, and their logs say where the entry is.

use std::time::Duration;

use super::model::Change;
use crate::support::disk::Disk;
use crate::support::{Cluster, Node, status};

/// How long one side runs while the other is held: short beside an election.
const TURN: Duration = Duration::from_millis(10);

/// Where the entry is when the leader dies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Death {
    /// In no log: the request has not reached it.
    Unwritten,
    /// In the leader's log alone, and the others go on without it.
    Overruled,
    /// In the leader's log alone, and it is elected again.
    Resumed,
    /// In the logs of a majority, and the leader has not heard of it.
    Replicated,
    /// Applied; the answer is thrown away.
    Applied,
}

impl Death {
    pub(super) const ALL: [Self; 5] =
        [Self::Unwritten, Self::Overruled, Self::Resumed, Self::Replicated, Self::Applied];

    /// Whether the change is made although nobody asks for it again.
    pub(super) const fn leaves_it_done(self) -> bool {
        !matches!(self, Self::Unwritten | Self::Overruled)
    }

    /// Asks the leader for the change and kills it. Says which node is down then, and whether the entry was where it should be.
    pub(super) async fn strike(self, cluster: &mut Cluster, disks: &[Disk], change: &Change) -> (usize, bool) {
        let leader = cluster.leader(&cluster.client().await).await;
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        let client = cluster.impatient(leader).await;
        let led = status(&client).await.filter(|status| status.leader == status.answered_by);
        let holds = |node: usize| disks[node].entries().iter().any(|entry| change.is_in(&entry.payload));
        let nodes = &mut cluster.nodes;
        // Leader and followers never run at the same time, so neither side has heard of the other's last turn.
        let lockstep = async || {
            for side in [&[leader][..], &followers].into_iter().cycle() {
                side.iter().for_each(|node| nodes[*node].release());
                tokio::time::sleep(TURN).await;
                side.iter().for_each(|node| nodes[*node].hold());
                if (side == followers || self != Self::Replicated) && side.iter().copied().any(holds) {
                    break;
                }
            }
        };
        let answered = match self {
            Self::Unwritten => false,
            Self::Applied => change.send(&client).await.is_ok(),
            Self::Overruled | Self::Resumed | Self::Replicated => {
                nodes.iter().for_each(Node::hold);
                // The deadline of the call is that of the turns.
                tokio::select! {
                    answer = change.send(&client) => answer.is_ok(),
                    () = lockstep() => false,
                }
            }
        };
        nodes[leader].kill();
        let expected =
            (self != Self::Unwritten, matches!(self, Self::Replicated | Self::Applied), self == Self::Applied);
        let down = if self == Self::Resumed { followers[1] } else { leader };
        // What was sent to the followers and not read yet is lost with them.
        let is_alone = matches!(self, Self::Overruled | Self::Resumed);
        if is_alone {
            followers.iter().for_each(|node| nodes[*node].kill());
        }
        let newest = disks.iter().flat_map(Disk::entries).map(|entry| entry.term).max();
        let found = (holds(leader), followers.into_iter().any(holds), answered);
        // Of two nodes only the one with the longer log can be elected.
        for node in (0..3).filter(|node| *node != down) {
            if is_alone { nodes[node].start(&[]) } else { nodes[node].release() }
        }
        (down, found == expected && led.is_some_and(|led| newest == Some(led.term)))
    }
}
