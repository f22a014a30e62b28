//! Anonymous public-key encryption with X25519: `ephemeral public key(32) | wrapped secret`. Specified in
//! `docs/spec/wrapping.md`.
//!
//! A sealed box does not authenticate its sender. As in [`crate::wrap`], the AAD binds the secret to its purpose and
//! location.

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};

use crate::{Secret, SecretBytes, VerificationError, entropy, kdf, wrap};

/// Public key length in bytes.
pub const PUBLIC_KEY_BYTES: usize = 32;

const INFO: &[u8] = b"chancery sealed box v1";

/// Returns the public key for a private key. Any 32 bytes are a valid private key (RFC 7748 §5).
///
/// # Errors
/// Fails if AWS-LC rejects the key, which does not happen for 32 bytes.
pub fn public_key(private: &Secret<32>) -> Result<[u8; PUBLIC_KEY_BYTES], VerificationError> {
    let key = PrivateKey::from_private_key(&X25519, private.expose()).map_err(|_| VerificationError)?;
    public(&key)
}

/// Encrypts a secret to the public key `recipient`.
///
/// # Errors
/// Fails if `recipient` is a small-order point, which would make the shared secret predictable.
pub fn seal(recipient: &[u8; PUBLIC_KEY_BYTES], aad: &[u8], secret: &[u8]) -> Result<Vec<u8>, VerificationError> {
    let ephemeral = PrivateKey::generate(&X25519).map_err(|_| VerificationError)?;
    let sender = public(&ephemeral)?;
    let kek = derive_kek(&ephemeral, recipient, &sender, recipient)?;
    // Each box has its own key, so any fresh salt is sufficient.
    let wrapped = wrap::wrap(kek.expose(), entropy::array(), aad, secret).map_err(|_| VerificationError)?;
    Ok([sender.as_slice(), &wrapped].concat())
}

/// Decrypts the output of [`seal`] with the recipient's private key and the same AAD.
///
/// # Errors
/// Fails if authentication fails. A wrong key and a modified box are indistinguishable.
pub fn open(private: &Secret<32>, aad: &[u8], sealed: &[u8]) -> Result<SecretBytes, VerificationError> {
    let (sender, wrapped) = sealed.split_first_chunk::<PUBLIC_KEY_BYTES>().ok_or(VerificationError)?;
    let key = PrivateKey::from_private_key(&X25519, private.expose()).map_err(|_| VerificationError)?;
    let kek = derive_kek(&key, sender, sender, &public(&key)?)?;
    wrap::unwrap(kek.expose(), aad, wrapped)
}

fn public(key: &PrivateKey) -> Result<[u8; PUBLIC_KEY_BYTES], VerificationError> {
    let public = key.compute_public_key().map_err(|_| VerificationError)?;
    public.as_ref().try_into().map_err(|_| VerificationError)
}

/// Derives the box's key by X25519 agreement. The salt contains both public keys, which binds the box to them as in
/// HPKE (RFC 9180 §4.1).
fn derive_kek(
    private_key: &PrivateKey,
    peer_key: &[u8; 32],
    sender: &[u8; 32],
    recipient: &[u8; 32],
) -> Result<Secret<32>, VerificationError> {
    let peer_key = UnparsedPublicKey::new(&X25519, peer_key);
    agreement::agree(private_key, peer_key, VerificationError, |shared| {
        let salt = [sender.as_slice(), recipient].concat();
        Ok(kdf::extract_sha512(&salt, shared).expand(&[INFO]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_requires_recipient_key_and_matching_aad() {
        let (private, other) = (entropy::secret::<32>(), entropy::secret::<32>());
        let public = public_key(&private).expect("valid key");
        let sealed = seal(&public, b"place", b"secret").expect("seals");
        assert_eq!(open(&private, b"place", &sealed).expect("opens").expose(), b"secret");
        assert!(open(&other, b"place", &sealed).is_err());
        assert!(open(&private, b"elsewhere", &sealed).is_err());
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(open(&private, b"place", &changed).is_err(), "byte {at}");
            assert!(open(&private, b"place", &sealed[..at]).is_err(), "truncated at {at}");
        }
        assert_ne!(sealed, seal(&public, b"place", b"secret").expect("seals"), "each box must use a new ephemeral key");
    }

    #[test]
    fn small_order_point_is_rejected() {
        assert!(seal(&[0; 32], b"", b"secret").is_err());
        assert!(open(&entropy::secret::<32>(), b"", &[0; 96]).is_err());
    }

    /// Bob's keys of RFC 7748 §6.1.
    #[test]
    fn public_key_matches_rfc_7748() {
        let private = hex::decode("5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb").expect("hex");
        let private = Secret::from_slice(&private).expect("32 bytes");
        let public = "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f";
        assert_eq!(hex::encode(public_key(&private).expect("valid key")), public);
    }
}
