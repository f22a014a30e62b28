//! Repository checks, written as functions from files to a list of violations. The integration tests run them on this
//! workspace.
//!
//! Each check has a unit test with a planted violation, so that it cannot pass vacuously. Rules that clippy and rustc
//! enforce are not repeated, except where macros hide code from them. This crate also generates the code that
//! `make proto` writes.

use std::path::{Path, PathBuf};

pub mod action_gen;
pub mod files;
pub mod layers;
pub mod lints;
pub mod modules;
pub mod pages;
pub mod proto_gen;
pub mod proto_redact;
pub mod source_rules;

/// Returns the workspace root directory.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
