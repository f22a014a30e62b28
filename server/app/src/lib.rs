//! The Chancery node: the kernel with every feature, behind its listeners.
//!
//! - `features` lists the features, and `app` connects them to each other.
//! - `frontend` has the listeners, gRPC, the JSON API and the console, and `peer_api` the calls between nodes.
//! - `gauges` samples health and expiry times for `/metrics`, and `trace_export` sends traces.
//! - [`run()`] is the entry point, and `shutdown` drains the node before it stops. The other public items serve the
//!   commands that work on a stopped node.

mod app;
mod features;
mod frontend;
#[doc(hidden)]
pub mod fuzzing;
mod gauges;
pub mod limits;
mod peer_api;
mod run;
mod shutdown;
mod trace_export;

pub use audit_store;
pub use cluster_service::backup;
pub use cluster_service::lifecycle::addresses::set_peer_addresses;
pub use cluster_service::lifecycle::join_socket::{JOIN_ACCEPTED, JOIN_SOCKET};
pub use cluster_service::lifecycle::unseal_failure::find_damage;
pub use cluster_service::lifecycle::{quorum_recovery, restore};
pub use config::{self, Config};
pub use kernel::common::clock::is_unset as is_clock_unset;
pub use kernel::common::damage::Damage;
pub use kernel::common::node_file::{belongs_to_a_cluster, has_halted};
pub use run::{RunError, run};
