//! Peer unseal: a restarted voter asks the other nodes for the root key (docs/spec/seal.md).
//!
//! The leader sends the key after safety checks, and only once an entry recording the release is committed. The feature
//! is off until an admin enables it.

mod client;
mod leader;

pub(crate) use client::request_unseal;
pub use leader::release;
