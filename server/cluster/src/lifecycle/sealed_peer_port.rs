//! Serves the peer port of a sealed node. Only `Hello` succeeds, which lets `cluster status` tell a sealed node from an
//! unreachable one.

use std::sync::Arc;

use kernel::common::node_file::read_members;
use kernel::node::Node;
use transport::tls::{self, CertificateSlot, PinnedClientVerifier};

use crate::lifecycle::startup::{StartupError, peer_key_hash};
use crate::phase_control::PhaseControl;

/// Starts serving. Accepts the peers listed in `members.json`.
pub(crate) async fn start(node: &Arc<Node>) -> Result<(), StartupError> {
    let mut serving = node.local::<PhaseControl>().sealed_port.lock().await;
    if serving.is_some() {
        return Ok(());
    }
    node.pins.replace(read_members(&node.data_dir)?.all.values().map(|member| member.spki));
    let slot = CertificateSlot::new(&node.identity);
    let tls = Arc::new(tls::server_config(slot, PinnedClientVerifier::new(node.pins.clone()))?);
    let routes = node.app.peer_routes(node);
    let stop = node.stop.child_token();
    let stopped = stop.clone().cancelled_owned();
    let listener = Arc::clone(&node.peer_listener);
    let runtime = tokio::runtime::Handle::current();
    let task = tokio::spawn(node.supervisor.scoped(stop.clone()).supervise("sealed peer listener", async move {
        if let Err(error) = raft::serve_peers(listener, tls, Arc::new(peer_key_hash), routes, runtime, stopped).await {
            tracing::warn!(%error, "the sealed node's peer listener failed");
        }
    }));
    *serving = Some((task, stop));
    Ok(())
}

/// Stops serving so that Raft can take over the port. Returns once the listener task has finished.
pub(crate) async fn stop(node: &Node) {
    if let Some((task, stop)) = node.local::<PhaseControl>().sealed_port.lock().await.take() {
        stop.cancel();
        let _ = task.await;
    }
}
