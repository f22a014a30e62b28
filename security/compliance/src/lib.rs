//! Compliance checks, their mappings to frameworks, and report formats.
//!
//! A node gathers [`Facts`], and [`assess`] turns them into an [`Assessment`]. This crate performs no I/O and reads no
//! clock. The checks cover Chancery's technical controls only, and passing them is not a certification.
//!
//! `checks` has one file per area. The files in `frameworks/` map each framework's clauses to checks. [`report`] writes
//! HTML, OSCAL and CycloneDX, and the manifest that a node signs.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod assessment;
mod checks;
pub mod facts;
mod framework;
pub mod report;
mod status;

pub use assessment::{Assessment, CheckResult, Exception, VIOLATIONS_LISTED_MAX, assess};
pub use checks::Check;
pub use facts::Facts;
pub use framework::{Control, Framework};
pub use status::{Status, Violation};
