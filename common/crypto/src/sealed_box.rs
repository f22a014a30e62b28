//! Anonymous public-key encryption: single-shot HPKE (RFC 9180) in base mode, with DHKEM(X25519, HKDF-SHA256),
//! HKDF-SHA256 and AES-256-GCM. A box is `enc(32) | ciphertext | tag(16)`. Specified in `docs/spec/wrapping.md`.
//!
//! A sealed box does not authenticate its sender. As in [`crate::wrap`], the AAD binds the secret to its purpose and
//! location.
//!
//! The key schedule is written out here because rustls's HPKE frees copies of the plaintext and the shared secret
//! without zeroizing them, which would leave the root key in the memory of a sealed node. The tests check
//! interoperability with rustls and with Python's `cryptography`.

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
use aws_lc_rs::hmac;
use zeroize::Zeroizing;

use crate::{Secret, SecretBytes, VerificationError, aead};

/// Public key length in bytes.
pub const PUBLIC_KEY_BYTES: usize = 32;

const INFO: &[u8] = b"chancery sealed box v1";
/// The `suite_id` of the KEM (RFC 9180 §4.1).
const KEM_ID: &[u8] = b"KEM\x00\x20";
/// The `suite_id` of the key schedule: the IDs of the KEM, the KDF and the AEAD (RFC 9180 §5.1).
const SUITE_ID: &[u8] = b"HPKE\x00\x20\x00\x01\x00\x02";
const VERSION: &[u8] = b"HPKE-v1";
const MODE_BASE: u8 = 0;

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
    seal_with_info(recipient, INFO, aad, secret)
}

/// Like [`seal`], with another HPKE `info`, which separates the box from those of other protocols.
///
/// # Errors
/// Fails like [`seal`].
pub fn seal_with_info(
    recipient: &[u8; PUBLIC_KEY_BYTES],
    info: &[u8],
    aad: &[u8],
    secret: &[u8],
) -> Result<Vec<u8>, VerificationError> {
    let ephemeral = PrivateKey::generate(&X25519).map_err(|_| VerificationError)?;
    let enc = public(&ephemeral)?;
    let (key, nonce) = key_schedule(&shared_secret(&ephemeral, recipient, &enc, recipient)?, info)?;
    let mut sealed = Vec::with_capacity(secret.len().saturating_add(PUBLIC_KEY_BYTES + aead::TAG_BYTES));
    sealed.extend_from_slice(&enc);
    key.seal_into(nonce, aad, secret, &mut sealed).map_err(|_| VerificationError)?;
    Ok(sealed)
}

/// Decrypts the output of [`seal`] with the recipient's private key and the same AAD.
///
/// # Errors
/// Fails if authentication fails. A wrong key and a modified box are indistinguishable.
pub fn open(private: &Secret<32>, aad: &[u8], sealed: &[u8]) -> Result<SecretBytes, VerificationError> {
    open_with_info(private, INFO, aad, sealed)
}

/// Like [`open`], for the output of [`seal_with_info`].
///
/// # Errors
/// Fails like [`open`].
pub fn open_with_info(
    private: &Secret<32>,
    info: &[u8],
    aad: &[u8],
    sealed: &[u8],
) -> Result<SecretBytes, VerificationError> {
    let (enc, ciphertext) = sealed.split_first_chunk::<PUBLIC_KEY_BYTES>().ok_or(VerificationError)?;
    let private = PrivateKey::from_private_key(&X25519, private.expose()).map_err(|_| VerificationError)?;
    let (key, nonce) = key_schedule(&shared_secret(&private, enc, enc, &public(&private)?)?, info)?;
    // Allocate up front, so that no reallocation leaves a copy of the plaintext behind.
    let mut secret = Vec::with_capacity(ciphertext.len());
    key.open_into(nonce, aad, ciphertext, &mut secret)?;
    Ok(SecretBytes::from_vec(secret))
}

fn public(key: &PrivateKey) -> Result<[u8; PUBLIC_KEY_BYTES], VerificationError> {
    let public = key.compute_public_key().map_err(|_| VerificationError)?;
    public.as_ref().try_into().map_err(|_| VerificationError)
}

/// Computes the shared secret of DHKEM (RFC 9180 §4.1).
fn shared_secret(
    private_key: &PrivateKey,
    peer_key: &[u8; 32],
    enc: &[u8; 32],
    recipient: &[u8; 32],
) -> Result<Secret<32>, VerificationError> {
    let peer_key = UnparsedPublicKey::new(&X25519, peer_key);
    agreement::agree(private_key, peer_key, VerificationError, |dh| {
        let prk = labeled_extract(KEM_ID, &[], b"eae_prk", dh)?;
        labeled_expand(KEM_ID, &prk, b"shared_secret", &[enc.as_slice(), recipient].concat())
    })
}

/// Derives the key and nonce of the first message in base mode (RFC 9180 §5.1).
fn key_schedule(
    shared_secret: &Secret<32>,
    info: &[u8],
) -> Result<(aead::Key, [u8; aead::NONCE_BYTES]), VerificationError> {
    let psk_id_hash = labeled_extract(SUITE_ID, &[], b"psk_id_hash", &[])?;
    let info_hash = labeled_extract(SUITE_ID, &[], b"info_hash", info)?;
    let context = [[MODE_BASE].as_slice(), psk_id_hash.expose(), info_hash.expose()].concat();
    let secret = labeled_extract(SUITE_ID, shared_secret.expose(), b"secret", &[])?;
    let key = labeled_expand(SUITE_ID, &secret, b"key", &context)?;
    let nonce = labeled_expand(SUITE_ID, &secret, b"base_nonce", &context)?;
    Ok((aead::Key::new(key.expose()), *nonce.expose()))
}

/// `LabeledExtract` of RFC 9180 §4.
fn labeled_extract(suite_id: &[u8], salt: &[u8], label: &[u8], ikm: &[u8]) -> Result<Secret<32>, VerificationError> {
    hmac_sha256(salt, &[VERSION, suite_id, label, ikm])
}

/// `LabeledExpand` of RFC 9180 §4, for at most one HKDF block of 32 bytes.
fn labeled_expand<const N: usize>(
    suite_id: &[u8],
    prk: &Secret<32>,
    label: &[u8],
    info: &[u8],
) -> Result<Secret<N>, VerificationError> {
    let length = u16::try_from(N).map_err(|_| VerificationError)?.to_be_bytes();
    let block = hmac_sha256(prk.expose(), &[&length, VERSION, suite_id, label, info, &[1]])?;
    block.expose().get(..N).and_then(Secret::from_slice).ok_or(VerificationError)
}

/// Like [`crate::mac::hmac_sha256`], but the message and the output are zeroized on drop.
fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> Result<Secret<32>, VerificationError> {
    let (key, message) = (hmac::Key::new(hmac::HMAC_SHA256, key), Zeroizing::new(parts.concat()));
    let mut digest = Secret::<32>::zeroed();
    hmac::sign_to_buffer(&key, &message, digest.expose_mut()).map_err(|_| VerificationError)?;
    Ok(digest)
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as RUSTLS;
    use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePublicKey};

    use super::*;
    use crate::entropy;

    #[test]
    fn interoperates_with_rustls_hpke() {
        let private = entropy::secret::<32>();
        let public = public_key(&private).expect("valid key");

        let (enc, ciphertext) = RUSTLS.seal(INFO, b"aad", b"secret", &HpkePublicKey(public.to_vec())).expect("seals");
        assert_eq!(open(&private, b"aad", &[enc.0, ciphertext].concat()).expect("opens").expose(), b"secret");

        let sealed = seal(&public, b"aad", b"secret").expect("seals");
        let (enc, ciphertext) = sealed.split_at(PUBLIC_KEY_BYTES);
        let (enc, private) = (EncapsulatedSecret(enc.to_vec()), private.expose().to_vec().into());
        assert_eq!(RUSTLS.open(&enc, INFO, b"aad", ciphertext, &private).expect("opens"), b"secret");
    }

    /// The example in `docs/spec/wrapping.md`, generated with Python's `cryptography` 48.
    #[test]
    fn opens_box_from_python() {
        let enc = "1f1c1e6c37ffdf8b5c0ee6cc299f8f9cf129270c8f67fb1c2512d4fec3fe8c5f";
        let ciphertext = "66096bac41b31ceec4fd742bf2197d76882d723f90fa";
        let sealed = hex::decode([enc, ciphertext].concat()).expect("hex");
        assert_eq!(open(&Secret::from_bytes([7; 32]), b"aad", &sealed).expect("opens").expose(), b"secret");
    }

    #[test]
    fn open_requires_recipient_key_and_matching_aad() {
        let (private, other) = (entropy::secret::<32>(), entropy::secret::<32>());
        let public = public_key(&private).expect("valid key");
        let sealed = seal(&public, b"aad", b"secret").expect("seals");
        assert_eq!(open(&private, b"aad", &sealed).expect("opens").expose(), b"secret");
        assert!(open(&other, b"aad", &sealed).is_err());
        assert!(open(&private, b"other aad", &sealed).is_err());
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(open(&private, b"aad", &changed).is_err(), "byte {at}");
            assert!(open(&private, b"aad", &sealed[..at]).is_err(), "truncated at {at}");
        }
        assert_ne!(sealed, seal(&public, b"aad", b"secret").expect("seals"), "each box must use a new ephemeral key");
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
