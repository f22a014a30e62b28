//! Takes over the audit log of a node that the leader is about to remove (`docs/spec/membership.md`).

use audit::{Head, LogName};
use kernel::node::audit_logs::{Accept, copy_log, extend_copy};
use kernel::node::unsealed::UnsealedNode;
use types::{NodeId, Reason, Refusal};

/// Copies the audit log of node `id` up to its committed head, from any node that has it. Returns the head of this
/// node's copy.
///
/// Unless `forced` is set, first copies as much as possible of the cluster log and the closed logs. When all nodes are
/// replaced in quick succession, node `id` may be the last one that has them.
///
/// # Errors
/// Fails if the copy of the node's own log is incomplete, unless `forced` is set.
pub(crate) async fn take_over_log(unsealed: &UnsealedNode, id: NodeId, forced: bool) -> Result<Head, Refusal> {
    let log = LogName::Node(id);
    // The node's final report may have been committed a moment ago.
    let state = unsealed.fresh_state().await?;
    if !forced {
        for head in state.audit_heads() {
            if head.log == LogName::Cluster || state.audit_log(head.log).closed.is_some() {
                extend_copy(unsealed, &head, Accept::Proven).await;
            }
        }
    }
    let Some(committed) = state.audit_head(log) else { return Ok(Head::empty(log)) };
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
