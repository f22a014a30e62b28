//! The replicated state machine: the state that every node holds, and the single function that changes it.
//!
//! Start with [`apply`](State::apply) in `apply.rs`. The state lives only in memory; the `raft` and `server` crates
//! make it durable with the log and snapshots. This crate does not read clocks, generate randomness, perform I/O,
//! authorize requests or see plaintext secrets: key material arrives wrapped and join tokens arrive hashed. The
//! encodings are specified in `docs/spec/state.md`.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod actors;
pub mod apply;
mod audit_fields;
mod clock;
pub mod command;
mod context;
mod fence;
mod handlers;
mod idempotency;
mod idempotency_key;
pub mod journal;
pub mod outcome;
mod preconditions;
pub mod queries;
mod reconcile;
pub mod row_sum;
pub mod rows;
mod seal_kind;
pub mod snapshot;
mod state;
mod table;

/// Epoch of a new cluster's first root key.
pub const ROOT_EPOCH_FIRST: u32 = 1;
/// State machine version of a new cluster.
pub const VERSION_FIRST: u32 = 1;
/// Newest state machine version that this build supports. A new version changes how log entries are applied, so it
/// takes effect at the entry that raises the version, and every node must support it first (docs/spec/membership.md).
pub const VERSION_NEWEST: u32 = 1;

pub use command::{
    ApiTlsChange, AttestorChange, AuthorityStep, Command, Entry, EntryBatch, EntryBody, FederationChange, JoinKind,
    KeyTransfer, NodeChange, NodeInfo, NodeReport, Proposal, Reply, RevocationAction, RevocationChange, SealProof,
    TrustChange,
};
pub use idempotency_key::IdempotencyKey;
pub use journal::PendingJournalRecord;
pub use outcome::{AuditLeaf, Effect, Outcome};
pub use queries::activity::IdlePeriod;
pub use queries::deliveries::{DeliveryDiff, DeliverySnapshot};
pub use queries::due::{DestructionDue, RotationDue, RotationForecast};
pub use queries::erasure::{ErasureReceipt, ErasureStatus};
pub use queries::page::Page;
pub use queries::principals::CredentialError;
pub use reconcile::ReconciledBackup;
pub use rows::NamespaceSettings;
pub use seal_kind::SealKind;
pub use snapshot::{SnapshotError, read_snapshot, write_snapshot};
pub use state::State;
