//! The key hierarchy: the root key wraps namespace keys, which wrap the material of key versions. Each wrapped key is
//! bound to its position in the hierarchy (`docs/spec/wrapping.md`).

use crypto::{LockedSecret, SecretBytes, VerificationError, locked::LockError, wrap};
use types::{ClusterId, KeyId, NamespaceName};

use crate::{Algorithm, KeyMaterial};

/// A failure to unwrap a stored secret or to hold it in locked memory. This is never caused by the caller.
#[derive(Debug, thiserror::Error)]
pub enum KeyUnwrapError {
    /// The stored bytes are corrupt or were wrapped for a different context, or the parent key is wrong.
    #[error("cannot unwrap a stored key with its parent key: the stored state or the root key is wrong")]
    Invalid,
    /// No more memory can be locked.
    #[error(transparent)]
    NoLockedMemory(#[from] LockError),
}

/// The context that is authenticated when a key is wrapped under the root key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RootWrapContext {
    /// ID of the cluster.
    pub cluster: ClusterId,
    /// The epoch of the root key.
    pub epoch: u32,
}

/// The context that is authenticated when a version's material is wrapped under a namespace key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MaterialWrapContext<'a> {
    /// The namespace whose key wraps the material.
    pub namespace: &'a NamespaceName,
    /// ID of the key.
    pub key_id: KeyId,
    /// The version number.
    pub version: u32,
    /// The key's algorithm.
    pub algorithm: Algorithm,
}

/// Wraps a namespace's key-encryption key under the root key. `salt` must be fresh random bytes.
#[must_use]
pub fn wrap_namespace_key(
    root: &[u8; 32],
    context: RootWrapContext,
    namespace: &NamespaceName,
    salt: [u8; 32],
    kek: &[u8; 32],
) -> Vec<u8> {
    wrap_secret(root, salt, &namespace_key_aad(context, namespace), kek)
}

/// Unwraps a namespace's key-encryption key into locked memory.
///
/// # Errors
/// Returns an error if unwrapping fails or no memory can be locked.
pub fn unwrap_namespace_key(
    root: &[u8; 32],
    context: RootWrapContext,
    namespace: &NamespaceName,
    wrapped_key: &[u8],
) -> Result<LockedSecret, KeyUnwrapError> {
    lock_secret(&wrap::unwrap(root, &namespace_key_aad(context, namespace), wrapped_key)?)
}

/// Wraps the cluster identity key (PKCS#8) under the root key. `salt` must be fresh random bytes.
#[must_use]
pub fn wrap_cluster_key(root: &[u8; 32], context: RootWrapContext, salt: [u8; 32], pkcs8: &SecretBytes) -> Vec<u8> {
    wrap_secret(root, salt, &root_aad(CLUSTER_KEY_LABEL, context), pkcs8.expose())
}

/// Unwraps the cluster identity key (PKCS#8).
///
/// # Errors
/// Returns an error if unwrapping fails.
pub fn unwrap_cluster_key(
    root: &[u8; 32],
    context: RootWrapContext,
    wrapped_key: &[u8],
) -> Result<SecretBytes, KeyUnwrapError> {
    Ok(wrap::unwrap(root, &root_aad(CLUSTER_KEY_LABEL, context), wrapped_key)?)
}

/// Wraps a version's material under its namespace key. `salt` must be fresh random bytes.
#[must_use]
pub fn wrap_material(kek: &[u8; 32], context: MaterialWrapContext<'_>, salt: [u8; 32], material: &[u8]) -> Vec<u8> {
    wrap_secret(kek, salt, &material_aad(context), material)
}

/// Unwraps a version's material into locked memory.
///
/// # Errors
/// Returns an error if unwrapping fails or no memory can be locked.
pub fn unwrap_material(
    kek: &[u8; 32],
    context: MaterialWrapContext<'_>,
    wrapped_key: &[u8],
) -> Result<KeyMaterial, KeyUnwrapError> {
    let secret = wrap::unwrap(kek, &material_aad(context), split_key_set(wrapped_key).1)?;
    KeyMaterial::new(context.key_id, context.version, context.algorithm, secret.expose())
}

/// Length of the prefix that [`with_key_set`] adds.
pub const KEY_SET_PREFIX_BYTES: usize = 5;

/// Prefixes a wrapped secret with the number of the key set that wraps it. Secrets of key set 0 have no prefix.
#[must_use]
pub fn with_key_set(key_set: u32, wrapped: Vec<u8>) -> Vec<u8> {
    if key_set == 0 { wrapped } else { [[KEY_SET_FORMAT].as_slice(), &key_set.to_be_bytes(), &wrapped].concat() }
}

/// Reverses [`with_key_set`]. The number needs no authentication, because only the right key unwraps the secret.
#[must_use]
pub fn split_key_set(wrapped: &[u8]) -> (u32, &[u8]) {
    match wrapped.split_first_chunk::<KEY_SET_PREFIX_BYTES>() {
        Some((&[KEY_SET_FORMAT, a, b, c, d], rest)) => (u32::from_be_bytes([a, b, c, d]), rest),
        _ => (0, wrapped),
    }
}

/// Wraps a replaced namespace key of `key_set` under its successor. `salt` must be fresh random bytes.
#[must_use]
pub fn wrap_previous_namespace_key(
    successor: &[u8; 32],
    namespace: &NamespaceName,
    key_set: u32,
    salt: [u8; 32],
    kek: &[u8; 32],
) -> Vec<u8> {
    wrap_secret(successor, salt, &previous_namespace_key_aad(namespace, key_set), kek)
}

/// Unwraps a replaced namespace key into locked memory.
///
/// # Errors
/// Returns an error if unwrapping fails or no memory can be locked.
pub fn unwrap_previous_namespace_key(
    successor: &[u8; 32],
    namespace: &NamespaceName,
    key_set: u32,
    wrapped_key: &[u8],
) -> Result<LockedSecret, KeyUnwrapError> {
    lock_secret(&wrap::unwrap(successor, &previous_namespace_key_aad(namespace, key_set), wrapped_key)?)
}

/// The first byte of a wrapped secret that names its key set. It differs from [`wrap::FORMAT`].
const KEY_SET_FORMAT: u8 = 2;
const PREVIOUS_NAMESPACE_KEY_LABEL: &[u8] = b"chancery previous namespace key v1";
const NAMESPACE_KEY_LABEL: &[u8] = b"chancery namespace key v1";
const CLUSTER_KEY_LABEL: &[u8] = b"chancery cluster identity key v1";
const KEY_MATERIAL_LABEL: &[u8] = b"chancery key material v1";

fn root_aad(label: &[u8], context: RootWrapContext) -> Vec<u8> {
    let RootWrapContext { cluster, epoch } = context;
    [label, &cluster.0, &epoch.to_be_bytes()].concat()
}

fn namespace_key_aad(context: RootWrapContext, namespace: &NamespaceName) -> Vec<u8> {
    [root_aad(NAMESPACE_KEY_LABEL, context), length_prefixed(namespace)].concat()
}

fn previous_namespace_key_aad(namespace: &NamespaceName, key_set: u32) -> Vec<u8> {
    [PREVIOUS_NAMESPACE_KEY_LABEL, &length_prefixed(namespace), &key_set.to_be_bytes()].concat()
}

fn material_aad(context: MaterialWrapContext<'_>) -> Vec<u8> {
    let MaterialWrapContext { namespace, key_id, version, algorithm } = context;
    let namespace = length_prefixed(namespace);
    [KEY_MATERIAL_LABEL, &namespace, &key_id.0, &version.to_be_bytes(), &[algorithm.number()]].concat()
}

pub(crate) fn length_prefixed(namespace: &NamespaceName) -> Vec<u8> {
    let bytes = namespace.as_str().as_bytes();
    // A namespace name has at most 63 bytes.
    let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    [&len.to_be_bytes(), bytes].concat()
}

#[expect(clippy::expect_used, reason = "wrapping fails only above 64 GiB, and keys are far smaller")]
pub(crate) fn wrap_secret(kek: &[u8; 32], salt: [u8; 32], aad: &[u8], secret: &[u8]) -> Vec<u8> {
    wrap::wrap(kek, salt, aad, secret).expect("a key is shorter than 64 GiB")
}

fn lock_secret(secret: &SecretBytes) -> Result<LockedSecret, KeyUnwrapError> {
    let bytes = secret.expose().try_into().map_err(|_| KeyUnwrapError::Invalid)?;
    Ok(LockedSecret::new(bytes)?)
}

impl From<VerificationError> for KeyUnwrapError {
    fn from(VerificationError: VerificationError) -> Self {
        Self::Invalid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: [u8; 32] = [1; 32];
    const SALT: [u8; 32] = [2; 32];
    const CONTEXT: RootWrapContext = RootWrapContext { cluster: ClusterId([3; 16]), epoch: 1 };

    fn ns(text: &str) -> NamespaceName {
        NamespaceName::parse(text).expect("valid namespace name")
    }

    #[test]
    fn namespace_key_unwraps_only_in_matching_context() {
        let wrapped_key = wrap_namespace_key(&ROOT, CONTEXT, &ns("pay"), SALT, &[9; 32]);
        let try_unwrap =
            |root: &[u8; 32], context, name: &str| unwrap_namespace_key(root, context, &ns(name), &wrapped_key);
        assert_eq!(try_unwrap(&ROOT, CONTEXT, "pay").expect("opens").expose(), &[9; 32]);
        assert!(try_unwrap(&[4; 32], CONTEXT, "pay").is_err());
        assert!(try_unwrap(&ROOT, RootWrapContext { cluster: ClusterId([4; 16]), ..CONTEXT }, "pay").is_err());
        assert!(try_unwrap(&ROOT, RootWrapContext { epoch: 2, ..CONTEXT }, "pay").is_err());
        assert!(try_unwrap(&ROOT, CONTEXT, "pax").is_err());
        assert!(unwrap_cluster_key(&ROOT, CONTEXT, &wrapped_key).is_err());
    }

    #[test]
    fn cluster_key_round_trips() {
        let pkcs8 = SecretBytes::from_vec(vec![5; 138]);
        let wrapped_key = wrap_cluster_key(&ROOT, CONTEXT, SALT, &pkcs8);
        assert_eq!(unwrap_cluster_key(&ROOT, CONTEXT, &wrapped_key).expect("opens").expose(), pkcs8.expose());
        assert!(unwrap_cluster_key(&ROOT, RootWrapContext { epoch: 9, ..CONTEXT }, &wrapped_key).is_err());
    }

    #[test]
    fn material_unwraps_only_in_matching_context() {
        let pay = ns("pay");
        let other = ns("other");
        let context = MaterialWrapContext {
            namespace: &pay,
            key_id: KeyId([6; 16]),
            version: 4,
            algorithm: Algorithm::Aes256Gcm,
        };
        let wrapped_key = wrap_material(&ROOT, context, SALT, &[9; 32]);
        let material = unwrap_material(&ROOT, context, &wrapped_key).expect("opens");
        assert_eq!((material.expose(), material.version(), material.key_id()), (&[9; 32][..], 4, KeyId([6; 16])));
        for wrong_context in [
            MaterialWrapContext { namespace: &other, ..context },
            MaterialWrapContext { key_id: KeyId([7; 16]), ..context },
            MaterialWrapContext { version: 5, ..context },
            MaterialWrapContext { algorithm: Algorithm::ChaCha20Poly1305, ..context },
        ] {
            assert!(unwrap_material(&ROOT, wrong_context, &wrapped_key).is_err());
        }
        assert!(!format!("{material:?}").contains('9'), "debug output must redact key material");
    }

    #[test]
    fn key_set_prefix_matches_spec() {
        let wrapped = wrap_secret(&ROOT, SALT, b"place", b"secret");
        assert_eq!(with_key_set(0, wrapped.clone()), wrapped);
        assert_eq!(split_key_set(&wrapped), (0, &wrapped[..]));
        let prefixed = with_key_set(0x0102, wrapped.clone());
        assert_eq!(prefixed[..5], [2, 0, 0, 1, 2]);
        assert_eq!(split_key_set(&prefixed), (0x0102, &wrapped[..]));
    }

    #[test]
    fn aad_encodings_match_spec() {
        let context = MaterialWrapContext {
            namespace: &ns("ab"),
            key_id: KeyId([6; 16]),
            version: 0x0102,
            algorithm: Algorithm::Aes256Gcm,
        };
        let expected = [b"chancery key material v1", &[0, 0, 0, 2][..], b"ab", &[6; 16], &[0, 0, 1, 2], &[0]].concat();
        assert_eq!(material_aad(context), expected);
        let expected = [b"chancery namespace key v1", &[3; 16][..], &[0, 0, 0, 1], &[0, 0, 0, 2], b"ab"].concat();
        assert_eq!(namespace_key_aad(CONTEXT, &ns("ab")), expected);
    }
}
