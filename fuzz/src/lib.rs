//! Fuzz targets for every decoder that reads untrusted input or data from disk.
//!
//! [`targets`] defines the decoders and the properties to check. `make fuzz` runs all targets with coverage guidance.
//! This crate's tests replay the committed seeds without coverage. No other crate depends on this one.
#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a panic in a fuzz target is a finding"
)]

pub mod engine;
pub mod targets;
