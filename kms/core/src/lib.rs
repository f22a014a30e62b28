//! Key lifecycle rules and the ciphertext format.
//!
//! - Lifecycle: [`key`], [`version`], [`rotation`], [`destruction`], [`usage`], [`activity`], [`settings`] and
//!   [`algorithm`] define rows of the replicated state and their transitions. They are called from `apply`, so they are
//!   deterministic.
//! - Key material: [`generate`], [`material`] and [`wrapping`] generate it, wrap it for storage and hold it in locked
//!   memory.
//! - Import and export (`docs/spec/import.md`): [`import_export`], [`check_value`].
//! - MACs and asymmetric operations (`docs/spec/keys.md`): [`mac`], [`signature`], [`signature_format`],
//!   [`public_key`].
//! - Format-preserving encryption, deterministic encryption and tokens (`docs/spec/masking.md`): [`masking`].
//! - Vault's ciphertexts, signatures and key names (`docs/spec/keys.md`): [`vault`].
//! - The objects of KMIP's clients, and their encoding (`docs/operate/kmip.md`): [`kmip`].
//! - Keys of data subjects (`docs/spec/subjects.md`): [`subject`].
//! - Ciphertext v1 (`docs/spec/ciphertext.md`): [`encryption_context`], [`associated_data`], [`header`], [`unary`],
//!   [`stream`], [`envelope`].
//! - Responses that are encrypted to a recipient (`docs/spec/data-plane.md`): [`recipient_key`].
//!
//! This crate does not authorize callers, store keys or read the clock. Only [`generate`], [`recipient_key`],
//! [`kmip`], RSA encryption, signing, import and export use randomness, and `apply` calls none of them. All other
//! functions take the time, salts and key material as arguments.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod activity;
pub mod algorithm;
pub mod aws;
pub mod check_value;
pub mod destruction;
pub mod envelope;
pub mod generate;
pub mod header;
pub mod import_export;
pub mod key;
pub mod kmip;
pub mod limits;
pub mod mac;
pub mod masking;
pub mod material;
mod nested_option;
pub mod public_key;
pub mod recipient_key;
pub mod rotation;
pub mod settings;
pub mod signature;
pub mod signature_format;
pub mod stream;
pub mod subject;
pub mod unary;
pub mod usage;
pub mod vault;
pub mod version;
pub mod wrapping;

pub mod associated_data;
mod derive;
pub mod encryption_context;
mod refusals;
mod segment;
mod xaes;

pub use activity::{ActivityKind, VersionActivity};
pub use algorithm::{Algorithm, Primitive, Purpose};
pub use associated_data::Binding;
pub use check_value::CheckValue;
pub use destruction::ScheduledDestruction;
pub use encryption_context::EncryptionContext;
pub use envelope::EnvelopeHeader;
pub use generate::{KeyGenerationError, NewMaterial};
pub use header::{Ciphertext, CiphertextKind, EnvelopeFormat, HEADER_BYTES, Header, SALT_BYTES, Suite};
pub use import_export::{KeyFormat, Recipient, unwrap_import, wrap_export};
pub use key::Key;
pub use mac::{generate_mac, verify_mac};
pub use material::KeyMaterial;
pub use recipient_key::{RecipientKey, RecipientPublicKey};
pub use refusals::{check_message_len, invalid_ciphertext};
pub use rotation::{Rotation, RotationCause};
pub use settings::{KeyChange, KeySettings, MinPeriods};
pub use signature::{MessageOrDigest, SignatureOptions, asymmetric_decrypt, sign, verify};
pub use signature_format::SignatureFormat;
pub use stream::{StreamDecryptor, StreamEncryptor};
pub use unary::{UnaryCipher, decrypt, encrypt};
pub use usage::{LimitsChange, Usage, UsageChange, UsageLevel, UsageLimits, UsagePolicy, VersionUsage};
pub use version::{ImportedMaterial, KeyVersion, Origin, VersionState, WrappedMaterial};
pub use wrapping::KeyUnwrapError;
