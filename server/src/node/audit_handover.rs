//! Takes over the audit log of a node that the leader is about to remove (`docs/spec/membership.md`).

use audit::{Head, LogName};
use types::{NodeId, Reason, Refusal};

use crate::node::audit_logs::copy_log;
use crate::node::unsealed::UnsealedNode;

/// Copies the audit log of node `id` up to its committed head, from any node that has it. Returns the head of this
/// node's copy.
///
/// # Errors
/// Fails if the copy is incomplete, unless `forced` is set.
pub(crate) async fn take_over_log(unsealed: &UnsealedNode, id: NodeId, forced: bool) -> Result<Head, Refusal> {
    let log = LogName::Node(id);
    // The node's final report may have been committed a moment ago.
    let committed = unsealed.fresh_state().await?.audit_head(log);
    let Some(committed) = committed else { return Ok(Head::empty(log)) };
    let copied = copy_log(unsealed, &committed).await;
    if copied.size >= committed.size || forced {
        return Ok(copied);
    }
    let text = format!(
        "cannot copy the audit log of {id}: the leader has {} of its {} records. Check the leader's free disk space \
         and try again, or remove the node with --force and lose the other records",
        copied.size, committed.size
    );
    Err(Refusal::new(Reason::PreconditionFailed, text))
}
