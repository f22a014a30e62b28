//! Seals, and the key material that an unsealed node holds in memory.

pub(crate) mod api_root;
pub(crate) mod ca_keys;
pub(crate) mod key_cache;
pub(crate) mod key_transfer;
pub(crate) mod keyring;
pub(crate) mod root_key;
pub(crate) mod seal;
pub(crate) mod storage_cipher;
