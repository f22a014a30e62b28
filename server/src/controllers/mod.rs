//! Background loops. Each one reconciles the thing that its module is named for.

pub(crate) mod audit_replication;
pub(crate) mod backup_schedule;
pub(crate) mod duties;
pub(crate) mod erasure;
pub(crate) mod federation;
pub(crate) mod issuer_keys;
pub(crate) mod leading;
pub(crate) mod peer_allowlist;
pub(crate) mod root_key_rotation;
