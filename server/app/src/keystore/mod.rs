//! Seals, and the key material that an unsealed node holds in memory.
//!
//! A `seal` protects the `root_key` on disk, and `key_transfer` encrypts the root key for a peer. All other keys depend
//! on the root key:
//!
//! - `keyring` wraps and unwraps the keys in the state, and `key_cache` holds those in use.
//! - `key_sets` replaces the cluster key and the namespace keys after a compromise.
//! - `storage_cipher` encrypts the Raft files.
//! - `ca_keys`, `api_root` and `certificate_issuers` hold the keys that sign certificates.

pub(crate) mod api_root;
pub(crate) mod ca_keys;
pub(crate) mod certificate_issuers;
pub(crate) mod key_cache;
pub(crate) mod key_sets;
pub(crate) mod key_transfer;
pub(crate) mod keyring;
pub(crate) mod root_key;
pub(crate) mod seal;
pub(crate) mod storage_cipher;
