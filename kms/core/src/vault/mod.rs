//! Keys in the formats of Vault's transit engine (`docs/spec/keys.md`).
//!
//! These formats are weaker than the native ones: a ciphertext is not bound to its key or namespace, and its nonce is
//! random. They exist so that stored data and clients can move here, and back.

mod cipher;
mod import;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use types::{Refusal, Revision, named_enum};

pub use self::cipher::{Binding, CONTEXT_KEY, VaultCipher, ciphertext_version, decrypt, derive_key_pair, encrypt};
pub use self::import::{CheckedVersion, ImportedVersion, decode_versions, encode_versions, unwrap_versions};
use crate::limits::VAULT_NAME_BYTES_MAX;
use crate::{Algorithm, Primitive};

/// The label of the keys that were imported into a mount or created in it, so that a role can cover them all. Its value
/// is the [`unique_name`] of the mount's path.
pub const MOUNT_LABEL: &str = "vault-mount";
/// The start of the labels that store a key's options for Vault's tools, as in `vault-option/exportable=true`.
pub const OPTION_LABEL_PREFIX: &str = "vault-option/";
/// The entry of a mount's `vault_options` that lists the [`short_hash`] of each path whose engine stays in Vault.
pub const OTHER_ENGINES_OPTION: &str = "other-engines";

/// The most encryptions with random nonces under one key version (NIST SP 800-38D §8.3).
pub const RANDOM_NONCES_MAX: u64 = 1 << 32;
/// The usage at which a key with random nonces rotates at the latest.
pub const ROTATE_AFTER_USES: u64 = RANDOM_NONCES_MAX / 2;

const TYPES: [(Algorithm, &str); 12] = [
    (Algorithm::VaultAes128Gcm, "aes128-gcm96"),
    (Algorithm::VaultAes256Gcm, "aes256-gcm96"),
    (Algorithm::VaultChaCha20Poly1305, "chacha20-poly1305"),
    (Algorithm::VaultXChaCha20Poly1305, "xchacha20-poly1305"),
    (Algorithm::VaultHmac, "hmac"),
    (Algorithm::VaultEd25519, "ed25519"),
    (Algorithm::VaultEcdsaP256, "ecdsa-p256"),
    (Algorithm::VaultEcdsaP384, "ecdsa-p384"),
    (Algorithm::VaultEcdsaP521, "ecdsa-p521"),
    (Algorithm::VaultRsa2048, "rsa-2048"),
    (Algorithm::VaultRsa3072, "rsa-3072"),
    (Algorithm::VaultRsa4096, "rsa-4096"),
];

/// The settings of a key that only Vault's clients need.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VaultSettings {
    /// The key's name in a mount.
    pub name: Option<VaultName>,
    /// How the key uses the context of a request. Fixed at creation.
    pub derivation: Derivation,
    /// The lowest version that a request may choose to encrypt, sign or compute a MAC, or zero.
    pub min_encryption_version: u32,
    /// If true, the key gets new versions only by import, or after a node was compromised.
    pub rotation_paused: bool,
}

/// A key's name in a mount.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct VaultName {
    /// The ID of the mount.
    pub mount: Revision,
    /// `MOUNT/NAME`.
    pub path: String,
}

named_enum! {
    /// How a key uses the context of a request. Audit records use its name.
    #[derive(Default, Serialize, Deserialize)]
    pub enum Derivation {
        /// The key is used directly, and takes no context.
        #[default]
        None = "",
        /// Each context has its own key.
        Derived = "derived",
        /// Each context has its own key, and the nonce is derived from the plaintext.
        Convergent = "convergent",
    }
}

impl VaultSettings {
    /// Returns the settings as a key stores them, which is nothing for the defaults.
    #[must_use]
    pub fn into_stored(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}

impl VaultName {
    /// Returns the path of the mount.
    #[must_use]
    pub fn mount_path(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(mount, _)| mount)
    }

    /// Returns the name without the path of the mount.
    #[must_use]
    pub fn key_name(&self) -> &str {
        self.path.rsplit_once('/').map_or(&self.path, |(_, name)| name)
    }
}

impl Derivation {
    /// Checks that keys with `algorithm` can be derived in this way.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if they cannot.
    pub fn check(self, algorithm: Algorithm) -> Result<(), Refusal> {
        match (self, algorithm) {
            (Self::None, _) | (Self::Derived, Algorithm::VaultEd25519) => Ok(()),
            _ if matches!(algorithm.primitive(), Primitive::VaultEncrypt(_)) => Ok(()),
            _ => Err(Refusal::invalid(format!(
                "{algorithm} keys cannot be {}: use one of Vault's AES or ChaCha20 algorithms",
                self.as_str()
            ))),
        }
    }
}

/// Returns Vault's name of one of its algorithms, such as `aes256-gcm96`.
#[must_use]
pub fn type_name(algorithm: Algorithm) -> Option<&'static str> {
    TYPES.iter().find(|(other, _)| *other == algorithm).map(|(_, name)| *name)
}

/// Returns the algorithm that has this name in Vault.
#[must_use]
pub fn parse_type(name: &str) -> Option<Algorithm> {
    TYPES.iter().find(|(_, other)| *other == name).map(|(algorithm, _)| *algorithm)
}

/// Checks a key's name in a mount.
///
/// # Errors
/// Returns `InvalidArgument` if Vault would not accept it, or it is too long.
pub fn check_key_name(name: &str) -> Result<(), Refusal> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let has_valid_ends = name.starts_with(is_word) && name.ends_with(is_word);
    if has_valid_ends && name.len() <= VAULT_NAME_BYTES_MAX && name.chars().all(|c| is_word(c) || "-.".contains(c)) {
        return Ok(());
    }
    Err(Refusal::invalid(format!(
        "invalid key name `{name:.80}`: use 1 to {VAULT_NAME_BYTES_MAX} letters, digits and `_`, with `-` and `.` only \
         between them"
    )))
}

/// Converts any text to a valid resource name of at most 54 bytes, which leaves room for a suffix. Different texts can
/// give the same name.
#[must_use]
pub fn native_name(text: &str) -> String {
    let words: Vec<_> = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut name = words.join("-").to_ascii_lowercase();
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) {
        name.insert_str(0, "v-");
    }
    name.truncate(54);
    name.trim_end_matches('-').to_owned()
}

/// Returns `text` if it is a valid resource name, and otherwise a name that is made from it and ends with its hash.
#[must_use]
pub fn unique_name(text: &str) -> String {
    let name = native_name(text);
    if name == text { name } else { format!("{name}-{}", short_hash(text)) }
}

/// Returns eight hexadecimal digits that make a name from `text` unique.
#[must_use]
pub fn short_hash(text: &str) -> String {
    let [a, b, c, d, ..] = crypto::hash::sha256(text.as_bytes());
    format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
}

/// Returns `vault:vN:` followed by `base64`, which is how Vault writes a ciphertext, signature or MAC.
#[must_use]
pub fn format(version: u32, base64: &str) -> String {
    format!("vault:v{version}:{base64}")
}

/// Reverses [`format`]. Version 0 means 1, because early releases of Vault counted from zero.
#[must_use]
pub fn parse(text: &str) -> Option<(u32, &str)> {
    let (version, base64) = text.strip_prefix("vault:v")?.split_once(':')?;
    Some((version.parse::<u32>().ok()?.max(1), base64))
}
