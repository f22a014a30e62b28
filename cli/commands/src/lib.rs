//! The CLI commands. Each module defines one command's arguments, API calls and output.

pub(crate) mod agent;
pub(crate) mod alias;
mod apply;
pub(crate) mod approval;
pub(crate) mod attestor;
pub(crate) mod audit;
pub(crate) mod aws;
#[cfg(feature = "server")]
pub(crate) mod backup;
pub(crate) mod browser;
pub(crate) mod ca;
mod child;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod compliance;
pub(crate) mod console;
pub(crate) mod context;
pub(crate) mod crypto;
pub(crate) mod detect;
#[cfg(feature = "server")]
pub(crate) mod doctor;
pub(crate) mod entry;
pub(crate) mod federation;
pub(crate) mod finding;
pub mod fuzzing;
pub(crate) mod group;
pub(crate) mod hold;
pub(crate) mod identity;
pub(crate) mod identity_provider;
pub(crate) mod init;
pub(crate) mod journal;
pub(crate) mod key;
pub(crate) mod kubernetes;
pub(crate) mod login;
pub(crate) mod login_role;
pub(crate) mod masking;
pub(crate) mod migrate;
pub(crate) mod mount;
pub(crate) mod namespace;
pub(crate) mod operator;
mod pending_approval;
pub(crate) mod pin;
pub(crate) mod pki;
pub(crate) mod policy;
pub(crate) mod response;
pub(crate) mod risk;
pub(crate) mod role;
pub(crate) mod seal;
pub(crate) mod security;
#[cfg(feature = "server")]
pub(crate) mod server;
mod signer;
pub(crate) mod subject;
pub(crate) mod svid;
pub(crate) mod token;
pub(crate) mod user;
pub(crate) mod version;
pub(crate) mod whoami;

#[cfg(test)]
mod tests;
