//! The Rust SDK for Chancery. It connects to a cluster, fails over between nodes, retries requests idempotently, and
//! encrypts data of any size with envelope encryption. Start with `docs/sdk.md` and the programs in `examples/`.
//!
//! The crate also contains code that clients, agents and nodes share: TLS identities, key-pinning verifiers, join
//! tokens, the trust document and credentials directories. It makes no authorization decisions; the server does.
//!
//! | Area | Modules |
//! |---|---|
//! | Calls | [`api`] declares the methods; `client` has the retry and failover loop, over encoded messages |
//! | | `retry_policy` classifies errors; `hedge` also asks another node if one is slow |
//! | Trust | `bootstrap` fetches the trust document; [`trust`] verifies it and rejects rollbacks; [`tls`] pins keys |
//! | Credentials | [`credentials`] (the directory, key file encryption), `bearer` and [`join_token`] |
//! | Secret files | [`private_file`] has the permission rules for the CLI, the node and the agent |
//! | Data | [`envelope`] encrypts files and caches data keys; [`signing`] hashes messages; [`checksums`] adds CRC32C |
//! | Workloads | [`workload`] calls the Workload API; `svid_auth` logs in with an SVID; [`mtls`] connects workloads |

pub mod api;
pub mod batch;
pub mod checksums;
pub mod credentials;
pub mod envelope;
pub mod freshness;
pub mod https;
pub mod mtls;
pub mod pki_file;
pub mod private_file;
pub mod recipient;
pub mod seal_shares;
pub mod signing;
pub mod tls;
pub mod trust;
pub mod vault_role;
pub mod workload;

mod address;
mod bearer;
mod bootstrap;
mod client;
mod clock;
mod config;
mod error;
mod hedge;
pub mod join_token;
pub mod journal_header;
mod retry_policy;
mod svid_auth;

/// Request and response messages for the methods in [`api`].
pub use proto;

pub use address::{API_PORT, Address, AddressError};
pub use bearer::BearerToken;
pub use ca::certificate_request;
/// Generates the key and the certificate request for an ordinary certificate.
pub use ca::pki::{IssuerKey as CertificateKey, IssuerKeyType as CertificateKeyType};
pub use client::{Client, ResponseFuture, ResponseStream};
pub use config::Config;
/// A byte buffer for secrets that is zeroized on drop.
pub use crypto::SecretBytes;
/// Wraps keys for import and unwraps exported keys.
pub use crypto::key_wrap;
pub use error::{ERROR_DOMAIN, Error, NodeFailure};
/// Name, identifier and error types used in the public API.
pub use types::{NamespaceName, Reason, Refusal, SpiffeId, SpkiHash};
