//! The lease table: one leader's record of which nodes may hold a lease, and until when (docs/spec/lease.md §2).
//!
//! The table is pure. All times are arguments, measured on the leader's boot clock. It is conservative: a lease never
//! expires in the table before it expires on its holder.

use std::collections::BTreeMap;
use std::time::Duration;

use types::NodeId;

/// The leader adds the lease length divided by this number as a margin for clock drift.
const DRIFT_DIVISOR: u32 = 100;

/// The leases of one term.
#[derive(Debug)]
pub(crate) struct LeaseTable {
    term: u64,
    holders: BTreeMap<NodeId, Holder>,
    /// The highest index fenced in this term.
    fenced_index: u64,
    /// Number of grants issued in this term.
    grants: u64,
}

/// The unique ID of a lease grant. Later grants have greater IDs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct GrantId {
    /// The term of the leader that issued the grant.
    pub term: u64,
    /// The sequence number within the term, starting at 1.
    pub number: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Holder {
    /// The latest time at which the node may still hold a lease.
    expires_at: Duration,
    /// When the request for the newest grant was received.
    granted_at: Duration,
    /// The newest grant, if it was issued in this term.
    newest_grant: Option<GrantId>,
    /// The highest index that the node is known to have applied. Any state that it serves from now on is at least this
    /// new.
    applied: u64,
}

impl LeaseTable {
    /// Creates the table of a new leader. The leader must assume that every node holds a lease that starts at `elected`
    /// and lasts for `longest`. `elected` may be any time after the election.
    pub(crate) fn after_election(
        term: u64,
        elected: Duration,
        nodes: impl IntoIterator<Item = NodeId>,
        longest: Duration,
    ) -> Self {
        let holder =
            Holder { expires_at: expiry_with_drift(elected, longest), granted_at: elected, ..Holder::default() };
        Self { term, holders: nodes.into_iter().map(|node| (node, holder)).collect(), fenced_index: 0, grants: 0 }
    }

    /// Returns the term that this table belongs to.
    pub(crate) const fn term(&self) -> u64 {
        self.term
    }

    /// Shortens the lease expiry recorded for `node`, which reported that grant `id` has at most `remaining` left. The
    /// node measured this on its own clock before it sent the report.
    ///
    /// A report about an older grant is ignored, because the node may since have received a newer one. A report about
    /// the newest grant is enough, because a node drops its earlier lease when it takes a new one.
    pub(crate) fn record_remaining(&mut self, node: NodeId, received: Duration, id: GrantId, remaining: Duration) {
        if let Some(holder) = self.holders.get_mut(&node)
            && holder.newest_grant == Some(id)
        {
            holder.expires_at = holder.expires_at.min(expiry_with_drift(received, remaining));
        }
    }

    /// Grants a lease of `length` to a node whose request arrived at `received`. Must be called before the response is
    /// sent.
    pub(crate) fn grant(&mut self, node: NodeId, received: Duration, length: Duration) -> GrantId {
        self.grants += 1;
        let id = GrantId { term: self.term, number: self.grants };
        let expires_at = expiry_with_drift(received, length);
        let holder = self.holders.entry(node).or_default();
        holder.expires_at = holder.expires_at.max(expires_at);
        holder.granted_at = holder.granted_at.max(received);
        holder.newest_grant = Some(id);
        id
    }

    /// Records that `node` has applied the log entry at `index`. A node that joined during this term is added to the
    /// table here, with no lease. It needs a row before its first grant, which requires that it has applied the last
    /// fenced entry.
    pub(crate) fn record_applied(&mut self, node: NodeId, index: u64) {
        let holder = self.holders.entry(node).or_default();
        holder.applied = holder.applied.max(index);
    }

    /// Returns whether `node` is known to have applied the entry at `index`.
    pub(crate) fn is_applied(&self, node: NodeId, index: u64) -> bool {
        index == 0 || self.holders.get(&node).is_some_and(|holder| holder.applied >= index)
    }

    /// Records that `node` reported holding no lease, for example because it is sealed, in response to a poll sent at
    /// `polled_at`. Ignored if the node has requested a lease since then.
    pub(crate) fn record_no_lease(&mut self, node: NodeId, polled_at: Duration) {
        if let Some(holder) = self.holders.get_mut(&node)
            && holder.granted_at <= polled_at
        {
            holder.expires_at = Duration::ZERO;
        }
    }

    /// Returns whether `node` can no longer hold a lease. This is true for a node that is not in the table: it joined
    /// during this term and has not been granted a lease.
    pub(crate) fn is_expired(&self, node: NodeId, now: Duration) -> bool {
        self.holders.get(&node).is_none_or(|holder| holder.expires_at <= now)
    }

    /// Records a fence at `index`. From now on, a node must have applied the log entry at `index` to renew its lease.
    pub(crate) fn fence(&mut self, index: u64) {
        self.fenced_index = self.fenced_index.max(index);
    }

    /// Returns the highest fenced index.
    pub(crate) const fn fenced_index(&self) -> u64 {
        self.fenced_index
    }

    /// Returns the longest time for which any node may still hold a lease.
    pub(crate) fn longest_remaining(&self, now: Duration) -> Duration {
        self.holders.values().map(|holder| holder.expires_at.saturating_sub(now)).max().unwrap_or_default()
    }

    /// Returns the nodes that a fence at `index` is waiting for, each with its maximum remaining lease time.
    pub(crate) fn blocking_nodes(&self, index: u64, now: Duration) -> BTreeMap<NodeId, Duration> {
        let blocking = self.holders.iter().filter(|(_, holder)| holder.applied < index && holder.expires_at > now);
        blocking.map(|(node, holder)| (*node, holder.expires_at.saturating_sub(now))).collect()
    }
}

/// Returns the time by which a lease has also expired on its holder, allowing for clock drift.
pub(crate) fn expiry_with_drift(from: Duration, length: Duration) -> Duration {
    from.saturating_add(length).saturating_add(length / DRIFT_DIVISOR)
}

#[cfg(test)]
mod tests;
