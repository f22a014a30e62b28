//! A copy of a cluster, for a rehearsal or for staging (`docs/spec/copy.md`).

use ca::pki::Chain;
use serde::{Deserialize, Serialize};
use types::{CertificateIssuerName, ClusterId, NamespaceName, RootId};

use super::{ApiRoot, CertificateIssuerKey};

/// The ID and the keys that a copy has in place of the original's.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewCopy {
    /// The copy's cluster ID.
    pub cluster: ClusterId,
    /// ID of the copy's root key, which has the epoch of the one that it replaces.
    pub root_id: RootId,
    /// DER SubjectPublicKeyInfo of the copy's cluster key.
    pub cluster_spki: Vec<u8>,
    /// That key, wrapped under the copy's root key.
    pub cluster_key_wrapped: Vec<u8>,
    /// The public and the wrapped private key that replace each previous cluster key, oldest first. Wrapped key
    /// material names its key set, so the number of key sets cannot change.
    pub previous_cluster_keys: Vec<(Vec<u8>, Vec<u8>)>,
    /// The key of every namespace that is not destroyed, wrapped under the copy's root key, ordered by name.
    pub namespace_keys: Vec<(NamespaceName, Vec<u8>)>,
    /// The copy's API root.
    pub api_root: ApiRoot,
    /// A new key and a self-signed root for every certificate issuer, ordered by name.
    pub issuers: Vec<(CertificateIssuerName, CertificateIssuerKey, Chain)>,
}
