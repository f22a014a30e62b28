//! The input of the checks: what a node knows about its cluster at one time.

use types::Time;

/// The input of [`assess`](crate::assess). The default describes an empty cluster, which fails several checks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Facts {
    /// The time at which the facts were gathered.
    pub time: Time,
}
