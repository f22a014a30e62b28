//! Usage quota and activity counters of key versions.

use serde::{Deserialize, Serialize};
use types::{KeyId, KeyName, Moment, NamespaceName, NodeId, RunningTime, Time};

use super::{BudgetAccount, BudgetLease};

/// A node's request for usage quota, or its report of key uses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UsageCommand {
    /// Leases a block of a key version's usage quota to one node. The unused remainder is lost when the node stops.
    Lease {
        /// The node that receives the block.
        node: NodeId,
        /// Namespace of the key.
        namespace: NamespaceName,
        /// Key name.
        name: KeyName,
        /// Key version.
        version: u32,
        /// Minimum size of the block.
        min_block: kms::Usage,
    },
    /// Adds the key uses recorded in a range of a node's audit log to the activity counters (`docs/spec/usage.md` §7).
    Count {
        /// The node that owns the audit log.
        node: NodeId,
        /// First record of the range, which must be where the previous range ended.
        start: u64,
        /// End of the range, exclusive.
        end: u64,
        /// Time of the last record in the range, by the node's clock.
        through: Time,
        /// Activity per key version, with at most [`crate::limits::USAGE_REPORT_VERSIONS_MAX`] elements.
        uses: Vec<(KeyId, u32, kms::VersionActivity)>,
    },
    /// Leases a block of a caller's plaintext budget to one node.
    LeaseBudget {
        /// The node that receives the block.
        node: NodeId,
        /// What it asks for.
        lease: BudgetLease,
    },
    /// Removes the counts of budget periods that have ended.
    PruneBudgets,
    /// Gives back this many unused items of the period that ends at this time. It must never be retried.
    ReturnBudget(BudgetAccount, RunningTime, u64),
}

/// The position up to which key uses in a node's audit log are counted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ActivityCursor {
    /// Index of the first uncounted record.
    pub next_record: u64,
    /// Every request that the node served before this time is counted.
    pub through: Moment,
}

/// The most recent key use in a namespace. It is stored so that an in-use check need not scan all keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastUse {
    /// When it was used.
    pub at: Moment,
    /// The key that was used. It may no longer exist.
    pub key: KeyId,
    /// The version that was used.
    pub version: u32,
}

/// The time since which usage data is complete. Some earlier uses were lost with a node's audit log or in a restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ActivityCoverage {
    /// Start of complete usage data.
    pub since: Moment,
}
