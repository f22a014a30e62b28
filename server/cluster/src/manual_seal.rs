//! Keeps a manually sealed node sealed until an operator unseals it.
//!
//! A marker file stops the node from requesting peer unseal after a restart, and any peer unseal approval for the node
//! is canceled.

use std::sync::Arc;
use std::time::Duration;

use kernel::common::data_dir::{DataDir, DataDirError};
use kernel::common::errors::log_internal;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{Node, Phase};
use state::{Command, PeerUnsealCommand};
use types::{Reason, Refusal};

use crate::phase_control::PhaseControl;

const MARKER_FILE: &str = "sealed-manually";
const MARKER_TEXT: &[u8] = b"Sealed manually. Peer unseal is disabled until one of this node's seals unseals it.\n";
/// Timeout for writing the marker and for canceling the approval, so that neither can hold up sealing.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether the marker exists. If that cannot be determined, it is assumed to exist.
pub(crate) fn is_marked(data_dir: &DataDir) -> bool {
    data_dir.join(MARKER_FILE).try_exists().unwrap_or(true)
}

/// Removes the marker after one of the node's own seals has unsealed it.
pub(crate) fn unmark(data_dir: &DataDir) {
    if let Err(error) = data_dir.remove(MARKER_FILE) {
        tracing::error!(%error, "failed to remove the manual seal marker; this node will not request peer unseal after a restart");
    }
}

/// Writes the marker and cancels any approval before a manual seal. The caller seals the node even if this fails.
///
/// # Errors
/// Fails if the marker cannot be written in time.
pub(crate) async fn prepare_to_seal(node: &Arc<Node>) -> Result<(), Refusal> {
    node.local::<PhaseControl>().disable_peer_unseal();
    let task_node = Arc::clone(node);
    let marking = tokio::task::spawn_blocking(move || mark(&task_node.data_dir));
    let (marked, ()) = tokio::join!(tokio::time::timeout(PREPARE_TIMEOUT, marking), try_cancel_approval(node));
    let reason = match marked {
        Ok(Ok(Ok(()))) => return Ok(()),
        Ok(Ok(Err(error))) => log_internal(error).message,
        Ok(Err(error)) => log_internal(error).message,
        Err(_) => "the write timed out".to_owned(),
    };
    let text = format!(
        "this node is being sealed, but peers may unseal it after a restart because its marker file could not be \
         written ({reason}): leave it running, or run `chancery seal peer-unseal off`"
    );
    Err(Refusal::new(Reason::Internal, text))
}

fn mark(data_dir: &DataDir) -> Result<(), DataDirError> {
    data_dir.write_private(MARKER_FILE, MARKER_TEXT)
}

/// Cancels this node's peer unseal approval, if it has one and the cluster is reachable.
async fn try_cancel_approval(node: &Arc<Node>) {
    let Phase::Unsealed(unsealed) = node.phase() else { return };
    match tokio::time::timeout(PREPARE_TIMEOUT, cancel_approval(&unsealed)).await {
        Ok(Ok(())) => {}
        Ok(Err(refusal)) => {
            tracing::warn!(%refusal, "failed to cancel this node's peer unseal approval; any existing approval remains valid")
        }
        Err(_) => {
            tracing::warn!("cannot reach the cluster; any existing peer unseal approval for this node remains valid")
        }
    }
}

async fn cancel_approval(unsealed: &UnsealedNode) -> Result<(), Refusal> {
    let state = unsealed.fresh_state().await?;
    if !state.peer_unseal().is_some_and(|row| row.grants.contains_key(&unsealed.node)) {
        return Ok(());
    }
    unsealed.propose_own(Command::PeerUnseal(PeerUnsealCommand::CancelGrant { node: unsealed.node })).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::temporary;

    #[test]
    fn marker_persists_until_removed() {
        let temporary = temporary();
        let data_dir = DataDir::open(temporary.path()).expect("opens");
        assert!(!is_marked(&data_dir));
        mark(&data_dir).expect("marks");
        drop(data_dir);
        let data_dir = DataDir::open(temporary.path()).expect("reopens");
        assert!(is_marked(&data_dir));
        unmark(&data_dir);
        assert!(!is_marked(&data_dir));
        unmark(&data_dir);
    }
}
