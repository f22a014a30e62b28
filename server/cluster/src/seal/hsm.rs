//! Wraps secrets with a non-extractable AES key in an HSM (OASIS PKCS #11 v2.40).
//!
//! The module is loaded, used and finalized under one lock, because a process may initialize a module only once at a
//! time. No session or login persists between operations.

use config::{Pkcs11Config, TokenSelector};
use crypto::SecretBytes;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use parking_lot::Mutex;

/// Length of an AES-GCM nonce.
pub(super) const NONCE_BYTES: usize = 12;
const TAG_BITS: u64 = 128;
const KEY_BYTES: u64 = 32;

static MODULE_LOCK: Mutex<()> = Mutex::new(());

/// An HSM error, with a message for the node's operator.
#[derive(Debug, thiserror::Error)]
#[error("pkcs11 seal: {0}")]
pub struct HsmError(String);

/// Wraps a secret with the HSM's key, generating that key if it does not exist. Returns the nonce and the ciphertext
/// with its tag.
///
/// # Errors
/// Fails if the HSM cannot be used or its key is extractable.
pub(super) fn wrap(config: &Pkcs11Config, aad: &[u8], secret: &[u8]) -> Result<([u8; NONCE_BYTES], Vec<u8>), HsmError> {
    with_session(config, Access::Write, |session| {
        let key = match find_key(session, config)? {
            Some(key) => key,
            None => generate_key(session, config)?,
        };
        check_not_extractable(session, key, config)?;
        // A module that generates its own nonce overwrites this one. The key wraps only one secret per seal, so random
        // nonces do not collide (NIST SP 800-38D §8.3).
        let mut nonce = crypto::entropy::array::<NONCE_BYTES>();
        let parameters = GcmParams::new(&mut nonce, aad, TAG_BITS.into()).map_err(|error| to_hsm_error(&error))?;
        let wrapped = session.encrypt(&Mechanism::AesGcm(parameters), key, secret);
        let wrapped = wrapped.map_err(|error| HsmError(format!("the HSM cannot encrypt with AES-GCM: {error}")))?;
        Ok((nonce, wrapped))
    })
}

/// Decrypts the output of [`wrap`].
///
/// # Errors
/// Fails if the HSM cannot be used, it has a different key, or the stored data was modified.
pub(super) fn unwrap(
    config: &Pkcs11Config,
    aad: &[u8],
    mut nonce: [u8; NONCE_BYTES],
    wrapped: &[u8],
) -> Result<SecretBytes, HsmError> {
    with_session(config, Access::Read, |session| {
        let key = find_key(session, config)?;
        let key = key.ok_or_else(|| HsmError(format!("the HSM has no AES key with the label `{}`", config.key)))?;
        let parameters = GcmParams::new(&mut nonce, aad, TAG_BITS.into()).map_err(|error| to_hsm_error(&error))?;
        let plaintext = session.decrypt(&Mechanism::AesGcm(parameters), key, wrapped);
        plaintext.map(SecretBytes::from_vec).map_err(|error| {
            let key = &config.key;
            HsmError(format!(
                "HSM key `{key}` cannot decrypt this node's seal ({error}): check that the right token is configured"
            ))
        })
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// Loads the module, logs in, runs `work`, and finalizes the module.
fn with_session<T>(
    config: &Pkcs11Config,
    access: Access,
    work: impl FnOnce(&Session) -> Result<T, HsmError>,
) -> Result<T, HsmError> {
    let _guard = MODULE_LOCK.lock();
    let module = config.module.display();
    let context = Pkcs11::new(&config.module)
        .map_err(|error| HsmError(format!("cannot load PKCS#11 module `{module}`: {error}")))?;
    context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).map_err(|error| to_hsm_error(&error))?;
    let result = login(&context, config, access).and_then(|session| work(&session));
    if let Err(error) = context.finalize() {
        tracing::warn!(%error, "cannot finalize the PKCS#11 module");
    }
    result
}

fn login(context: &Pkcs11, config: &Pkcs11Config, access: Access) -> Result<Session, HsmError> {
    let slot = find_slot(context, config)?;
    let session = match access {
        Access::Read => context.open_ro_session(slot),
        Access::Write => context.open_rw_session(slot),
    };
    let session = session.map_err(|error| to_hsm_error(&error))?;
    let pin = super::read_passphrase(&config.pin_file).map_err(|refusal| HsmError(refusal.message))?;
    let pin = std::str::from_utf8(pin.expose()).map_err(|_| HsmError("the PIN is not valid UTF-8".to_owned()))?;
    session.login(UserType::User, Some(&AuthPin::from(pin.to_owned()))).map_err(|error| {
        HsmError(format!("cannot log in to the HSM with the PIN in `{}`: {error}", config.pin_file.display()))
    })?;
    Ok(session)
}

fn find_slot(context: &Pkcs11, config: &Pkcs11Config) -> Result<Slot, HsmError> {
    let slots = context.get_slots_with_token().map_err(|error| to_hsm_error(&error))?;
    match &config.selector {
        TokenSelector::Slot(number) => slots
            .into_iter()
            .find(|slot| slot.id() == *number)
            .ok_or_else(|| HsmError(format!("no token in slot {number}"))),
        TokenSelector::Label(label) => {
            let matching = |slot: &Slot| context.get_token_info(*slot).is_ok_and(|info| info.label() == label);
            let mut matching = slots.into_iter().filter(matching);
            match (matching.next(), matching.next()) {
                (Some(slot), None) => Ok(slot),
                (None, _) => Err(HsmError(format!("no token has the label `{label}`"))),
                (Some(_), Some(_)) => {
                    Err(HsmError(format!("several tokens have the label `{label}`: set `slot` instead")))
                }
            }
        }
    }
}

fn find_key(session: &Session, config: &Pkcs11Config) -> Result<Option<ObjectHandle>, HsmError> {
    let template = [
        Attribute::Class(ObjectClass::SECRET_KEY),
        Attribute::KeyType(KeyType::AES),
        Attribute::Label(config.key.clone().into_bytes()),
    ];
    let keys = session.find_objects(&template).map_err(|error| to_hsm_error(&error))?;
    match keys.as_slice() {
        [] => Ok(None),
        [key] => Ok(Some(*key)),
        _ => Err(HsmError(format!("the HSM has several AES keys with the label `{}`", config.key))),
    }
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

/// Rejects an extractable or non-sensitive key, which would make the seal no safer than a key file.
fn check_not_extractable(session: &Session, key: ObjectHandle, config: &Pkcs11Config) -> Result<(), HsmError> {
    let attribute_types = [AttributeType::Sensitive, AttributeType::Extractable];
    let attributes = session.get_attributes(key, &attribute_types).map_err(|error| to_hsm_error(&error))?;
    if attributes.contains(&Attribute::Sensitive(true)) && attributes.contains(&Attribute::Extractable(false)) {
        return Ok(());
    }
    let key = &config.key;
    Err(HsmError(format!(
        "HSM key `{key}` is extractable: configure an unused key label, and a non-extractable key will be generated"
    )))
}

fn to_hsm_error(error: &cryptoki::error::Error) -> HsmError {
    HsmError(error.to_string())
}
