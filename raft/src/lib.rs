//! Raft consensus and durable storage, built on openraft: an fsynced log, snapshot files and the peer transport.
//!
//! [`RaftHandle::open`] starts a node. Replicated entries are opaque bytes that a [`Machine`] applies. A
//! [`RecordCipher`] encrypts everything written to disk, and the caller supplies the peer listener and its TLS
//! configuration in [`PeerPortConfig`]. This crate does not handle keys, certificates or policy, and generates no
//! secrets. The caller decides which nodes belong to the cluster.
//!
//! Start reading at `handle.rs` (public API), then `log/` (durability, and how corruption is distinguished from a torn
//! tail), `snapshot/` (snapshot files), `apply.rs` (applying entries) and `peer/` (networking). The file formats are
//! specified in `docs/spec/raft-files.md`.

pub mod cipher;
pub mod config;
pub mod error;
#[doc(hidden)]
pub mod fuzzing;
pub mod handle;
pub mod machine;
pub mod member;
pub mod peer;
pub mod seed;
#[cfg(chancery_sim)]
pub mod simulation;
pub mod status;

mod apply;
mod codec;
#[cfg(test)]
mod corruption_tests;
mod disk_monitor;
mod erase;
mod leader_transfer;
mod log;
mod maintenance;
#[cfg(test)]
mod openraft_suite_tests;
mod replay;
mod snapshot;
mod startup;
mod system;
mod type_config;

pub use cipher::{FileKind, RecordAuthError, RecordCipher};
pub use config::Config;
pub use disk_monitor::{DiskSpace, DiskThresholds};
pub use error::{ChangeError, OpenError, ProposeError, ReadError};
pub use handle::{CommittedEntry, RaftHandle};
pub use machine::{Machine, View};
pub use member::{Member, Members};
pub use peer::{
    PeerAddresses, PeerAuthenticator, PeerHeaders, PeerInfo, PeerPortConfig, ROOT_PROOF_HEADER, Session,
    check_peer_headers, serve_peers,
};
pub use replay::replay;
pub use seed::seed;
pub use status::{Role, Status};
