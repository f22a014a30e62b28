//! Applies log entries. This module holds the steps that all commands share; `subjects` holds the rest.

mod apply;
mod approval_check;
pub(crate) mod divergence;
mod idempotency;
mod preconditions;
