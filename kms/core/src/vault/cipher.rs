//! Vault's ciphertexts: `vault:vN:` and the base64 of `nonce ‖ ciphertext ‖ tag`, or of an RSA-OAEP ciphertext.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::aead::{self, Cipher};
use crypto::{SecretBytes, asymmetric, kdf, mac, xchacha};
use types::{Reason, Refusal};

use super::Derivation;
use crate::limits::VAULT_MESSAGE_BYTES_MAX;
use crate::{Algorithm, EncryptionContext, Key, KeyMaterial, Primitive, Purpose, refusals};

/// The key of the only pair in the encryption context of a derived key. Its value is Vault's `context`, in base64.
pub const CONTEXT_KEY: &str = "context";

/// The AEAD of a symmetric key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VaultCipher {
    /// AES-128-GCM.
    Aes128Gcm,
    /// AES-256-GCM.
    Aes256Gcm,
    /// ChaCha20-Poly1305.
    ChaCha20Poly1305,
    /// XChaCha20-Poly1305, which only OpenBao has.
    XChaCha20Poly1305,
}

/// The context and associated data of one operation, checked against the key.
#[derive(Clone, Debug)]
pub struct Binding {
    derivation: Derivation,
    context: Vec<u8>,
    aad: Vec<u8>,
}

impl VaultCipher {
    /// Returns the key length in bytes.
    #[must_use]
    pub const fn key_bytes(self) -> usize {
        match self {
            Self::Aes128Gcm => 16,
            Self::Aes256Gcm | Self::ChaCha20Poly1305 | Self::XChaCha20Poly1305 => 32,
        }
    }

    /// Returns nonce ‖ ciphertext ‖ tag, under the key at the start of `secret`.
    fn seal(self, secret: &[u8], nonce: &[u8; xchacha::NONCE_BYTES], aad: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
        if self == Self::XChaCha20Poly1305 {
            return Some([&nonce[..], &xchacha::seal(secret.first_chunk()?, nonce, aad, plaintext)?].concat());
        }
        let nonce: [u8; aead::NONCE_BYTES] = *nonce.first_chunk()?;
        let mut body = Vec::with_capacity(nonce.len() + plaintext.len() + aead::TAG_BYTES);
        body.extend_from_slice(&nonce);
        self.key(secret)?.seal_into(nonce, aad, plaintext, &mut body).ok()?;
        Some(body)
    }

    /// Reverses [`Self::seal`].
    fn open(self, secret: &[u8], aad: &[u8], body: &[u8]) -> Option<Vec<u8>> {
        if self == Self::XChaCha20Poly1305 {
            let (nonce, sealed) = body.split_first_chunk()?;
            return xchacha::open(secret.first_chunk()?, nonce, aad, sealed);
        }
        let (nonce, sealed) = body.split_first_chunk()?;
        // Allocate the full buffer up front, so that reallocation cannot leave an unwiped copy of the plaintext.
        let mut plaintext = Vec::with_capacity(sealed.len());
        self.key(secret)?.open_into(*nonce, aad, sealed, &mut plaintext).ok()?;
        Some(plaintext)
    }

    /// Expands the key of a cipher with a 12-byte nonce.
    fn key(self, secret: &[u8]) -> Option<aead::Key> {
        match self {
            Self::Aes128Gcm => secret.first_chunk().map(aead::Key::aes_128),
            Self::Aes256Gcm => secret.first_chunk().map(aead::Key::new),
            Self::ChaCha20Poly1305 => Some(aead::Key::with_cipher(Cipher::ChaCha20Poly1305, secret.first_chunk()?)),
            Self::XChaCha20Poly1305 => None,
        }
    }
}

impl Binding {
    /// Checks that `key` can bind a ciphertext to all of `context` and `aad`. Policies decide by the context, so one that
    /// is not bound must not be accepted.
    ///
    /// # Errors
    /// Returns `WrongPurpose` if the key does not encrypt, `InvalidArgument` if the context or the associated data does
    /// not fit the key, and `LimitExceeded` if the associated data is too long.
    pub fn new(key: &Key, context: &EncryptionContext, aad: &[u8]) -> Result<Self, Refusal> {
        key.algorithm.check_purpose(Purpose::EncryptDecrypt)?;
        if aad.len() > VAULT_MESSAGE_BYTES_MAX {
            return Err(refusals::too_long("the additional authenticated data", VAULT_MESSAGE_BYTES_MAX));
        }
        if !aad.is_empty() && key.algorithm.key_type().is_some() {
            return Err(Refusal::invalid("an RSA key cannot authenticate associated data: omit it"));
        }
        let derivation = key.derivation();
        let mut pairs = context.iter();
        let context = match (derivation, pairs.next(), pairs.next()) {
            (Derivation::None, None, _) => Vec::new(),
            (Derivation::None, ..) => {
                let message = "this key has one of Vault's algorithms and is not derived, so it cannot bind an \
                               encryption context: use associated data";
                return Err(Refusal::invalid(message));
            }
            (_, Some((CONTEXT_KEY, value)), None) if !value.is_empty() => {
                STANDARD.decode(value).map_err(|_| missing_context())?
            }
            _ => return Err(missing_context()),
        };
        Ok(Self { derivation, context, aad: aad.to_vec() })
    }

    /// Checks that `plaintext` can be encrypted with this binding and a key of `algorithm`.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if it is too long, and `InvalidArgument` if encrypting it could reuse a nonce.
    pub fn check_plaintext(&self, algorithm: Algorithm, plaintext: &[u8]) -> Result<(), Refusal> {
        if self.derivation == Derivation::Convergent && !self.aad.is_empty() {
            return Err(Refusal::invalid(
                "a convergent key cannot encrypt with associated data, because equal plaintexts with different data \
                 would reuse a nonce: put the data in the context",
            ));
        }
        refusals::check_message_len(algorithm, plaintext)
    }

    /// Returns the key for this context, followed by the key of a convergent nonce.
    fn derive(&self, material: &KeyMaterial) -> Option<SecretBytes> {
        (self.derivation != Derivation::None).then(|| kdf::hkdf_sha256(material.expose(), &self.context))
    }
}

/// Encrypts a message, and returns the ciphertext as ASCII text. `public` is the version's public key, if it has one.
/// `random_nonce` must be fresh random bytes. A cipher with a shorter nonce uses the first of them.
///
/// # Errors
/// Fails like [`Binding::check_plaintext`], or if the message is too long for an RSA key.
pub fn encrypt(
    material: &KeyMaterial,
    public: &[u8],
    binding: &Binding,
    random_nonce: [u8; xchacha::NONCE_BYTES],
    plaintext: &[u8],
) -> Result<Vec<u8>, Refusal> {
    binding.check_plaintext(material.algorithm(), plaintext)?;
    let too_long = |_| Refusal::new(Reason::LimitExceeded, "the plaintext is too long for this key: use a data key");
    let body = if let Primitive::VaultEncrypt(cipher) = material.algorithm().primitive() {
        let derived = binding.derive(material);
        let secret = derived.as_ref().map_or(material.expose(), SecretBytes::expose);
        let nonce = if binding.derivation == Derivation::Convergent {
            let nonce_key = secret.get(cipher.key_bytes()..cipher.key_bytes() + 32);
            let tag = nonce_key.map(|key| mac::hmac_sha256(key, &[plaintext]));
            tag.and_then(|tag| tag.first_chunk().copied()).ok_or_else(refusals::unusable_key)?
        } else {
            random_nonce
        };
        cipher.seal(secret, &nonce, &binding.aad, plaintext).ok_or_else(refusals::unusable_key)?
    } else {
        asymmetric::oaep_encrypt(public, &[], plaintext).map_err(too_long)?
    };
    Ok(super::format(material.version(), &STANDARD.encode(body)).into_bytes())
}

/// Returns the key version that a ciphertext names, or `None` if it is not in Vault's format.
#[must_use]
pub fn ciphertext_version(ciphertext: &[u8]) -> Option<u32> {
    split(ciphertext).map(|(version, _)| version)
}

/// Decrypts a ciphertext. `material` must be the version that it names.
///
/// # Errors
/// Returns the same `InvalidCiphertext` error for every cause.
pub fn decrypt(material: &KeyMaterial, binding: &Binding, ciphertext: &[u8]) -> Result<SecretBytes, Refusal> {
    let decode = |base64: &str| STANDARD.decode(base64).or_else(|_| STANDARD.decode(base64.replace(['\r', '\n'], "")));
    let body = split(ciphertext).and_then(|(_, base64)| decode(base64).ok());
    let body = body.ok_or_else(refusals::invalid_ciphertext)?;
    let Primitive::VaultEncrypt(cipher) = material.algorithm().primitive() else {
        return asymmetric::oaep_decrypt(material.expose(), &[], &body).map_err(|_| refusals::invalid_ciphertext());
    };
    let derived = binding.derive(material);
    let plaintext = cipher.open(derived.as_ref().map_or(material.expose(), SecretBytes::expose), &binding.aad, &body);
    plaintext.map(SecretBytes::from_vec).ok_or_else(refusals::invalid_ciphertext)
}

/// Returns the material and the public key (a DER SubjectPublicKeyInfo) that a derived Ed25519 key has for `context`.
///
/// # Errors
/// Returns `Internal` if the material is not an Ed25519 key, or no memory can be locked.
pub fn derive_key_pair(material: &KeyMaterial, context: &[u8]) -> Result<(KeyMaterial, Vec<u8>), Refusal> {
    let derive = || {
        let secret = kdf::hkdf_sha256(asymmetric::ed25519_seed_and_public(material.expose()).ok()?.expose(), context);
        let pair = asymmetric::ed25519_from_seed(secret.expose().get(..32)?).ok()?;
        let derived =
            KeyMaterial::new(material.key_id(), material.version(), Algorithm::Ed25519, pair.private.expose());
        Some((derived.ok()?, pair.public))
    };
    derive().ok_or_else(refusals::unusable_key)
}

fn split(ciphertext: &[u8]) -> Option<(u32, &str)> {
    super::parse(str::from_utf8(ciphertext).ok()?)
}

fn missing_context() -> Refusal {
    Refusal::invalid(
        "missing 'context' for key derivation: this key needs `context`, in base64, and no other encryption context",
    )
}
