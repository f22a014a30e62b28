//! The counts of plaintext budgets (`docs/spec/usage.md` §6).

use serde::{Deserialize, Serialize};
use types::{Binding, Budget, KeyId, Moment, NamespaceName, Principal, RunningTime, Time};

/// The key or role binding that has a budget.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum BudgetSource {
    /// A key, with all its versions, for each caller.
    Key(KeyId),
    /// A role binding, with everything in its scope.
    Grant(Box<Binding>),
    /// A key, for all its callers together.
    SharedKey(KeyId),
}

/// One caller's use of one budget.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct BudgetAccount {
    /// What has the budget.
    pub source: BudgetSource,
    /// The authenticated caller, which is never a group. It is `Unauthenticated` for a shared budget.
    pub caller: Principal,
}

/// The latest period of a [`BudgetAccount`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BudgetPeriod {
    /// The namespace whose memory quota pays for the row.
    pub namespace: NamespaceName,
    /// When the first lease was granted.
    pub start: Moment,
    /// The budget when the row was last written.
    pub budget: Budget,
    /// Number of items leased to nodes since `start`, which is at least the number that the caller got.
    pub leased: u64,
}

/// A node's request for a block of items from a caller's budget.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BudgetLease {
    /// The namespace of the call that needs the items.
    pub namespace: NamespaceName,
    /// The budget and the caller.
    pub account: BudgetAccount,
    /// The budget in the node's state. The lease is refused if it has changed.
    pub budget: Budget,
    /// Minimum size of the block.
    pub min_items: u64,
}

impl BudgetAccount {
    /// Returns whether it counts all callers of a key together.
    #[must_use]
    pub const fn is_shared(&self) -> bool {
        matches!(self.source, BudgetSource::SharedKey(_))
    }
}

impl BudgetSource {
    /// Returns `key`, `grant` or `shared`, as metrics and audit records name the source.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Key(_) => "key",
            Self::Grant(_) => "grant",
            Self::SharedKey(_) => "shared",
        }
    }
}

impl BudgetPeriod {
    /// Returns when the period ends under its stored budget. Only running time counts, or every step of the clocks
    /// would renew the budget.
    #[must_use]
    pub const fn end(&self) -> RunningTime {
        self.start.running.after(self.budget.period)
    }

    /// Returns the date of [`Self::end`] as it appears at `now`, for responses and messages.
    #[must_use]
    pub const fn end_time(&self, now: Moment) -> Time {
        now.wall.after(self.end().since(now.running))
    }

    /// Returns whether the period includes `now` under `budget`.
    #[must_use]
    pub fn is_running(&self, budget: Budget, now: Moment) -> bool {
        now.running.since(self.start.running) < budget.period
    }
}
