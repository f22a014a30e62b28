//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

pub use types::limits::*;

/// Maximum total size of the keys and values in an encryption context, except with one of Vault's algorithms.
pub const CONTEXT_BYTES_MAX: usize = 64 * 1_024;

/// Minimum length of an imported HMAC key: 128 bits.
pub const HMAC_KEY_BYTES_MIN: usize = 16;
/// Maximum length of an imported HMAC key.
pub const HMAC_KEY_BYTES_MAX: usize = 1_024;
/// Maximum length of a KMIP object's identifier.
pub const KMIP_IDENTIFIER_BYTES_MAX: usize = 255;
/// Maximum size of KMIP's secret data.
pub const KMIP_SECRET_BYTES_MAX: usize = 4_096;
/// Maximum size of the name and the encoded value of one KMIP attribute.
pub const KMIP_ATTRIBUTE_BYTES_MAX: usize = 2_048;
/// Maximum size of a value to mask.
pub const MASKING_VALUE_BYTES_MAX: usize = 4 * 1_024;
/// Maximum size of a masking tweak.
pub const MASKING_TWEAK_BYTES_MAX: usize = 256;
/// Maximum number of characters in a value for FF1, including separators. FF1 takes quadratic time.
pub const FF1_VALUE_CHARS_MAX: usize = 128;
/// Maximum number of characters in a custom FF1 alphabet.
pub const FF1_ALPHABET_CHARS_MAX: usize = 256;
/// Maximum number of separators in a custom FF1 template.
pub const FF1_SEPARATORS_MAX: usize = 32;
/// Maximum number of characters that a partial view shows at each end of a value.
pub const REVEAL_CHARS_MAX: u32 = 64;

/// Maximum size of a key policy, as in AWS KMS.
pub const AWS_KEY_POLICY_BYTES_MAX: usize = 32 * 1_024;
/// Minimum use count that can trigger automatic rotation. With this value, a key used 1,000 times per second rotates
/// every second.
pub const ROTATE_AFTER_USES_MIN: u64 = 1_000;
/// Minimum byte count that can trigger automatic rotation.
pub const ROTATE_AFTER_BYTES_MIN: u64 = 1_024 * 1_024;
/// Maximum number of uses of a key version that a node can lease at once, as one usage block.
pub const USAGE_BLOCK_USES_MAX: u64 = 65_536;
/// Maximum number of bytes leased to a node in one usage block.
pub const USAGE_BLOCK_BYTES_MAX: u64 = 1_024 * 1_024 * 1_024;

// Data subjects.

/// Maximum length of a subject ID.
pub const SUBJECT_ID_BYTES_MAX: usize = 1_024;
