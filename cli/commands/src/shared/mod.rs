//! Code that several of this crate's commands use.

pub(crate) mod armor;
pub(crate) mod audit_search;
pub(crate) mod browser;
pub(crate) mod budget;
pub(crate) mod ciphertext;
pub(crate) mod data_io;
pub(crate) mod destruction_receipt;
pub(crate) mod encryption_context;
pub(crate) mod identities;
pub(crate) mod keys;
pub(crate) mod pem_files;
pub(crate) mod pending_approval;
pub(crate) mod recipient;
pub(crate) mod roles;
pub(crate) mod signed_notes;
pub(crate) mod staged_directory;
pub(crate) mod staged_output;
pub(crate) mod unregistered;
pub(crate) mod vault_text;
