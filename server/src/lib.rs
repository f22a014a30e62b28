//! The Chancery server node. This crate does the network, disk and clock I/O and leaves decisions to the pure crates.
//!
//! [`run`] is the entry point. A [`Node`](node::Node) is empty, sealed or unsealed. Keys are reachable only through the
//! [`UnsealedNode`](core::UnsealedNode), which exists while the node is unsealed. Requests arrive through `net`, and
//! the services in `api` pass them through the typed stages in `request`. Each request is either served from applied
//! state or becomes one log entry. Periodic background work is in `duties`.

pub mod audit_store;
pub mod backup;
mod common;
mod controllers;
mod frontend;
#[cfg(fuzzing)]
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
pub use keystore::seal::{is_share_of, new_shares};
pub use lifecycle::addresses::set_peer_addresses;
pub use lifecycle::{quorum_recovery, restore};
pub use run::{RunError, run};
