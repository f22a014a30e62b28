//! Starts clusters of real node processes for the tests, the chaos tool and the benchmarks.
//!
//! A [`Node`] is one `chancery server` process with its data directory, ports and log. A [`Cluster`] initializes the
//! first node and joins the others through the public API. Every wait ends on a condition, or after [`WAIT_TIMEOUT`].

mod cluster;
mod node;
mod ports;
mod program;
mod wait;

use std::time::{SystemTime, UNIX_EPOCH};

use types::Time;

pub use cluster::{Cluster, create_join_token, status, wait_for_voters};
pub use node::{Node, NodeConfig};
pub use ports::{Listen, free_port};
pub use program::{cli_timeout, command, find_program};
pub use wait::{WAIT_TIMEOUT, wait_for, wait_until};

/// Any error. Callers only print it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Returns the wall-clock time of this machine.
#[must_use]
pub fn now() -> Time {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}
