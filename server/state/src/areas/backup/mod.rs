//! Restore from backup, and the revocation journal that keeps a restore from undoing revocations.

pub(crate) mod access;
pub(crate) mod journal;
pub(crate) mod reconcile;
pub(crate) mod restore;
