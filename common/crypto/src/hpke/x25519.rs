//! HPKE with DHKEM(X25519, HKDF-SHA256) and AES-256-GCM, which every HPKE library supports. It is not quantum-safe.

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};

use super::{Context, labeled_expand, labeled_extract};
use crate::aead::Cipher;
use crate::{Secret, SecretBytes, VerificationError, entropy};

/// Public key length in bytes.
pub const PUBLIC_KEY_BYTES: usize = 32;

const KEM_ID: u16 = 0x0020;
/// The `suite_id` of the KEM (RFC 9180 §4.1).
const KEM_SUITE_ID: &[u8] = b"KEM\x00\x20";

/// Returns the public key for a private key. Any 32 bytes are a valid private key (RFC 7748 §5).
///
/// # Errors
/// Fails if AWS-LC rejects the key, which does not happen for 32 bytes.
pub fn public_key(private: &Secret<32>) -> Result<[u8; PUBLIC_KEY_BYTES], VerificationError> {
    let key = PrivateKey::from_private_key(&X25519, private.expose()).map_err(|_| VerificationError)?;
    let public = key.compute_public_key().map_err(|_| VerificationError)?;
    public.as_ref().try_into().map_err(|_| VerificationError)
}

/// Encrypts a secret to the public key `recipient`, with empty AAD. `info` separates protocols.
///
/// # Errors
/// Fails if `recipient` is a small-order point, which would make the shared secret predictable.
pub fn seal(recipient: &[u8; PUBLIC_KEY_BYTES], info: &[u8], secret: &[u8]) -> Result<Vec<u8>, VerificationError> {
    let ephemeral = entropy::secret();
    let enc = public_key(&ephemeral)?;
    context(&agree(&ephemeral, recipient)?, &enc, recipient, info)?.seal(enc.to_vec(), &[], secret)
}

/// Decrypts the output of [`seal`] with the recipient's private key and the same `info`.
///
/// # Errors
/// Fails if authentication fails. A wrong key and a modified message are indistinguishable.
pub fn open(private: &Secret<32>, info: &[u8], sealed: &[u8]) -> Result<SecretBytes, VerificationError> {
    let (enc, ciphertext) = sealed.split_first_chunk().ok_or(VerificationError)?;
    context(&agree(private, enc)?, enc, &public_key(private)?, info)?.open(&[], ciphertext)
}

/// Computes the X25519 function. Fails if `peer` is a small-order point.
pub(crate) fn agree(private: &Secret<32>, peer: &[u8; PUBLIC_KEY_BYTES]) -> Result<Secret<32>, VerificationError> {
    let private = PrivateKey::from_private_key(&X25519, private.expose()).map_err(|_| VerificationError)?;
    agreement::agree(&private, UnparsedPublicKey::new(&X25519, peer), VerificationError, |shared| {
        Secret::from_slice(shared).ok_or(VerificationError)
    })
}

/// Derives the shared secret of DHKEM (RFC 9180 §4.1) from the X25519 output `dh`, and runs the key schedule.
fn context(dh: &Secret<32>, enc: &[u8; 32], recipient: &[u8; 32], info: &[u8]) -> Result<Context, VerificationError> {
    let prk = labeled_extract(KEM_SUITE_ID, &[], b"eae_prk", dh.expose())?;
    let shared_secret = labeled_expand(KEM_SUITE_ID, &prk, b"shared_secret", &[*enc, *recipient].concat())?;
    Context::new(KEM_ID, Cipher::Aes256Gcm, &shared_secret, info)
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as RUSTLS;
    use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePublicKey};

    use super::*;

    #[test]
    fn interoperates_with_rustls_hpke() {
        let private = entropy::secret::<32>();
        let public = public_key(&private).expect("valid key");

        let (enc, ciphertext) = RUSTLS.seal(b"info", b"", b"secret", &HpkePublicKey(public.to_vec())).expect("seals");
        let theirs = [enc.0, ciphertext].concat();
        assert_eq!(open(&private, b"info", &theirs).expect("opens").expose(), b"secret");
        assert!(open(&private, b"other info", &theirs).is_err());

        let sealed = seal(&public, b"info", b"secret").expect("seals");
        let (enc, ciphertext) = sealed.split_at(PUBLIC_KEY_BYTES);
        let enc = EncapsulatedSecret(enc.to_vec());
        let private = private.expose().to_vec().into();
        assert_eq!(RUSTLS.open(&enc, b"info", b"", ciphertext, &private).expect("opens"), b"secret");
        assert_ne!(sealed, seal(&public, b"info", b"secret").expect("seals"), "the ephemeral key must be new");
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
