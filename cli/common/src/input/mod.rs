//! Parses what the user supplies: flag values, files, manifests and passphrases.

pub(crate) mod algorithms;
pub(crate) mod armor;
pub(crate) mod budget;
pub(crate) mod encryption_context;
pub(crate) mod jwks_file;
pub(crate) mod manifest;
pub(crate) mod masking_settings;
pub(crate) mod mesh_setting;
pub(crate) mod pagination;
pub(crate) mod passphrase;
pub(crate) mod usage_limits;
pub(crate) mod values;
pub(crate) mod vault_text;
