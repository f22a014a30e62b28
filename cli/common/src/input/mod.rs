//! Parses what the user supplies: flag values, files, manifests and passphrases.

pub mod algorithms;
pub mod jwks_file;
pub mod manifest;
pub mod mesh_setting;
pub mod pagination;
pub mod passphrase;
pub mod text_file;
pub mod usage_limits;
pub mod values;
