//! Restore from backup.

pub(crate) mod access;
mod generations;
pub(crate) mod restore;
