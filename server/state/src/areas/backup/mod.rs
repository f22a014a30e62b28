//! Restore from backup.

pub(crate) mod access;
pub(crate) mod copy;
mod generations;
pub(crate) mod restore;
