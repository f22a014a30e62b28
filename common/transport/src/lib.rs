//! How clients, agents and nodes connect to each other, and the formats that both ends must agree on. It makes no
//! authorization decisions.
//!
//! This crate is internal. Applications use `chancery-client`, which re-exports the few types that they need.
//!
//! | Area | Modules |
//! |---|---|
//! | Connections | [`Address`]; [`tls`] pins keys; [`trust`] signs, verifies and caches the list of nodes |
//! | Calls | [`headers`], [`status`], the CRC32C [`checksums`] and the results of a [`batch`] |
//! | Secrets as text | [`join_token`], [`seal_shares`] |
//! | Files | [`credentials`] directories; the permission rules of a [`private_file`]; a user's [`pki_file`] |
//! | External services | [`ssh_agent`]; `https`, with the feature of that name |

mod address;
pub mod batch;
pub mod checksums;
pub mod credentials;
pub mod headers;
#[cfg(feature = "https")]
pub mod https;
pub mod join_token;
pub mod pki_file;
pub mod private_file;
pub mod seal_shares;
pub mod ssh_agent;
pub mod status;
pub mod tls;
pub mod trust;

pub use address::{API_PORT, Address, AddressError};
