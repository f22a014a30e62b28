//! Raft consensus and durable storage, built on openraft: an fsynced log, snapshot files and the peer transport.
//!
//! Elections, replication and commit rules come from openraft, and the write-ahead files from raft-log. This crate adds
//! encryption, snapshots, the transport and checks for damaged files: at startup, `storage::log` truncates a partly
//! written last record, and refuses a log that lost synced data.
//!
//! [`RaftHandle::open`] starts a node. Replicated entries are opaque bytes that a [`Machine`] applies. A
//! [`RecordCipher`] encrypts everything written to disk, and the caller supplies the peer listener and its TLS
//! configuration in [`PeerPortConfig`]. This crate does not handle keys, certificates or policy, and generates no
//! secrets. The caller decides which nodes belong to the cluster.
//!
//! Start reading at `handle/`. Each layer imports only the layers listed before it:
//!
//! 1. Base types: `config`, `error`, `cipher`, `member`, `machine`, `type_config` and `codec`. `system` wraps sockets,
//!    files and threads so that they can be simulated.
//! 2. `storage`: the log, snapshot files and free disk space. See `docs/spec/raft-files.md` for the formats.
//! 3. `apply` and `status`: the state machine adapter, and the status that a node publishes.
//! 4. `peer`: the peer port, with its admission checks, Raft RPCs and snapshot transfer.
//! 5. `startup` and `maintenance`: opening a node's files, and the background task that schedules snapshots, purges the
//!    log and gives up leadership on a full disk.
//! 6. `handle`, `seed` and `replay`: the public API, and offline access for recovery.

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
#[cfg(feature = "simulation")]
pub mod simulation;
pub mod status;

mod apply;
mod codec;
mod maintenance;
#[cfg(test)]
mod openraft_suite_tests;
mod replay;
mod startup;
mod storage;
mod system;
#[cfg(test)]
mod testkit;
mod type_config;

pub use cipher::{FileKind, RecordAuthError, RecordCipher};
pub use config::{Config, DiskThresholds};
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
pub use storage::disk_monitor::DiskSpace;
