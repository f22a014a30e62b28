//! The key that signs audit checkpoints and manifests.
//!
//! It is derived from the cluster key, so every node has the same key, and it survives a root key rotation and a
//! restore. Sign only heads that are committed through Raft: a node's uncommitted records can be lost, and two signed
//! heads of one size would look like a fork.

use audit::note::NoteSigner;
use types::{Reason, Refusal};

use crate::node::unsealed::UnsealedNode;

/// Returns the cluster's signer.
///
/// # Errors
/// Fails if the cluster is not initialized or the cluster key cannot be decrypted.
pub fn signer(unsealed: &UnsealedNode) -> Result<NoteSigner, Refusal> {
    let state = unsealed.state();
    let row = state.require_cluster()?;
    let seed = unsealed.keyring.audit_signing_seed(state.root_epoch(), &row.key_wrapped)?;
    NoteSigner::for_cluster(row.id, &seed)
        .map_err(|_| Refusal::new(Reason::Internal, "cannot derive the audit signing key"))
}
