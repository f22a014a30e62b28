//! The data types of the state machine: each subject's commands and rows. This module imports no other.
//!
//! Commands are stored in the log and rows in snapshots (`docs/spec/state.md`). Their field and variant names are
//! stored too, so read `docs/spec/compatibility.md` before changing one. The rows for keys, key versions,
//! registration entries and authorities are defined in `kms` and `ca`.

mod access_tokens;
mod agents;
mod aliases;
mod api_tls;
mod approvals;
mod attestors;
mod audit_logs;
mod authorities;
mod cluster;
mod command;
mod detection;
mod entries;
mod federation;
mod findings;
mod groups;
mod idempotency;
mod issuers;
mod join_tokens;
mod journal;
mod keys;
mod min_version;
mod namespaces;
mod nodes;
mod operators;
mod outcome;
mod peer_unseal;
mod policies;
mod postures;
mod responses;
mod revocations;
mod roles;
mod root_keys;
mod scim;
mod seal_kind;
mod signals;
mod usage;

pub use access_tokens::*;
pub use agents::*;
pub use aliases::*;
pub use api_tls::*;
pub use approvals::*;
pub use attestors::*;
pub use audit_logs::*;
pub use authorities::*;
pub use cluster::*;
pub use command::*;
pub use detection::*;
pub use entries::*;
pub use federation::*;
pub use findings::*;
pub use groups::*;
pub use idempotency::*;
pub use issuers::*;
pub use join_tokens::*;
pub use journal::*;
pub use keys::*;
pub use namespaces::*;
pub use nodes::*;
pub use operators::*;
pub use outcome::*;
pub use peer_unseal::*;
pub use policies::*;
pub use postures::*;
pub use responses::*;
pub use revocations::*;
pub use roles::*;
pub use root_keys::*;
pub use scim::*;
pub use seal_kind::*;
pub use signals::*;
pub use usage::*;
