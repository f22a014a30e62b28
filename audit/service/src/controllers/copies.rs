//! Keeps this node's copies of the other nodes' audit logs up to date, and refetches records that went missing. A
//! node that is not a holder deletes its copies instead.

use std::sync::Arc;
use std::time::Duration;

use audit::{Head, LogName};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kernel::node::audit_logs::Accept;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{audit_logs, audit_placement};
use proto::member::v1::AuditRange;
use tokio::time::sleep;

use crate::limits::AUDIT_HOLDERS_MIN;

/// Delay before another attempt if no peer supplied the records, and between checks for new logs and missing ranges.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Minimum time between two checks of a log's committed head.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(25);

/// Runs until the node is sealed or stopped. Each log is followed separately, so that a peer that does not respond
/// delays only its own log.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    let follow_all = async {
        let mut followed = Vec::new();
        let mut followers = FuturesUnordered::new();
        loop {
            for Head { log, .. } in unsealed.state().audit_heads() {
                if matches!(log, LogName::Node(node) if node != unsealed.node) && !followed.contains(&log) {
                    followed.push(log);
                    followers.push(follow(&unsealed, log));
                }
            }
            tokio::select! {
                Some(log) = followers.next() => followed.retain(|other| *other != log),
                () = sleep(RETRY_DELAY / 4) => {}
            }
        }
    };
    unsealed.stop.run_until_cancelled(futures::future::join(follow_all, repair_all(&unsealed))).await;
}

/// Copies a log whenever its committed head advances. Returns its name once the state no longer lists it.
async fn follow(unsealed: &UnsealedNode, log: LogName) -> LogName {
    let mut views = unsealed.raft.watch_state();
    while let Some(head) = unsealed.state().audit_head(log) {
        if !audit_placement::is_holder(unsealed, &unsealed.state()) {
            // If this node becomes a holder, it must report what it lacks from the first moment.
            audit_logs::mark_behind(unsealed, log);
            delete_spare_copy(unsealed, log).await;
            sleep(RETRY_DELAY).await;
            continue;
        }
        // On a nearly full disk, the space that is left is needed for Raft and for this node's own records.
        if unsealed.check_disk_space().is_ok() {
            audit_logs::extend_copy(unsealed, &head, Accept::Proven).await;
        } else {
            audit_logs::mark_behind(unsealed, log);
        }
        let is_complete = unsealed.audit.head(log).is_some_and(|local| local.size >= head.size);
        sleep(if is_complete { CHECK_INTERVAL_MIN } else { RETRY_DELAY }).await;
        if is_complete && views.changed().await.is_err() {
            break;
        }
    }
    sleep(RETRY_DELAY).await;
    log
}

async fn repair_all(unsealed: &UnsealedNode) {
    loop {
        sleep(RETRY_DELAY).await;
        if unsealed.check_disk_space().is_ok() {
            let state = unsealed.state();
            for head in state.audit_heads().iter().filter(|head| audit_placement::keeps(unsealed, &state, head.log)) {
                audit_logs::repair(unsealed, head).await;
            }
        }
    }
}

/// Deletes this node's copy of `log`, if it has one, once [`AUDIT_HOLDERS_MIN`] holders have every record in it.
async fn delete_spare_copy(unsealed: &UnsealedNode, log: LogName) -> Option<()> {
    unsealed.audit.head(log)?;
    // After a restart, the local state can be from before this node's promotion.
    let state = unsealed.fresh_state().await.ok()?;
    let holders = Some(audit_placement::holders(&state)).filter(|holders| !holders.contains(&unsealed.node))?;
    let own = audit_logs::ranges_at(unsealed, unsealed.node, log).await?;
    let stored = join_all(holders.into_iter().map(|holder| audit_logs::ranges_at(unsealed, holder, log))).await;
    if stored.iter().flatten().filter(|stored| covers(stored, &own)).count() >= AUDIT_HOLDERS_MIN {
        match unsealed.audit.delete_copy(log).await {
            Ok(()) => tracing::info!(%log, "deleted a copy of an audit log that other nodes keep"),
            Err(error) => tracing::warn!(%log, %error, "cannot delete a spare copy of an audit log"),
        }
    }
    Some(())
}

fn covers(stored: &[AuditRange], wanted: &[AuditRange]) -> bool {
    wanted.iter().all(|wanted| {
        stored.iter().any(|stored| stored.start_index <= wanted.start_index && wanted.end_index <= stored.end_index)
    })
}
