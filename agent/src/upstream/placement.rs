//! Tracks which nodes serve the agent's streams, and ends a stream that should be on another.
//!
//! Each agent ranks the nodes by a hash with its key, and uses the first that works. Returning to a higher-ranked node
//! therefore spreads the agents evenly, without coordination.

use std::time::Duration;

use chancery_client::Address;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The average time between two looks for a better node.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(30);
/// How long a replaced stream stays open, so that the cluster counts the agent as connected throughout the move.
const OVERLAP: Duration = Duration::from_secs(5);

/// Returns the time until an agent next looks for a better node. It is random, so that agents do not move all at once.
pub(super) fn rebalance_delay() -> Duration {
    let random = u16::from_le_bytes(crypto::entropy::array());
    REBALANCE_INTERVAL.mul_f64(0.5 + f64::from(random) / f64::from(u16::MAX))
}

/// The nodes of the agent's streams.
#[derive(Default)]
pub(super) struct Placement {
    /// Where each kind of stream was last opened.
    opened: Mutex<Vec<(StreamKind, Address)>>,
    /// The node of the last move.
    target: watch::Sender<Option<Address>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamKind {
    Entries,
    Mesh,
}

impl Placement {
    /// Returns `stream`, which the node at `address` sends, ending it when the streams move to another node.
    pub(super) fn track<T: Send + 'static>(
        &self,
        kind: StreamKind,
        address: Address,
        stream: impl Stream<Item = T> + Send + 'static,
    ) -> BoxStream<'static, T> {
        {
            let mut opened = self.opened.lock();
            opened.retain(|(other, _)| *other != kind);
            opened.push((kind, address.clone()));
        }
        let mut target = self.target.subscribe();
        let moved = Box::pin(async move {
            while target.changed().await.is_ok() && target.borrow_and_update().as_ref() == Some(&address) {}
        });
        let items = futures::stream::unfold((stream.boxed(), moved), |(mut stream, mut moved)| async move {
            tokio::select! {
                biased;
                item = stream.next() => return Some((item?, (stream, moved))),
                () = &mut moved => {}
            }
            tokio::spawn(async move {
                tokio::time::sleep(OVERLAP).await;
                drop(stream);
            });
            None
        });
        items.boxed()
    }

    /// Returns the addresses in `ranked` that come before the node of some stream.
    pub(super) fn better_nodes<'a>(&self, ranked: &'a [Address]) -> impl Iterator<Item = &'a Address> + use<'a> {
        let rank = |address: &Address| ranked.iter().position(|other| other == address).unwrap_or(ranked.len());
        let worst = self.opened.lock().iter().map(|(_, address)| rank(address)).max();
        ranked.iter().take(worst.unwrap_or(0))
    }

    /// Ends the open streams that are not on the node at `address`.
    pub(super) fn move_to(&self, address: &Address) {
        self.target.send_replace(Some(address.clone()));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::channel::mpsc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_streams_on_other_nodes_move_and_they_overlap() {
        let placement = Placement::default();
        let nodes = Address::parse_list("a:1,b:1,c:1").expect("valid addresses");
        let open = |kind, node: usize| {
            let (sender, receiver) = mpsc::unbounded();
            (sender, placement.track(kind, nodes[node].clone(), receiver))
        };
        assert_eq!(placement.better_nodes(&nodes).count(), 0);
        let (_sender, mut entries) = open(StreamKind::Entries, 0);
        let (old_node, mut mesh) = open(StreamKind::Mesh, 2);
        assert!(placement.better_nodes(&nodes).eq(&nodes[..2]));
        assert!(placement.better_nodes(&nodes[..2]).eq(&nodes[..2]), "a node that is no longer listed is the worst");

        old_node.unbounded_send("revocation").expect("is open");
        placement.move_to(&nodes[0]);
        assert_eq!((mesh.next().await, mesh.next().await), (Some("revocation"), None));
        assert_eq!(entries.next().now_or_never(), None);
        tokio::time::sleep(OVERLAP / 2).await;
        assert!(!old_node.is_closed());
        tokio::time::sleep(OVERLAP).await;
        assert!(old_node.is_closed());

        let (_sender, mut mesh) = open(StreamKind::Mesh, 1);
        assert_eq!(mesh.next().now_or_never(), None, "an earlier move does not end a new stream");
        drop(open(StreamKind::Mesh, 0));
        assert_eq!(placement.better_nodes(&nodes).count(), 0);
    }
}
