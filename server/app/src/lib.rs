//! The Chancery server node. This crate does the network, disk and clock I/O and leaves decisions to the pure crates.
//!
//! The modules are layers. Each may import only those listed before it, which a test in `tests/tidy` checks.
//!
//! 1. `common`: configuration, the clock, metrics and the data directory.
//! 2. `audit_store`, the audit logs on disk, and `keystore`, the seals and the keys in memory. Neither imports the other.
//! 3. `backup`: the backup file format and its verification.
//! 4. `node`: a running replica, which is empty, sealed or unsealed.
//! 5. `pipeline`: the stages of every request, such as authentication, authorization and auditing.
//! 6. `services`, the request handlers, and `controllers`, the background loops. Neither imports the other.
//! 7. `frontend`: the listeners and protocols.
//! 8. `lifecycle`: initializing, joining, unsealing, restoring and decommissioning a node, and the peer API.
//! 9. `run`: the entry point, [`run()`].

pub mod audit_store;
pub mod backup;
mod common;
mod controllers;
mod frontend;
#[doc(hidden)]
pub mod fuzzing;
mod keystore;
mod lifecycle;
mod node;
mod pipeline;
mod run;
mod services;

pub use common::config::{self, Config};
pub use common::node_file::belongs_to_a_cluster;
pub use lifecycle::addresses::set_peer_addresses;
pub use lifecycle::join_socket::{JOIN_ACCEPTED, JOIN_SOCKET};
pub use lifecycle::{quorum_recovery, restore};
pub use run::{RunError, run};
