//! Tamper-evident audit logs: records, their canonical encoding, Merkle trees, proofs and verification. The
//! formats are specified in docs/spec/audit.md.
//!
//! This crate performs no I/O and reads no clock: callers pass timestamps in events and leaves as bytes. The server's
//! `audit_store` persists the leaves, and the cluster log's [`Frontier`] is part of the replicated state.
//!
//! - Records: [`leaf`] encodes a [`record`], [`ocsf`] maps it to a SIEM event, and [`tenant`] says who is charged for
//!   it.
//! - Merkle trees: [`frontier`] computes the root, [`proof`] builds and checks proofs, and [`verify`] checks a log.
//! - Statements that [`note`] signs: [`head`] is one log's checkpoint, [`manifest`] lists all logs and their gaps, and
//!   [`receipt`] attests an erasure.
//! - File formats: [`tiles`] (exports) and [`archive`] (archive objects).
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod archive;
pub mod batch;
pub mod chunk;
pub mod detail;
pub mod former_names;
pub mod frontier;
pub mod gap;
pub mod hash;
pub mod head;
pub mod leaf;
pub mod manifest;
pub mod note;
pub mod ocsf;
pub mod proof;
pub mod receipt;
pub mod record;
pub mod subjects;
pub mod tenant;
pub mod text;
pub mod tiles;
pub mod verify;

pub use batch::{BatchItem, BatchSummary, format_version_counts, has_context, succeeded_items};
pub use chunk::Chunk;
pub use detail::{Detail, DetailValue};
pub use frontier::Frontier;
pub use gap::{Gap, GapCause};
pub use hash::{Hash, leaf_hash};
pub use head::{Checkpoint, Head};
pub use leaf::{LeafError, LeafPrincipal};
pub use record::{Event, LogName, Outcome, Record};
pub use subjects::{add_subjects, has_subject};
pub use tenant::Tenant;
pub use text::Text;
pub use verify::{Finding, Report, verify_log};
