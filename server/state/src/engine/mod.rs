//! Applies log entries. This module holds the steps that all commands share; `areas` holds the rest.

mod apply;
mod approval_check;
pub(crate) mod divergence;
mod idempotency;
pub(crate) mod plan_check;
mod preconditions;
pub(crate) mod versions;
