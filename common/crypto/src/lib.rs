//! Cryptographic operations for the other crates, none of which use primitives directly.
//!
//! This crate provides zeroizing secrets, locked memory, random bytes, hashing, HMAC, HKDF, AES-256-GCM and
//! ChaCha20-Poly1305, key wrapping for storage (`wrap`) and for import and export (`key_wrap`), X25519 sealed boxes,
//! age encryption to offline recipients, secret sharing, the cluster's own ECDSA P-256 keys (`sign`), application key
//! pairs (`asymmetric`), Argon2id and the TLS provider. FF1 and AES-SIV serve data masking. Each module explains why
//! its choices are safe.
//!
//! Formats, key lifetimes and policy belong to `kms`, `ca` and `server`. This crate performs no I/O and reads no clock.
//!
//! AWS-LC zeroizes its expanded keys and intermediate values (ciphers, HKDF, HMAC, X25519, key pairs). An ECDSA key
//! inside `ring` lives as long as the value that holds it and is not zeroized, although the bytes it was parsed from
//! are.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod aead;
pub mod asymmetric;
pub mod constant_time;
pub mod ed25519;
pub mod entropy;
pub mod ff1;
pub mod hash;
pub mod jws;
pub mod kdf;
pub mod key_wrap;
pub mod locked;
pub mod mac;
pub mod password;
pub mod pki_file;
pub mod recipients;
pub mod sealed_box;
pub mod secret;
pub mod shamir;
pub mod sign;
pub mod siv;
pub mod tls;
pub mod wrap;

mod error;

pub use error::{LengthError, VerificationError};
pub use locked::{LockedBytes, LockedSecret};
pub use secret::{Secret, SecretBytes};
