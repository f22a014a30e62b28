//! The Rust SDK for Chancery. It connects to a cluster, fails over between nodes, retries requests idempotently, and
//! encrypts data of any size with envelope encryption. Start with `docs/sdk.md` and the programs in `examples/`.
//!
//! | To | Use |
//! |---|---|
//! | Connect | [`Client::connect`], with a [`Config`] and [`Credentials`] |
//! | Encrypt values, streams and files | [`envelope`] |
//! | Sign messages of any length | [`signing`] |
//! | Call any RPC | [`api`], with the messages in [`proto`]; also see [`batch`] and [`recipient`] |
//! | Get SVIDs, and connect workloads | [`workload`], [`mtls`] |
//!
//! Export only what an application needs. Code that is shared with nodes and agents belongs in `chancery-transport`.

pub mod api;
pub mod envelope;
pub mod mtls;
pub mod recipient;
pub mod signing;
pub mod workload;

mod bearer;
mod bootstrap;
mod client;
mod clock;
mod config;
mod credentials;
mod error;
mod freshness;
mod hedge;
mod retry_policy;
mod shared_backoff;
mod svid_auth;

/// Request and response messages for the methods in [`api`].
pub mod proto {
    pub use ::proto::{access, audit, ca, cluster, compat, compliance, kms, security};
}

/// The cluster's signed list of nodes and authorities; see [`Client::trust_document`].
pub mod trust {
    pub use transport::trust::{TrustCache, TrustDocument, TrustError, TrustStatement, TrustedNode};
}

pub use bearer::BearerToken;
pub use ca::certificate_request;
/// Generates the key and the certificate request for an ordinary certificate.
pub use ca::pki::{IssuerKey as CertificateKey, IssuerKeyType as CertificateKeyType};
pub use client::{Client, ResponseFuture, ResponseStream};
pub use config::Config;
pub use credentials::Credentials;
/// A byte buffer for secrets that is zeroized on drop.
pub use crypto::SecretBytes;
/// Wraps keys for import and unwraps exported keys.
pub use crypto::key_wrap;
pub use error::{Error, NodeFailure, NodeFailureKind};
pub use freshness::IndexToken;
pub use transport::credentials::PassphraseSource;
pub use transport::tls::KeepAlive;
pub use transport::{Address, AddressError, batch};
/// Name, identifier and error types used in the public API.
pub use types::{Cause, NamespaceName, Reason, Refusal, ResourceKind, SpiffeId, SpkiHash};
