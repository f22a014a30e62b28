//! `AcceptGap`: finds the records of a node's log that no node has, and records them as lost (docs/spec/audit.md §1).

use std::sync::Arc;

use ::audit::{GapCause, Hash, Head, LogName};
use futures::future::try_join_all;
use kernel::node::unsealed::{ProposalError, UnsealedNode};
use kernel::node::{Node, audit_logs};
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::request_fields;
use proto::audit::v1 as wire;
use proto::member::v1::AuditRange;
use state::rows::AuditLog;
use state::{AuditCommand, Command, LostRange, Reply};
use types::{NodeId, Reason, Refusal};

use crate::{AuditFeature, wire as audit};

impl Mutation<AuditFeature> for wire::AcceptGapRequest {
    request_fields!(dry);

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let log = LogName::Node(NodeId(self.node));
        let state = unsealed.state();
        // `apply` rejects an unknown log.
        let Some(head) = state.audit_head(log) else { return Ok(Prepared::default()) };
        let nodes: Vec<NodeId> = state.nodes().map(|(node, _)| node).collect();
        let stored = try_join_all(nodes.into_iter().map(|node| stored_ranges(unsealed, node, log))).await;
        let stored = stored?.concat();
        // Read the row afterward, so that records which were pruned in the meantime do not count as lost.
        let row = unsealed.state().audit_log(log);
        Ok(Prepared::new(find_lost(stored, &row, &head)))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let ranges = context.prepared.get::<Vec<LostRange>>().cloned().unwrap_or_default();
        Ok(Command::Audit(AuditCommand::Lost { node: NodeId(self.node), ranges }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::AcceptGapResponse, Refusal> {
        let mut gaps = context.state.audit_gaps();
        gaps.retain(|gap| gap.log == LogName::Node(NodeId(self.node)) && gap.cause == GapCause::Lost);
        Ok(wire::AcceptGapResponse { gaps: gaps.iter().map(audit::gap).collect() })
    }
}

async fn stored_ranges(unsealed: &UnsealedNode, node: NodeId, log: LogName) -> Result<Vec<AuditRange>, Refusal> {
    audit_logs::ranges_at(unsealed, node, log).await.ok_or_else(|| {
        let text = format!("{node} did not say which records it has: start and unseal it or remove it, and try again");
        Refusal::new(Reason::PreconditionFailed, text)
    })
}

/// Returns the ranges below `committed` that are not in `stored`, and that `row` does not account for yet.
fn find_lost(mut stored: Vec<AuditRange>, row: &AuditLog, committed: &Head) -> Vec<LostRange> {
    stored.sort_by_key(|range| range.start_index);
    let mut before = row.pruned.head(committed.log);
    let mut lost = Vec::new();
    for AuditRange { start_index, end_index, end_root } in stored {
        lost.push(LostRange { before, end: start_index.min(committed.size) });
        if let Some(root) = end_root.try_into().ok().map(Hash).filter(|_| end_index > before.size) {
            before = Head { size: end_index, root, ..before };
        }
    }
    lost.push(LostRange { before, end: committed.size });
    lost.retain(|range| !row.without_lost(range.before.size..range.end).is_empty());
    lost
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_that_no_node_has_are_lost() {
        let head = |size: u8| Head { log: LogName::Node(NodeId(1)), size: size.into(), root: Hash([size; 32]) };
        let find = |stored: &[(u8, u8)], lost: &[LostRange]| {
            let range = |&(start, end): &(u8, u8)| AuditRange {
                start_index: start.into(),
                end_index: end.into(),
                end_root: vec![end; 32],
            };
            let row = AuditLog { lost: lost.to_vec(), ..AuditLog::default() };
            find_lost(stored.iter().map(range).collect(), &row, &head(50))
        };
        let lost = |start, end| LostRange { before: head(start), end };
        assert_eq!(find(&[(0, 10), (20, 55), (0, 25)], &[]), []);
        assert_eq!(find(&[(0, 10), (20, 30), (0, 15), (60, 70)], &[]), [lost(15, 20), lost(30, 50)]);
        assert_eq!(find(&[(0, 10), (20, 30), (40, 50)], &[lost(10, 20)]), [lost(30, 40)]);
    }
}
