//! Authentication of peer calls. Each call carries the IDs of both nodes and a proof that the sender has the root key.
//!
//! A node's identity key is stored unencrypted, so that a sealed node can be told apart from an unreachable one. An
//! attacker with a copy of the disk can therefore complete the TLS handshake on the peer port. Without the root key, it
//! can make only the few calls that a sealed node needs, such as `Hello` (docs/spec/seal.md).

use std::sync::Arc;

use raft::{PeerAuthenticator, PeerHeaders, ROOT_PROOF_HEADER};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Response, Status};
use types::NodeId;

use crate::keystore::keyring::Keyring;

/// Creates and verifies the root key proofs on Raft requests and responses.
pub struct RootKeyAuthenticator {
    /// This node's ID.
    pub node_id: NodeId,
    /// Holds the root keys.
    pub keyring: Arc<Keyring>,
}

impl PeerAuthenticator for RootKeyAuthenticator {
    fn prove(&self, to: NodeId) -> String {
        self.keyring.peer_proof(self.node_id, to)
    }

    fn verify(&self, from: NodeId, proof: &str) -> bool {
        self.keyring.verify_peer_proof(from, self.node_id, proof)
    }
}

/// A client interceptor that adds the node IDs and the root key proof to each request.
#[derive(Clone, Debug)]
pub struct PeerAuthInterceptor {
    names: PeerHeaders,
    proof: String,
}

impl PeerAuthInterceptor {
    /// Creates an interceptor for calls between the nodes in `names`, with a proof for the root keys in `keyring`.
    pub fn new(names: PeerHeaders, keyring: &Keyring) -> Self {
        Self { proof: keyring.peer_proof(names.from, names.to), names }
    }
}

impl Interceptor for PeerAuthInterceptor {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let mut request = self.names.call(request)?;
        insert_proof(request.metadata_mut(), &self.proof);
        Ok(request)
    }
}

/// Adds a root key proof to a response from node `from` to node `to`.
pub fn add_root_key_proof<T>(response: &mut Response<T>, from: NodeId, to: NodeId, keyring: &Keyring) {
    insert_proof(response.metadata_mut(), &keyring.peer_proof(from, to));
}

fn insert_proof(metadata: &mut MetadataMap, proof: &str) {
    // Hexadecimal digits and commas are always valid metadata.
    if let Ok(mut proof) = MetadataValue::try_from(proof) {
        proof.set_sensitive(true);
        metadata.insert(ROOT_PROOF_HEADER, proof);
    }
}

/// Returns whether `metadata` has a valid proof for `names` under any root key in `keyring`.
pub fn has_root_key_proof(metadata: &MetadataMap, names: PeerHeaders, keyring: &Keyring) -> bool {
    let proof = metadata.get(ROOT_PROOF_HEADER).and_then(|value| value.to_str().ok());
    proof.is_some_and(|proof| keyring.verify_peer_proof(names.from, names.to, proof))
}

#[cfg(test)]
mod tests {
    use types::{ClusterId, NodeId};

    use super::*;
    use crate::keystore::root_key::Root;

    fn keyring(roots: impl IntoIterator<Item = (u32, u8)>) -> Keyring {
        let root = |(epoch, byte)| Root::new(epoch, &crypto::Secret::from_bytes([byte; 32])).expect("locks");
        Keyring::new(ClusterId([1; 16]), roots.into_iter().map(root))
    }

    fn names(from: u64, to: u64) -> PeerHeaders {
        PeerHeaders { cluster: ClusterId([1; 16]), from: NodeId(from), to: NodeId(to) }
    }

    #[test]
    fn proof_requires_shared_root_key_and_matching_ids() {
        let call =
            |names, keyring: &Keyring| PeerAuthInterceptor::new(names, keyring).call(Request::new(())).expect("passes");
        let ours = keyring([(1, 1)]);
        let next = keyring([(1, 1), (2, 2)]);
        let theirs = keyring([(1, 3)]);
        let request = call(names(1, 2), &ours);
        assert!(has_root_key_proof(request.metadata(), names(1, 2), &ours));
        assert!(has_root_key_proof(request.metadata(), names(1, 2), &next), "the receiver also has a staged root key");
        assert!(
            has_root_key_proof(call(names(1, 2), &next).metadata(), names(1, 2), &ours),
            "the sender also has a staged root key"
        );
        for (from, to) in [(2, 2), (1, 1), (2, 1)] {
            assert!(!has_root_key_proof(request.metadata(), names(from, to), &ours), "from {from} to {to}");
        }
        assert!(!has_root_key_proof(request.metadata(), names(1, 2), &theirs));
        assert!(!has_root_key_proof(Request::new(()).metadata(), names(1, 2), &ours));
    }
}
