//! The background tasks. Each module reconciles the thing that it is named for.

mod backup_log;
mod backup_retention;
mod backup_schedule;
mod compromise_recovery;
mod disk_failover;
mod membership;
mod node_loop;
mod node_report;
mod peer_allowlist;
mod protected_index;
mod removal;
mod rollback;
mod root_key_rotation;
mod supersession;
mod survival_metric;

use std::sync::Arc;

use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use tokio_util::sync::CancellationToken;

use self::backup_log::BackupLog;
use self::peer_allowlist::PeerPinner;
use self::root_key_rotation::RootKeyRotator;
pub(crate) use self::survival_metric::SurvivalMetric;
use crate::lifecycle::startup::RaftResources;
use crate::peer_discovery::PeerDiscovery;

/// Spawns the tasks. They run until the node is sealed or stopped, and the node stops if one of them fails.
pub(crate) fn spawn(node: &Arc<Node>, tasks: &Arc<UnsealedNode>, resources: RaftResources) {
    let node = || Arc::clone(node);
    let unsealed = || Arc::clone(tasks);
    let RaftResources { storage_cipher, discovered_peers, members, seals } = resources;
    let pinner = PeerPinner {
        node: node(),
        unsealed: unsealed(),
        members: members.clone(),
        discovered_peers: Arc::clone(&discovered_peers),
    };
    tasks.spawn("peer key pinning", pinner.run());
    tasks.spawn("peer discovery", PeerDiscovery { node: node(), unsealed: unsealed(), discovered_peers }.run());
    tasks.spawn("node controller", on_own_thread(node_loop::run(node(), unsealed(), members)));
    tasks
        .spawn("root key rotation", RootKeyRotator { node: node(), unsealed: unsealed(), seals, storage_cipher }.run());
    tasks.spawn("supersession check", supersession::run(node(), unsealed()));
    tasks.spawn("disk failover", disk_failover::run(node(), unsealed()));
    tasks.spawn_finite("scheduled backups", backup_schedule::run(node(), unsealed()));
    tasks.spawn_finite("backup log", BackupLog::new(node(), unsealed()).run());
    tasks.spawn("survival metric", survival_metric::run(node(), unsealed()));

    // These are idle unless this node is the leader.
    tasks.spawn("membership", membership::run(node(), unsealed()));
    tasks.spawn("protected index", protected_index::run(node(), unsealed()));
    tasks.spawn("compromise recovery", compromise_recovery::run(unsealed()));
}

/// Polls `task` on a thread of its own until it ends or the returned future is dropped. On an overloaded node, a task
/// of the runtime waits for seconds each time that it is woken, which is too slow to renew a lease.
async fn on_own_thread(task: impl Future<Output = ()> + Send + 'static) {
    let runtime = tokio::runtime::Handle::current();
    let dropped = CancellationToken::new();
    let task = Box::pin(task);
    let _guard = dropped.clone().drop_guard();
    let until_dropped = async move {
        tokio::select! {
            biased;
            () = dropped.cancelled() => {}
            () = task => {}
        }
    };
    let result = tokio::task::spawn_blocking(move || runtime.block_on(until_dropped)).await;
    if let Err(Ok(panic)) = result.map_err(tokio::task::JoinError::try_into_panic) {
        std::panic::resume_unwind(panic);
    }
}

/// Waits until the state includes this node. Before that, a node that is joining knows too little to report on the
/// cluster.
async fn wait_for_admission(unsealed: &UnsealedNode) {
    while unsealed.state().node(unsealed.node).is_none() {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}
