//! Advances the protected index when other sites have an entry, and notices when nothing can be protected
//! (docs/spec/continuous-backup.md §1). Runs on the leader. `backup_log` advances the index after each segment.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kernel::controllers::leader_tick::TICK_INTERVAL;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use state::{Copies, ProtectionCommand, State};
use types::Revision;

use crate::metrics::BackupMetrics;

/// How long an entry that the other sites have still waits for the destination.
const DESTINATION_WAIT: Duration = Duration::from_secs(2);
/// How far the other sites may be behind before they count as unavailable.
const SITE_LAG_MAX: Duration = Duration::from_secs(5);
/// How long an entry may wait before protection counts as stalled, even if no error is known.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between checks while an entry is waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether this node has compared its state with the destination since it was unsealed. Until then, the cluster may
/// have been rolled back, and a version that only the sites protect could reuse a number.
#[derive(Default)]
pub(super) struct DestinationVerified(pub(super) AtomicBool);

/// Measures for how long an index has been behind a target that keeps moving.
struct Lag {
    target: u64,
    since: Instant,
}

/// Runs until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let work = async {
        loop {
            while_leading(&node, &unsealed).await;
            set_stalled(&node, &unsealed, false);
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    };
    unsealed.stop.run_until_cancelled(work).await;
}

/// Returns the last entry of `state` that the nodes protect now, with the destination at `stored`.
pub(super) fn protectable(
    unsealed: &UnsealedNode,
    state: &State,
    stored: u64,
    waits_for_destination: bool,
) -> Revision {
    // One status has the commit index and the followers' progress of the same term.
    let status = unsealed.raft.status();
    let committed = status.committed.unwrap_or(0);
    let last = status.last_log.unwrap_or(0);
    let followers = status.lag.iter().filter_map(|(node, lag)| Some((*node, last.saturating_sub((*lag)?))));
    state.protectable_index(&Copies {
        voters: status.members.voters.iter().copied().filter(|_| !status.members.is_joint).collect(),
        // The status can be older than the segment. Entries after `state` can change the sites.
        committed: committed.max(stored).min(state.index()),
        synced: followers
            .map(|(node, synced)| (node, synced.min(committed)))
            .chain([(unsealed.node, committed)])
            .collect(),
        stored,
        waits_for_destination,
    })
}

async fn while_leading(node: &Node, unsealed: &UnsealedNode) {
    let mut waiting = Lag::new();
    let mut site_lag = Lag::new();
    let mut views = unsealed.raft.watch_state();
    while unsealed.is_leader() {
        let state = unsealed.state();
        let protection = state.protection();
        let Some(protected) = protection.index else { return };
        let waited = waiting.measure(protected.0, protection.awaited.0);
        let destination = unsealed.protection.destination_status();
        let works = destination.is_configured && destination.failure.is_none();
        let is_required = state.has_destination() && !unsealed.local::<DestinationVerified>().0.load(Ordering::Relaxed);

        // What could be protected if a working destination had every entry.
        let possible = protectable(unsealed, &state, if works { state.index() } else { 0 }, is_required).0;
        let is_impossible = possible == 0 && destination.failure.is_some();
        let is_lagging = site_lag.measure(possible, state.index()) > SITE_LAG_MAX;
        set_stalled(node, unsealed, is_impossible || is_lagging || waited > WAIT_MAX);

        if protection.awaited <= protected {
            let is_awaited = |state: &State| !state.is_protected(state.protection().awaited);
            drop(tokio::time::timeout(TICK_INTERVAL, views.wait_for(|view| is_awaited(&view.state.state))).await);
            continue;
        }
        let waits_for_destination = is_required || works && waited < DESTINATION_WAIT;
        let stored = protection.head.map_or(0, |head| head.index);
        let index = protectable(unsealed, &state, stored, waits_for_destination);
        if index > protected && index.0 >= waiting.target {
            let command = ProtectionCommand::Advance { stored: None, protected: index };
            if unsealed.propose_as_leader(command.into()).await.is_ok() {
                continue;
            }
        }
        tokio::time::sleep(if waited < WAIT_MAX { POLL_INTERVAL } else { TICK_INTERVAL }).await;
    }
}

fn set_stalled(node: &Node, unsealed: &UnsealedNode, is_stalled: bool) {
    unsealed.protection.set_stalled(is_stalled);
    node.local::<BackupMetrics>().protection_stalled.set(i64::from(is_stalled));
}

impl Lag {
    fn new() -> Self {
        Self { target: 0, since: Instant::now() }
    }

    /// Returns how long ago the target was set that `reached` is still short of. Once it is not, `latest` becomes the
    /// target.
    fn measure(&mut self, reached: u64, latest: u64) -> Duration {
        if reached >= self.target {
            *self = Self { target: latest, since: Instant::now() };
        }
        self.since.elapsed()
    }
}
