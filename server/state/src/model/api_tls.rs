//! The API roots and the extra names in the nodes' serving certificates.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::{SpkiHash, Time};

/// A change to the API root CA or the extra API host names. Clients that use a CA file verify the API against these.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ApiTlsCommand {
    /// Stores the cluster's first API root. The leader proposes it.
    Initialize(ApiRoot),
    /// Stores the next root, replacing any that was prepared earlier.
    Prepare(ApiRoot),
    /// Makes the prepared root with this id the active one, and deletes the previous root.
    Activate(types::SpkiHash),
    /// Replaces the extra DNS names and IP addresses.
    SetNames(Vec<String>),
}

/// The root CAs and extra host names against which clients with a CA file verify the API.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ApiTls {
    /// Signs the nodes' serving certificates.
    pub active: ApiRoot,
    /// The next root, while a rotation is in progress.
    pub prepared: Option<ApiRoot>,
    /// DNS names (lowercase) and IP addresses in every node's certificates, in addition to the node's own.
    pub names: BTreeSet<String>,
}

/// A long-lived CA that signs only the nodes' serving certificates.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ApiRoot {
    /// SHA-256 of its SubjectPublicKeyInfo.
    pub id: SpkiHash,
    /// Self-signed, DER.
    pub certificate: Vec<u8>,
    /// Its private key (PKCS#8), wrapped as in `docs/spec/wrapping.md`.
    pub key_wrapped: Vec<u8>,
    /// When the certificate expires.
    pub not_after: Time,
}
