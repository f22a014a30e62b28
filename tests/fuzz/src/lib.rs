//! Fuzz targets for every decoder that reads untrusted input or data from disk.
//!
//! [`targets`] defines the decoders and the properties to check. `make fuzz` runs all targets under libFuzzer,
//! through the binary in `tests/fuzz/libfuzzer`. This crate's tests replay the seeds in a normal build.
#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a panic in a fuzz target is a finding"
)]

mod target;
pub mod targets;

pub use target::Target;
