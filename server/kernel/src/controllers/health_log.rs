//! Logs what an operator needs to follow an outage: elections, the loss of the leader or of a peer, and changes of this
//! node's readiness.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::Role;
use tokio::time::sleep;
use types::NodeId;

use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

const TICK: Duration = Duration::from_millis(250);
/// A leader or a peer counts as lost after this many election timeouts. A failover takes about two.
const SILENCE_ELECTION_TIMEOUTS: u32 = 5;
/// How long a node that has just been unsealed may be unready before that is logged.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

/// Runs until the node is sealed or stopped.
pub(crate) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let silence = node.config.raft.election_timeout * SILENCE_ELECTION_TIMEOUTS;
    tokio::select! {
        biased;
        () = unsealed.stop.cancelled() => {}
        () = log_elections(&unsealed) => {}
        () = watch_leader(&unsealed, silence) => {}
        () = log_peers(&unsealed, silence) => {}
        () = log_readiness(&node) => {}
    }
}

async fn log_elections(unsealed: &UnsealedNode) {
    let mut statuses = unsealed.raft.watch_status();
    let mut logged = None;
    loop {
        let status = Arc::clone(&statuses.borrow_and_update());
        let term = status.term;
        let current = Some((status.term, status.leader));
        match status.leader {
            _ if current == logged => {}
            Some(_) if status.role == Role::Leader => tracing::info!(term, "this node was elected leader"),
            Some(leader) if leader != status.node => tracing::info!(term, %leader, "following a leader"),
            None if status.role == Role::Candidate => tracing::info!(term, "this node started an election"),
            None if term > 0 => tracing::info!(term, "an election is in progress"),
            _ => {}
        }
        logged = current;
        if statuses.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Notices when the last known leader is gone or has no quorum. Raft's status keeps naming it until another is elected.
///
/// Nodes commit a report every second, so a new commit is the usual proof of a leader.
async fn watch_leader(unsealed: &UnsealedNode, silence: Duration) {
    let mut statuses = unsealed.raft.watch_status();
    let mut is_lost = false;
    loop {
        let committed = unsealed.raft.status().committed;
        let has_commit = async {
            if statuses.wait_for(|status| status.committed > committed).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        // A node may see no commits although there is a leader, for example while it receives a snapshot.
        let is_confirmed = async {
            sleep(silence / 2).await;
            while !unsealed.raft.is_leader_confirmed(silence / 2).await {
                sleep(TICK).await;
            }
        };
        let has_leader = tokio::select! {
            biased;
            () = has_commit => true,
            () = is_confirmed => true,
            () = sleep(silence) => false,
        };
        let status = unsealed.raft.status();
        // A node that is joining has no leader to lose.
        if !has_leader && status.term == 0 {
            continue;
        }
        *unsealed.leader_lost_at.lock() = (!has_leader).then_some(status.committed);
        match (has_leader, is_lost) {
            (false, false) => tracing::error!(
                term = status.term,
                last_leader = status.leader.map(tracing::field::display),
                voters = status.members.voters.len(),
                "this node has had no leader for {silence:?}: it accepts no changes, and stops serving when its lease \
                 expires"
            ),
            (true, true) => tracing::info!(term = status.term, "this node has a leader again"),
            _ => {}
        }
        is_lost = !has_leader;
        if has_leader {
            sleep(TICK).await;
        }
    }
}

/// On the leader, logs when another node stops responding and when it is back.
async fn log_peers(unsealed: &UnsealedNode, silence: Duration) {
    let mut silent_for = BTreeMap::<NodeId, Duration>::new();
    loop {
        sleep(TICK).await;
        // Only a leader knows the lag of its peers.
        let status = unsealed.raft.status();
        silent_for.retain(|peer, _| status.lag.contains_key(peer));
        for &peer in status.lag.keys() {
            let before = silent_for.get(&peer).copied().unwrap_or_default();
            let now = if unsealed.raft.is_responsive(peer) { Duration::ZERO } else { before + TICK };
            match (before >= silence, now >= silence) {
                (false, true) => tracing::warn!(%peer, "a node has not responded to this leader for {silence:?}"),
                (true, false) => tracing::info!(%peer, "a node responds to this leader again"),
                _ => {}
            }
            silent_for.insert(peer, now);
        }
    }
}

async fn log_readiness(node: &Node) {
    let mut logged = None;
    let mut grace = STARTUP_GRACE;
    loop {
        sleep(TICK).await;
        let readiness = node.check_ready().map_err(|refusal| refusal.message);
        grace = if readiness.is_ok() { Duration::ZERO } else { grace.saturating_sub(TICK) };
        // A reason may contain the current time, which is no change.
        let kind = readiness.as_ref().err().map(|reason| reason.replace(|c: char| c.is_ascii_digit(), ""));
        if !grace.is_zero() || logged.as_ref() == Some(&kind) {
            continue;
        }
        match &readiness {
            Ok(()) => tracing::info!("this node is ready"),
            Err(reason) => tracing::warn!(reason, "this node is not ready"),
        }
        logged = Some(kind);
    }
}
