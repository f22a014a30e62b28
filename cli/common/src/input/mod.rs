//! Parses what the user supplies: flag values, files and passphrases.

pub mod algorithms;
pub mod jwks_file;
pub mod mesh_setting;
pub mod pagination;
pub mod passphrase;
pub mod text_file;
pub mod times;
pub mod usage_limits;
pub mod values;
