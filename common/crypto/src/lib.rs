//! Cryptographic operations for the other crates, none of which use primitives directly. Each module explains why its
//! choices are safe.
//!
//! - Memory: [`secret`] zeroizes it, and [`locked`] also keeps it out of swap.
//! - Primitives: [`entropy`], [`hash`], [`mac`], [`kdf`], [`aead`], [`xaes`], [`password`] (Argon2id) and [`shamir`].
//!   [`ff1`] and [`siv`] are the deterministic ciphers for masking, and [`aes_modes`] has those of KMIP's clients.
//! - Encrypting keys: [`wrap`] for storage, [`key_wrap`] for import and export, [`sealed_box`] to a public key, and
//!   [`recipients`] (age) for backups. The last two build on [`hpke`].
//! - Key pairs: [`asymmetric`] has those of applications, and [`sign`] the P-256 keys of nodes, operators and CAs.
//! - [`pki_file`] reads PEM and DER and writes PKCS#12. [`tls`] chooses TLS versions and ciphers.
//!
//! Formats, key lifetimes and policy belong to its callers. This crate performs no I/O and reads no clock.
//!
//! AWS-LC zeroizes its expanded keys and intermediate values (ciphers, HKDF, HMAC, X25519, ML-KEM, key pairs). An ECDSA
//! key inside `ring` lives as long as the value that holds it and is not zeroized, although the bytes it was parsed
//! from are.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod aead;
pub mod aes_modes;
pub mod any_hash;
pub mod asymmetric;
pub mod constant_time;
pub mod ed25519;
pub mod entropy;
pub mod ff1;
pub mod hash;
pub mod hpke;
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
pub mod xaes;
pub mod xchacha;

mod aws_lc;
mod error;

pub use error::{LengthError, VerificationError};
pub use locked::{LockedBytes, LockedSecret};
pub use secret::{Secret, SecretBytes};
