//! Changes to the state of the node itself: bootstrap, join, unseal, decommission and recovery, and the peer API.

pub(crate) mod addresses;
pub(crate) mod bootstrap;
pub(crate) mod decommission;
pub(crate) mod join;
pub(crate) mod operator_recovery;
pub(crate) mod peer_api;
pub(crate) mod peer_unseal;
pub mod quorum_recovery;
pub mod restore;
pub(crate) mod sealed_peer_port;
pub(crate) mod staging;
pub(crate) mod unseal;
