//! Tracks which agents have a watch stream open, so that attestation does not replace the key of a running agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kernel::node::unsealed::UnsealedNode;
use parking_lot::Mutex;
use proto::member::v1::FindAgentRequest;
use types::SpkiHash;

/// Timeout for asking another node whether an agent is connected.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of open watch streams on this node, by agent key.
#[derive(Default, Debug)]
pub struct ConnectedAgents(Mutex<BTreeMap<SpkiHash, usize>>);

/// Counts one stream until it is dropped.
#[derive(Debug)]
pub struct StreamGuard {
    agents: Arc<ConnectedAgents>,
    key: SpkiHash,
}

impl ConnectedAgents {
    pub(crate) fn register(self: &Arc<Self>, key: SpkiHash) -> StreamGuard {
        *self.0.lock().entry(key).or_default() += 1;
        StreamGuard { agents: Arc::clone(self), key }
    }

    /// Returns whether the agent with this key has a stream to this node.
    pub fn contains(&self, key: SpkiHash) -> bool {
        self.0.lock().contains_key(&key)
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut streams = self.agents.0.lock();
        if let Some(count) = streams.remove(&self.key).filter(|count| *count > 1) {
            streams.insert(self.key, count - 1);
        }
    }
}

/// Returns whether the agent with this key is connected to any node. A node that does not respond counts as having no
/// agents. Otherwise one failed node would block the replacement of every host.
pub(crate) async fn is_connected_anywhere(unsealed: &UnsealedNode, key: SpkiHash) -> bool {
    if unsealed.local::<Arc<ConnectedAgents>>().contains(key) {
        return true;
    }
    let peers: Vec<_> = unsealed.state().nodes().map(|(node, _)| node).filter(|node| *node != unsealed.node).collect();
    let responses = join_all(peers.into_iter().map(|node| async move {
        let mut peer = unsealed.peer_client(node).ok()?;
        let request = FindAgentRequest { spki_sha256: key.0.to_vec() };
        let response = tokio::time::timeout(PEER_TIMEOUT, peer.find_agent(request)).await.ok()?.ok()?;
        Some(response.into_inner().connected)
    }));
    responses.await.contains(&Some(true))
}
