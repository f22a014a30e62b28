//! Integration tests of authorization decisions and policy validation.

mod authz_matrix;
mod boundaries;
mod decisions;
mod validation;
