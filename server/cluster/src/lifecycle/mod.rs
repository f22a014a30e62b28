//! Changes the phase of the node itself.
//!
//! - A running node: `init` creates a cluster and `join` joins one, with a token that may arrive on `join_socket`.
//!   `unseal` and `peer_unseal` obtain the root keys, from which `startup` builds the unsealed node, or
//!   `unseal_failure` reports why it cannot. `decommission` shuts down a removed node, and `operator_recovery` enrolls
//!   an admin with a seal.
//! - The peer port: `sealed_peer_port` serves the calls between nodes while Raft is not running.
//! - A stopped node: `restore` and `quorum_recovery` write a new data directory through `staging`, and `addresses`
//!   edits the peer addresses.
//!
//! The functions that change the phase are not cancellation safe, so a request handler must run them in a task of their
//! own. Sealing and decommissioning wait for the unsealed node's background tasks, which therefore must not await them.

pub mod addresses;
pub mod boot;
pub mod decommission;
pub(crate) mod init;
pub(crate) mod join;
pub mod join_socket;
pub(crate) mod operator_recovery;
pub mod peer_unseal;
pub mod quorum_recovery;
pub(crate) mod remote_unseal;
pub mod restore;
pub(crate) mod sealed_peer_port;
pub mod staging;
pub(crate) mod startup;
pub(crate) mod unseal;
pub mod unseal_failure;
pub(crate) mod unseal_retry;
