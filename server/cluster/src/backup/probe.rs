//! Probes: one test ciphertext per namespace, created with the backup. A probe decrypts only if the backup's root key,
//! namespace key and key material are consistent (docs/spec/backup.md §2).

use crypto::aead;
use kernel::keystore::keyring::{Keyring, WrappedKek, namespace_kek};
use kms::wrapping::MaterialWrapContext;
use kms::{Binding, Ciphertext, EncryptionContext};
use serde::{Deserialize, Serialize};
use state::{MaterialId, State};
use types::{NamespaceName, Reason, Refusal, ResourceKind, limits};

const INFO: &[u8] = b"chancery backup probe v1";
const SALT_BYTES: usize = 32;

/// The test ciphertext of one namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) namespace: NamespaceName,
    kind: ProbeKind,
    bytes: Vec<u8>,
}

/// The key that encrypted a probe. This enum is serialized, so add new variants at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum ProbeKind {
    /// A v1 ciphertext under one of the namespace's keys.
    Key,
    /// Encrypted under the namespace key itself, because the namespace has no usable encryption key.
    Namespace,
}

/// Creates a probe for every namespace.
///
/// # Errors
/// Fails if a stored key cannot be unwrapped, which would make the backup useless.
pub(crate) fn create_all(state: &State, keyring: &Keyring) -> Result<Vec<Probe>, Refusal> {
    state.undestroyed_namespaces().map(|(name, _)| create(state, keyring, name.clone())).collect()
}

fn create(state: &State, keyring: &Keyring, namespace: NamespaceName) -> Result<Probe, Refusal> {
    let text = plaintext_at(state, &namespace, state.index());
    let page = state.keys(&namespace, None, limits::PAGE_SIZE_MAX);
    for (_, key) in &page.items {
        let Some(version) = state.key_version(&key.id, key.primary) else { continue };
        let protected = state.check_protected(MaterialId::KeyVersion(key.id, key.primary));
        if protected.and(key.check_usable()).and(version.check_usable()).is_err() || key.algorithm.suite().is_err() {
            continue;
        }
        let wrap_context = MaterialWrapContext {
            namespace: &namespace,
            key_id: key.id,
            version: key.primary,
            algorithm: key.algorithm,
        };
        let material = keyring.material(state, wrap_context, &version.wrapped)?;
        let context = context()?;
        let binding = Binding::new(&namespace, &context, &[])?;
        let bytes = kms::encrypt(&material, &binding, crypto::entropy::array(), text.as_bytes())?;
        return Ok(Probe { namespace, kind: ProbeKind::Key, bytes });
    }
    let salt: [u8; SALT_BYTES] = crypto::entropy::array();
    let key = derive_probe_key(state, keyring, &namespace, &salt)?;
    let mut ciphertext = text.into_bytes();
    // The salt is fresh, so the derived key encrypts only this message and the fixed nonce is never reused.
    let result = key.seal(aead::SINGLE_USE_NONCE, namespace.as_str().as_bytes(), &mut ciphertext);
    result.map_err(|_| Refusal::new(Reason::Internal, "the backup probe is too long"))?;
    Ok(Probe { namespace, kind: ProbeKind::Namespace, bytes: [&salt[..], &ciphertext].concat() })
}

impl Probe {
    /// Decrypts the probe and checks its plaintext.
    ///
    /// # Errors
    /// Fails if decryption fails or the plaintext is not the expected one.
    pub(crate) fn check(&self, state: &State, keyring: &Keyring, backup_index: u64) -> Result<(), Refusal> {
        let plaintext = match self.kind {
            ProbeKind::Key => self.decrypt_with_key(state, keyring)?,
            ProbeKind::Namespace => self.decrypt_with_namespace_key(state, keyring)?,
        };
        if plaintext == plaintext_at(state, &self.namespace, backup_index).as_bytes() {
            return Ok(());
        }
        Err(Refusal::new(
            Reason::InvalidCiphertext,
            format!("the probe for namespace `{}` has an unexpected plaintext", self.namespace),
        ))
    }

    fn decrypt_with_key(&self, state: &State, keyring: &Keyring) -> Result<Vec<u8>, Refusal> {
        let ciphertext = Ciphertext::parse(&self.bytes)?;
        let header = &ciphertext.header;
        let missing_key = || {
            let text =
                format!("the key that encrypted the probe for namespace `{}` is not in the backup", self.namespace);
            Refusal::new(Reason::InvalidCiphertext, text)
        };
        let (namespace, _, key) = state.key_by_id(&header.key_id).ok_or_else(missing_key)?;
        let version = state.key_version(&key.id, header.version).ok_or_else(missing_key)?;
        if *namespace != self.namespace {
            return Err(missing_key());
        }
        let wrap_context =
            MaterialWrapContext { namespace, key_id: key.id, version: header.version, algorithm: key.algorithm };
        let material = keyring.material(state, wrap_context, &version.wrapped)?;
        let context = context()?;
        let binding = Binding::new(namespace, &context, &[])?;
        Ok(kms::decrypt(&material, &binding, &ciphertext)?.expose().to_vec())
    }

    fn decrypt_with_namespace_key(&self, state: &State, keyring: &Keyring) -> Result<Vec<u8>, Refusal> {
        let decrypt_error = || {
            Refusal::new(
                Reason::InvalidCiphertext,
                format!("cannot decrypt the probe for namespace `{}`", self.namespace),
            )
        };
        let (salt, ciphertext) = self.bytes.split_first_chunk::<SALT_BYTES>().ok_or_else(decrypt_error)?;
        let key = derive_probe_key(state, keyring, &self.namespace, salt)?;
        let mut plaintext = ciphertext.to_vec();
        let result = key.open(aead::SINGLE_USE_NONCE, self.namespace.as_str().as_bytes(), &mut plaintext);
        result.map_err(|_| decrypt_error()).map(|()| plaintext)
    }
}

fn derive_probe_key(
    state: &State,
    keyring: &Keyring,
    namespace: &NamespaceName,
    salt: &[u8; SALT_BYTES],
) -> Result<aead::Key, Refusal> {
    let kek = keyring.namespace_key(namespace, wrapped_key(state, namespace)?)?;
    Ok(aead::Key::new(crypto::kdf::extract_sha512(salt, kek.expose()).expand(&[INFO]).expose()))
}

/// Returns the wrapped key of a namespace from the state.
pub(crate) fn wrapped_key<'a>(state: &'a State, namespace: &NamespaceName) -> Result<WrappedKek<'a>, Refusal> {
    let row = state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
    Ok(namespace_kek(state, row))
}

fn context() -> Result<EncryptionContext, Refusal> {
    EncryptionContext::new([("chancery", "backup probe")])
}

fn plaintext_at(state: &State, namespace: &NamespaceName, index: u64) -> String {
    let cluster = state.cluster().map(|row| row.id.to_hex()).unwrap_or_default();
    format!("backup probe of {cluster} {namespace} at {index}")
}
