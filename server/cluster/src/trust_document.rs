//! The trust document. It is built from the state, signed with the cluster key, and cached until its contents change.
//!
//! Until a compromise recovery is finished, a client that pins a replaced key gets the same statement signed by that
//! key. The statement never names a cluster key, so an old key cannot introduce its successor.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_client::{Address, Client, Config as ClientConfig};
use crypto::sign::P256Signer;
use kernel::common::data_dir::DataDir;
use kernel::keystore::key_sets::ClusterKeys;
use kernel::keystore::keyring::Keyring;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use parking_lot::Mutex;
use prost::Message as _;
use proto::cluster::v1::TrustDocument;
use state::State;
use state::rows::PreviousClusterKey;
use transport::tls;
use transport::trust::{self, TrustStatement, TrustedNode};
use types::{Reason, Refusal, SpkiHash};

/// The file to which a restore writes the trust document. No client knows a restored node's key yet, so without this
/// document no client could verify the node in order to unseal it.
pub(crate) const TRUST_FILE: &str = "trust.pb";

/// The most recently signed trust document of each key set, with its sequence number.
#[derive(Debug, Default)]
pub(crate) struct TrustDocumentCache(Mutex<BTreeMap<u32, (u64, TrustDocument)>>);

/// Returns the trust document for the applied state. `pin` is the cluster key that the client names, if any.
///
/// # Errors
/// Fails if the cluster is not initialized, the pinned key is no longer in use, or the key cannot be decrypted.
pub(crate) fn document(unsealed: &UnsealedNode, pin: Option<SpkiHash>) -> Result<TrustDocument, Refusal> {
    let state = unsealed.state();
    let key_set = select_key_set(state.previous_cluster_keys(), pin)?.unwrap_or_else(|| state.key_set());
    let mut cached = unsealed.local::<TrustDocumentCache>().0.lock();
    if let Some((sequence, document)) = cached.get(&key_set)
        && *sequence == state.trust_sequence()
    {
        return Ok(document.clone());
    }
    let document = sign(&state, &unsealed.keyring, key_set)?;
    cached.insert(key_set, (state.trust_sequence(), document.clone()));
    Ok(document)
}

/// Signs the trust document for `state` with the cluster key of `key_set`.
///
/// # Errors
/// Fails if the cluster is not initialized or the cluster key cannot be decrypted.
pub(crate) fn sign(state: &State, keyring: &Keyring, key_set: u32) -> Result<TrustDocument, Refusal> {
    let row = state.require_cluster()?;
    let pkcs8 = keyring.cluster_key_of(ClusterKeys::of(state)?, key_set)?;
    let signer = P256Signer::from_pkcs8(pkcs8.expose())
        .map_err(|_| Refusal::new(Reason::Internal, "the cluster key cannot be parsed"))?;
    Ok(trust::sign(&statement(state, row), &signer))
}

/// Returns the document to serve to clients: the current one, or the stored one while a restored node is sealed.
///
/// # Errors
/// Fails if the node is not unsealed and has no stored document, or like [`document`].
pub(crate) fn document_to_serve(node: &Node, pin: Option<SpkiHash>) -> Result<TrustDocument, Refusal> {
    match node.unsealed() {
        Ok(unsealed) => document(&unsealed, pin),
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

/// Fetches the trust document from any of the API addresses in `endpoints`, as a client does. Returns `None` unless it
/// is for `cluster` and signed by that cluster's current key. A replaced key may be an attacker's.
pub(crate) async fn fetch_trust_statement(
    identity: &tls::Identity,
    cluster: &state::rows::Cluster,
    endpoints: Vec<Address>,
    timeout: Duration,
) -> Option<TrustStatement> {
    let config = ClientConfig::new(endpoints, identity.clone(), ca::spki_hash(&cluster.spki));
    let document = Client::connect(ClientConfig { timeout, ..config }).await.ok()?.trust_document();
    (document.statement().cluster_id == cluster.id).then(|| document.statement().clone())
}

/// Returns the key set of the replaced key that must sign for a client, or `None` for the current key.
fn select_key_set(previous: &[PreviousClusterKey], pin: Option<SpkiHash>) -> Result<Option<u32>, Refusal> {
    match previous.iter().zip(0_u32..).find(|(key, _)| Some(ca::spki_hash(&key.spki)) == pin) {
        None => Ok(None),
        Some((key, key_set)) if key.is_pinnable => Ok(Some(key_set)),
        Some(_) => {
            let text = "the cluster key was replaced after a compromise: get the new hash from an admin, then run \
                 `chancery context pin set --cluster-key HASH`, or set an agent's `cluster_key` and restart it";
            Err(Refusal::new(Reason::PreconditionFailed, text))
        }
    }
}

fn statement(state: &State, row: &state::rows::Cluster) -> TrustStatement {
    let node = |(id, node): (types::NodeId, &state::rows::Node)| {
        let api_address = Address::parse(&node.info.api_address).ok()?;
        let site = node.placement.as_ref().map(|placement| placement.site.clone()).unwrap_or_default();
        Some(TrustedNode { node: id, spki: node.info.spki, api_address, site })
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

#[cfg(test)]
mod tests {
    use types::{Generation, Revision, Time};

    use super::*;

    /// Returns the key set that signs for `pin`, given whether each replaced key is still pinnable.
    fn select(pinnable: &[bool], pin: Option<SpkiHash>) -> Result<Option<u32>, Reason> {
        let key = |(is_pinnable, number): (&bool, u8)| PreviousClusterKey {
            spki: vec![number],
            key_wrapped: Vec::new(),
            generation: Generation::FIRST,
            replaced_by: Revision(1),
            replaced: Time(1),
            is_pinnable: *is_pinnable,
        };
        let previous: Vec<_> = pinnable.iter().zip(0_u8..).map(key).collect();
        select_key_set(&previous, pin).map_err(|refusal| refusal.reason)
    }

    #[test]
    fn replaced_keys_sign_only_until_the_recovery_is_finished() {
        let pin = |number: u8| Some(ca::spki_hash(&[number]));
        let refused = Err(Reason::PreconditionFailed);
        assert_eq!(select(&[false, true, true], pin(0)), refused);
        assert_eq!(select(&[false, true, true], pin(2)), Ok(Some(2)));
        assert_eq!(select(&[false, true, true], pin(3)), Ok(None));
        assert_eq!(select(&[false], None), Ok(None));
    }
}
