//! The key material that an unsealed node holds in memory. All other keys depend on the `root_key`:
//!
//! - `keyring` wraps and unwraps the keys in the state, and `key_cache` holds those in use.
//! - `key_sets` replaces the cluster key and the namespace keys after a compromise.
//! - `copy_keys` generates the keys that a copy of the cluster has in place of the original's.
//! - `ca_keys`, `api_root` and `certificate_issuers` hold the keys that sign certificates.
//! - `hsm` uses the keys that stay in a PKCS#11 token.

pub mod api_root;
pub mod ca_keys;
pub mod certificate_issuers;
pub mod copy_keys;
pub mod hsm;
pub(crate) mod key_cache;
pub mod key_sets;
pub mod keyring;
pub mod root_key;
