//! The settings that a client connects with.

use std::time::Duration;

use types::SpkiHash;

use crate::Address;
use crate::tls::Identity;
use crate::trust::TrustCache;

/// Configuration for a [`Client`](crate::Client).
#[derive(Clone, Debug)]
pub struct Config {
    /// API addresses, in the order in which they are first tried. Must not be empty.
    pub endpoints: Vec<Address>,
    /// The certificate or bearer token that the client authenticates with.
    pub identity: Identity,
    /// SHA-256 hash of the cluster key's SubjectPublicKeyInfo. This is the client's only trust anchor.
    pub cluster_key_hash: SpkiHash,
    /// Stores the trust document between runs. If `None`, the client fetches the document when it connects.
    pub trust_cache: Option<TrustCache>,
    /// Timeout for a call, including all retries. [`with_timeout`](crate::Client::with_timeout) overrides it.
    pub timeout: Duration,
}
