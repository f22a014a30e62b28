//! Erasure receipts: what was destroyed, which nodes have erased it, and what a node still has to erase.

use std::collections::BTreeSet;

use types::{KeyId, Moment, NamespaceName, NodeId, Reason, Revision, Time};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::{
    DESTROYED_KEY_RETENTION, ERASURE_BACKLOG_MAX, ERASURE_DEADLINE, ERASURE_DELAY, ERASURE_HISTORY_MAX,
};
use crate::model::{Destruction, ErasureReport, Reply};
use crate::store::State;

/// Shows which nodes have erased the material that one entry destroyed (`docs/spec/destroy.md` §3).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ErasureReceipt<'a> {
    /// The entry that destroyed the material.
    pub revision: Revision,
    /// What was destroyed.
    pub destruction: &'a Destruction,
    /// The time by which every node should have erased it.
    pub due: Time,
    /// Status of each current node, and of each node at the time of the destruction.
    pub nodes: Vec<(NodeId, ErasureStatus)>,
}

/// The erasure status of one node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErasureStatus {
    /// The node has erased the material.
    Done {
        /// The log index up to which the node has erased its disk. It is at or after the log entry that destroyed the
        /// material.
        through: Revision,
        /// The time of the node's report.
        at: Time,
    },
    /// The node has not reported the erasure yet.
    Pending,
    /// The node was removed before it reported the erasure. Its disk must be erased manually.
    Removed,
}

impl ErasureReceipt<'_> {
    /// Whether every listed node has erased the material.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.nodes.iter().all(|(_, erasure)| matches!(erasure, ErasureStatus::Done { .. }))
    }
}

impl State {
    /// Returns the receipt for the destruction by the entry at `revision`.
    #[must_use]
    pub fn receipt(&self, revision: Revision) -> Option<ErasureReceipt<'_>> {
        let destruction = self.destruction_table().get(&revision)?;
        // A node that joined later may have received an older snapshot and log.
        let current_nodes = self.nodes().map(|(id, _)| id);
        let nodes: BTreeSet<NodeId> = destruction.nodes.iter().copied().chain(current_nodes).collect();
        let nodes = nodes.into_iter().map(|node| (node, self.erasure_status(node, revision))).collect();
        let at = destruction.at.time(self.now());
        let due = if destruction.urgent { at } else { at.after(ERASURE_DEADLINE) };
        Some(ErasureReceipt { revision, destruction, due, nodes })
    }

    /// Returns all stored destructions, in log order.
    pub fn destructions(&self) -> impl Iterator<Item = (Revision, &Destruction)> {
        self.destruction_table().iter().map(|(revision, row)| (*revision, row))
    }

    /// Returns the `count` newest receipts of a key, newest first.
    #[must_use]
    pub fn receipts_of(&self, key: &KeyId, count: usize) -> Vec<ErasureReceipt<'_>> {
        let all = self.indexes().receipts.range((*key, Revision::NONE)..=(*key, Revision(u64::MAX)));
        all.rev().take(count).filter_map(|(_, revision)| self.receipt(*revision)).collect()
    }

    /// Returns the receipt for a namespace's destruction.
    #[must_use]
    pub fn receipt_of_namespace(&self, name: &NamespaceName) -> Option<ErasureReceipt<'_>> {
        self.namespace(name)?.lifecycle.destruction().and_then(|(_, destroyed_by)| self.receipt(destroyed_by))
    }

    /// Returns the log index up to which a node has erased its disk, or `None` if it has not reported an erasure.
    #[must_use]
    pub fn erased_through(&self, node: NodeId) -> Option<Revision> {
        self.erasure_reports(node).next_back().map(|(through, _)| through)
    }

    /// Returns the log index up to which a node must erase its disk now, if any. Erasure is due once a destruction that
    /// the node has not erased is urgent or older than `ERASURE_DELAY`, or more than `ERASURE_BACKLOG_MAX` are waiting,
    /// which bounds the cost of this call. The index is then that of the newest destruction.
    #[must_use]
    pub fn erasure_due(&self, node: NodeId, now: Moment) -> Option<Revision> {
        let from = Revision(self.erased_through(node).map_or(0, |through| through.0.saturating_add(1)));
        // Ignore destruction rows above the last applied index. No such log entries exist, so there is nothing to
        // erase.
        let last = Revision(self.index());
        let pending = self.destruction_table().range(from..).filter(|(revision, _)| **revision <= last);
        let due = |row: &Destruction| row.urgent || row.at.at_most(ERASURE_DELAY).has_passed(now);
        let newest = pending.clone().next_back().map(|(revision, _)| *revision);
        let is_due = pending.enumerate().any(|(older, (_, row))| older >= ERASURE_BACKLOG_MAX || due(row));
        newest.filter(|_| is_due)
    }

    /// Returns the time and the entry at which a key was destroyed, on its own or with its namespace.
    pub(crate) fn key_destruction(&self, namespace: &NamespaceName, key: &kms::Key) -> Option<(Moment, Revision)> {
        let Some(at) = key.destroyed else { return self.namespace(namespace)?.lifecycle.destruction() };
        let key_range = (key.id, Revision::NONE)..=(key.id, Revision(u64::MAX));
        let last = self.indexes().receipts.range(key_range).next_back();
        Some((at, last.map_or(Revision::NONE, |(_, destroyed_by)| *destroyed_by)))
    }

    /// Whether a destroyed key's tombstone can be removed: its retention period has elapsed and every current node has
    /// erased the key. Removed nodes are ignored, because they will never report.
    pub(crate) fn is_tombstone_removable(&self, (at, destroyed_by): (Moment, Revision), now: Moment) -> bool {
        let erased = |node| self.erased_through(node).unwrap_or(Revision::NONE) >= destroyed_by;
        at.at_least(DESTROYED_KEY_RETENTION).has_passed(now) && self.nodes().all(|(node, _)| erased(node))
    }

    pub(crate) fn erasure_reports(&self, node: NodeId) -> impl DoubleEndedIterator<Item = (Revision, &ErasureReport)> {
        let all = (node, Revision::NONE)..=(node, Revision(u64::MAX));
        self.erasure_table().range(all).map(|((_, through), row)| (*through, row))
    }

    fn erasure_status(&self, node: NodeId, revision: Revision) -> ErasureStatus {
        let first = self.erasure_table().range((node, revision)..=(node, Revision(u64::MAX))).next();
        match first {
            Some(((_, through), row)) => ErasureStatus::Done { through: *through, at: row.at },
            None if self.node(node).is_some() => ErasureStatus::Pending,
            None => ErasureStatus::Removed,
        }
    }
}

/// Starts an erasure receipt that lists the current nodes, whose disks may hold the destroyed material.
pub(crate) fn begin_receipt(ctx: &mut ApplyContext<'_>, key: types::KeyId, versions: Vec<u32>, urgent: bool) {
    let nodes = ctx.state.nodes().map(|(node, _)| node).collect();
    let row = Destruction { key, versions, at: ctx.now, urgent, nodes, root_epoch: ctx.state.root_epoch() };
    ctx.state.put_destruction(ctx.revision, row);
}

/// Records that a node has erased its disk up to log index `through`, which must be higher than in its previous report.
/// A receipt uses the first report that covers its destruction.
pub(crate) fn report_erasure(ctx: &mut ApplyContext<'_>, node: NodeId, through: Revision) -> HandlerResult {
    ctx.state.find_node(node)?;
    if through > ctx.revision || ctx.state.erased_through(node) >= Some(through) {
        return refuse(
            Reason::NotDue,
            format!("the erasure report of {node} is a duplicate or refers to a future entry"),
        );
    }
    ctx.state.put_erasure((node, through), ErasureReport { at: ctx.now.wall });
    let reports: Vec<Revision> = ctx.state.erasure_reports(node).map(|(through, _)| through).collect();
    let surplus = reports.len().saturating_sub(ERASURE_HISTORY_MAX);
    for oldest in reports.into_iter().take(surplus) {
        ctx.state.remove_erasure(&(node, oldest));
    }
    ctx.audit_count("erased_through_index", through.0);
    Ok(Reply::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erasure_ignores_rows_beyond_applied_index() {
        let row = |urgent| {
            let key = KeyId([1; 16]);
            let nodes = vec![NodeId(1)];
            Destruction { key, versions: vec![1], at: Moment::default(), urgent, nodes, root_epoch: 1 }
        };
        let mut state = State::new();
        state.progress_mut().index = 10;
        // Simulates a row written by a build that kept the log indexes of a lost generation.
        state.put_destruction(Revision(1_000), row(true));
        assert_eq!(state.erasure_due(NodeId(1), Moment::start(Time::NEVER)), None);
        state.put_destruction(Revision(9), row(false));
        assert_eq!(
            state.erasure_due(NodeId(1), Moment::default()),
            None,
            "an urgent row beyond the applied index is ignored"
        );
        assert_eq!(state.erasure_due(NodeId(1), Moment::start(Time::NEVER)), Some(Revision(9)));
    }

    #[test]
    fn long_backlog_is_erased_without_delay() {
        let mut state = State::new();
        let max = ERASURE_BACKLOG_MAX as u64;
        let key = KeyId([1; 16]);
        let versions = Vec::new();
        let nodes = Vec::new();
        let row = Destruction { key, versions, at: Moment::default(), urgent: false, nodes, root_epoch: 1 };
        state.progress_mut().index = max + 1;
        (1..=max).for_each(|index| state.put_destruction(Revision(index), row.clone()));
        assert_eq!(state.erasure_due(NodeId(1), Moment::default()), None);
        state.put_destruction(Revision(max + 1), row);
        assert_eq!(state.erasure_due(NodeId(1), Moment::default()), Some(Revision(max + 1)));
    }
}
