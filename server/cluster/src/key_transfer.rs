//! Transfer of a root key between nodes (docs/spec/seal.md).
//!
//! The key travels over a pinned connection. It is also encrypted in a sealed box to an ephemeral key of the receiver,
//! so that no network buffer holds it in plaintext.

use crypto::{Secret, sealed_box};
use kernel::keystore::root_key::Root;
use types::{ClusterId, NodeId, Reason, Refusal, RootId};

/// The receiver's ephemeral key pair for one transfer.
#[derive(Debug)]
pub(crate) struct TransferRecipient {
    private: Secret<32>,
    public: sealed_box::PublicKey,
}

impl TransferRecipient {
    /// Generates a key pair.
    ///
    /// # Errors
    /// Fails if the public key cannot be derived.
    pub(crate) fn generate() -> Result<Self, Refusal> {
        let private = crypto::entropy::secret::<32>();
        let public = sealed_box::public_key(&private).map_err(|_| malformed("the ephemeral transfer key"))?;
        Ok(Self { private, public })
    }

    /// Returns the public key to which the sender encrypts.
    pub(crate) fn public(&self) -> &sealed_box::PublicKey {
        &self.public
    }

    /// Decrypts a received root key and checks that it has the ID `id`.
    ///
    /// # Errors
    /// Fails if decryption fails or the ID does not match.
    pub(crate) fn decrypt(
        &self,
        cluster: ClusterId,
        epoch: u32,
        id: RootId,
        ciphertext: &[u8],
    ) -> Result<Root, Refusal> {
        self.decrypt_with_aad(&aad(cluster, epoch, id), epoch, id, ciphertext)
    }

    /// Like [`TransferRecipient::decrypt`], but with the associated data of another kind of transfer.
    ///
    /// # Errors
    /// Fails if decryption fails or the ID does not match.
    pub(crate) fn decrypt_with_aad(
        &self,
        aad: &[u8],
        epoch: u32,
        id: RootId,
        ciphertext: &[u8],
    ) -> Result<Root, Refusal> {
        let plaintext = sealed_box::open(&self.private, aad, ciphertext);
        let key = plaintext.ok().and_then(|bytes| Secret::from_slice(bytes.expose()));
        let key = key.ok_or_else(|| malformed("the root key received from a peer"))?;
        let root = Root::new(epoch, &key).map_err(|error| Refusal::new(Reason::Internal, error.to_string()))?;
        if root.id == id { Ok(root) } else { Err(malformed("the ID of the root key received from a peer")) }
    }
}

/// A root key transfer for peer unseal. The ciphertext is bound to both node IDs, so it is useless between any other
/// nodes.
pub(crate) struct PeerTransfer {
    pub(crate) cluster: ClusterId,
    /// The sending node.
    pub(crate) from: NodeId,
    /// The requesting node.
    pub(crate) to: NodeId,
}

impl PeerTransfer {
    /// Returns the associated data for one root key in this transfer.
    pub(crate) fn aad(&self, epoch: u32, id: RootId) -> Vec<u8> {
        let Self { cluster, from, to } = self;
        let node_ids = [from.0.to_be_bytes(), to.0.to_be_bytes()].concat();
        [b"chancery peer unseal v1".as_slice(), &cluster.0, &node_ids, &epoch.to_be_bytes(), &id.0].concat()
    }

    /// Encrypts a root key to the public key `recipient`.
    ///
    /// # Errors
    /// Fails if `recipient` is not a valid public key.
    pub(crate) fn encrypt(&self, root: &Root, recipient: &[u8]) -> Result<Vec<u8>, Refusal> {
        let recipient: &sealed_box::PublicKey =
            recipient.try_into().map_err(|_| malformed("`recipient_public_key`"))?;
        sealed_box::seal(recipient, &self.aad(root.epoch, root.id), root.dangerous_bytes())
            .map_err(|_| malformed("`recipient_public_key`"))
    }
}

/// The parameters of a request for the staged root key during a rotation.
pub struct StagedKeyTransfer<'a> {
    /// The cluster of both nodes.
    pub cluster: ClusterId,
    /// The requesting node.
    pub to: NodeId,
    /// The staged root key's epoch.
    pub epoch: u32,
    /// The staged root key's ID.
    pub id: RootId,
    /// The public key to encrypt it to.
    pub recipient: &'a [u8],
}

impl StagedKeyTransfer<'_> {
    /// Returns a proof that the requester has the active root key. A node's identity key must not be enough to obtain
    /// the next root key, because the identity key is stored unencrypted on disk.
    pub fn proof(&self, active: &Root) -> [u8; 32] {
        crypto::mac::hmac_sha256(proof_key(active).expose(), &[&self.message()])
    }

    /// Returns whether `proof` is valid for this transfer under the `active` root key.
    pub fn verify_proof(&self, active: &Root, proof: &[u8]) -> bool {
        crypto::mac::verify(proof_key(active).expose(), &[&self.message()], proof).is_ok()
    }

    /// Returns the MAC input. It is unambiguous because every part but the last has a fixed length.
    fn message(&self) -> Vec<u8> {
        let Self { cluster, to, epoch, id, recipient } = self;
        [cluster.0.as_slice(), &to.0.to_be_bytes(), &epoch.to_be_bytes(), &id.0, recipient].concat()
    }
}

fn proof_key(active: &Root) -> Secret<32> {
    active.derive(&[b"root transfer"])
}

/// Encrypts a root key to the public key `recipient`.
///
/// # Errors
/// Fails if `recipient` is not a valid public key.
pub fn encrypt_root_key(cluster: ClusterId, root: &Root, recipient: &[u8]) -> Result<Vec<u8>, Refusal> {
    let recipient: &sealed_box::PublicKey = recipient.try_into().map_err(|_| malformed("`recipient_public_key`"))?;
    sealed_box::seal(recipient, &aad(cluster, root.epoch, root.id), root.dangerous_bytes())
        .map_err(|_| malformed("`recipient_public_key`"))
}

fn aad(cluster: ClusterId, epoch: u32, id: RootId) -> Vec<u8> {
    [b"chancery root release v1".as_slice(), &cluster.0, &epoch.to_be_bytes(), &id.0].concat()
}

fn malformed(subject: &str) -> Refusal {
    Refusal::invalid(format!("{subject} is invalid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_bound_to_root_key_and_transfer() {
        let active = Root::generate(1).expect("locks");
        let other = Root::generate(1).expect("locks");
        let cluster = ClusterId([1; 16]);
        let id = other.id;
        let transfer = |to, epoch, recipient| StagedKeyTransfer { cluster, to: NodeId(to), epoch, id, recipient };
        let own_key = [7; 32];
        let attacker_key = [8; 32];
        let proof = transfer(2, 3, &own_key).proof(&active);
        assert!(transfer(2, 3, &own_key).verify_proof(&active, &proof));
        assert!(!transfer(2, 3, &own_key).verify_proof(&other, &proof));
        for changed in [transfer(3, 3, &own_key), transfer(2, 4, &own_key), transfer(2, 3, &attacker_key)] {
            assert!(!changed.verify_proof(&active, &proof));
        }
        assert!(!transfer(2, 3, &own_key).verify_proof(&active, &[]));
    }

    #[test]
    fn peer_transfer_is_bound_to_both_nodes() {
        let root = Root::generate(2).expect("locks");
        let receiver = TransferRecipient::generate().expect("generates");
        let between = |from, to| PeerTransfer { cluster: ClusterId([1; 16]), from: NodeId(from), to: NodeId(to) };
        let ciphertext = between(1, 2).encrypt(&root, receiver.public()).expect("seals");
        let open =
            |transfer: PeerTransfer| receiver.decrypt_with_aad(&transfer.aad(2, root.id), 2, root.id, &ciphertext);
        assert_eq!(open(between(1, 2)).expect("opens").dangerous_bytes(), root.dangerous_bytes());
        assert!(open(between(3, 2)).is_err() && open(between(1, 3)).is_err());
        assert!(
            receiver.decrypt(ClusterId([1; 16]), 2, root.id, &ciphertext).is_err(),
            "must not decrypt as another kind of transfer"
        );
    }

    #[test]
    fn decryption_requires_matching_recipient_and_context() {
        let root = Root::generate(2).expect("locks");
        let other = Root::generate(2).expect("locks");
        let receiver = TransferRecipient::generate().expect("generates");
        let attacker = TransferRecipient::generate().expect("generates");
        let cluster = ClusterId([1; 16]);
        let ciphertext = encrypt_root_key(cluster, &root, receiver.public()).expect("seals");
        assert_eq!(
            receiver.decrypt(cluster, 2, root.id, &ciphertext).expect("opens").dangerous_bytes(),
            root.dangerous_bytes()
        );
        assert!(attacker.decrypt(cluster, 2, root.id, &ciphertext).is_err());
        assert!(receiver.decrypt(cluster, 3, root.id, &ciphertext).is_err());
        assert!(receiver.decrypt(cluster, 2, other.id, &ciphertext).is_err());
        assert!(receiver.decrypt(ClusterId([2; 16]), 2, root.id, &ciphertext).is_err());
        assert!(encrypt_root_key(cluster, &root, &[0; sealed_box::PUBLIC_KEY_BYTES]).is_err(), "small-order point");
        assert!(encrypt_root_key(cluster, &root, &[9; 32]).is_err(), "an X25519 key alone");
        // A different key sent under the requested ID is rejected.
        let forged = sealed_box::seal(receiver.public(), &aad(cluster, 2, root.id), other.dangerous_bytes());
        assert!(receiver.decrypt(cluster, 2, root.id, &forged.expect("seals")).is_err());
    }
}
