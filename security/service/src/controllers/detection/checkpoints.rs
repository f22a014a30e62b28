//! Saves and restores the detector's checkpoints, and copies the leader's to this node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use audit::LogName;
use detect::{Config, Detector};
use futures::future::join_all;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use serde::{Deserialize, Serialize};
use state::State;
use types::detection::Alert;
use types::{Moment, NodeId, Time};

use super::engine::Worker;
use crate::detection::checkpoint;
use crate::detection::checkpoint::{Header, Origin, STEP_MIN};

/// Interval at which a follower asks the leader for a newer checkpoint.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Delay after a follower failed to copy one.
const RETRY_DELAY: Duration = Duration::from_secs(15);

/// What a checkpoint holds in addition to the detector. It is stored as one line of JSON before the detector's state.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Position {
    /// The index of the next record to evaluate, per log.
    pub(super) cursors: Vec<(LogName, u64)>,
    pub(super) skipped_records: u64,
    /// Alerts about earlier events are not reported.
    pub(super) report_from: Time,
    /// The latest time that the detector has run at.
    #[serde(default)]
    pub(super) latest: Time,
    /// The configuration that was in effect.
    pub(super) config: Config,
    /// The alerts about records before the cursors that were not committed yet.
    pub(super) alerts: Vec<Alert>,
    /// The responses that have denied a call.
    #[serde(default)]
    pub(super) denying: Vec<state::FindingId>,
}

/// Saves the worker's detector at `position`, and returns the size of the file.
pub(super) async fn save(
    node: &Node,
    unsealed: &UnsealedNode,
    worker: &Worker,
    position: Position,
) -> io::Result<usize> {
    unsealed.check_disk_space().map_err(|refusal| io::Error::other(refusal.message))?;
    let (origin, index, latest) = {
        let state = unsealed.state();
        (Origin::new(unsealed.cluster, &state), state.index(), Moment { wall: position.latest, ..state.now() })
    };
    let encoded = worker.run(move |engine| -> io::Result<Vec<u8>> {
        let mut payload = serde_json::to_vec(&position)?;
        payload.push(b'\n');
        payload.extend(engine.detector.save().map_err(io::Error::other)?);
        checkpoint::encode(origin, index, latest, &payload)
    });
    let file = encoded.await??;
    let size = file.len();
    write(node, unsealed, file).await.map(|()| size)
}

/// Loads the newest usable checkpoint of this node or any peer into the worker. Returns `None` if there is none.
///
/// # Errors
/// Fails if there are checkpoints, but none can be loaded.
pub(super) async fn restore(
    node: &Node,
    unsealed: &UnsealedNode,
    state: &State,
    worker: &Worker,
) -> io::Result<Option<Position>> {
    let origin = Origin::new(unsealed.cluster, state);
    let nodes: Vec<NodeId> = state.nodes().map(|(id, _)| id).collect();
    let headers = join_all(nodes.iter().copied().map(|id| header_of(node, unsealed, id))).await;
    let mut candidates: Vec<(NodeId, Header)> = Vec::new();
    let mut result = Ok(None);
    for (id, header) in nodes.into_iter().zip(headers) {
        match header {
            Some(header) if header.origin == origin => candidates.push((id, header)),
            None if id == unsealed.node && node.data_dir.join(checkpoint::FILE).exists() => {
                result = Err(io::Error::other("its header is damaged"));
            }
            _ => {}
        }
    }
    candidates.sort_by_key(|(id, header)| (std::cmp::Reverse(header.index), *id != unsealed.node));
    for (id, header) in candidates {
        let file = if id == unsealed.node {
            checkpoint::read(&node.data_dir).await
        } else {
            checkpoint::fetch(unsealed, id, header).await
        };
        match load(worker, origin, file).await {
            Ok(position) => return Ok(Some(position)),
            Err(error) => {
                tracing::warn!(node = %id, %error, "cannot load a detector checkpoint");
                result = Err(error);
            }
        }
    }
    result
}

/// Loads the detector from before the last step of the clocks, if that suits `now` better than the loaded one, which
/// has run until `latest`. Returns until when it has run.
pub(super) async fn restore_previous(
    node: &Node,
    origin: Origin,
    worker: &Worker,
    latest: Time,
    now: Time,
) -> Option<Time> {
    let dir = Arc::clone(&node.data_dir);
    let file = tokio::task::spawn_blocking(move || checkpoint::read_previous(&dir)).await.ok()?.ok()?;
    let unless_future = |time: Time| (time.since(now) <= STEP_MIN).then_some(time);
    if unless_future(Header::parse(&file)?.latest.wall) <= unless_future(latest) {
        return None;
    }
    load(worker, origin, Ok(file)).await.ok().map(|position| position.latest)
}

/// Keeps a copy of the leader's checkpoint while this node is a follower. Never returns.
pub(super) async fn copy_from_leader(node: &Node, unsealed: &UnsealedNode) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(leader) = unsealed.raft.leader().filter(|leader| *leader != unsealed.node) else { continue };
        if unsealed.check_disk_space().is_err() {
            continue;
        }
        if let Err(error) = copy_if_newer(node, unsealed, leader).await {
            tracing::warn!(%leader, %error, "cannot copy the detector checkpoint; will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn copy_if_newer(node: &Node, unsealed: &UnsealedNode, leader: NodeId) -> io::Result<()> {
    let origin = Origin::new(unsealed.cluster, &unsealed.state());
    let Some(header) = checkpoint::peer_header(unsealed, leader).await else { return Ok(()) };
    let local = checkpoint::local_header(&node.data_dir).await;
    if header.origin != origin || local.is_some_and(|local| local.origin == origin && local.index >= header.index) {
        return Ok(());
    }
    write(node, unsealed, checkpoint::fetch(unsealed, leader, header).await?).await
}

async fn header_of(node: &Node, unsealed: &UnsealedNode, id: NodeId) -> Option<Header> {
    if id == unsealed.node {
        checkpoint::local_header(&node.data_dir).await
    } else {
        checkpoint::peer_header(unsealed, id).await
    }
}

async fn load(worker: &Worker, origin: Origin, file: io::Result<Vec<u8>>) -> io::Result<Position> {
    let loaded = worker.run(move |engine| -> io::Result<Position> {
        let payload = checkpoint::decode(origin, &file?)?;
        let mut parts = payload.splitn(2, |byte| *byte == b'\n');
        let position = serde_json::from_slice(parts.next().unwrap_or_default())?;
        engine.detector = Detector::load(parts.next().unwrap_or_default()).map_err(io::Error::other)?;
        for part in engine.detector.lost_parts() {
            tracing::warn!(part, "cannot decode a part of the detector checkpoint; it starts empty");
        }
        Ok(position)
    });
    loaded.await?
}

/// Writes the file. The task is tracked, so that the node does not release its data directory during a write.
async fn write(node: &Node, unsealed: &UnsealedNode, file: Vec<u8>) -> io::Result<()> {
    let dir = Arc::clone(&node.data_dir);
    unsealed.tasks.spawn_blocking(move || checkpoint::write(&dir, &file)).await?
}
