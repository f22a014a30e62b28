//! The trust document: made from state, signed with the cluster key, kept until what it says has changed.

use std::sync::{Mutex, PoisonError};

use chancery_client::Address;
use chancery_client::trust::{self, Statement, TrustedNode};
use crypto::sign::P256Signer;
use prost::Message as _;
use proto::cluster::v1::TrustDocument;
use state::State;
use types::{Reason, Refusal};

use crate::core::Core;
use crate::folder::Folder;
use crate::keyring::Keyring;
use crate::node::Node;

/// The trust document that a restore writes. No client knows a restored node's key yet, so without this document no client
/// could verify the node in order to unseal it.
pub(crate) const TRUST_FILE: &str = "trust.pb";

/// The last document that was signed, by its sequence.
#[derive(Debug, Default)]
pub(crate) struct TrustDesk(Mutex<Option<(u64, TrustDocument)>>);

/// The document as of the applied state.
///
/// # Errors
/// When there is no cluster yet, or the cluster key does not open.
pub(crate) fn document(core: &Core) -> Result<TrustDocument, Refusal> {
    let state = core.state();
    let mut kept = core.trust.0.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((sequence, document)) = kept.as_ref()
        && *sequence == state.trust_sequence()
    {
        return Ok(document.clone());
    }
    let document = sign(&state, &core.keyring)?;
    *kept = Some((state.trust_sequence(), document.clone()));
    Ok(document)
}

/// Signs the trust document of a state.
///
/// # Errors
/// If there is no cluster yet, or the cluster key cannot be decrypted.
pub(crate) fn sign(state: &State, keyring: &Keyring) -> Result<TrustDocument, Refusal> {
    let row = state.cluster().ok_or_else(|| Refusal::new(Reason::NotInitialized, "there is no cluster yet"))?;
    let pkcs8 = keyring.cluster_key(state.root_epoch(), &row.key_wrapped)?;
    let signer = P256Signer::from_pkcs8(pkcs8.expose())
        .map_err(|_| Refusal::new(Reason::Internal, "the cluster key cannot be read"))?;
    Ok(trust::sign(&statement(state, row), &signer))
}

/// The document that a node serves to clients: the current one, or the stored one while a restored node is sealed.
///
/// # Errors
/// If the node is not unsealed and has no stored document.
pub(crate) fn served(node: &Node) -> Result<TrustDocument, Refusal> {
    match node.core() {
        Ok(core) => document(&core),
        Err(refusal) if refusal.reason == Reason::Sealed => {
            let stored = node.folder.read_private(TRUST_FILE).ok().flatten();
            stored.and_then(|bytes| TrustDocument::decode(bytes.as_slice()).ok()).ok_or(refusal)
        }
        Err(refusal) => Err(refusal),
    }
}

/// Removes the stored document, which would become outdated once the node runs.
pub(crate) fn remove_stored(folder: &Folder) {
    if let Err(error) = folder.remove(TRUST_FILE) {
        tracing::warn!(%error, "the trust document written by the restore could not be removed");
    }
}

fn statement(state: &State, row: &state::rows::Cluster) -> Statement {
    let node = |(id, node): (types::NodeId, &state::rows::Node)| {
        let api_address = Address::parse(&node.info.api_address).ok()?;
        Some(TrustedNode { node: id, spki: node.info.spki, api_address })
    };
    Statement {
        cluster_id: row.id,
        generation: row.generation.get(),
        sequence: state.trust_sequence(),
        nodes: state.nodes().filter_map(node).collect(),
        trust_domain: row.trust_domain.clone(),
        x509_authorities: state.bundle().map(|bundle| bundle.roots).unwrap_or_default(),
    }
}
