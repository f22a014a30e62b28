//! Compares the reviewed authorization tables with the code.

mod approvals;
mod coverage;
mod tables;
