//! Clusters of real processes, as an operator starts them: each node is the program itself with its own folder, ports
//! and log, formed by the public calls and killed, stopped, damaged and started again from outside.
//!
//! One test binary, so that the client is linked once. Nothing here reaches into a node: what cannot be seen through
//! the API, the command line or the files on the disk is not asserted.
#![allow(clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod admin_limits;
mod agent_host;
mod api_tls;
mod audit_log;
mod backup;
mod canary;
mod declared;
mod errors;
mod health;
mod host;
mod identities;
mod import;
mod joining;
mod kill;
mod ledger;
mod lives;
mod membership;
mod memory;
mod random_operations;
mod recovery;
mod restart;
mod rolling;
mod steps;
mod support;
mod third_party;
mod token;
mod usage;
