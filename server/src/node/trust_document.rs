//! The trust document. It is built from the state, signed with the cluster key, and cached until its contents change.

use chancery_client::Address;
use chancery_client::trust::{self, TrustStatement, TrustedNode};
use crypto::sign::P256Signer;
use parking_lot::Mutex;
use prost::Message as _;
use proto::cluster::v1::TrustDocument;
use state::State;
use types::{Reason, Refusal};

use crate::common::data_dir::DataDir;
use crate::keystore::keyring::Keyring;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// The file to which a restore writes the trust document. No client knows a restored node's key yet, so without this
/// document no client could verify the node in order to unseal it.
pub(crate) const TRUST_FILE: &str = "trust.pb";

/// The most recently signed trust document, with its sequence number.
#[derive(Debug, Default)]
pub(crate) struct TrustDocumentCache(Mutex<Option<(u64, TrustDocument)>>);

/// Returns the trust document for the applied state.
///
/// # Errors
/// Fails if the cluster is not initialized or the cluster key cannot be decrypted.
pub(crate) fn document(unsealed: &UnsealedNode) -> Result<TrustDocument, Refusal> {
    let state = unsealed.state();
    let mut cached = unsealed.trust_cache.0.lock();
    if let Some((sequence, document)) = cached.as_ref()
        && *sequence == state.trust_sequence()
    {
        return Ok(document.clone());
    }
    let document = sign(&state, &unsealed.keyring)?;
    *cached = Some((state.trust_sequence(), document.clone()));
    Ok(document)
}

/// Signs the trust document for `state`.
///
/// # Errors
/// Fails if the cluster is not initialized or the cluster key cannot be decrypted.
pub(crate) fn sign(state: &State, keyring: &Keyring) -> Result<TrustDocument, Refusal> {
    let row = state.cluster().ok_or_else(|| Refusal::new(Reason::NotInitialized, "the cluster is not initialized"))?;
    let pkcs8 = keyring.cluster_key(state.root_epoch(), &row.key_wrapped)?;
    let signer = P256Signer::from_pkcs8(pkcs8.expose())
        .map_err(|_| Refusal::new(Reason::Internal, "the cluster key cannot be parsed"))?;
    Ok(trust::sign(&statement(state, row), &signer))
}

/// Returns the document to serve to clients: the current one, or the stored one while a restored node is sealed.
///
/// # Errors
/// Fails if the node is not unsealed and has no stored document.
pub(crate) fn document_to_serve(node: &Node) -> Result<TrustDocument, Refusal> {
    match node.unsealed() {
        Ok(unsealed) => document(&unsealed),
        Err(refusal) if refusal.reason == Reason::Sealed => {
            let stored = node.data_dir.read_private(TRUST_FILE).ok().flatten();
            stored.and_then(|bytes| TrustDocument::decode(bytes.as_slice()).ok()).ok_or(refusal)
        }
        Err(refusal) => Err(refusal),
    }
}

/// Removes the stored document, which would become outdated once the node runs.
pub(crate) fn remove_stored(data_dir: &DataDir) {
    if let Err(error) = data_dir.remove(TRUST_FILE) {
        tracing::warn!(%error, "failed to remove the trust document written by the restore");
    }
}

fn statement(state: &State, row: &state::rows::Cluster) -> TrustStatement {
    let node = |(id, node): (types::NodeId, &state::rows::Node)| {
        let api_address = Address::parse(&node.info.api_address).ok()?;
        Some(TrustedNode { node: id, spki: node.info.spki, api_address })
    };
    TrustStatement {
        cluster_id: row.id,
        generation: row.generation.get(),
        sequence: state.trust_sequence(),
        nodes: state.nodes().filter_map(node).collect(),
        trust_domain: row.trust_domain.clone(),
        x509_authorities: state.bundle().map(|bundle| bundle.roots).unwrap_or_default(),
    }
}
