//! Wraps the secret of a seal with a non-extractable AES key. No session or login persists after an operation.

use config::Pkcs11Config;
use crypto::SecretBytes;
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::{Attribute, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::Session;

use super::session::{Access, HsmError, find_key, is_extractable, with_session};

/// Length of an AES-GCM nonce.
pub const NONCE_BYTES: usize = 12;
const TAG_BITS: u64 = 128;
const KEY_BYTES: u64 = 32;
const AES_KEY: &[Attribute] = &[Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES)];

/// Wraps a secret with the HSM's key, generating that key if it does not exist. Returns the nonce and the ciphertext
/// with its tag.
///
/// # Errors
/// Fails if the HSM cannot be used or its key is extractable.
pub fn wrap(config: &Pkcs11Config, aad: &[u8], secret: &[u8]) -> Result<([u8; NONCE_BYTES], Vec<u8>), HsmError> {
    with_session(config, Access::Write, |session| {
        let key = match find_key(session, &config.key, AES_KEY)? {
            Some(key) => key,
            None => generate_key(session, config)?,
        };
        if is_extractable(session, key)? {
            let advice = "configure an unused key label, and a non-extractable key will be generated";
            return Err(HsmError(format!("HSM key `{}` is extractable: {advice}", config.key)));
        }
        // A module that generates its own nonce overwrites this one. The key wraps only one secret per seal, so random
        // nonces do not collide (NIST SP 800-38D §8.3).
        let mut nonce = crypto::entropy::array::<NONCE_BYTES>();
        let parameters = GcmParams::new(&mut nonce, aad, TAG_BITS.into())?;
        let wrapped = session.encrypt(&Mechanism::AesGcm(parameters), key, secret);
        let wrapped = wrapped.map_err(|error| HsmError(format!("the HSM cannot encrypt with AES-GCM: {error}")))?;
        Ok((nonce, wrapped))
    })
}

/// Decrypts the output of [`wrap`].
///
/// # Errors
/// Fails if the HSM cannot be used, it has a different key, or the stored data was modified.
pub fn unwrap(
    config: &Pkcs11Config,
    aad: &[u8],
    mut nonce: [u8; NONCE_BYTES],
    wrapped: &[u8],
) -> Result<SecretBytes, HsmError> {
    with_session(config, Access::Read, |session| {
        let key = find_key(session, &config.key, AES_KEY)?;
        let key = key.ok_or_else(|| HsmError(format!("the HSM has no AES key with the label `{}`", config.key)))?;
        let parameters = GcmParams::new(&mut nonce, aad, TAG_BITS.into())?;
        let plaintext = session.decrypt(&Mechanism::AesGcm(parameters), key, wrapped);
        plaintext.map(SecretBytes::from_vec).map_err(|error| {
            let key = &config.key;
            HsmError(format!(
                "HSM key `{key}` cannot decrypt this node's seal ({error}): check that the right token is configured"
            ))
        })
    })
}

fn generate_key(session: &Session, config: &Pkcs11Config) -> Result<ObjectHandle, HsmError> {
    let template = [
        Attribute::Label(config.key.clone().into_bytes()),
        Attribute::ValueLen(KEY_BYTES.into()),
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Encrypt(true),
        Attribute::Decrypt(true),
    ];
    let key = session.generate_key(&Mechanism::AesKeyGen, &template);
    let key = key.map_err(|error| HsmError(format!("the HSM cannot generate an AES key: {error}")))?;
    tracing::info!(key = config.key, "generated the seal key in the HSM");
    Ok(key)
}
