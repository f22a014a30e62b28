//! Integration tests of authorization decisions and policy validation.

mod authz_matrix;
mod decisions;
mod validation;
