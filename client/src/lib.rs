//! The Rust SDK: connect to a cluster, fail over between its nodes, retry with the same request id, and encrypt files of
//! any size under data keys. `docs/sdk.md` is where to begin, and `examples/` what to copy.
//!
//! Also here, because every end of a connection needs them: TLS identities and verifiers that pin keys, join tokens, the
//! trust document, and the folders that hold an identity. It decides nothing about who may do what: nodes do.

pub mod api;
pub mod batch;
pub mod checksums;
pub mod envelope;
pub mod freshness;
pub mod https;
pub mod identity;
pub mod ledger;
pub mod mtls;
pub mod pki_file;
pub mod private_file;
pub mod signing;
pub mod tls;
pub mod token;
pub mod trust;
pub mod workload;

mod address;
mod bootstrap;
mod client;
mod clock;
mod error;
mod hedge;
mod renewal;
mod retry;

/// The messages that the methods of [`api`] take and give.
pub use proto;

pub use address::{API_PORT, Address, AddressError};
pub use ca::certificate_request;
pub use client::{Answer, Client, Config, Stream};
/// Secrets as they are taken and given.
pub use crypto::SecretBytes;
/// Wraps keys that are imported, and opens those that were exported.
pub use crypto::key_wrap;
pub use error::{ERROR_DOMAIN, Error, Tried};
/// What names and refusals are made of.
pub use types::{NamespaceName, Reason, Refusal, SpiffeId, SpkiHash};
