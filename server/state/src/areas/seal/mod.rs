//! The root key: its rotation, its transfer between nodes, and the seals that may protect it.

pub(crate) mod allowed_seals;
pub(crate) mod peer_unseal;
pub(crate) mod root_keys;
