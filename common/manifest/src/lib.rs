//! Manifests: the configuration of a cluster as files, and the requests that apply them.
//!
//! [`Manifest::parse`] reads documents, and [`plan()`] compares them with a [`Cluster`] and returns the requests that
//! make it match. [`review()`] derives the same diff from those requests for an approver. [`export()`] writes
//! documents, and [`schema()`] describes them to editors. An [`Item`] is one resource that a form shows or edits. This
//! crate performs no I/O and reads no clock.
//!
//! A document has the fields of its resource in the `.proto` files, so a new field needs no code here unless the server
//! gives it a default. `kinds` has a row for each kind, and `no-manifest.txt` says why other changes have none.

mod change;
mod codec;
mod documents;
mod error;
mod export;
mod item;
mod kind;
mod kinds;
mod live;
mod plan;
mod review;
mod schema;
mod step;
mod yaml;

pub use change::{Change, Operation, summary};
pub use documents::{Document, File, Manifest, is_manifest};
pub use error::Error;
pub use export::{Export, export};
pub use item::{Item, Setting};
pub use kinds::{OWNER_LABEL, actions};
pub use live::Cluster;
pub use plan::{Plan, plan};
pub use review::{request_target, review};
pub use schema::schema;
pub use step::{Step, entry_batch_len};

#[cfg(test)]
mod tests;
